//! Reads and validates the orders at the start of a `StartRollout` stream.
//!
//! A stream has one order, unless its metadata announces one for each CPU architecture. The first
//! order has the rollout's options. The others add only a release and extensions. The blobs of all
//! releases follow in the same sequence, and no blob spans two releases.

use std::collections::BTreeMap;

use machine_config::Architecture;
use machine_node::extensions::build_to_proto;
use machine_plan::extensions::{ExtensionSet, StoredExtension};
use machine_plan::formats::digest::digest;
use machine_plan::rollout::{ARCHITECTURES_METADATA_KEY, ArchitectureFiles, RolloutExtensions};
use machine_plan::upgrade::release::ReleaseManifest;
use machined_proto::v1;
use machined_proto::v1::start_rollout_request::Part;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

use crate::api::etcd::operations::UPLOAD_IDLE_TIMEOUT;
use crate::rollout::releases::OfferedRelease;

/// The most extension builds for one architecture in a rollout.
const MAX_EXTENSIONS: usize = 256;

/// Returns the architecture of each order. The list is empty if the client has announced none.
pub(super) fn announced_architectures(metadata: &MetadataMap) -> Result<Vec<Architecture>, Status> {
    let Some(value) = metadata.get(ARCHITECTURES_METADATA_KEY) else {
        return Ok(Vec::new());
    };
    let mut announced = Vec::new();
    for name in value.to_str().unwrap_or_default().split(',') {
        let architecture = name.parse().ok().filter(|new| !announced.contains(new));
        announced.push(architecture.ok_or_else(|| {
            Status::invalid_argument(format!(
                "{ARCHITECTURES_METADATA_KEY} must list x86-64, arm64 or both, each at most once"
            ))
        })?);
    }
    Ok(announced)
}

pub(super) async fn receive_order(
    messages: &mut Streaming<v1::StartRolloutRequest>,
) -> Result<v1::RolloutOrder, Status> {
    let next = tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, messages.message()).await;
    let next = next.map_err(|_| {
        Status::deadline_exceeded("timed out waiting for the client to send the rollout request")
    })??;
    match next.and_then(|next| next.part) {
        Some(Part::Order(order)) => Ok(order),
        _ => Err(Status::invalid_argument(
            "the first message of the StartRollout stream must contain the rollout request, and \
             one more must follow for each further architecture",
        )),
    }
}

/// The facts about this control plane that orders are checked against.
pub(super) struct ControlPlaneFiles<'a> {
    /// The extension level of the running OS.
    pub level: &'a str,
    pub stored: &'a [StoredExtension],
}

impl ControlPlaneFiles<'_> {
    /// Returns the files for the rollout record, and the releases whose blobs follow the orders.
    pub(super) fn validate(
        &self,
        orders: Vec<v1::RolloutOrder>,
        announced: &[Architecture],
        has_minors: bool,
        dry_run: bool,
    ) -> Result<
        (
            BTreeMap<Architecture, ArchitectureFiles>,
            Vec<OfferedRelease>,
        ),
        Status,
    > {
        let has_manifest = |order: &v1::RolloutOrder| {
            order
                .release
                .as_ref()
                .is_some_and(|head| !head.manifest.is_empty())
        };
        let keeps_os = !orders.iter().any(has_manifest)
            && (has_minors || orders.iter().any(|order| !order.extensions.is_empty()));
        let (mut files, mut releases) = (BTreeMap::new(), Vec::new());
        for (index, order) in orders.into_iter().enumerate() {
            let (mut head, announced) = (
                order.release.unwrap_or_default(),
                announced.get(index).copied(),
            );
            if keeps_os {
                let architecture = announced.unwrap_or(Architecture::NATIVE);
                // The preflight checks compare the level of another architecture with its machines'.
                let first = order
                    .extensions
                    .first()
                    .filter(|_| architecture != Architecture::NATIVE);
                let level = first.map_or(self.level, |file| &file.level);
                let extensions = self.extensions(level, &order.extensions, dry_run)?;
                files.insert(
                    architecture,
                    ArchitectureFiles {
                        digest: String::new(),
                        extensions,
                    },
                );
                continue;
            }
            let manifest = ReleaseManifest::parse(&head.manifest)
                .map_err(|e| Status::failed_precondition(e.to_string()))?;
            check_release(&manifest, announced, releases.first())?;
            let extensions =
                self.extensions(&manifest.extension_level, &order.extensions, dry_run)?;
            // The leader fills each machine's gaps from its own store.
            let stored = self.stored.iter().filter(|build| {
                build.level == extensions.level && !extensions.builds.0.contains_key(&build.name)
            });
            head.coming_extensions = stored.map(build_to_proto).chain(order.extensions).collect();
            let digest = digest(&head.manifest);
            files.insert(
                manifest.architecture,
                ArchitectureFiles { digest, extensions },
            );
            releases.push(OfferedRelease { head, manifest });
        }
        Ok((files, releases))
    }

    /// Validates the builds of one order. `level` is that of the rollout's OS version.
    fn extensions(
        &self,
        level: &str,
        files: &[v1::ExtensionFile],
        dry_run: bool,
    ) -> Result<RolloutExtensions, Status> {
        let builds: ExtensionSet = files.iter().map(|file| (&file.name, &file.id)).collect();
        if builds.0.len() != files.len() || files.len() > MAX_EXTENSIONS {
            return Err(Status::invalid_argument(format!(
                "a rollout takes up to {MAX_EXTENSIONS} extensions, each with a valid ID and a name of its own"
            )));
        }
        for file in files {
            let is_same = |build: &StoredExtension| {
                build.id == file.id && build.name == file.name && build.level == file.level
            };
            let why = if file.level != level {
                format!("is not built for the rollout's OS version, which has level {level}")
            } else if !dry_run && !self.stored.iter().any(is_same) {
                "is not stored on this control plane: send it with PutExtension first".to_owned()
            } else {
                continue;
            };
            return Err(Status::failed_precondition(format!(
                "the extension {} {why}",
                file.name
            )));
        }
        let level = level.to_owned();
        Ok(RolloutExtensions { level, builds })
    }
}

