//! Rejects settings that would stop the embedded components from starting. Their container image is
//! not in any registry, so it cannot be pulled or verified.

use serde_json::Value;

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::rules::cluster::ValidatedCluster;
use crate::types::{ComponentImageSource, EMBEDDED_CONTAINER_IMAGE_NAME, KubeletSettings};

const ADMISSION_PLUGINS_FLAG: &str = "enable-admission-plugins";
const PULL_POLICY_FIELD: &str = "imagePullCredentialsVerificationPolicy";
const ALLOWLIST_FIELD: &str = "preloadedImagesVerificationAllowlist";

pub(in crate::rules) fn reject_embedded_image_conflicts(
    kubelet: &KubeletSettings,
    cluster: &ValidatedCluster,
    report: &mut ProblemReport<'_>,
) {
    if cluster.component_source != Some(ComponentImageSource::Embedded) {
        return;
    }
    let hint = "remove the setting, or set cluster.image to pull the components from a registry";
    let at = DocumentPath::root()
        .key("cluster")
        .key("apiServer")
        .key("extraArgs");
    for (index, arg) in cluster.api_server.extra_args.iter().enumerate() {
        let mut plugins = arg.value.split(',').map(str::trim);
        if arg.name == ADMISSION_PLUGINS_FLAG && plugins.any(|plugin| plugin == "AlwaysPullImages")
        {
            let error = ValueError::new(
                "the admission plugin AlwaysPullImages prevents the embedded kube-proxy and CoreDNS from starting",
            );
            report
                .reject_unless_stored_config(&at.index(index).key("value"), error.with_hint(hint));
        }
    }
    let at = DocumentPath::root()
        .key("machine")
        .key("kubelet")
        .key("extraConfig");
    let config = &kubelet.extra_config;
    let error = match config.get(PULL_POLICY_FIELD).and_then(Value::as_str) {
        Some("AlwaysVerify") => ValueError::new(
            "this image verification policy prevents all embedded control plane pods from starting",
        )
        .with_hint(hint),
        Some("NeverVerifyAllowlistedImages")
            if !allows_embedded_image(config.get(ALLOWLIST_FIELD)) =>
        {
            let hint = format!("add {} to {ALLOWLIST_FIELD}", embedded_image_name());
            ValueError::new(
                "this image verification policy prevents all embedded control plane pods from \
                 starting",
            )
            .with_hint(hint)
        }
        _ => return,
    };
    report.reject_unless_stored_config(&at.key(PULL_POLICY_FIELD), error);
}

/// Returns the embedded image's name without its tag, because allowlist entries have no tags.
fn embedded_image_name() -> &'static str {
    EMBEDDED_CONTAINER_IMAGE_NAME
        .split_once(':')
        .map_or(EMBEDDED_CONTAINER_IMAGE_NAME, |(name, _)| name)
}

/// Whether the allowlist includes the embedded image, by name or by a `prefix/*` pattern.
fn allows_embedded_image(list: Option<&Value>) -> bool {
    let list = list.and_then(Value::as_array).into_iter().flatten();
    let mut list = list.filter_map(Value::as_str);
    list.any(|entry| match entry.strip_suffix("/*") {
        Some(prefix) => embedded_image_name()
            .strip_prefix(prefix)
            .is_some_and(|rest| rest.starts_with('/')),
        None => entry == embedded_image_name(),
    })
}
