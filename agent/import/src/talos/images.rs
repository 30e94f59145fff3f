//! Handles the container images that a Talos config specifies for Kubernetes components.

use super::super::draft::field_path;
use super::super::input::{InputValue, ValueOrigin};
use super::super::state::ImportState;

/// Takes the Kubernetes version from an image's tag, unless a version is already set, and reports
/// a custom image as skipped.
pub(super) fn import_kubernetes_version_from_tag(
    image: Option<InputValue>,
    state: &mut ImportState,
) {
    let path = field_path(&["cluster", "kubernetesVersion"]);
    let Some(image) = image else { return };
    let text = image.text().unwrap_or_default();
    let text = text.split('@').next().unwrap_or_default();
    let tag = text.rsplit_once(':').map(|(_, tag)| tag.to_owned());
    if let Some(tag) = tag.filter(|tag| tag.starts_with("v1."))
        && !state.draft.has(&path)
    {
        state.draft.set(path, tag, image.origin.clone());
    }
    skip_component_image(Some(image), state);
}

/// The repositories of the images that Talos uses by default.
const STOCK_REPOSITORIES: [&str; 8] = [
    "ghcr.io/siderolabs/kubelet",
    "registry.k8s.io/kube-apiserver",
    "registry.k8s.io/kube-controller-manager",
    "registry.k8s.io/kube-scheduler",
    "registry.k8s.io/kube-proxy",
    "registry.k8s.io/coredns/coredns",
    "registry.k8s.io/etcd",
    "gcr.io/etcd-development/etcd",
];

/// Reports custom component images as skipped. All images produce the same finding, so that it appears
/// only once.
pub(super) fn skip_component_image(image: Option<InputValue>, state: &mut ImportState) {
    let is_stock = |image: &InputValue| {
        let repository = image.text().and_then(|text| text.split([':', '@']).next());
        repository.is_some_and(|repository| STOCK_REPOSITORIES.contains(&repository))
    };
    if image.is_some_and(|image| !image.is_empty() && !is_stock(&image)) {
        state.record_skipped(
            &ValueOrigin::Implicit("component images"),
            "custom component images are not imported: machines run the Kubernetes components \
             from their OS image",
            "to pull the components from a registry, set cluster.image, as gen config --image does",
        );
    }
}
