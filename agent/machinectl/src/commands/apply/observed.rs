//! The observed state of a cluster, which `survey` collects and `plan` evaluates.

use std::collections::BTreeSet;

use jiff::Timestamp;
use machine_config::cluster_file::{FieldChange, MachineState};
use machine_config::{Role, RotationScope};
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::formats::os_version::OsVersion;
use machined_proto::v1::{EtcdMember, KubernetesNode};

use super::erased_disks::ErasedDisk;
use super::takeover::TakeoverSurvey;
use crate::architecture::ArchitectureSupport;
use crate::charts::record::ChartRecord;

/// Everything that was observed about a cluster at one time.
#[derive(Debug, Clone)]
pub(super) struct Survey {
    /// The machines of the cluster file, in the file's order.
    pub(super) machines: Vec<SurveyedMachine>,
    /// The Kubernetes Nodes, or the reason why they are unknown.
    pub(super) nodes: Result<Vec<KubernetesNode>, String>,
    /// The etcd members, or the reason why they are unknown. Empty if etcd is external.
    pub(super) members: Result<Vec<EtcdMember>, String>,
    /// The phase of the cluster's latest rollout.
    pub(super) rollout: Option<RolloutPhase>,
    /// The gates of the latest rollout, unless that rollout is a key rotation.
    pub(super) upgrade_gates: Option<BTreeSet<String>>,
    /// The `kubernetesVersion` for new machines, if the cluster runs an older one than the file's.
    pub(super) version_for_new_machines: Option<String>,
    /// Set while the cluster file has `cluster.takeover`.
    pub(super) takeover: Option<Box<TakeoverSurvey>>,
    /// The parts of the old CoreDNS that the end of a takeover would drop, or why they are unknown.
    pub(super) core_dns_losses: Result<Vec<String>, String>,
}

#[derive(Debug, Clone)]
pub(super) struct SurveyedMachine {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) state: MachineState,
    /// The extensions that the cluster file names for the machine.
    pub(super) wanted_extensions: Vec<String>,
    pub(super) found: Found,
    /// The disks that the machine's steps erase.
    pub(super) erases: Vec<ErasedDisk>,
}

/// What responded at a machine's address.
#[derive(Debug, Clone)]
pub(super) enum Found {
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
pub(super) struct ConfiguredMachine {
    pub(super) generation: u64,
    /// The highest generation, which may be staged or reverted.
    pub(super) newest_generation: u64,
    /// The revision of the cluster file that the active config comes from.
    pub(super) revision: Option<Timestamp>,
    /// A scope in which the machine has replaced the keys of the secrets file.
    pub(super) outdated_secrets: Option<RotationScope>,
    /// The machine with `state: removed` that is the endpoint in the active config.
    pub(super) removed_endpoint: Option<String>,
    /// The data that a reset loses, if the machine is to be removed.
    pub(super) lost_in_reset: Vec<String>,
    pub(super) reset_warnings: Vec<String>,
    pub(super) os_version: Option<OsVersion>,
    pub(super) architecture: ArchitectureSupport,
    /// The lowest and the highest minor version of the machine's Kubernetes components.
    pub(super) kubernetes_minors: Option<(u16, u16)>,
    pub(super) etcd_minor: Option<u16>,
    /// Whether the machine has etcd state or a bootstrap request. `None` if it did not report that.
    pub(super) is_bootstrapped: Option<bool>,
    /// Whether the machine has ever been in a Kubernetes cluster. Older agents do not report that.
    pub(super) has_joined: Option<bool>,
    /// Whether the active config has `cluster.takeover`.
    pub(super) is_in_takeover: bool,
    /// Whether the whole config has taken effect and, if that is expected, the node is Ready.
    pub(super) is_healthy: bool,
    /// Whether the machine is healthy, or lacks only what another machine's pods may provide.
    pub(super) allows_enrolments: bool,
    pub(super) is_node_ready: bool,
    /// The fields of the active config, as additions to an empty config. Empty on a healthy machine.
    pub(super) suspect_fields: Vec<FieldChange>,
    /// The parts of the active config that the machine could not apply.
    pub(super) not_applied: Vec<String>,
    /// The settings of the active config that wait for a reboot.
    pub(super) pending_reboot: Vec<String>,
    /// The machine's `kubernetesVersion`, if its config keeps that version until after a rollout.
    pub(super) held_version: Option<String>,
    /// The ID of the reset that is in progress.
    pub(super) reset_operation: Option<String>,
    pub(super) config: ConfigState,
    /// The Helm charts in the active config.
    pub(super) charts: Vec<ChartRecord>,
    pub(super) extensions: MachineExtensions,
}

/// The differences between a machine's extensions and the extensions in the cluster file.
#[derive(Debug, Clone, Default)]
pub(super) struct MachineExtensions {
    /// The level of the machine's OS. `None` if the machine was not asked, or supports no extensions.
    pub(super) level: Option<String>,
    /// The name and level of each stored build.
    pub(super) stored: Vec<(String, String)>,
    /// The name and version of each file that the machine needs.
    pub(super) to_send: Vec<String>,
    /// Whether those files differ from the active ones, so that a reboot is needed.
    pub(super) will_change: bool,
    /// Why the machine has rolled back the extensions that it would otherwise boot.
    pub(super) refusal: Option<String>,
}

/// The differences between a machine's config and the cluster file.
#[derive(Debug, Clone, Default)]
pub(super) enum ConfigState {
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
    },
}

