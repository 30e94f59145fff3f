//! The observed state of a cluster, which the caller collects and `plan` evaluates.

pub mod local_data;
pub mod takeover;
pub mod takeover_finish;

use std::collections::BTreeSet;

use jiff::Timestamp;
use machine_config::{Architecture, Role, RotationScope};
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::formats::os_version::OsVersion;
use serde::Serialize;

use crate::chart_record::ChartRecord;
use crate::file::{FieldChange, MachineState};
use crate::source_revision::SourceRevision;
use takeover::TakeoverSurvey;
use takeover_finish::TakeoverFinish;

/// Everything that was observed about a cluster at one time.
#[derive(Debug, Clone)]
pub struct Survey {
    /// The machines of the cluster file, in the file's order.
    pub machines: Vec<SurveyedMachine>,
    /// The Kubernetes Nodes, or the reason why they are unknown.
    pub nodes: Result<Vec<KubernetesNode>, String>,
    /// The etcd members, or the reason why they are unknown. Empty if etcd is external.
    pub members: Result<Vec<EtcdMember>, String>,
    /// The members of all worker pools. Empty if the Nodes are unknown.
    pub pool_members: Vec<PoolMember>,
    /// The phase of the cluster's latest rollout.
    pub rollout: Option<RolloutPhase>,
    /// Set if the latest rollout is a config rollout that has not finished.
    pub config_rollout: Option<OpenConfigRollout>,
    /// The gates of the latest rollout, if that rollout is an upgrade.
    pub upgrade_gates: Option<BTreeSet<String>>,
    /// When the latest rollout started, if that rollout is an upgrade that is done.
    pub finished_upgrade_start: Option<Timestamp>,
    /// The `kubernetesVersion` for new machines, if the cluster runs an older one than the file's.
    pub version_for_new_machines: Option<String>,
    /// Set while the cluster file has `cluster.takeover`.
    pub takeover: Option<Box<TakeoverSurvey>>,
    /// The parts of the old CoreDNS that the end of a takeover would drop, or why they are unknown.
    pub core_dns_losses: Result<Vec<String>, String>,
    /// Empty unless the cluster file has no `cluster.takeover`, but a machine still has that section.
    pub takeover_finish: TakeoverFinish,
}

/// A config rollout that has not ended, or whose machines are still reverting.
#[derive(Debug, Clone, Default)]
pub struct OpenConfigRollout {
    /// Whether the rollout has the configs and the options that the cluster file has now.
    pub is_from_this_file: bool,
    /// Whether the rollout gives pool members their templates.
    pub is_for_pools: bool,
    /// The revision of the cluster file that started the rollout, if it is known.
    pub revision: Option<Timestamp>,
}

#[derive(Debug, Clone)]
pub struct SurveyedMachine {
    pub name: String,
    pub role: Role,
    pub state: MachineState,
    /// The extensions that the cluster file names for the machine.
    pub wanted_extensions: Vec<String>,
    pub found: Found,
    /// The disks that the machine's steps erase.
    pub erases: Vec<ErasedDisk>,
}

/// What responded at a machine's address.
#[derive(Debug, Clone)]
pub enum Found {
    /// The machine has a config of this cluster.
    Configured(Box<ConfiguredMachine>),
    /// The machine has no config, and has an enrolment bundle of this cluster.
    AwaitingWithBundle,
    /// Like `AwaitingWithBundle`, on an installer image that has found installations on these disks.
    InstalledInInstaller {
        disks: Vec<String>,
    },
    /// The machine has no config, and shows an enrolment code on its console.
    AwaitingWithCode,
    /// The certificate is not this machine's, for example because it is from another cluster.
    Untrusted {
        reason: String,
    },
    Unreachable {
        reason: String,
    },
    /// The machine is gone, and the cluster no longer lists it.
    NotContacted,
}

