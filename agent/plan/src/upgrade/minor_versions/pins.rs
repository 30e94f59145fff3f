//! The minor versions that a machine has stored, and the component versions that follow from them.

use machine_config::{
    ComponentImageSource, KubernetesVersion, MachineConfig, RunningComponentVersions,
};
use serde::{Deserialize, Serialize};

use super::{BundledMinorVersions, MinorUpgrade, OsImageVersions, VersionedComponent, skew};
use crate::etcd::snapshot::SnapshotMinorVersions;
use crate::formats::os_version::OsVersion;

/// The Kubernetes and etcd minor versions that a machine has stored. With none stored, the machine
/// runs the Kubernetes version in its config and the image's newest etcd, or the old cluster's etcd
/// in a takeover. Unknown fields are ignored, so that other releases can read the record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PinnedVersions {
    /// The Kubernetes minor version that the machine ran when it first joined a cluster. Configs may
    /// keep specifying it after an upgrade.
    #[serde(rename = "began")]
    initial_kubernetes_minor: Option<u16>,
    etcd: Option<u16>,
    api_server: Option<u16>,
    controllers: Option<u16>,
    kubelet: Option<u16>,
    /// A pending kubelet minor version, and the boot in which it was requested. It takes effect in
    /// the next boot, when no pods are running.
    next_kubelet: Option<(u16, String)>,
    /// A worker's pending kubelet minor version that comes with an OS upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    kubelet_with_os: Option<KubeletUpgradeWithOs>,
    /// The OS version under which a component was last upgraded. The previous OS version may not
    /// bundle the new minor version.
    raised_on: Option<OsVersion>,
    /// The API server's previous minor version, kept until the API server has become ready with the
    /// new version.
    api_server_before: Option<u16>,
    /// The reason why the API server was rolled back to its previous minor version.
    pub went_back: Option<String>,
    /// The Kubernetes version of the etcd data that this machine found when it had no stored versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes_of_data: Option<u16>,
}

/// A kubelet minor version that applies only while the machine runs one OS version. A rollback of
/// the OS therefore restores the previous kubelet too, without writing anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KubeletUpgradeWithOs {
    minor: u16,
    os_version: OsVersion,
    #[serde(skip)]
    in_this_boot: KubeletUpgradeState,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum KubeletUpgradeState {
    /// The machine runs another OS version.
    #[default]
    Waiting,
    Active,
    /// The machine runs the OS version, but the new kubelet does not support the machine's config.
    Declined,
}

/// A mismatch between the Kubernetes version in a config and the version that the machine runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesVersionMismatch {
    /// A description of the mismatch.
    pub reason: String,
    /// The version or version range that the config could specify instead.
    pub suggested_version: String,
}

impl PinnedVersions {
    /// Whether a Kubernetes version is stored, which is the case once the machine has been in a
    /// cluster.
    pub const fn is_kubernetes_pinned(&self) -> bool {
        self.kubelet.is_some()
    }

    /// Returns the config with the component versions that a machine with this image runs. If the
    /// image lacks a stored version, the next newer bundled version is used.
    pub fn resolve_versions(
        &self,
        config: MachineConfig,
        image: &OsImageVersions,
    ) -> MachineConfig {
        let configured = config.configured_kubernetes_version();
        let active = self.active_kubelet_upgrade().map(|upgrade| upgrade.minor);
        let kubelet = self.kubelet.max(active).map_or_else(
            || image.newest_kubernetes_at_most(configured.minor()),
            |minor| image.oldest_kubernetes_at_least(minor),
        );
        let version_for = |pinned: Option<u16>| match (config.control_plane_image_source(), pinned)
        {
            (ComponentImageSource::Embedded, _) => {
                image.oldest_kubernetes_at_least(pinned.unwrap_or(0).max(kubelet.minor()))
            }
            (ComponentImageSource::Registry(_), Some(minor)) if minor > configured.minor() => {
                Some(image.oldest_kubernetes_at_least(minor))
                    .filter(|own| own.minor() == minor)
                    .or_else(|| {
                        KubernetesVersion::parse_without_patch(
                            &VersionedComponent::ApiServer.format_version(minor),
                        )
                    })
                    .unwrap_or(configured)
            }
            (ComponentImageSource::Registry(_), _) => configured,
        };
        let versions = RunningComponentVersions {
            api_server: version_for(self.api_server.max(active)),
            controllers: version_for(self.controllers.max(active)),
            kubelet,
            newest: image.kubernetes,
            etcd: self
                .etcd
                .or_else(|| config.takeover()?.etcd_minor)
                .map_or(image.etcd, |minor| image.oldest_etcd_at_least(minor)),
            newest_etcd: image.etcd,
        };
        config.with_running_versions(versions)
    }

