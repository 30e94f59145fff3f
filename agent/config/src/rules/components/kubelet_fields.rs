//! The fields of `KubeletConfiguration` and their types.

use super::fields::FieldType::{Bool, BoolMap, Duration, Float, Int, List, Map, StringMap, Text};
use super::fields::{self, FieldNamesByType};
use super::flag_tables::MANAGED_KUBELET_FIELDS;
use super::sections::FieldNamesBySectionPath;
use crate::problem::ValueError;

/// Whether `KubeletConfiguration` has a field of that name.
pub(crate) fn is_kubelet_field(name: &str) -> bool {
    KUBELET_FIELDS
        .iter()
        .any(|(_, names)| names.contains(&name))
}

/// The top-level fields of `kubelet.config.k8s.io/v1beta1`, grouped by type.
#[rustfmt::skip]
pub(super) const KUBELET_FIELDS: FieldNamesByType = &[
    (Bool, &["failSwapOn", "serializeImagePulls", "protectKernelDefaults", "makeIPTablesUtilChains",
        "enableControllerAttachDetach", "enableContentionProfiling", "enableDebuggingHandlers", "enableServer",
        "enableSystemLogHandler", "enableSystemLogQuery", "enableProfilingHandler", "enableDebugFlagsHandler",
        "cpuCFSQuota", "cgroupsPerQOS", "rotateCertificates", "serverTLSBootstrap", "seccompDefault",
        "localStorageCapacityIsolation", "registerNode", "failCgroupV1", "singleProcessOOMKill",
        "kernelMemcgNotification", "mergeDefaultEvictionSettings", "runOnce"]),
    (Int, &["port", "readOnlyPort", "healthzPort", "oomScoreAdj", "registryPullQPS", "registryBurst",
        "eventRecordQPS", "eventBurst", "imageGCHighThresholdPercent", "imageGCLowThresholdPercent", "maxPods",
        "podsPerCore", "podPidsLimit", "maxOpenFiles", "kubeAPIQPS", "kubeAPIBurst", "iptablesMasqueradeBit",
        "iptablesDropBit", "nodeStatusMaxImages", "containerLogMaxFiles", "containerLogMaxWorkers",
        "maxParallelImagePulls", "evictionMaxPodGracePeriod", "nodeLeaseDurationSeconds"]),
    (Float, &["memoryThrottlingFactor"]),
    (Text, &["address", "tlsMinVersion", "clusterDomain", "cpuManagerPolicy", "memoryManagerPolicy",
        "topologyManagerPolicy", "topologyManagerScope", "hairpinMode", "resolvConf", "containerLogMaxSize",
        "kubeletCgroups", "systemCgroups", "cgroupRoot", "cgroupDriver", "systemReservedCgroup",
        "kubeReservedCgroup", "providerID", "volumePluginDir", "contentType", "reservedSystemCPUs", "podLogsDir",
        "podCIDR", "showHiddenMetricsForVersion", "containerRuntimeEndpoint", "imageServiceEndpoint",
        "configMapAndSecretChangeDetectionStrategy", "imagePullCredentialsVerificationPolicy",
        "memoryReservationPolicy"]),
    (Duration, &["syncFrequency", "fileCheckFrequency", "httpCheckFrequency", "streamingConnectionIdleTimeout",
        "nodeStatusUpdateFrequency", "nodeStatusReportFrequency", "imageMinimumGCAge", "imageMaximumGCAge",
        "volumeStatsAggPeriod", "cpuManagerReconcilePeriod", "runtimeRequestTimeout", "cpuCFSQuotaPeriod",
        "evictionPressureTransitionPeriod", "shutdownGracePeriod", "shutdownGracePeriodCriticalPods",
        "containerLogMonitorInterval"]),
    (List, &["tlsCipherSuites", "clusterDNS", "allowedUnsafeSysctls", "enforceNodeAllocatable",
        "registerWithTaints", "reservedMemory", "shutdownGracePeriodByPodPriority",
        "preloadedImagesVerificationAllowlist", "tlsCurvePreferences"]),
    (Map, &["authentication", "authorization", "logging", "tracing", "memorySwap", "crashLoopBackOff",
        "userNamespaces", "staticPodURLHeader"]),
    (BoolMap, &["featureGates"]),
    (StringMap, &["evictionHard", "evictionSoft", "evictionSoftGracePeriod", "evictionMinimumReclaim",
        "systemReserved", "kubeReserved", "qosReserved", "cpuManagerPolicyOptions",
        "topologyManagerPolicyOptions", "defaultPodSysctls"]),
];

/// The nested fields of `KubeletConfiguration`. `logging` is omitted, because its fields differ in
/// each version.
pub(super) const KUBELET_NESTED_FIELDS: FieldNamesBySectionPath = &[
    (&["authentication"], &["x509", "webhook", "anonymous"]),
    (&["authentication", "webhook"], &["enabled", "cacheTTL"]),
    (&["authentication", "anonymous"], &["enabled"]),
    (&["authorization"], &["mode", "webhook"]),
    (
        &["authorization", "webhook"],
        &["cacheAuthorizedTTL", "cacheUnauthorizedTTL"],
    ),
    (&["memorySwap"], &["swapBehavior"]),
    (&["crashLoopBackOff"], &["maxContainerRestartPeriod"]),
    (&["userNamespaces"], &["idsPerPod"]),
    (&["reservedMemory"], &["numaNode", "limits"]),
    (
        &["shutdownGracePeriodByPodPriority"],
        &["priority", "shutdownGracePeriodSeconds"],
    ),
    (&["tracing"], &["endpoint", "samplingRatePerMillion"]),
];

/// Returns an error if `KubeletConfiguration` has no field of this name.
pub fn unknown_kubelet_field_error(field: &str) -> Option<ValueError> {
    fields::unknown_field_error(KUBELET_FIELDS, MANAGED_KUBELET_FIELDS, "kubelet", field)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fields::check_field_case_and_type;
    use super::*;

    #[test]
    fn kubelet_field_table_has_no_duplicates() {
        let mut all: Vec<_> = KUBELET_FIELDS
            .iter()
            .flat_map(|(_, fields)| *fields)
            .collect();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }

    #[test]
    fn rejects_kubelet_config_values_of_the_wrong_type() {
        for (field, value) in [
            ("maxPods", json!("110")),
            ("failSwapOn", json!("no")),
            ("nodeStatusUpdateFrequency", json!(10)),
            ("evictionHard", json!([])),
            ("evictionHard", json!({ "memory.available": 100 })),
            ("clusterDNS", json!("10.96.0.10")),
            ("featureGates", json!({ "Foo": "true" })),
            ("MaxPods", json!(110)),
            ("tlsMinVersion", json!(12)),
        ] {
            assert!(
                check_field_case_and_type(KUBELET_FIELDS, "kubelet", field, &value).is_err(),
                "{field}: {value}"
            );
        }
        for (field, value) in [
            ("maxPods", json!(110)),
            ("memoryThrottlingFactor", json!(1)),
            ("featureGates", json!({ "Foo": true })),
            ("evictionHard", json!({ "memory.available": "100Mi" })),
            ("somethingNew", json!("x")),
            ("clusterDNS", json!(null)),
        ] {
            assert!(
                check_field_case_and_type(KUBELET_FIELDS, "kubelet", field, &value).is_ok(),
                "{field}: {value}"
            );
        }
    }
}
