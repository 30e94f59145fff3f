//! The desired state of etcd on this machine.

use std::net::IpAddr;
use std::time::Duration;

use machine_config::{EtcdRunAs, MachineConfig};
use serde::Serialize;

use crate::facts::HostFacts;
use crate::render::files::RenderedFile;
use crate::render::{self, EtcdStartMode};

/// The desired state of this machine's etcd member, or the location of a remote etcd.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DesiredEtcd {
    /// Whether this control plane uses etcd on other machines: either machines with the `etcd` role
    /// or an external etcd.
    #[serde(rename = "etcd_elsewhere")]
    pub elsewhere: bool,
    /// The addresses of the machines with the `etcd` role, if this control plane uses them.
    #[serde(rename = "etcd_machines")]
    pub machines: Vec<IpAddr>,
    /// The file that starts etcd: its static pod manifest or its unit's arguments. It is written
    /// only if an etcd cluster exists or may be started.
    #[serde(rename = "etcd")]
    pub start: Option<RenderedFile>,
    /// The variants of the start file that are equally valid once etcd has data. The last variant
    /// is the one to write. If another variant is already on disk it is kept, because a change
    /// would restart etcd needlessly.
    #[serde(rename = "etcd_begun")]
    pub begun: Vec<RenderedFile>,
    /// Whether etcd runs as the systemd unit [`super::ETCD_UNIT`] instead of as a static pod.
    #[serde(rename = "etcd_unit")]
    pub is_unit: bool,
    /// The interval between automatic etcd backups. `None` if backups are not configured or the
    /// machine has no etcd member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_interval: Option<Duration>,
    /// Whether backups are also uploaded to S3.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub backup_sends: bool,
    /// The URL at which other etcd members reach this machine's member.
    #[serde(rename = "etcd_peer_url")]
    pub peer_url: String,
}

impl DesiredEtcd {
    /// Computes the desired etcd state. `manifest` returns etcd's static pod manifest, if the
    /// machine has one.
    pub(super) fn new(
        config: &MachineConfig,
        facts: &HostFacts,
        start_mode: &EtcdStartMode,
        manifest: impl FnOnce() -> Option<RenderedFile>,
    ) -> Self {
        let has_member = config.has_etcd_member();
        let is_unit = has_member && config.etcd_run_as() == EtcdRunAs::Unit;
        Self {
            start: if is_unit {
                Some(render::etcd_manifest_or_env_file(config, facts, start_mode))
            } else {
                manifest()
            },
            elsewhere: config.uses_remote_etcd(),
            machines: match config.dedicated_etcd_addresses() {
                Some(members) if config.role().is_control_plane() => members.to_vec(),
                _ => Vec::new(),
            },
            begun: if has_member {
                let first = EtcdStartMode::New {
                    name: config.hostname().to_string(),
                };
                [first, EtcdStartMode::Begun]
                    .iter()
                    .map(|start_mode| render::etcd_manifest_or_env_file(config, facts, start_mode))
                    .collect()
            } else {
                Vec::new()
            },
            is_unit,
            backup_interval: config
                .etcd_backup()
                .filter(|_| has_member)
                .map(|backup| backup.interval),
            backup_sends: config
                .etcd_backup()
                .is_some_and(|backup| backup.store.is_some()),
            peer_url: render::etcd_peer_url(facts.node_ip),
        }
    }
}