    /// Returns a mismatch if the config's Kubernetes version is incompatible with the version that
    /// the machine runs. With images from a registry, the skew policy allows any API server that is
    /// no older than the kubelet and at most three minor versions newer.
    pub fn kubernetes_version_mismatch(
        &self,
        config: &MachineConfig,
        image: &OsImageVersions,
    ) -> Option<KubernetesVersionMismatch> {
        let versions = self
            .resolve_versions(config.clone(), image)
            .running_component_versions()
            .filter(|_| config.role().is_kubernetes_node())?;
        let (configured, kubelet) = (config.configured_kubernetes_version(), versions.kubelet);
        let newest = kubelet.minor() + skew::max_kubelet_skew(kubelet.minor());
        let was_upgraded = self.initial_kubernetes_minor.is_some_and(|since| {
            (since..versions.api_server.minor()).contains(&configured.minor())
        });
        let (fits, running, suggested) = match config.control_plane_image_source() {
            ComponentImageSource::Embedded => (
                config.matches_kubernetes_version(versions.api_server),
                versions.api_server,
                versions.api_server.to_minor_string(),
            ),
            ComponentImageSource::Registry(_) => (
                (kubelet.minor()..=newest).contains(&versions.api_server.minor()),
                kubelet,
                format!("v1.{} to v1.{newest}", kubelet.minor()),
            ),
        };
        let is_other_bundled_minor = image.oldest_kubernetes_at_least(configured.minor()).minor()
            == configured.minor()
            && configured.minor() != running.minor();
        let why = if !is_other_bundled_minor {
            format!(
                "Kubernetes {configured} is not compatible with this OS image, which has Kubernetes {running}"
            )
        } else if configured > running {
            format!(
                "this machine runs Kubernetes {running}, and a config change does not upgrade it; \
                 to upgrade, run: machinectl rollout start --kubernetes {}",
                configured.to_minor_string()
            )
        } else {
            format!(
                "this machine runs Kubernetes {running}, and cannot be downgraded to {}",
                configured.to_minor_string()
            )
        };
        (!fits && !was_upgraded).then_some(KubernetesVersionMismatch {
            reason: why,
            suggested_version: suggested,
        })
    }

    /// Pins the versions that this config currently runs: Kubernetes if the machine is in a
    /// cluster, and etcd if the machine has etcd data. This also makes a kubelet upgrade that came
    /// with the running OS version permanent, so it must not be called in a trial boot.
    #[must_use]
    pub fn pin_running_versions(
        mut self,
        config: &MachineConfig,
        in_cluster: bool,
        has_data: bool,
    ) -> Self {
        if let Some(upgrade) = self.active_kubelet_upgrade() {
            self.raise_node_versions(upgrade.minor);
            self.raised_on = Some(upgrade.os_version);
        }
        self.kubelet_with_os
            .take_if(|upgrade| upgrade.in_this_boot != KubeletUpgradeState::Waiting);
        if let Some(versions) = config.running_component_versions() {
            if in_cluster {
                self.kubelet = self.kubelet.max(Some(versions.kubelet.minor()));
                self.initial_kubernetes_minor
                    .get_or_insert(versions.api_server.minor());
            }
            if has_data {
                self.etcd = self.etcd.max(Some(versions.etcd));
            }
        }
        self
    }

