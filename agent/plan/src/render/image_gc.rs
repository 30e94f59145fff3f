//! Chooses the default age at which kubelet deletes unused container images.

use machine_config::{KubeletSettings, parse_go_duration};
use serde_json::Value;

/// Longer than a week, so that the image of a weekly CronJob stays on the node.
const DEFAULT_MAXIMUM_AGE: &str = "336h";

/// Returns the default for `imageMaximumGCAge`, or `None` if the user's settings conflict with the
/// default.
pub(super) fn default_maximum_image_age(kubelet: &KubeletSettings) -> Option<&'static str> {
    // A flag overrides the field in kubelet's config file.
    let setting = |flag: &str, field: &str| {
        let argument = kubelet.extra_args.iter().rfind(|arg| arg.name == flag);
        argument
            .map(|arg| arg.value.clone())
            .or_else(|| match kubelet.extra_config.get(field)? {
                Value::Null => None,
                Value::String(text) => Some(text.clone()),
                other => Some(other.to_string()),
            })
    };
    // A threshold of 100 disables image garbage collection only if there is no maximum age.
    let threshold = setting("image-gc-high-threshold", "imageGCHighThresholdPercent");
    if threshold.as_deref() == Some("100") {
        return None;
    }
    // kubelet exits unless the maximum age exceeds the minimum age.
    if let Some(minimum) = setting("minimum-image-ttl-duration", "imageMinimumGCAge")
        && parse_go_duration(&minimum)? >= parse_go_duration(DEFAULT_MAXIMUM_AGE)?
    {
        return None;
    }
    Some(DEFAULT_MAXIMUM_AGE)
}

#[cfg(test)]
mod tests {
    use crate::facts::HostFacts;
    use crate::render::kubelet_files;

    #[test]
    fn maximum_image_age_has_a_default_unless_the_config_conflicts() {
        for (minor, kubelet, expected) in [
            (34, "", None),
            (35, "", Some("336h")),
            (37, "extraConfig: {imageMaximumGCAge: 0s}", Some("0s")),
            (37, "extraConfig: {imageMinimumGCAge: 335h}", Some("336h")),
            (37, "extraConfig: {imageMinimumGCAge: 336h}", None),
            (37, "extraConfig: {imageGCHighThresholdPercent: 100}", None),
            (37, "extraArgs: {image-gc-high-threshold: '100'}", None),
            (37, "extraArgs: {minimum-image-ttl-duration: 720h}", None),
        ] {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\n\
                 machine: {{role: worker, hostname: w1, kubelet: {{{kubelet}}}}}\n\
                 cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, \
                 kubernetesVersion: v1.{minor}.0}}\n"
            );
            let bundle = machine_config::parse_stored_config(text.as_bytes()).unwrap();
            let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
            let files = kubelet_files(&bundle.config, &facts, None);
            let mut lines = files[0].content.expose().lines();
            let age = lines.find_map(|line| line.strip_prefix("imageMaximumGCAge: "));
            assert_eq!(
                age.map(|age| age.trim_matches('"')),
                expected,
                "1.{minor} {kubelet}"
            );
        }
    }
}
