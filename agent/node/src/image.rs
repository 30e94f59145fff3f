//! What the image of this system runs, and which configs that suits.

use machine_config::{ComponentSource, KubernetesVersion, MachineConfig};

/// Where an image says which Kubernetes it has.
const KUBERNETES: &str = "/usr/lib/kubernetes/version";

/// The image's Kubernetes, where it says so. It is another one only after a boot.
pub fn kubernetes() -> Option<KubernetesVersion> {
    let text = std::fs::read_to_string(KUBERNETES).ok()?;
    text.trim().parse().ok()
}

/// A config's Kubernetes that an image is not made for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misfit {
    /// What does not go together.
    pub why: String,
    /// What the config could say instead.
    pub instead: String,
}

/// Whether what a config names can run beside this image's kubelet. From the image itself comes one version;
/// a registry has many, and of those Kubernetes' version skew policy takes the API servers that are no older
/// than the kubelet, and up to three minors newer.
pub fn misfit(config: &MachineConfig, has: KubernetesVersion) -> Option<Misfit> {
    // A machine that is no node runs nothing of Kubernetes.
    if !config.role().has_node() {
        return None;
    }
    let wanted = config.configured_version();
    let newest = has.minor() + newer_api_servers(has);
    let (fits, instead) = match config.component_source() {
        ComponentSource::Embedded => (config.wants_version(has), has.minor_alone()),
        ComponentSource::Registry(_) => (
            (has.minor()..=newest).contains(&wanted.minor()),
            format!("v1.{} to v1.{newest}", has.minor()),
        ),
    };
    (!fits).then(|| Misfit {
        why: format!("{wanted} does not fit this system's image, which has Kubernetes {has}"),
        instead,
    })
}

/// By how many minors an API server may be newer than this kubelet: by two while it is older than 1.25.
fn newer_api_servers(kubelet: KubernetesVersion) -> u16 {
    if kubelet.at_least(25) { 3 } else { 2 }
}

#[cfg(test)]
mod tests {
    use crate::testing::cluster::cluster;

    fn fits(wanted: &str, registry: bool, image: &str) -> bool {
        let line = format!(
            "  kubernetesVersion: {}\n",
            super::KubernetesVersion::NEWEST
        );
        let source = if registry {
            "registry.example/k8s"
        } else {
            "embedded"
        };
        let other = format!("  kubernetesVersion: {wanted}\n  image: {source}\n");
        let text = cluster().config.replace(&line, &other);
        let bundle = machine_config::read(text.as_bytes()).unwrap();
        assert_eq!(bundle.config.configured_version().to_string(), wanted);
        super::misfit(&bundle.config, image.parse().unwrap()).is_none()
    }

    #[test]
    fn an_image_runs_its_own_kubernetes() {
        assert!(fits("v1.37.3", false, "v1.37.3"));
        for other in ["v1.37.2", "v1.36.3", "v1.20.2"] {
            assert!(!fits(other, false, "v1.37.3"), "{other}");
        }
    }

    #[test]
    fn a_registrys_api_server_is_no_older_than_kubelet_and_not_much_newer() {
        for (api_server, kubelet, fit) in [
            ("v1.35.0", "v1.35.12", true),
            ("v1.34.9", "v1.35.0", false),
            ("v1.37.3", "v1.34.0", true),
            ("v1.37.3", "v1.33.0", false),
            ("v1.28.0", "v1.25.0", true),
            ("v1.27.0", "v1.24.0", false),
            ("v1.26.0", "v1.24.0", true),
        ] {
            assert_eq!(
                fits(api_server, true, kubelet),
                fit,
                "{api_server} {kubelet}"
            );
        }
    }
}