#[derive(Debug, Clone, Default)]
pub struct ConfiguredMachine {
    pub generation: u64,
    /// The highest generation, which may be staged or reverted.
    pub newest_generation: u64,
    /// The revision of the cluster file that the active config comes from.
    pub revision: Option<Timestamp>,
    /// The newest revision of the `ClusterSource` object that has changed the config.
    pub source_revision: Option<SourceRevision>,
    /// The client that has applied the active config and when, unless that client is a revision from Git.
    pub applied_by_operator: Option<(String, Timestamp)>,
    /// Whether a reboot, shutdown, upgrade or reset is in progress.
    pub has_open_operation: bool,
    /// A scope in which the machine has replaced the keys of the secrets file.
    pub outdated_secrets: Option<RotationScope>,
    /// The machine with `state: removed` that is the endpoint in the active config.
    pub removed_endpoint: Option<String>,
    /// The data that a reset loses, if the machine is to be removed.
    pub lost_in_reset: Vec<String>,
    pub reset_warnings: Vec<String>,
    pub os_version: Option<OsVersion>,
    pub architecture: ArchitectureSupport,
    pub supports_config_rollouts: bool,
    /// The lowest and the highest minor version of the machine's Kubernetes components.
    pub kubernetes_minors: Option<(u16, u16)>,
    pub etcd_minor: Option<u16>,
    /// Whether the machine has etcd state or a bootstrap request. `None` if it did not report that.
    pub is_bootstrapped: Option<bool>,
    /// Whether the machine has ever been in a Kubernetes cluster. Older agents do not report that.
    pub has_joined: Option<bool>,
    /// Whether the active config has `cluster.takeover`.
    pub is_in_takeover: bool,
    /// Whether the whole config has taken effect and, if that is expected, the node is Ready.
    pub is_healthy: bool,
    /// Whether the machine is healthy, or lacks only what another machine's pods may provide.
    pub allows_enrolments: bool,
    pub is_node_ready: bool,
    /// The fields of the active config, as additions to an empty config. Empty on a healthy machine.
    pub suspect_fields: Vec<FieldChange>,
    /// The parts of the active config that the machine could not apply.
    pub not_applied: Vec<String>,
    /// The settings of the active config that wait for a reboot.
    pub pending_reboot: Vec<String>,
    /// The machine's `kubernetesVersion`, if its config keeps that version until after a rollout.
    pub held_version: Option<String>,
    /// The ID of the reset that is in progress.
    pub reset_operation: Option<String>,
    pub config: ConfigState,
    /// The Helm charts in the active config.
    pub charts: Vec<ChartRecord>,
    pub extensions: MachineExtensions,
}

/// The differences between a machine's extensions and the extensions in the cluster file.
#[derive(Debug, Clone, Default)]
pub struct MachineExtensions {
    /// The level of the machine's OS. `None` if the machine was not asked, or supports no extensions.
    pub level: Option<String>,
    /// The name and level of each stored build.
    pub stored: Vec<(String, String)>,
    /// The name and version of each file that the machine needs.
    pub to_send: Vec<String>,
    /// Whether those files differ from the active ones, so that a reboot is needed.
    pub will_change: bool,
    /// Why the machine has rolled back the extensions that it would otherwise boot.
    pub refusal: Option<String>,
}

/// The differences between a machine's config and the cluster file.
#[derive(Debug, Clone, Default)]
pub enum ConfigState {
    /// The machine is not selected, or is to be removed.
    #[default]
    NotCompared,
    Current,
    /// The config is current, but the agent is too old to compare a worker's secrets.
    CurrentExceptUnknownSecrets,
    Differs(ConfigDifference),
    /// The machine does not accept the cluster file's config.
    Refused {
        reason: String,
        /// Whether a component would not start with the config's settings.
        is_by_component: bool,
    },
}

#[derive(Debug, Clone, Default)]
pub struct ConfigDifference {
    /// The newest generation at the time of the comparison, which the update must replace.
    pub newest_generation: u64,
    pub changes: Vec<FieldChange>,
    pub secrets_change: bool,
    pub drops_revocation: bool,
    /// Whether the machine accepts the config only permanently, and not in try mode.
    pub is_refused_in_try_mode: bool,
    /// Whether a Helm chart has generated a password or key that no control plane has stored yet.
    pub has_new_chart_secrets: bool,
    /// Whether the machine already has this config, on trial for a config rollout.
    pub is_on_rollout_trial: bool,
    /// The components that the changed settings restart. `None` if they cannot be predicted.
    pub restarts: Option<Vec<String>>,
    pub erases: Vec<ErasedDisk>,
    /// The changes that will take effect only after a reboot.
    pub needs_reboot: Vec<String>,
    /// Describes a change to the machine that `apply` did not make.
    pub drift: Option<String>,
    /// Describes each changed setting that its component could not check.
    pub not_checked: Vec<String>,
}

impl ConfigDifference {
    /// Whether the path of a changed field starts with `prefix`.
    pub fn changes_field(&self, prefix: &str) -> bool {
        self.changes
            .iter()
            .any(|change| change.path.starts_with(prefix))
    }
}

impl Survey {
    /// Whether any node is Ready. A node without a pod network then does not just wait for a new machine.
    pub fn has_working_pod_network(&self) -> bool {
        let mut configured = self.machines.iter().filter_map(SurveyedMachine::configured);
        configured.any(|found| found.is_node_ready)
    }

    pub fn chart_records(&self) -> impl Iterator<Item = &ChartRecord> {
        self.machines
            .iter()
            .filter_map(SurveyedMachine::configured)
            .flat_map(|machine| &machine.charts)
    }

