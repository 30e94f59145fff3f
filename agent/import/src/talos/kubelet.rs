//! The part `machine.kubelet`, and the document that came after it.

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
    let why = "static pods are the control plane's alone";
    account.leave_unless(
        folder,
        &["true"],
        why,
        "a DaemonSet in cluster.extraManifests",
    );
    account.leave_unless(
        section.take("extraMounts"),
        &[],
        "kubelet sees all of the machine: folders below /var need no mount",
        "remove it",
    );
    account.leave_unless(
        section.take("credentialProviderConfig"),
        &[],
        "the image has no programs that know registries' passwords",
        "registries of the ClusterSecrets has them",
    );
}

/// How the node comes into the cluster.
pub(super) fn registration(section: &mut Section, account: &mut Account) {
    account.leave_unless(
        section.take("registerWithFQDN"),
        &["false"],
        "a node is called as its machine",
        "--hostname with the whole name",
    );
    account.leave_unless(
        section.take("skipNodeRegistration"),
        &["false"],
        "every kubelet here has a node",
        "remove it",
    );
}

/// Subnets of which the node's address is; those behind a `!` take some out of them.
pub(super) fn node_ip(item: Option<Item>, account: &mut Account) {
    account.section(item, |account, section| {
        let to = at(&["machine", "nodeAddress", "subnets"]);
        for entry in account.entries(section.take("validSubnets")) {
            let Some(text) = account.text(&entry) else {
                continue;
            };
            if text.starts_with('!') {
                let why = format!("{text} takes addresses out, which nothing does here");
                let instead = "machine.kubelet.nodeIP names the node's address itself";
                account.leave(&entry.origin, &why, instead);
            } else {
                account.draft.add(to.clone(), text.into(), entry.origin);
            }
        }
    });
}
