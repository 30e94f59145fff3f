//! The minors that a machine remembers, and what it runs by them.

use machine_config::{ComponentSource, ImageVersions, KubernetesVersion, MachineConfig};
use serde::{Deserialize, Serialize};

use super::{Has, Image, Part, Raise, skew};
use crate::release::Version;
use crate::snapshot::DataVersions;

/// Without any a machine runs the Kubernetes that its config names, and its image's newest etcd. Fields that a release does not know are
/// passed over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Pins {
    /// The Kubernetes with which it first was in a cluster. Configs may go on naming it.
    began: Option<u16>,
    etcd: Option<u16>,
    api_server: Option<u16>,
    controllers: Option<u16>,
    kubelet: Option<u16>,
    /// For another boot than this one: no pod runs then.
    next_kubelet: Option<(u16, String)>,
    /// The system under which one was last raised. The one before it may not have that minor.
    raised_on: Option<Version>,
    /// The minor of before, until the API server has been ready with the new one.
    api_server_before: Option<u16>,
    /// Why that came back.
    pub went_back: Option<String>,
    /// The Kubernetes version of the etcd data that this machine found when it had no stored versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes_of_data: Option<u16>,
}

/// A config's Kubernetes that a machine does not run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misfit {
    /// What does not go together.
    pub why: String,
    /// What the config could say instead.
    pub instead: String,
}

impl Pins {
    /// Whether the machine has been in a cluster.
    pub const fn hold_kubernetes(&self) -> bool {
        self.kubelet.is_some()
    }

    /// The config as a machine with this image runs it. What the image lacks gives way to the next that it has.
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

    /// Whether what a config names goes with what is run by it. A registry has many versions, and of those the skew policy takes the API
    /// servers that are no older than the kubelet, and up to three minors newer.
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
                "this machine runs Kubernetes {has}, and its config does not raise that: machinectl rollout start --kubernetes {} does",
                named.minor_alone()
            ),
            true => format!(
                "this machine runs Kubernetes {has}, and does not go back to {}",
                named.minor_alone()
            ),
            false => {
                format!("{named} does not fit this system's image, which has Kubernetes {has}")
            }
        };
        (!fits && !has_been_raised).then_some(Misfit { why, instead })
    }

    /// With what this config is run by now: of Kubernetes where the machine is in a cluster, and of etcd where it has data.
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

    /// As they are in this boot.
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

    /// After a raise from that minor, in this boot of this system.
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

    /// Whether the API server has yet to be ready with its new minor.
    pub const fn tries_api_server(&self) -> bool {
        self.api_server_before.is_some()
    }

    /// It was, or was not for this reason.
    #[must_use]
    pub fn tried(mut self, failed: Option<String>) -> Self {
        let before = self.api_server_before.take();
        if failed.is_some() && before.is_some() {
            (self.api_server, self.went_back) = (before, failed);
        }
        self
    }

    /// Whether the system before this one may lack what the machine runs.
    pub fn were_raised_on(&self, system: Version) -> bool {
        self.raised_on == Some(system)
    }

    /// The same as [`Pins::lacking`] for who knows neither the system that the machine runs nor its cluster: the first reason.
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

    /// Why a system with these minors cannot take this one's place. A kubelet alone may go up with it, to a minor that the cluster's API
    /// server has: its node is drained for the restart.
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
        "has {}, and this machine runs {}",
        has.lacks(need)?,
        need.part.version(need.minor)
    ))
}