#[derive(Debug, Clone, Default)]
pub(super) struct ConfigDifference {
    /// The newest generation at the time of the comparison, which the update must replace.
    pub(super) newest_generation: u64,
    pub(super) changes: Vec<FieldChange>,
    pub(super) secrets_change: bool,
    pub(super) drops_revocation: bool,
    /// The components that the changed settings restart. `None` if they cannot be predicted.
    pub(super) restarts: Option<Vec<String>>,
    pub(super) erases: Vec<ErasedDisk>,
    /// The changes that will take effect only after a reboot.
    pub(super) needs_reboot: Vec<String>,
    /// Describes a change to the machine that `apply` did not make.
    pub(super) drift: Option<String>,
}

impl Survey {
    /// Whether any node is Ready. A node without a pod network then does not just wait for a new machine.
    pub(super) fn has_working_pod_network(&self) -> bool {
        let mut configured = self.machines.iter().filter_map(SurveyedMachine::configured);
        configured.any(|found| found.is_node_ready)
    }

    pub(super) fn chart_records(&self) -> impl Iterator<Item = &ChartRecord> {
        self.machines
            .iter()
            .filter_map(SurveyedMachine::configured)
            .flat_map(|machine| &machine.charts)
    }

    pub(super) fn machine(&self, name: &str) -> Option<&SurveyedMachine> {
        self.machines.iter().find(|machine| machine.name == name)
    }

    pub(super) fn has_machine_in_takeover(&self) -> bool {
        self.machines
            .iter()
            .filter_map(SurveyedMachine::configured)
            .any(|machine| machine.is_in_takeover)
    }

    /// Returns the name of a control plane whose agent is from before arm64 support.
    pub(super) fn x86_64_only_control_plane(&self) -> Option<&str> {
        let older = self.machines.iter().find(|machine| {
            machine.is_configured_control_plane()
                && machine
                    .configured()
                    .is_some_and(|found| found.architecture.is_x86_64_only)
        });
        Some(&older?.name)
    }

    pub(super) fn is_configured(&self, name: &str) -> bool {
        self.machine(name)
            .and_then(SurveyedMachine::configured)
            .is_some()
    }

    /// Whether the machine or the Node with this name is known to run machined.
    pub(super) fn runs_machined(&self, name: &str) -> bool {
        self.is_configured(name) || self.node(name).is_some_and(|node| node.runs_machined)
    }

    pub(super) fn node(&self, name: &str) -> Option<&KubernetesNode> {
        self.nodes.iter().flatten().find(|node| node.name == name)
    }

    pub(super) fn member(&self, name: &str) -> Option<&EtcdMember> {
        self.members
            .iter()
            .flatten()
            .find(|member| member.name == name)
    }
}

impl SurveyedMachine {
    pub(super) fn configured(&self) -> Option<&ConfiguredMachine> {
        match &self.found {
            Found::Configured(machine) => Some(machine),
            _ => None,
        }
    }

    pub(super) fn difference(&self) -> Option<&ConfigDifference> {
        match &self.configured()?.config {
            ConfigState::Differs(difference) => Some(difference),
            _ => None,
        }
    }

    pub(super) fn is_present(&self) -> bool {
        self.state == MachineState::Present
    }

    /// Whether the machine is a control plane that has a config and stays in the cluster.
    pub(super) fn is_configured_control_plane(&self) -> bool {
        self.role.is_control_plane() && self.is_present() && self.configured().is_some()
    }

    pub(super) fn awaits_enrolment(&self) -> bool {
        matches!(
            self.found,
            Found::AwaitingWithBundle
                | Found::InstalledInInstaller { .. }
                | Found::AwaitingWithCode
        )
    }

    /// Returns why the machine's state is unknown, if it is.
    pub(super) fn contact_error(&self) -> Option<&str> {
        match &self.found {
            Found::Untrusted { reason } | Found::Unreachable { reason } => Some(reason),
            _ => None,
        }
    }
}

impl Found {
    /// Returns the value of `status` in the JSON output.
    pub(super) fn as_str(&self) -> &'static str {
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
