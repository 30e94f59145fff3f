//! Imports the `machine.features` section of a Talos config.

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;

pub(super) fn import_features(section: &mut InputSection, state: &mut ImportState) {
    let prism = section.take("kubePrism");
    state.import_section_with(prism, |state, section| {
        if let Some(item) = section.take("enabled")
            && let Some(on) = state.expect_boolean(&item)
        {
            let path = field_path(&["cluster", "nodeLoadBalancer"]);
            state.draft.set(path, on, item.origin);
        }
        skip_kube_prism_port(section.take("port"), state);
    });
    let dns = section.take("hostDNS");
    state.import_section_with(dns, |state, section| skip_host_dns(section, state));
    let access = section.take("kubernetesTalosAPIAccess");
    state.skip_unless_default(
        access,
        &[],
        "pods cannot be given access to the machine API: client certificates are issued only to \
         users",
        "remove this setting",
    );
    let cache = section.take("imageCache");
    state.skip_unless_default(
        cache,
        &[],
        "there is no image cache: the Kubernetes components are already in the OS image",
        "machine.containerd.registryMirrors",
    );
    let sorted = section.take("nodeAddressSortAlgorithm");
    state.skip_unless_default(
        sorted,
        &[],
        "the address sort algorithm cannot be configured: the node's address is taken from the \
         interface with the default route",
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

pub(super) fn skip_kube_prism_port(item: Option<InputValue>, state: &mut ImportState) {
    let why = "the KubePrism port cannot be changed: each node's API server load balancer always listens on 127.0.0.1:7445";
    state.skip_unless_default(
        item,
        &["7445"],
        why,
        "point the clients of the node's API server load balancer at port 7445",
    );
}

pub(super) fn skip_host_dns(section: &mut InputSection, state: &mut ImportState) {
    for name in ["enabled", "forwardKubeDNSToHost", "resolveMemberNames"] {
        let item: Option<InputValue> = section.take(name);
        let why = "there is no host DNS cache: CoreDNS runs on every node and forwards to the machine's DNS servers";
        state.skip_unless_default(item, &["false"], why, "no action is needed");
    }
}
