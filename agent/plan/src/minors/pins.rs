//! The minor versions that a machine has stored, and the component versions that follow from them.

use machine_config::{ComponentSource, ImageVersions, KubernetesVersion, MachineConfig};
use serde::{Deserialize, Serialize};

use super::{Has, Image, Part, Raise, skew};
use crate::release::Version;
use crate::snapshot::DataVersions;

/// The Kubernetes and etcd minor versions that a machine has stored. With none stored, the machine
/// runs the Kubernetes version in its config and the image's newest etcd. Unknown fields are
/// ignored, so that other releases can read the record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Pins {
    /// The Kubernetes minor version with which the machine first was in a cluster. Configs may keep
    /// specifying it after an upgrade.
    began: Option<u16>,
    etcd: Option<u16>,
    api_server: Option<u16>,
    controllers: Option<u16>,
    kubelet: Option<u16>,
    /// A pending kubelet minor version, and the boot in which it was requested. It takes effect in
    /// the next boot, when no pods are running.
    next_kubelet: Option<(u16, String)>,
    /// The OS version under which a component was last upgraded. The previous OS version may not
    /// bundle the new minor version.
    raised_on: Option<Version>,
    /// The API server's previous minor version, kept until the API server has become ready with the
    /// new version.
    api_server_before: Option<u16>,
    /// The reason why the API server was rolled back to its previous minor version.
    pub went_back: Option<String>,
    /// The Kubernetes version of the etcd data that this machine found when it had no stored versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes_of_data: Option<u16>,
}

/// A mismatch between the Kubernetes version in a config and the version that the machine runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misfit {
    /// A description of the mismatch.
    pub why: String,
    /// The version or version range that the config could specify instead.
    pub instead: String,
}

impl Pins {
    /// Whether a Kubernetes version is stored, which is the case once the machine has been in a
    /// cluster.
    pub const fn hold_kubernetes(&self) -> bool {
        self.kubelet.is_some()
    }

    /// Returns the config with the component versions that a machine with this image runs. If the
    /// image lacks a stored version, the next newer bundled version is used.
    pub fn run(&self, config: MachineConfig, image: &Image) -> MachineConfig {
        let named = config.configured_version();
        let kubelet = self.kubelet.map_or_else(
            || image.at_most(named.minor()),
            |minor| image.at_least(minor),
        );
        let of = |raised: Option<u16>| match (config.component_source(), raised) {
            (ComponentSource::Embedded, _) => {
                image.at_least(raised.unwrap_or(0).max(kubelet.minor()))
            }
            (ComponentSource::Registry(_), Some(minor)) if minor > named.minor() => {
                Some(image.at_least(minor))
                    .filter(|own| own.minor() == minor)
                    .or_else(|| KubernetesVersion::of_minor(&Part::ApiServer.version(minor)))
                    .unwrap_or(named)
            }
            (ComponentSource::Registry(_), _) => named,
        };
        let runs = ImageVersions {
            api_server: of(self.api_server),
            controllers: of(self.controllers),
            kubelet,
            newest: image.kubernetes,
            etcd: self
                .etcd
                .map_or(image.etcd, |minor| image.etcd_at_least(minor)),
            newest_etcd: image.etcd,
        };
        config.on_image(runs)
    }

    /// Returns a mismatch if the config's Kubernetes version is incompatible with the version that
    /// the machine runs. With images from a registry, the skew policy allows any API server that is
    /// no older than the kubelet and at most three minor versions newer.
    pub fn misfit(&self, config: &MachineConfig, image: &Image) -> Option<Misfit> {
        let runs = self
            .run(config.clone(), image)
            .image_versions()
            .filter(|_| config.role().has_node())?;
        let (named, kubelet) = (config.configured_version(), runs.kubelet);
        let newest = kubelet.minor() + skew::behind(kubelet.minor());
        let has_been_raised = self
            .began
            .is_some_and(|since| (since..runs.api_server.minor()).contains(&named.minor()));
        let (fits, has, instead) = match config.component_source() {
            ComponentSource::Embedded => (
                config.wants_version(runs.api_server),
                runs.api_server,
                runs.api_server.minor_alone(),
            ),
            ComponentSource::Registry(_) => (
                (kubelet.minor()..=newest).contains(&runs.api_server.minor()),
                kubelet,
                format!("v1.{} to v1.{newest}", kubelet.minor()),
            ),
        };
        let why = match image.at_least(named.minor()).minor() == named.minor()
            && named.minor() != has.minor()
        {
            true if named > has => format!(
                "this machine runs Kubernetes {has}, and a config change does not upgrade it; to upgrade, run: machinectl rollout start --kubernetes {}",
                named.minor_alone()
            ),
            true => format!(
                "this machine runs Kubernetes {has}, and cannot be downgraded to {}",
                named.minor_alone()
            ),
            false => {
                format!("Kubernetes {named} is not compatible with this OS image, which has Kubernetes {has}")
            }
        };
        (!fits && !has_been_raised).then_some(Misfit { why, instead })
    }

    /// Pins the versions that this config currently runs: Kubernetes if the machine is in a
    /// cluster, and etcd if the machine has etcd data.
    #[must_use]
    pub fn holding(mut self, config: &MachineConfig, in_cluster: bool, has_data: bool) -> Self {
        if let Some(runs) = config.image_versions() {
            if in_cluster {
                self.kubelet = self.kubelet.max(Some(runs.kubelet.minor()));
                self.began.get_or_insert(runs.api_server.minor());
            }
            if has_data {
                self.etcd = self.etcd.max(Some(runs.etcd));
            }
        }
        self
    }