    /// Whether a machine with this config lacks a version that its etcd data could supply.
    pub fn needs_versions_from_etcd_data(&self, config: &MachineConfig) -> bool {
        let lacks_kubernetes = config.role().is_control_plane() && !self.is_kubernetes_pinned();
        config.has_etcd_member() && (self.etcd.is_none() || lacks_kubernetes)
    }

    /// Fills in missing versions from existing etcd data, so that the machine starts neither an
    /// older Kubernetes nor a newer etcd on that data. Stored versions are left unchanged.
    #[must_use]
    pub fn with_versions_from_etcd_data(
        mut self,
        data: SnapshotMinorVersions,
        config: &MachineConfig,
        image: &OsImageVersions,
    ) -> Self {
        // An image without the data's etcd version upgrades the data (docs/decisions/0019).
        let in_image = |minor: &u16| image.bundled_minors().etcd.contains(minor);
        self.etcd = self.etcd.or(data.etcd.filter(in_image));
        if !config.role().is_control_plane() || self.is_kubernetes_pinned() {
            return self;
        }
        let would_start = self
            .resolve_versions(config.clone(), image)
            .api_server_version();
        if let Some(minor) = data.kubernetes.filter(|minor| *minor > would_start.minor()) {
            self.initial_kubernetes_minor = Some(would_start.minor());
            for component in [
                &mut self.api_server,
                &mut self.controllers,
                &mut self.kubelet,
                &mut self.kubernetes_of_data,
            ] {
                *component = Some(minor);
            }
        }
        self
    }

    /// Returns the versions for this boot, applying a kubelet upgrade that was requested in an
    /// earlier boot.
    #[must_use]
    pub fn with_pending_kubelet_upgrade(mut self, boot: &str) -> Self {
        if let Some((minor, _)) = self
            .next_kubelet
            .take_if(|(_, requested_in)| requested_in != boot)
        {
            self.raise_node_versions(minor);
        }
        self
    }

    /// Raises the kubelet's version, and the versions that may not be older than the kubelet.
    fn raise_node_versions(&mut self, minor: u16) {
        for component in [
            &mut self.kubelet,
            &mut self.controllers,
            &mut self.api_server,
        ] {
            *component = (*component).max(Some(minor));
        }
    }

    /// Records the kubelet minor version to run with `os_version`. `None` withdraws an earlier
    /// request.
    #[must_use]
    pub fn with_kubelet_for_os_upgrade(
        mut self,
        minor: Option<u16>,
        os_version: OsVersion,
    ) -> Self {
        self.kubelet_with_os = minor.map(|minor| KubeletUpgradeWithOs {
            minor,
            os_version,
            in_this_boot: KubeletUpgradeState::Waiting,
        });
        self
    }

    /// Returns the kubelet minor version that was requested together with this OS version.
    pub fn kubelet_requested_with_os(&self, os_version: OsVersion) -> Option<u16> {
        self.kubelet_with_os
            .filter(|upgrade| upgrade.os_version == os_version)
            .map(|upgrade| upgrade.minor)
    }

    /// Decides for this boot whether the kubelet that was requested with the running OS version is
    /// used. The decision is not stored.
    pub const fn decide_kubelet_upgrade(&mut self, is_supported: bool) {
        if let Some(upgrade) = &mut self.kubelet_with_os {
            upgrade.in_this_boot = if is_supported {
                KubeletUpgradeState::Active
            } else {
                KubeletUpgradeState::Declined
            };
        }
    }

    fn active_kubelet_upgrade(&self) -> Option<KubeletUpgradeWithOs> {
        self.kubelet_with_os
            .filter(|upgrade| upgrade.in_this_boot == KubeletUpgradeState::Active)
    }