    pub fn machine(&self, name: &str) -> Option<&SurveyedMachine> {
        self.machines.iter().find(|machine| machine.name == name)
    }

    pub fn has_machine_in_takeover(&self) -> bool {
        self.machines
            .iter()
            .filter_map(SurveyedMachine::configured)
            .any(|machine| machine.is_in_takeover)
    }

    /// Returns the name of a control plane whose agent is from before arm64 support.
    pub fn x86_64_only_control_plane(&self) -> Option<&str> {
        let older = self.machines.iter().find(|machine| {
            machine.is_configured_control_plane()
                && machine
                    .configured()
                    .is_some_and(|found| found.architecture.is_x86_64_only)
        });
        Some(&older?.name)
    }

    pub fn is_configured(&self, name: &str) -> bool {
        self.machine(name)
            .and_then(SurveyedMachine::configured)
            .is_some()
    }

    /// Whether the machine or the Node with this name is known to run machined.
    pub fn runs_machined(&self, name: &str) -> bool {
        self.is_configured(name) || self.node(name).is_some_and(|node| node.runs_machined)
    }

    pub fn node(&self, name: &str) -> Option<&KubernetesNode> {
        self.nodes.iter().flatten().find(|node| node.name == name)
    }

    pub fn member(&self, name: &str) -> Option<&EtcdMember> {
        self.members
            .iter()
            .flatten()
            .find(|member| member.name == name)
    }
}

impl SurveyedMachine {
    pub fn configured(&self) -> Option<&ConfiguredMachine> {
        match &self.found {
            Found::Configured(machine) => Some(machine),
            _ => None,
        }
    }

    pub fn difference(&self) -> Option<&ConfigDifference> {
        match &self.configured()?.config {
            ConfigState::Differs(difference) => Some(difference),
            _ => None,
        }
    }

    pub fn is_present(&self) -> bool {
        self.state == MachineState::Present
    }

    /// Whether the machine is a control plane that has a config and stays in the cluster.
    pub fn is_configured_control_plane(&self) -> bool {
        self.role.is_control_plane() && self.is_present() && self.configured().is_some()
    }

    pub fn awaits_enrolment(&self) -> bool {
        matches!(
            self.found,
            Found::AwaitingWithBundle
                | Found::InstalledInInstaller { .. }
                | Found::AwaitingWithCode
        )
    }

    /// Returns why the machine's state is unknown, if it is.
    pub fn contact_error(&self) -> Option<&str> {
        match &self.found {
            Found::Untrusted { reason } | Found::Unreachable { reason } => Some(reason),
            _ => None,
        }
    }
}

impl Found {
    /// Returns the value of `status` in the JSON output.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Configured(_) => "configured",
            Self::AwaitingWithBundle | Self::InstalledInInstaller { .. } => "awaiting-enrolment",
            Self::AwaitingWithCode => "awaiting-code",
            Self::Untrusted { .. } => "untrusted",
            Self::Unreachable { .. } => "unreachable",
            Self::NotContacted => "not-contacted",
        }
    }
}

/// The field names and the values of `reason` are part of the JSON output.
#[derive(Debug, Clone, Serialize)]
pub struct ErasedDisk {
    pub reason: &'static str,
    pub disk: String,
    pub contents: String,
    /// The size of the largest disk that may be chosen, if the machine has reported its disks.
    #[serde(skip)]
    pub max_bytes: Option<u64>,
}

/// What a configured machine reports about CPU architectures.
#[derive(Debug, Clone, Copy, Default)]
pub struct ArchitectureSupport {
    pub own: Architecture,
    /// Whether the agent is from before arm64 support, and refuses every file for arm64.
    pub is_x86_64_only: bool,
}

/// A Kubernetes Node.
#[derive(Debug, Clone, Default)]
pub struct KubernetesNode {
    pub name: String,
    pub ready: bool,
    pub control_plane: bool,
    pub runs_machined: bool,
    /// Whether the Node is an old worker that stays after a takeover. Known only until the takeover ends.
    pub is_kept: bool,
    /// The ID of the reset that the Node records. Empty if there is none.
    pub reset_operation: String,
}

/// A member of a worker pool, as a control plane reports it. `apply` never connects to a member.
#[derive(Debug, Clone, Default)]
pub struct PoolMember {
    pub name: String,
    pub pool: String,
    pub is_ready: bool,
    pub has_current_template: bool,
    pub os_version: Option<OsVersion>,
    pub kubelet_minor: Option<u16>,
    pub admitted: Timestamp,
}

/// A member of the etcd cluster.
#[derive(Debug, Clone, Default)]
pub struct EtcdMember {
    pub id: u64,
    /// Empty if the member has never started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub learner: bool,
    /// Why the member does not respond. Empty if the member responds.
    pub silent: String,
}