/// Checks that a release has the announced architecture, and the same contents as the first release.
fn check_release(
    manifest: &ReleaseManifest,
    announced: Option<Architecture>,
    first: Option<&OfferedRelease>,
) -> Result<(), Status> {
    let (own, first) = (
        manifest.architecture,
        first.map_or(manifest, |first| &first.manifest),
    );
    let why = if let Some(announced) = announced.filter(|announced| *announced != own) {
        format!("the order for {announced} has a release for {own}")
    } else if manifest.version != first.version {
        format!(
            "the release for {} has version {}, but the release for {own} has version {}: use releases of one version",
            first.architecture, first.version, manifest.version
        )
    } else if manifest.bundled_minors() != first.bundled_minors() {
        format!(
            "the releases for {} and {own} bundle different minor versions of Kubernetes or etcd: build both with the same versions",
            first.architecture
        )
    } else {
        return Ok(());
    };
    Err(Status::failed_precondition(why))
}

#[cfg(test)]
mod tests {
    use machine_config::Architecture::{Arm64, X86_64};

    use super::*;

    const CONTROL_PLANE: ControlPlaneFiles<'static> = ControlPlaneFiles {
        level: "own",
        stored: &[],
    };

    fn order(version: &str, architecture: Architecture) -> v1::RolloutOrder {
        let manifest = machine_node::testing::manifest(version, b"usr", b"kernel");
        let mut manifest = ReleaseManifest::parse(&manifest).unwrap();
        manifest.architecture = architecture;
        v1::RolloutOrder {
            release: Some(v1::UpgradeWish {
                manifest: serde_json::to_vec(&manifest).unwrap(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn metadata_announces_each_architecture_at_most_once() {
        let announced = |value: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(ARCHITECTURES_METADATA_KEY, value.parse().unwrap());
            announced_architectures(&metadata).ok()
        };
        assert_eq!(announced("arm64,x86-64"), Some(vec![Arm64, X86_64]));
        assert_eq!((announced("arm64,arm64"), announced("")), (None, None));
        assert!(
            announced_architectures(&MetadataMap::new())
                .unwrap()
                .is_empty()
        );
    }

    #[test]
    fn releases_must_have_one_version_and_their_announced_architectures() {
        let validate = |orders, announced: &[Architecture]| {
            let validated = CONTROL_PLANE.validate(orders, announced, false, true);
            let validated = validated.map_err(|status| status.message().to_owned());
            validated.map(|(files, _)| Vec::from_iter(files.into_keys()))
        };
        let pair =
            |version, architecture| vec![order("1.2.0", X86_64), order(version, architecture)];
        let both = Architecture::ALL;
        assert_eq!(validate(vec![order("1.2.0", Arm64)], &[]).unwrap(), [Arm64]);
        assert_eq!(validate(pair("1.2.0", Arm64), &both).unwrap(), both);
        assert!(
            validate(pair("1.3.0", Arm64), &both)
                .unwrap_err()
                .contains("one version")
        );
        assert!(
            validate(pair("1.2.0", X86_64), &both)
                .unwrap_err()
                .contains("order for arm64")
        );
    }

    #[test]
    fn extensions_without_a_release_need_the_running_level_only_for_the_own_architecture() {
        for architecture in Architecture::ALL {
            let order = v1::RolloutOrder {
                extensions: vec![v1::ExtensionFile {
                    name: "lvm".to_owned(),
                    id: "a".repeat(64),
                    level: "other".to_owned(),
                    ..Default::default()
                }],
                ..Default::default()
            };
            let validated = CONTROL_PLANE.validate(vec![order], &[architecture], false, true);
            assert_eq!(validated.is_err(), architecture == Architecture::NATIVE);
        }
    }
}
