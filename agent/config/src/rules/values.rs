//! Rejects flag values that would make a component exit, and that cannot be derived from its help
//! output.

use super::args::Program::{self, ApiServer, Etcd, Kubelet};
use super::duration;
use crate::path::quote;
use crate::problem::Fault;
use crate::suggest;
use crate::types::KubernetesVersion;

/// The API server's admission plugins.
const PLUGINS: [&str; 39] = [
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
const FORMER: [(&str, u16); 5] = [
    ("DenyEscalatingExec", 21),
    ("DenyExecOnPrivileged", 21),
    ("PodSecurityPolicy", 25),
    ("SecurityContextDeny", 30),
    ("PersistentVolumeLabel", 31),
];

/// Flags whose value is a comma-separated list that the component does not trim: spaces become part
/// of a name, and empty entries count as names.
const NAMES: [&str; 5] = [
    "authorization-mode",
    "controllers",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "tls-cipher-suites",
];

/// Returns a list flag's value without spaces and empty entries, or `None` if the value needs no
/// change.
pub fn without_spaces(name: &str, value: &str) -> Option<String> {
    let words = value.split(',').map(str::trim);
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let bare = words.join(",");
    (NAMES.contains(&name) && bare != value).then_some(bare)
}

/// Checks that the component would start with this value for the flag.
pub(super) fn judge(
    program: Program,
    name: &str,
    value: &str,
    version: KubernetesVersion,
) -> Result<(), Fault> {
    if let Some(bare) = without_spaces(name, value) {
        let message = format!("{program} does not start if this list has spaces or empty entries");
        return Err(Fault::new(message).hint(format!("write the list as {bare}")));
    }
    match (program, name) {
        (ApiServer, "enable-admission-plugins" | "disable-admission-plugins") => {
            let mut plugins = value.split(',');
            plugins.try_for_each(|plugin| known(plugin, version))
        }
        (ApiServer | Kubelet, "authorization-mode") => {
            let modes: &[&str] = match program {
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
            let strange = value.split(',').find(|mode| !modes.contains(mode));
            let strange = strange.filter(|_| !value.is_empty());
            strange.map_or(Ok(()), |mode| {
                let fault = Fault::new(format!("{program} has no authorization mode {}", quote(mode)));
                Err(fault.hint(modes.join(", ")))
            })
        }
        // An empty value is the same as no issuer.
        (ApiServer, "oidc-issuer-url") if !value.is_empty() && !value.starts_with("https://") => {
            Err(Fault::new("must be an https:// URL").hint("the API server trusts an OIDC issuer only over HTTPS"))
        }
        (Etcd, "auto-compaction-retention")
            if value.parse::<u32>().is_err() && duration::parse(value).is_none() =>
        {
            Err(Fault::new("must be a number of hours or a duration").hint("use a value such as 8 or 30m"))
        }
        _ => Ok(()),
    }
}

fn known(plugin: &str, version: KubernetesVersion) -> Result<(), Fault> {
    if plugin.is_empty() || PLUGINS.contains(&plugin) {
        return Ok(());
    }
    let former = FORMER.iter().find(|(name, _)| *name == plugin);
    match former {
        Some((_, gone)) if !version.at_least(*gone) => Ok(()),
        Some((_, gone)) => {
            let fault = Fault::new(format!("the admission plugin {plugin} was removed in v1.{gone}"));
            Err(fault.hint("remove the plugin from the list"))
        }
        None => {
            // Do not echo text that does not look like a plugin name: it could be anything, even a
            // secret.
            let word = plugin.len() < 60 && plugin.bytes().all(|b| b.is_ascii_alphanumeric());
            let named = if word { plugin } else { "an entry in the list" };
            let fault = Fault::new(format!("{named} is not a known admission plugin"));
            Err(match suggest::nearest(plugin, PLUGINS.into_iter()) {
                Some(near) => fault.hint(format!("did you mean {near}?")),
                None => fault.hint("kube-apiserver --help lists the admission plugins"),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_end_a_program_are_told_beforehand() {
        let said = |program, name, value, version: &str| {
            let judged = judge(program, name, value, version.parse().unwrap());
            let told =
                |fault: Fault| format!("{} ({})", fault.message, fault.hint.unwrap_or_default());
            judged.map_or_else(told, |()| String::new())
        };
        let plugins = |value, version| said(ApiServer, "enable-admission-plugins", value, version);
        assert_eq!(plugins("NodeRestriction,PodNodeSelector", "v1.37.3"), "");
        for spaced in [
            "NodeRestriction, PodNodeSelector",
            "NodeRestriction,PodNodeSelector,",
        ] {
            let told = plugins(spaced, "v1.37.3");
            assert!(
                told.contains("(write the list as NodeRestriction,PodNodeSelector)"),
                "{told}"
            );
        }
        assert_eq!(
            plugins("PodNodeSelektor", "v1.37.3"),
            "PodNodeSelektor is not a known admission plugin (did you mean PodNodeSelector?)"
        );
        assert_eq!(plugins("PersistentVolumeLabel", "v1.30.0"), "");
        assert!(plugins("PersistentVolumeLabel", "v1.31.0").contains("was removed in v1.31"));
        let modes = |program, value| said(program, "authorization-mode", value, "v1.37.3");
        assert_eq!(
            [modes(ApiServer, "Node,RBAC"), modes(Kubelet, "Webhook")],
            ["", ""]
        );
        assert!(modes(Kubelet, "RBAC").contains("kubelet has no authorization mode \"RBAC\""));
        assert!(modes(ApiServer, "Node,Rbac").contains("\"Rbac\""));
        let retention = |value| said(Etcd, "auto-compaction-retention", value, "v1.37.3");
        assert_eq!([retention("8"), retention("30m")], ["", ""]);
        assert!(!retention("8 h").is_empty());
        assert!(!said(ApiServer, "oidc-issuer-url", "http://dex.lan", "v1.37.3").is_empty());
    }

    mod real {
        use std::path::PathBuf;
        use std::process::Command;

        #[test]
        fn the_plugins_are_what_the_api_server_says() {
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
            for plugin in &list {
                assert!(super::PLUGINS.contains(plugin), "{plugin}");
            }
        }
    }
}
