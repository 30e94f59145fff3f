//! What is desired of etcd.

use std::net::IpAddr;
use std::time::Duration;

use machine_config::{EtcdRunAs, MachineConfig};
use serde::Serialize;

use crate::facts::HostFacts;
use crate::files::RenderedFile;
use crate::render::{self, EtcdWish};

/// This machine's member of etcd, or where its etcd is instead.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct EtcdDesired {
    /// This control plane's etcd is on other machines: those of role `etcd`, or somebody else's.
    #[serde(rename = "etcd_elsewhere")]
    pub elsewhere: bool,
    /// Where it is then, if that is on the cluster's machines of role `etcd`.
    #[serde(rename = "etcd_machines")]
    pub machines: Vec<IpAddr>,
    /// What etcd is started from, its manifest or its unit's arguments: written only where a cluster may
    /// start or exists.
    #[serde(rename = "etcd")]
    pub start: Option<RenderedFile>,
    /// What is as right once etcd has begun: the last one is written then, the others are left where
    /// they are, for a change would restart it for nothing.
    #[serde(rename = "etcd_begun")]
    pub begun: Vec<RenderedFile>,
    /// Whether this machine's member is a unit, [`super::ETCD`], and no static pod.
    #[serde(rename = "etcd_unit")]
    pub is_unit: bool,
    /// How often etcd's data is copied by itself, on a machine that has a member; none where nobody asked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_interval: Option<Duration>,
    /// Whether the copies are sent to storage, too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub backup_sends: bool,
    /// Where this machine's member of etcd is reached by others.
    #[serde(rename = "etcd_peer_url")]
    pub peer_url: String,
}

impl EtcdDesired {
    /// `manifest`: that of its static pod, if it has one.
    pub(super) fn new(
        config: &MachineConfig,
        facts: &HostFacts,
        wish: &EtcdWish,
        manifest: impl FnOnce() -> Option<RenderedFile>,
    ) -> Self {
        let member = config.has_etcd_member();
        let is_unit = member && config.etcd_run_as() == EtcdRunAs::Unit;
        Self {
            start: if is_unit {
                Some(render::etcd_file(config, facts, wish))
            } else {
                manifest()
            },
            elsewhere: config.etcd_is_elsewhere(),
            machines: match config.etcd_members() {
                Some(members) if config.role().is_control_plane() => members.to_vec(),
                _ => Vec::new(),
            },
            begun: if member {
                let first = EtcdWish::New {
                    name: config.hostname().to_string(),
                };
                [first, EtcdWish::Begun]
                    .iter()
                    .map(|wish| render::etcd_file(config, facts, wish))
                    .collect()
            } else {
                Vec::new()
            },
            is_unit,
            backup_interval: config
                .etcd_backup()
                .filter(|_| member)
                .map(|backup| backup.interval),
            backup_sends: config
                .etcd_backup()
                .is_some_and(|backup| backup.store.is_some()),
            peer_url: render::etcd_peer_url(facts.node_ip),
        }
    }
}
