//! Handles the container images that a Talos config specifies for Kubernetes components.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Origin};

/// Takes the Kubernetes version from an image's tag, unless a version is already set, and reports
/// the image as skipped.
pub(super) fn version(image: Option<Item>, account: &mut Account) {
    let path = at(&["cluster", "kubernetesVersion"]);
    let Some(image) = image else { return };
    let text = image.text().unwrap_or_default();
    let text = text.split('@').next().unwrap_or_default();
    let tag = text.rsplit_once(':').map(|(_, tag)| tag.to_owned());
    if let Some(tag) = tag.filter(|tag| tag.starts_with("v1."))
        && !account.draft.has(&path)
    {
        account.draft.set(path, tag, image.origin.clone());
    }
    program(Some(image), account);
}

/// Reports component images as skipped. All images produce the same finding, so that it appears
/// only once.
pub(super) fn program(image: Option<Item>, account: &mut Account) {
    if image.is_some_and(|image| !image.is_empty()) {
        account.leave(
            &Origin::Nowhere("component images"),
            "machines run the Kubernetes components from their OS image",
            "to pull the components from a registry, set cluster.image, as gen config --image does",
        );
    }
}
