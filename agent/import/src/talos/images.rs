//! Images that Talos runs the cluster's programs of.

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Origin};

/// The tag of an image is the version of what is in it.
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

/// Tells once for all of them where programs are from.
pub(super) fn program(image: Option<Item>, account: &mut Account) {
    if image.is_some_and(|image| !image.is_empty()) {
        account.leave(
            &Origin::Nowhere("image of each program"),
            "machines run the programs in their own image",
            "cluster.image names a registry to take them from, as gen config --image does",
        );
    }
}
