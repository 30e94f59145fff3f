//! Lists containerd's containers and images, and removes an unused image.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use futures_util::{StreamExt, stream};
use machine_config::EMBEDDED_CONTAINER_IMAGE_NAME;
use machined_proto::v1::{HostContainer, HostImage, ListHostContainersResponse};

use super::{DiagnosticError, truncate_list};
use crate::kube::cri::{CONTAINERD_SOCKET, Container, CriClient, Image};

const CONCURRENT_STATUS_REQUESTS: usize = 16;

/// The shortest prefix of an ID that selects an image. A shorter one could be a mistyped name.
const MIN_ID_DIGITS: usize = 12;

pub(super) async fn connect() -> anyhow::Result<CriClient> {
    let client = CriClient::connect(Path::new(CONTAINERD_SOCKET)).await;
    client.map_err(|error| anyhow::anyhow!("{error}; see machinectl logs containerd"))
}

pub async fn list_containers() -> anyhow::Result<ListHostContainersResponse> {
    let client = connect().await?;
    let (mut listed, mut warnings) = (client.list_containers().await?, Vec::new());
    listed.sort_by_cached_key(|container| (container.pod(), container.created_at));
    truncate_list(&mut listed, "containers", &mut warnings);
    let described =
        stream::iter(listed).map(|container| describe_container(client.clone(), container));
    let containers = described
        .buffered(CONCURRENT_STATUS_REQUESTS)
        .collect()
        .await;
    Ok(ListHostContainersResponse {
        containers,
        warnings,
    })
}

async fn describe_container(client: CriClient, container: Container) -> HostContainer {
    let (pod, state) = (container.pod(), container.state_name());
    let status = match state {
        // The request fails if kubelet has removed the container since the listing.
        "exited" => client.container_status(container.id.clone()).await.ok(),
        _ => None,
    };
    let (metadata, image) = (
        container.metadata.unwrap_or_default(),
        container.image.unwrap_or_default(),
    );
    HostContainer {
        id: container.id,
        pod,
        name: metadata.name,
        state: state.to_owned(),
        restarts: metadata.attempt,
        exit_code: status.as_ref().map(|status| status.exit_code),
        reason: status.unwrap_or_default().reason,
        image: Some(image.user_specified_image)
            .filter(|name| !name.is_empty())
            .unwrap_or(image.image),
        created_ms: container.created_at / 1_000_000,
    }
}

/// Lists the images, largest first.
pub async fn list_images() -> anyhow::Result<Vec<HostImage>> {
    let client = connect().await?;
    let (images, containers) = (client.list_images().await?, client.list_containers().await?);
    let mut images: Vec<_> = images
        .into_iter()
        .map(|image| describe_image(image, &containers))
        .collect();
    images.sort_by_key(|image| Reverse(image.bytes));
    Ok(images)
}

fn describe_image(image: Image, containers: &[Container]) -> HostImage {
    let names = [image.repo_tags, image.repo_digests].concat();
    let users = containers.iter().filter(|container| {
        [&container.image_id, &container.image_ref]
            .into_iter()
            .any(|used| *used == image.id || names.contains(used))
    });
    HostImage {
        used_by: users
            .map(Container::pod)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect(),
        pinned: image.pinned
            || names
                .iter()
                .any(|name| name == EMBEDDED_CONTAINER_IMAGE_NAME),
        id: image.id,
        bytes: image.size,
        names,
    }
}

/// Removes the image with this name or ID, unless the image is pinned or in use.
pub async fn remove_unused_image(reference: &str) -> Result<HostImage, DiagnosticError> {
    let image = choose_unused_image(list_images().await?, reference)?;
    connect().await?.remove_image(&image.id).await?;
    Ok(image)
}

fn choose_unused_image(
    mut images: Vec<HostImage>,
    reference: &str,
) -> Result<HostImage, DiagnosticError> {
    let digits = reference.trim_start_matches("sha256:");
    images.retain(|image| {
        let has_name = |name: &String| {
            matches!(
                name.strip_suffix(reference),
                Some("" | "docker.io/" | "docker.io/library/")
            )
        };
        let has_id = digits.len() >= MIN_ID_DIGITS
            && image.id.trim_start_matches("sha256:").starts_with(digits);
        has_id || image.names.iter().any(has_name)
    });
    let refusal = match &images[..] {
        [] => {
            return Err(DiagnosticError::NotFound(format!(
                "this machine has no image {reference}; use a name with its tag, or an ID, from machinectl host images"
            )));
        }
        [image] if image.pinned => "the machine needs this image to start pods".to_owned(),
        [image] if image.used_by.is_empty() => return Ok(image.clone()),
        [image] => format!(
            "containers of these pods use the image: {}",
            image.used_by.join(", ")
        ),
        _ => "several images match; use the full ID".to_owned(),
    };
    Err(DiagnosticError::InvalidRequest(format!(
        "cannot remove image {reference}: {refusal}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unused_and_unpinned_image_is_chosen_for_removal() {
        let image = |digit: &str, name: &str, pinned| Image {
            id: format!("sha256:{}", digit.repeat(64)),
            repo_tags: vec![name.to_owned()],
            repo_digests: vec![format!("digest-{digit}")],
            size: 1,
            pinned,
        };
        let images = [
            image("a", "docker.io/library/unused:1", false),
            image("b", "r.example/by-id:1", false),
            image("c", "r.example/by-digest:1", false),
            image("d", "r.example/pause:1", true),
            image("e", EMBEDDED_CONTAINER_IMAGE_NAME, false),
        ];
        let containers = [images[1].id.as_str(), "digest-c"].map(|used| Container {
            image_ref: used.to_owned(),
            ..Container::default()
        });
        let images = images.map(|image| describe_image(image, &containers));
        for reference in [
            "unused:1",
            "docker.io/library/unused:1",
            "aaaaaaaaaaaa",
            &images[0].id,
        ] {
            assert_eq!(
                choose_unused_image(images.to_vec(), reference).unwrap(),
                images[0]
            );
        }
        for (reference, why) in [
            ("", "has no image"),
            ("a", "has no image"),
            ("used:1", "has no image"),
            ("r.example/by-id:1", "use the image"),
            ("r.example/by-digest:1", "use the image"),
            ("r.example/pause:1", "needs this image"),
            (EMBEDDED_CONTAINER_IMAGE_NAME, "needs this image"),
        ] {
            let error = choose_unused_image(images.to_vec(), reference)
                .unwrap_err()
                .to_string();
            assert!(error.contains(why), "{reference}: {error}");
        }
    }
}
