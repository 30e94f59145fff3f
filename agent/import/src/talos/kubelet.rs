//! Imports Talos's `machine.kubelet` section and the `KubeletConfig` document that replaces it.

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::super::{cluster_dns, kubelet};
use super::images;

pub(super) fn import_kubelet(section: &mut InputSection, state: &mut ImportState) {
    images::import_kubernetes_version_from_tag(section.take("image"), state);
    kubelet::import_kubelet_args(section.take("extraArgs"), state);
    let config = section.take("extraConfig").or(section.take("config"));
    kubelet::import_kubelet_config(config, state);
    import_node_ip_subnets(section.take("nodeIP"), state);
    if let Some(item) = section.take("defaultRuntimeSeccompProfileEnabled")
        && let Some(flag) = state.expect_boolean(&item)
    {
        let path = field_path(&["machine", "kubelet", "extraConfig", "seccompDefault"]);
        state.draft.set(path, flag, item.origin);
    }
    if let Some(addresses) = section.take("clusterDNS") {
        let to = field_path(&["machine", "kubelet", "extraConfig", "clusterDNS"]);
        cluster_dns::import_cluster_dns(addresses, &to, state);
    }
    skip_registration_options(section, state);
    let folder = section.take("disableManifestsDirectory");
    let why =
        "custom static pods are not supported: static pods are used only for the control plane";
    state.skip_unless_default(
        folder,
        &["true"],
        why,
        "use a DaemonSet in cluster.extraManifests instead",
    );
    state.skip_unless_default(
        section.take("extraMounts"),
        &[],
        "kubelet runs on the host, so directories under /var need no extra mount",
        "remove this setting",
    );
    state.skip_unless_default(
        section.take("credentialProviderConfig"),
        &[],
        "the OS image contains no kubelet credential provider plugins",
        "put registry credentials under registries in the ClusterSecrets",
    );
}

/// Reports Talos's node registration options as skipped, unless they are off.
pub(super) fn skip_registration_options(section: &mut InputSection, state: &mut ImportState) {
    state.skip_unless_default(
        section.take("registerWithFQDN"),
        &["false"],
        "the node name is always the machine's hostname",
        "to register the node under its fully qualified name, pass that name with --hostname",
    );
    state.skip_unless_default(
        section.take("skipNodeRegistration"),
        &["false"],
        "node registration cannot be skipped: kubelet always registers its node",
        "remove this setting",
    );
}

/// Imports `validSubnets`, which select the node's address. Exclusions, which start with `!`, are
/// skipped.
pub(super) fn import_node_ip_subnets(item: Option<InputValue>, state: &mut ImportState) {
    state.import_section_with(item, |state, section| {
        let to = field_path(&["machine", "nodeAddress", "subnets"]);
        for entry in state.expect_list(section.take("validSubnets")) {
            let Some(text) = state.expect_scalar(&entry) else {
                continue;
            };
            if text.starts_with('!') {
                let why = format!(
                    "the validSubnets entry {text} excludes a subnet, which is not supported"
                );
                let instead = "set the node's address directly with machine.kubelet.nodeIP";
                state.record_skipped(&entry.origin, &why, instead);
            } else {
                state.draft.append(to.clone(), text.into(), entry.origin);
            }
        }
    });
}
