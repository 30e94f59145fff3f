//! Values that a program ends over, and that its help says nothing of.

use super::args::Program::{self, ApiServer, Etcd, Kubelet};
use super::duration;
use crate::path::quote;
use crate::problem::Fault;
use crate::suggest;
use crate::types::KubernetesVersion;

/// Admission plugins of the API server.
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

/// Those of earlier versions, and the first minor without them.
const FORMER: [(&str, u16); 5] = [
    ("DenyEscalatingExec", 21),
    ("DenyExecOnPrivileged", 21),
    ("PodSecurityPolicy", 25),
    ("SecurityContextDeny", 30),
    ("PersistentVolumeLabel", 31),
];

/// Lists of names that programs take as they are written: a space is part of a name, and an empty name is one, too.
const NAMES: [&str; 5] = [
    "authorization-mode",
    "controllers",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "tls-cipher-suites",
];

/// A list of names with commas alone between them, if it is written otherwise.
pub fn without_spaces(name: &str, value: &str) -> Option<String> {
    let words = value.split(',').map(str::trim);
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let bare = words.join(",");
    (NAMES.contains(&name) && bare != value).then_some(bare)
}

/// Whether a program starts with what an argument says.
pub(super) fn judge(
    program: Program,
    name: &str,
    value: &str,
    version: KubernetesVersion,
) -> Result<(), Fault> {
    if let Some(bare) = without_spaces(name, value) {
        let message = format!("{program} does not start with spaces or nothing between the commas");
        return Err(Fault::new(message).hint(format!("write {bare}")));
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
                let fault = Fault::new(format!("{program} has no mode {}", quote(mode)));
                Err(fault.hint(modes.join(", ")))
            })
        }
        // Empty it is nobody, as where it is not said.
        (ApiServer, "oidc-issuer-url") if !value.is_empty() && !value.starts_with("https://") => {
            Err(Fault::new("is no https:// URL").hint("an issuer is only believed by https"))
        }
        (Etcd, "auto-compaction-retention")
            if value.parse::<u32>().is_err() && duration::parse(value).is_none() =>
        {
            Err(Fault::new("is neither hours nor a duration").hint("for example 8 or 30m"))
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
            let fault = Fault::new(format!("{plugin} no longer exists (gone with v1.{gone})"));
            Err(fault.hint("remove it from the list"))
        }
        None => {
            // What is no word may be anything.
            let word = plugin.len() < 60 && plugin.bytes().all(|b| b.is_ascii_alphanumeric());
            let named = if word { plugin } else { "one of them" };
            let fault = Fault::new(format!("{named} is no admission plugin"));
            Err(match suggest::nearest(plugin, PLUGINS.into_iter()) {
                Some(near) => fault.hint(format!("did you mean {near}?")),
                None => fault.hint("kube-apiserver --help lists them"),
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
                told.contains("(write NodeRestriction,PodNodeSelector)"),
                "{told}"
            );
        }
        assert_eq!(
            plugins("PodNodeSelektor", "v1.37.3"),
            "PodNodeSelektor is no admission plugin (did you mean PodNodeSelector?)"
        );
        assert_eq!(plugins("PersistentVolumeLabel", "v1.30.0"), "");
        assert!(plugins("PersistentVolumeLabel", "v1.31.0").contains("gone with v1.31"));
        let modes = |program, value| said(program, "authorization-mode", value, "v1.37.3");
        assert_eq!(
            [modes(ApiServer, "Node,RBAC"), modes(Kubelet, "Webhook")],
            ["", ""]
        );
        assert!(modes(Kubelet, "RBAC").contains("kubelet has no mode \"RBAC\""));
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
