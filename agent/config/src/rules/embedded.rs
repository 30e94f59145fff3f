//! Rejects settings that would stop the embedded components from starting. Their container image is
//! not in any registry, so it cannot be pulled or verified.

use serde_json::Value;

use super::cluster::JudgedCluster;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{ComponentSource, EMBEDDED_IMAGE, Kubelet};

const PLUGINS: &str = "enable-admission-plugins";
const POLICY: &str = "imagePullCredentialsVerificationPolicy";
const ALLOWED: &str = "preloadedImagesVerificationAllowlist";

pub(super) fn judge(kubelet: &Kubelet, cluster: &JudgedCluster, report: &mut Report<'_>) {
    if cluster.component_source != Some(ComponentSource::Embedded) {
        return;
    }
    let hint = "remove the setting, or set cluster.image to pull the components from a registry";
    let at = Path::root()
        .key("cluster")
        .key("apiServer")
        .key("extraArgs");
    for (index, arg) in cluster.api_server.extra_args.iter().enumerate() {
        let mut plugins = arg.value.split(',').map(str::trim);
        if arg.name == PLUGINS && plugins.any(|plugin| plugin == "AlwaysPullImages") {
            let fault = Fault::new("AlwaysPullImages prevents the embedded kube-proxy and CoreDNS from starting");
            report.later(&at.index(index).key("value"), fault.hint(hint));
        }
    }
    let at = Path::root()
        .key("machine")
        .key("kubelet")
        .key("extraConfig");
    let config = &kubelet.extra_config;
    let fault = match config.get(POLICY).and_then(Value::as_str) {
        Some("AlwaysVerify") => {
            Fault::new("prevents all embedded control plane pods from starting").hint(hint)
        }
        Some("NeverVerifyAllowlistedImages") if !allows(config.get(ALLOWED)) => {
            let hint = format!("add {} to {ALLOWED}", name());
            Fault::new("prevents all embedded control plane pods from starting").hint(hint)
        }
        _ => return,
    };
    report.later(&at.key(POLICY), fault);
}

/// Returns the embedded image's name without its tag, because allowlist entries have no tags.
fn name() -> &'static str {
    EMBEDDED_IMAGE
        .split_once(':')
        .map_or(EMBEDDED_IMAGE, |(name, _)| name)
}

/// Whether the allowlist includes the embedded image, by name or by a `prefix/*` pattern.
fn allows(list: Option<&Value>) -> bool {
    let list = list.and_then(Value::as_array).into_iter().flatten();
    let mut list = list.filter_map(Value::as_str);
    list.any(|one| match one.strip_suffix("/*") {
        Some(folder) => name()
            .strip_prefix(folder)
            .is_some_and(|rest| rest.starts_with('/')),
        None => one == name(),
    })
}
