//! Imports the `machine.features` section of a Talos config.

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
        "pods cannot be given access to the machine API: client certificates are issued only to users",
        "remove this setting",
    );
    let cache = section.take("imageCache");
    account.leave_unless(
        cache,
        &[],
        "there is no image cache: the Kubernetes components are already in the OS image",
        "machine.containerd.registryMirrors",
    );
    let sorted = section.take("nodeAddressSortAlgorithm");
    account.leave_unless(
        sorted,
        &[],
        "the node's address is taken from the interface with the default route",
        "machine.nodeAddress.subnets",
    );
    // These switches are internal to Talos and have no visible effect for users.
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
    let why = "each node's API server load balancer always listens on 127.0.0.1:7445";
    account.leave_unless(item, &["7445"], why, "point the clients of the load balancer at port 7445");
}

pub(super) fn host_dns(section: &mut Section, account: &mut Account) {
    for name in ["enabled", "forwardKubeDNSToHost", "resolveMemberNames"] {
        let item: Option<Item> = section.take(name);
        let why = "there is no host DNS cache: CoreDNS runs on every node and forwards to the machine's DNS servers";
        account.leave_unless(item, &["false"], why, "no action is needed");
    }
}
