//! Imports Talos's `machine.kubelet` section and the `KubeletConfig` document that replaces it.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::super::{kubelet, resolvers};
use super::images;

pub(super) fn kubelet(section: &mut Section, account: &mut Account) {
    images::version(section.take("image"), account);
    kubelet::arguments(section.take("extraArgs"), account);
    let config = section.take("extraConfig").or(section.take("config"));
    kubelet::configuration(config, account);
    node_ip(section.take("nodeIP"), account);
    if let Some(item) = section.take("defaultRuntimeSeccompProfileEnabled")
        && let Some(flag) = account.flag(&item)
    {
        let path = at(&["machine", "kubelet", "extraConfig", "seccompDefault"]);
        account.draft.set(path, flag, item.origin);
    }
    if let Some(addresses) = section.take("clusterDNS") {
        let to = at(&["machine", "kubelet", "extraConfig", "clusterDNS"]);
        resolvers::carry(addresses, &to, account);
    }
    registration(section, account);
    let folder = section.take("disableManifestsDirectory");
    let why = "static pods are used only for the control plane";
    account.leave_unless(
        folder,
        &["true"],
        why,
        "use a DaemonSet in cluster.extraManifests instead",
    );
    account.leave_unless(
        section.take("extraMounts"),
        &[],
        "kubelet runs on the host, so directories under /var need no extra mount",
        "remove this setting",
    );
    account.leave_unless(
        section.take("credentialProviderConfig"),
        &[],
        "the OS image contains no kubelet credential provider plugins",
        "put registry credentials under registries in the ClusterSecrets",
    );
}

/// Reports Talos's node registration options as skipped, unless they are off.
pub(super) fn registration(section: &mut Section, account: &mut Account) {
    account.leave_unless(
        section.take("registerWithFQDN"),
        &["false"],
        "the node name is always the machine's hostname",
        "pass --hostname with the fully qualified name",
    );
    account.leave_unless(
        section.take("skipNodeRegistration"),
        &["false"],
        "kubelet always registers its node",
        "remove this setting",
    );
}

/// Imports `validSubnets`, which select the node's address. Exclusions, which start with `!`, are
/// skipped.
pub(super) fn node_ip(item: Option<Item>, account: &mut Account) {
    account.section(item, |account, section| {
        let to = at(&["machine", "nodeAddress", "subnets"]);
        for entry in account.entries(section.take("validSubnets")) {
            let Some(text) = account.text(&entry) else {
                continue;
            };
            if text.starts_with('!') {
                let why = format!("{text} excludes a subnet, which is not supported");
                let instead = "set the node's address directly with machine.kubelet.nodeIP";
                account.leave(&entry.origin, &why, instead);
            } else {
                account.draft.add(to.clone(), text.into(), entry.origin);
            }
        }
    });
}
