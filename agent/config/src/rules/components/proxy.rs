//! Validates the `cluster.proxy` section, which configures kube-proxy.

use serde_json::{Map, Value};

use super::fields::FieldType::{Bool, BoolMap, Duration, Float, Int, List, Map as Section, Text};
use super::fields::{self, FieldNamesByType};
use super::sections::{self, FieldNamesBySectionPath};
use super::{known, proxy_values};
use crate::document::ProxySection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{KubeProxySettings, KubernetesVersion, ProxyMode};

/// The fields of `kubeproxy.config.k8s.io/v1alpha1`, grouped by type. Nested fields are included,
/// because fields of the same name always have the same type.
#[rustfmt::skip]
const PROXY_FIELDS: FieldNamesByType = &[
    (Bool, &["bindAddressHardFail", "enableProfiling", "masqueradeAll", "localhostNodePorts", "strictARP",
        "tcpBeLiberal", "windowsRunAsService"]),
    (Float, &["qps"]),
    (Int, &["oomScoreAdj", "masqueradeBit", "maxPerCore", "min", "burst"]),
    (Text, &["bindAddress", "healthzBindAddress", "metricsBindAddress", "showHiddenMetricsForVersion", "clusterCIDR",
        "detectLocalMode", "portRange", "scheduler", "bridgeInterface", "interfaceNamePrefix", "acceptContentTypes",
        "contentType"]),
    (Duration, &["configSyncPeriod", "syncPeriod", "minSyncPeriod", "tcpTimeout", "tcpFinTimeout", "udpTimeout",
        "udpStreamTimeout", "tcpEstablishedTimeout", "tcpCloseWaitTimeout", "udpIdleTimeout"]),
    (List, &["nodePortAddresses", "excludeCIDRs"]),
    (Section, &["iptables", "ipvs", "nftables", "conntrack", "clientConnection", "detectLocal", "logging", "winkernel"]),
    (BoolMap, &["featureGates"]),
];

/// The sections of `KubeProxyConfiguration`, each with its fields.
#[rustfmt::skip]
const PROXY_SECTIONS: FieldNamesBySectionPath = &[
    (
        &[],
        &[
            "apiVersion", "kind", "featureGates", "clientConnection", "logging", "hostnameOverride", "bindAddress",
            "healthzBindAddress", "metricsBindAddress", "bindAddressHardFail", "enableProfiling",
            "showHiddenMetricsForVersion", "mode", "iptables", "ipvs", "nftables", "winkernel", "detectLocalMode",
            "detectLocal", "clusterCIDR", "nodePortAddresses", "oomScoreAdj", "conntrack", "configSyncPeriod",
            "portRange", "windowsRunAsService", "udpIdleTimeout",
        ],
    ),
    (
        &["iptables"],
        &["masqueradeBit", "masqueradeAll", "localhostNodePorts", "syncPeriod", "minSyncPeriod"],
    ),
    (
        &["ipvs"],
        &[
            "syncPeriod", "minSyncPeriod", "scheduler", "excludeCIDRs", "strictARP", "tcpTimeout", "tcpFinTimeout",
            "udpTimeout",
        ],
    ),
    (&["nftables"], &["masqueradeBit", "masqueradeAll", "syncPeriod", "minSyncPeriod"]),
    (
        &["conntrack"],
        &[
            "maxPerCore", "min", "tcpEstablishedTimeout", "tcpCloseWaitTimeout", "tcpBeLiberal", "udpTimeout",
            "udpStreamTimeout",
        ],
    ),
    (
        &["clientConnection"],
        &["kubeconfig", "acceptContentTypes", "contentType", "qps", "burst"],
    ),
    (&["detectLocal"], &["bridgeInterface", "interfaceNamePrefix"]),
];

/// The kube-proxy fields that the agent manages, each with a hint for the user.
const MANAGED_FIELDS: &[(&[&str], &str)] = &[
    (
        &["apiVersion"],
        "apiVersion is always kubeproxy.config.k8s.io/v1alpha1",
    ),
    (&["kind"], "kind is always KubeProxyConfiguration"),
    (&["mode"], "use cluster.proxy.mode"),
    (
        &["hostnameOverride"],
        "kube-proxy always uses each node's machine.hostname as the node name",
    ),
    (
        &["clientConnection", "kubeconfig"],
        "the agent configures kube-proxy's connection to the API servers",
    ),
];

/// The first Kubernetes minor version in which the nftables mode needs no feature gate.
const NFTABLES_SINCE: u16 = 31;

/// Returns an error if `KubeProxyConfiguration` has no field of this name.
pub fn unknown_kube_proxy_field_error(field: &str) -> Option<ValueError> {
    fields::unknown_field_error(PROXY_FIELDS, MANAGED_FIELDS, "kube-proxy", field)
}

pub(in crate::rules) fn validate_kube_proxy(
    section: ProxySection,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> KubeProxySettings {
    if let Some(version) = version.filter(|version| !version.is_at_least_minor(NFTABLES_SINCE))
        && section.mode == ProxyMode::Nftables
    {
        let error = ValueError::new(format!(
            "kube-proxy {version} does not support the nftables mode"
        ));
        let hint = format!(
            "nftables requires v1.{NFTABLES_SINCE} or later; use iptables as the kube-proxy mode"
        );
        report.reject_value(&at.key("mode"), error.with_hint(hint));
    }
    let extra = at.key("extraConfig");
    validate_extra_config(&section.extra_config, &extra, report);
    if let Some(version) = version {
        known::validate_feature_gates(&section.extra_config, &extra, version, report);
    }
    KubeProxySettings {
        enabled: section.enabled,
        mode: section.mode,
        extra_config: section.extra_config,
    }
}

fn validate_extra_config(
    config: &Map<String, Value>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    for (path, hint) in MANAGED_FIELDS {
        let mut value = path.first().and_then(|field| config.get(*field));
        for field in path.iter().skip(1) {
            value = value.and_then(|found| found.get(field));
        }
        if value.is_some() {
            let at = path.iter().fold(at.clone(), |at, field| at.key(field));
            report.reject_key(
                &at,
                ValueError::new("is managed by the agent and cannot be set").with_hint(*hint),
            );
        }
    }
    for (field, value) in config {
        let at = at.key(field);
        validate_field(field, value, &at, report);
        let is_section = |path: &[&str]| path == [field.as_str()];
        let nested = value
            .as_object()
            .filter(|_| PROXY_SECTIONS.iter().any(|(path, _)| is_section(path)));
        for (field, value) in nested.into_iter().flatten() {
            validate_field(field, value, &at.key(field), report);
        }
    }
    // Fields with wrong capitalization are already reported.
    let already_reported = |name: &str| {
        let mut all = PROXY_FIELDS.iter().flat_map(|(_, fields)| *fields);
        all.any(|known| *known != name && known.eq_ignore_ascii_case(name))
    };
    sections::reject_unknown_fields(
        PROXY_SECTIONS,
        "kube-proxy",
        config,
        at,
        already_reported,
        report,
    );
    proxy_values::validate_kube_proxy_config_values(config, at, report);
}

fn validate_field(field: &str, value: &Value, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    if let Err((entry, error)) =
        fields::check_field_case_and_type(PROXY_FIELDS, "kube-proxy", field, value)
    {
        let at = entry.map_or_else(|| at.clone(), |entry| at.key(&entry));
        report.reject_value(&at, error);
    }
}
