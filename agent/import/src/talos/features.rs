//! The part `machine.features`.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};

pub(super) fn features(section: &mut Section, account: &mut Account) {
    let prism = section.take("kubePrism");
    account.section(prism, |account, section| {
        if let Some(item) = section.take("enabled")
            && let Some(on) = account.flag(&item)
        {
            let path = at(&["cluster", "nodeLoadBalancer"]);
            account.draft.set(path, on, item.origin);
        }
        port(section.take("port"), account);
    });
    let dns = section.take("hostDNS");
    account.section(dns, |account, section| host_dns(section, account));
    let access = section.take("kubernetesTalosAPIAccess");
    account.leave_unless(
        access,
        &[],
        "pods do not use the machine's API: its clients have certificates of people",
        "remove it",
    );
    let cache = section.take("imageCache");
    account.leave_unless(
        cache,
        &[],
        "the programs' images are in the machine's own, and there is no cache of others",
        "machine.containerd.registryMirrors",
    );
    let sorted = section.take("nodeAddressSortAlgorithm");
    account.leave_unless(
        sorted,
        &[],
        "the node's address is that of the default route",
        "machine.nodeAddress.subnets",
    );
    // Switches of the system itself, which change nothing for whoever uses it.
    for name in [
        "rbac",
        "stableHostname",
        "apidCheckExtKeyUsage",
        "diskQuotaSupport",
    ] {
        let _ = section.take(name);
    }
}

pub(super) fn port(item: Option<Item>, account: &mut Account) {
    let why = "each node's load balancer listens on 127.0.0.1:7445";
    account.leave_unless(item, &["7445"], why, "tell those that ask it");
}

pub(super) fn host_dns(section: &mut Section, account: &mut Account) {
    for name in ["enabled", "forwardKubeDNSToHost", "resolveMemberNames"] {
        let item: Option<Item> = section.take(name);
        let why = "CoreDNS runs on every node, and asks the machine's name servers";
        account.leave_unless(item, &["false"], why, "nothing is needed");
    }
}