    /// Whether a machine with this config lacks a version that its etcd data could supply.
    pub fn needs_data_versions(&self, config: &MachineConfig) -> bool {
        let lacks_kubernetes = config.role().is_control_plane() && !self.hold_kubernetes();
        config.has_etcd_member() && (self.etcd.is_none() || lacks_kubernetes)
    }

    /// Fills in missing versions from existing etcd data, so that the machine starts neither an
    /// older Kubernetes nor a newer etcd on that data. Stored versions are left unchanged.
    #[must_use]
    pub fn following_data(
        mut self,
        data: DataVersions,
        config: &MachineConfig,
        image: &Image,
    ) -> Self {
        // An image without the data's etcd version upgrades the data (docs/decisions/0019).
        let in_image = |minor: &u16| image.has().etcd.contains(minor);
        self.etcd = self.etcd.or(data.etcd.filter(in_image));
        if !config.role().is_control_plane() || self.hold_kubernetes() {
            return self;
        }
        let would_start = self.run(config.clone(), image).api_server_version();
        if let Some(minor) = data.kubernetes.filter(|minor| *minor > would_start.minor()) {
            self.began = Some(would_start.minor());
            for part in [
                &mut self.api_server,
                &mut self.controllers,
                &mut self.kubelet,
                &mut self.kubernetes_of_data,
            ] {
                *part = Some(minor);
            }
        }
        self
    }

    /// Returns the versions for this boot, applying a kubelet upgrade that was requested in an
    /// earlier boot.
    #[must_use]
    pub fn booted(mut self, boot: &str) -> Self {
        if let Some((minor, _)) = self.next_kubelet.take_if(|(_, ordered)| ordered != boot) {
            for part in [
                &mut self.kubelet,
                &mut self.controllers,
                &mut self.api_server,
            ] {
                *part = (*part).max(Some(minor));
            }
        }
        self
    }

    /// Records a component's upgrade from minor version `from`, made in `boot` under OS version
    /// `system`.
    #[must_use]
    pub fn raised(mut self, raise: Raise, from: u16, system: Version, boot: &str) -> Self {
        let minor = Some(raise.minor);
        match raise.part {
            Part::Etcd => self.etcd = minor,
            Part::ApiServer => (self.api_server, self.api_server_before) = (minor, Some(from)),
            Part::Controllers => self.controllers = minor,
            Part::Kubelet => self.next_kubelet = Some((raise.minor, boot.to_owned())),
        }
        (self.raised_on, self.went_back) = (Some(system), None);
        self
    }

    /// Whether the API server has been upgraded and has not yet become ready with the new minor
    /// version.
    pub const fn tries_api_server(&self) -> bool {
        self.api_server_before.is_some()
    }

    /// Ends the API server's trial. If `failed` gives a reason, restores the previous minor version
    /// and records the reason.
    #[must_use]
    pub fn tried(mut self, failed: Option<String>) -> Self {
        let before = self.api_server_before.take();
        if failed.is_some() && before.is_some() {
            (self.api_server, self.went_back) = (before, failed);
        }
        self
    }

    /// Whether a component was last upgraded under this OS version. If so, the previous OS version
    /// may lack a minor version that the machine runs.
    pub fn were_raised_on(&self, system: Version) -> bool {
        self.raised_on == Some(system)
    }

    /// Describes the first stored version that `bundled` lacks. Unlike
    /// [`PinnedVersions::missing_versions`], this needs no knowledge of the running OS or of the
    /// cluster.
    pub fn not_in(&self, config: &MachineConfig, has: &Has) -> Option<String> {
        let all = [
            (Part::Etcd, self.etcd),
            (Part::ApiServer, self.api_server),
            (Part::Controllers, self.controllers),
            (Part::Kubelet, self.kubelet),
        ];
        let mut own = all.into_iter().filter(|(part, _)| part.is_in_image(config));
        own.find_map(|(part, minor)| {
            lacks(
                has,
                Raise {
                    part,
                    minor: minor?,
                },
            )
        })
    }

    /// Describes each running version that an OS with the `bundled` minor versions lacks. On a
    /// machine without an API server, the kubelet may instead be upgraded with the OS, up to the
    /// cluster's API server version, because the node is drained for the reboot anyway.
    pub fn lacking(
        &self,
        config: &MachineConfig,
        has: &Has,
        api_server: Option<u16>,
    ) -> Vec<String> {
        let own = Part::ALL
            .into_iter()
            .filter(|part| part.is_in_image(config));
        let mut needs: Vec<_> = own
            .filter_map(|part| {
                Some(Raise {
                    part,
                    minor: part.of(config)?,
                })
            })
            .collect();
        needs.extend(self.next_kubelet.iter().map(|(minor, _)| Raise {
            part: Part::Kubelet,
            minor: *minor,
        }));
        let alone = !needs.iter().any(|need| need.part == Part::ApiServer);
        let goes_up = |need: &Raise| {
            let next = has
                .kubernetes
                .iter()
                .filter(|minor| **minor >= need.minor)
                .min();
            need.part == Part::Kubelet
                && alone
                && next.is_some_and(|next| Some(*next) <= api_server)
        };
        let mut found: Vec<_> = needs
            .iter()
            .filter(|need| !goes_up(need))
            .filter_map(|need| lacks(has, *need))
            .collect();
        found.dedup();
        found
    }
}

fn lacks(has: &Has, need: Raise) -> Option<String> {
    Some(format!(
        "bundles {}, but this machine runs {}",
        has.lacks(need)?,
        need.part.version(need.minor)
    ))
}
