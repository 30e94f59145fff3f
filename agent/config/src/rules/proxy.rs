//! Validates the `cluster.proxy` section, which configures kube-proxy.

use serde_json::{Map, Value};

use super::fields::Kind::{Bool, Duration, Float, Int, List, Map as Section, Switches, Text};
use super::fields::{self, Fields};
use super::sections::{self, Sections};
use super::{known, proxy_values};
use crate::document::ProxySection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{KubernetesVersion, Proxy, ProxyMode};

/// The fields of `kubeproxy.config.k8s.io/v1alpha1`, grouped by type. Nested fields are included,
/// because fields of the same name always have the same type.
#[rustfmt::skip]
const FIELDS: Fields = &[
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
    (Switches, &["featureGates"]),
];

/// The sections of `KubeProxyConfiguration`, each with its fields.
#[rustfmt::skip]
const SECTIONS: Sections = &[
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
const OWNED: &[(&[&str], &str)] = &[
    (
        &["apiVersion"],
        "apiVersion is always kubeproxy.config.k8s.io/v1alpha1",
    ),
    (&["kind"], "kind is always KubeProxyConfiguration"),
    (&["mode"], "use cluster.proxy.mode"),
    (&["hostnameOverride"], "each node's name is always its machine.hostname"),
    (
        &["clientConnection", "kubeconfig"],
        "the agent configures kube-proxy's connection to the API servers",
    ),
];

/// The first Kubernetes minor version in which the nftables mode needs no feature gate.
const NFTABLES: u16 = 31;

/// Returns an error if `KubeProxyConfiguration` has no field of this name.
pub fn unknown(field: &str) -> Option<Fault> {
    fields::unknown(FIELDS, OWNED, "kube-proxy", field)
}

pub(super) fn judge(
    section: ProxySection,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Proxy {
    if let Some(version) = version.filter(|version| !version.at_least(NFTABLES))
        && section.mode == ProxyMode::Nftables
    {
        let fault = Fault::new(format!("kube-proxy {version} does not support the nftables mode"));
        let hint = format!("nftables requires v1.{NFTABLES} or later; use iptables");
        report.value(&at.key("mode"), fault.hint(hint));
    }
    let extra = at.key("extraConfig");
    extra_config(&section.extra_config, &extra, report);
    if let Some(version) = version {
        known::switches(&section.extra_config, &extra, version, report);
    }
    Proxy {
        enabled: section.enabled,
        mode: section.mode,
        extra_config: section.extra_config,
    }
}

fn extra_config(config: &Map<String, Value>, at: &Path, report: &mut Report<'_>) {
    for (path, instead) in OWNED {
        let mut value = path.first().and_then(|field| config.get(*field));
        for field in path.iter().skip(1) {
            value = value.and_then(|found| found.get(field));
        }
        if value.is_some() {
            let at = path.iter().fold(at.clone(), |at, field| at.key(field));
            report.key(&at, Fault::new("is managed by the agent and cannot be set").hint(*instead));
        }
    }
    for (field, value) in config {
        let at = at.key(field);
        check(field, value, &at, report);
        let is_section = |path: &[&str]| path == [field.as_str()];
        let below = value
            .as_object()
            .filter(|_| SECTIONS.iter().any(|(path, _)| is_section(path)));
        for (field, value) in below.into_iter().flatten() {
            check(field, value, &at.key(field), report);
        }
    }
    // Fields with wrong capitalization are already reported.
    let told = |name: &str| {
        let mut all = FIELDS.iter().flat_map(|(_, fields)| *fields);
        all.any(|known| *known != name && known.eq_ignore_ascii_case(name))
    };
    sections::judge(SECTIONS, "kube-proxy", config, at, told, report);
    proxy_values::judge(config, at, report);
}

fn check(field: &str, value: &Value, at: &Path, report: &mut Report<'_>) {
    if let Err((entry, fault)) = fields::judge(FIELDS, "kube-proxy", field, value) {
        let at = entry.map_or_else(|| at.clone(), |entry| at.key(&entry));
        report.value(&at, fault);
    }
}