    /// Records a component's upgrade from minor version `from`, made in `boot` under OS version
    /// `system`.
    #[must_use]
    pub fn with_upgrade(
        mut self,
        upgrade: MinorUpgrade,
        from: u16,
        system: OsVersion,
        boot: &str,
    ) -> Self {
        let minor = Some(upgrade.minor);
        match upgrade.part {
            VersionedComponent::Etcd => self.etcd = minor,
            VersionedComponent::ApiServer => {
                (self.api_server, self.api_server_before) = (minor, Some(from))
            }
            VersionedComponent::Controllers => self.controllers = minor,
            VersionedComponent::Kubelet => {
                self.next_kubelet = Some((upgrade.minor, boot.to_owned()))
            }
        }
        (self.raised_on, self.went_back) = (Some(system), None);
        self
    }

    /// Whether the API server has been upgraded and has not yet become ready with the new minor
    /// version.
    pub const fn is_api_server_on_trial(&self) -> bool {
        self.api_server_before.is_some()
    }

    /// Ends the API server's trial. If `failed` gives a reason, restores the previous minor version
    /// and records the reason.
    #[must_use]
    pub fn finish_api_server_trial(mut self, failed: Option<String>) -> Self {
        let before = self.api_server_before.take();
        if failed.is_some() && before.is_some() {
            (self.api_server, self.went_back) = (before, failed);
        }
        self
    }

    /// Whether a component was last upgraded under this OS version. If so, the previous OS version
    /// may lack a minor version that the machine runs.
    pub fn was_upgraded_on_os_version(&self, system: OsVersion) -> bool {
        self.raised_on == Some(system)
    }

    /// Describes the first stored version that `bundled` lacks. Unlike
    /// [`PinnedVersions::describe_unbundled_versions`], this needs no knowledge of the running OS
    /// or of the cluster.
    pub fn describe_first_unbundled_pin(
        &self,
        config: &MachineConfig,
        bundled: &BundledMinorVersions,
    ) -> Option<String> {
        let all = [
            (VersionedComponent::Etcd, self.etcd),
            (VersionedComponent::ApiServer, self.api_server),
            (VersionedComponent::Controllers, self.controllers),
            (VersionedComponent::Kubelet, self.kubelet),
        ];
        let mut own = all
            .into_iter()
            .filter(|(component, _)| component.runs_from_os_image(config));
        own.find_map(|(component, minor)| {
            describe_missing(
                bundled,
                MinorUpgrade {
                    part: component,
                    minor: minor?,
                },
            )
        })
    }

    /// Describes each running version that an OS with the `bundled` minor versions lacks. On a
    /// machine without an API server, the kubelet may instead be upgraded with the OS, up to the
    /// cluster's API server version, because the node is drained for the reboot anyway.
    pub fn describe_unbundled_versions(
        &self,
        config: &MachineConfig,
        bundled: &BundledMinorVersions,
        api_server: Option<u16>,
    ) -> Vec<String> {
        let own = VersionedComponent::ALL
            .into_iter()
            .filter(|component| component.runs_from_os_image(config));
        let mut required: Vec<_> = own
            .filter_map(|component| {
                Some(MinorUpgrade {
                    part: component,
                    minor: component.desired_minor(config)?,
                })
            })
            .collect();
        required.extend(self.next_kubelet.iter().map(|(minor, _)| MinorUpgrade {
            part: VersionedComponent::Kubelet,
            minor: *minor,
        }));
        let has_no_api_server = !required
            .iter()
            .any(|need| need.part == VersionedComponent::ApiServer);
        let upgrades_with_os = |need: &MinorUpgrade| {
            let next = bundled
                .kubernetes
                .iter()
                .filter(|minor| **minor >= need.minor)
                .min();
            need.part == VersionedComponent::Kubelet
                && has_no_api_server
                && next.is_some_and(|next| Some(*next) <= api_server)
        };
        let mut missing: Vec<_> = required
            .iter()
            .filter(|need| !upgrades_with_os(need))
            .filter_map(|need| describe_missing(bundled, *need))
            .collect();
        missing.dedup();
        missing
    }
}

fn describe_missing(bundled: &BundledMinorVersions, need: MinorUpgrade) -> Option<String> {
    Some(format!(
        "bundles {}, but this machine runs {}",
        bundled.describe_alternatives_if_not_bundled(need)?,
        need.part.format_version(need.minor)
    ))
}
