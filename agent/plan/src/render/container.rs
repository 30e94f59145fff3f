//! The component settings that a container machine needs.

use std::borrow::Cow;

use machine_config::MachineConfig;
use serde_json::json;

use super::gates;
use crate::facts::HostFacts;

/// Returns the config from which a machine's files and objects are rendered. For a container machine,
/// it has defaults that avoid everything that a user namespace forbids.
pub(crate) fn config_for_host<'a>(
    config: &'a MachineConfig,
    facts: &HostFacts,
) -> Cow<'a, MachineConfig> {
    if !facts.container {
        return Cow::Borrowed(config);
    }
    // This gate makes kubelet ignore errors from setting global sysctls and opening the kernel log.
    let mut kubelet = json!({ "featureGates": { "KubeletInUserNamespace": true } });
    // The host decides whether there is swap, and which cgroup version there is.
    kubelet["failSwapOn"] = false.into();
    if gates::KUBELET_FAIL_CGROUP_V1.applies_to(config.kubelet_version()) {
        kubelet["failCgroupV1"] = false.into();
    }
    // Only the host's root can lower an OOM score.
    let containerd = json!({
        "oom_score": 0,
        "plugins": { "io.containerd.cri.v1.runtime": { "restrict_oom_score_adj": true } },
    });
    // Zero leaves a conntrack sysctl as it is.
    let kube_proxy = json!({
        "conntrack": { "maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s" },
    });
    let config = config.clone();
    Cow::Owned(config.with_extra_config_defaults(&kubelet, &containerd, &kube_proxy))
}
