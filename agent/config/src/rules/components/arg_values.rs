//! Rejects flag values that would make a component exit, and that cannot be derived from its help
//! output.

use super::args::ComponentKind::{self, ApiServer, Etcd, Kubelet};
use crate::path::quote_and_truncate;
use crate::problem::ValueError;
use crate::rules::duration;
use crate::suggest;
use crate::types::KubernetesVersion;

/// The API server's admission plugins.
const ADMISSION_PLUGINS: [&str; 39] = [
    "AlwaysAdmit",
    "AlwaysDeny",
    "AlwaysPullImages",
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "ClusterTrustBundleAttest",
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "DenyServiceExternalIPs",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "ImagePolicyWebhook",
    "LimitPodHardAntiAffinityTopology",
    "LimitRanger",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "NamespaceLifecycle",
    "NodeDeclaredFeatureValidator",
    "NodeRestriction",
    "OwnerReferencesPermissionEnforcement",
    "PersistentVolumeClaimResize",
    "PodGroupProtection",
    "PodNodeSelector",
    "PodResizeValidator",
    "PodSecurity",
    "PodTolerationRestriction",
    "PodTopologyLabels",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// The removed admission plugins, each with the first Kubernetes minor version that lacks it.
const REMOVED_ADMISSION_PLUGINS: [(&str, u16); 7] = [
    ("DenyEscalatingExec", 21),
    ("DenyExecOnPrivileged", 21),
    ("PodSecurityPolicy", 25),
    ("SecurityContextDeny", 30),
    ("PersistentVolumeLabel", 31),
    ("JobValidation", 37),
    ("PodGroupWorkloadExists", 37),
];

/// Flags whose value is a comma-separated list that the component does not trim: spaces become part
/// of a name, and empty entries count as names.
const UNTRIMMED_LIST_FLAGS: [&str; 5] = [
    "authorization-mode",
    "controllers",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "tls-cipher-suites",
];

/// Returns a list flag's value without spaces and empty entries, or `None` if the value needs no
/// change.
pub fn normalized_list_value(name: &str, value: &str) -> Option<String> {
    let words = value.split(',').map(str::trim);
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let normalized = words.join(",");
    (UNTRIMMED_LIST_FLAGS.contains(&name) && normalized != value).then_some(normalized)
}

/// Checks that the component would start with this value for the flag.
pub(super) fn check_component_accepts_value(
    component: ComponentKind,
    name: &str,
    value: &str,
    version: KubernetesVersion,
) -> Result<(), ValueError> {
    if let Some(normalized) = normalized_list_value(name, value) {
        let message = format!(
            "{component} does not start if the flag's comma-separated list has spaces or empty entries"
        );
        return Err(ValueError::new(message).with_hint(format!("write the list as {normalized}")));
    }
    match (component, name) {
        (ApiServer, "enable-admission-plugins" | "disable-admission-plugins") => {
            let mut plugins = value.split(',');
            plugins.try_for_each(|plugin| check_admission_plugin(plugin, version))
        }
        (ApiServer | Kubelet, "authorization-mode") => {
            let modes: &[&str] = match component {
                Kubelet => &["AlwaysAllow", "Webhook"],
                _ => &[
                    "ABAC",
                    "AlwaysAllow",
                    "AlwaysDeny",
                    "Node",
                    "RBAC",
                    "Webhook",
                ],
            };
            let unknown_mode = value.split(',').find(|mode| !modes.contains(mode));
            let unknown_mode = unknown_mode.filter(|_| !value.is_empty());
            unknown_mode.map_or(Ok(()), |mode| {
                let error = ValueError::new(format!(
                    "{component} has no authorization mode {}",
                    quote_and_truncate(mode)
                ));
                Err(error.with_hint(modes.join(", ")))
            })
        }
        // An empty value is the same as no issuer.
        (ApiServer, "oidc-issuer-url") if !value.is_empty() && !value.starts_with("https://") => {
            Err(ValueError::new("must be an https:// URL")
                .with_hint("the API server trusts an OIDC issuer only over HTTPS"))
        }
        (Etcd, "auto-compaction-retention")
            if value.parse::<u32>().is_err() && duration::parse(value).is_none() =>
        {
            Err(ValueError::new(
                "etcd's auto-compaction-retention must be a number of hours or a duration",
            )
            .with_hint("use a compaction retention such as 8 (hours) or 30m"))
        }
        _ => Ok(()),
    }
}

fn check_admission_plugin(plugin: &str, version: KubernetesVersion) -> Result<(), ValueError> {
    if plugin.is_empty() || ADMISSION_PLUGINS.contains(&plugin) {
        return Ok(());
    }
    let removed = REMOVED_ADMISSION_PLUGINS
        .iter()
        .find(|(name, _)| *name == plugin);
    match removed {
        Some((_, removed_in)) if !version.is_at_least_minor(*removed_in) => Ok(()),
        Some((_, removed_in)) => {
            let error = ValueError::new(format!(
                "the admission plugin {plugin} was removed in v1.{removed_in}"
            ));
            Err(error.with_hint("remove the plugin from the list of admission plugins"))
        }
        None => {
            // Do not echo text that does not look like a plugin name: it could be anything, even a
            // secret.
            let word = plugin.len() < 60 && plugin.bytes().all(|b| b.is_ascii_alphanumeric());
            let named = if word {
                plugin
            } else {
                "an entry in the plugin list"
            };
            let error = ValueError::new(format!("{named} is not a known admission plugin"));
            Err(
                match suggest::closest_match(plugin, ADMISSION_PLUGINS.into_iter()) {
                    Some(suggestion) => error.with_hint(format!("did you mean {suggestion}?")),
                    None => error.with_hint("kube-apiserver --help lists the admission plugins"),
                },
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_admission_plugin_authorization_mode_and_etcd_flag_values() {
        let error = |program, name, value, version: &str| {
            let result =
                check_component_accepts_value(program, name, value, version.parse().unwrap());
            let message = |fault: ValueError| {
                format!("{} ({})", fault.message, fault.hint.unwrap_or_default())
            };
            result.map_or_else(message, |()| String::new())
        };
        let plugins = |value, version| error(ApiServer, "enable-admission-plugins", value, version);
        assert_eq!(plugins("NodeRestriction,PodNodeSelector", "v1.37.3"), "");
        for spaced in [
            "NodeRestriction, PodNodeSelector",
            "NodeRestriction,PodNodeSelector,",
        ] {
            let message = plugins(spaced, "v1.37.3");
            assert!(
                message.contains("(write the list as NodeRestriction,PodNodeSelector)"),
                "{message}"
            );
        }
        assert_eq!(
            plugins("PodNodeSelektor", "v1.37.3"),
            "PodNodeSelektor is not a known admission plugin (did you mean PodNodeSelector?)"
        );
        assert_eq!(plugins("PersistentVolumeLabel", "v1.30.0"), "");
        assert!(plugins("PersistentVolumeLabel", "v1.31.0").contains("was removed in v1.31"));
        for only_in_1_36 in ["JobValidation", "PodGroupWorkloadExists"] {
            assert_eq!(plugins(only_in_1_36, "v1.36.8"), "");
            assert!(plugins(only_in_1_36, "v1.37.3").contains("was removed in v1.37"));
        }
        let modes = |program, value| error(program, "authorization-mode", value, "v1.37.3");
        assert_eq!(
            [modes(ApiServer, "Node,RBAC"), modes(Kubelet, "Webhook")],
            ["", ""]
        );
        assert!(modes(Kubelet, "RBAC").contains("kubelet has no authorization mode \"RBAC\""));
        assert!(modes(ApiServer, "Node,Rbac").contains("\"Rbac\""));
        let retention = |value| error(Etcd, "auto-compaction-retention", value, "v1.37.3");
        assert_eq!([retention("8"), retention("30m")], ["", ""]);
        assert!(!retention("8 h").is_empty());
        assert!(!error(ApiServer, "oidc-issuer-url", "http://dex.lan", "v1.37.3").is_empty());
    }

    mod real {
        use std::path::PathBuf;
        use std::process::Command;

        #[test]
        fn admission_plugin_table_has_every_plugin_that_kube_apiserver_lists() {
            let folder = PathBuf::from(std::env::var_os("KUBERNETES_BINARIES").unwrap());
            let help = Command::new(folder.join("kube-apiserver"))
                .arg("--help")
                .output();
            let help = String::from_utf8(help.unwrap().stdout).unwrap();
            let (_, list) = help
                .split_once("Comma-delimited list of admission plugins")
                .unwrap();
            let (_, list) = list.split_once(": ").unwrap();
            let (list, _) = list.split_once('.').unwrap();
            let list: Vec<_> = list.split(", ").collect();
            assert!(list.len() > 30, "{list:?}");
            let version = std::env::var("KUBERNETES_VERSION").unwrap();
            let version = version.parse().unwrap();
            let rejected = |plugin: &&str| super::check_admission_plugin(plugin, version).is_err();
            let rejected: Vec<_> = list.into_iter().filter(rejected).collect();
            assert!(rejected.is_empty(), "{rejected:?}");
        }
    }
}
