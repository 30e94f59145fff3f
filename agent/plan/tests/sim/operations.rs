//! Models reboot, shutdown, upgrade, rollback and reset: the agent's operation record, the actions
//! from the real planner, and their result at the next boot. Also models a reinstall that keeps
//! data.

use machine_plan::etcd::membership::{EtcdMember, reason_not_to_remove_member};
use machine_plan::formats::os_version::OsVersion;
use machine_plan::kube::drain::{DrainLimits, DrainTracker, NodePod};
use machine_plan::operation::{MachineOperation, MachineOperationKind};
use machine_plan::provision::reinstall::{self, ReinstallStep};
use machine_plan::provision::reset::ExtraWipeTargets;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::observed::{PendingOperation, StoppedControlPlanePods};
use machine_plan::storage::disks::{Disk, DiskContents, DiskPartition};

use crate::faults::Lost;
use crate::machine::{Machine, PlannedPass, Process};
use crate::schedule::OperationKind;
use crate::world::World;

/// The major version of the installer image.
const INSTALLER_VERSION: u8 = 2;

fn version(major: u8) -> OsVersion {
    format!("{major}.0.0")
        .parse()
        .expect("the version is valid")
}

/// A machine's operation state and installed versions.
#[derive(Clone, Default)]
pub(crate) struct Operations {
    /// The pending operation. Its record survives an agent restart, but its observed progress does
    /// not.
    pub(crate) pending: Option<PendingOperation>,
    pub(crate) retire: StoppedControlPlanePods,
    /// The operation that the boot loader or the state partition's name has prepared for the next
    /// boot.
    pub(crate) prepared: Option<MachineOperation>,
    running: OsVersion,
    other: Option<OsVersion>,
    /// Whether the first block of the boot partition is erased.
    disabled: bool,
    /// The number of completed reinstall steps, while the machine runs from the installer image.
    pub(crate) reinstall_step: Option<usize>,
    request_count: u8,
}

impl Operations {
    pub(crate) fn killed(&mut self) {
        let restarted = |open: PendingOperation| PendingOperation {
            order: open.order,
            ..PendingOperation::default()
        };
        self.pending = self.pending.take().map(restarted);
        self.retire = StoppedControlPlanePods::Nothing;
    }

    /// Only a reset is stored in the ledger, so a power cut drops any other operation.
    pub(crate) fn power_cut(&mut self) {
        self.killed();
        self.pending
            .take_if(|open| !matches!(open.order.verb, MachineOperationKind::Reset(_)));
        self.reinstall_step = self.reinstall_step.map(|_| 0);
    }

    pub(crate) fn leaves(&self) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|open| open.order.verb.leaves_etcd_cluster())
    }

    /// Whether a boot is prepared for an operation that is no longer pending.
    pub(crate) fn has_orphaned_boot(&self) -> bool {
        self.prepared.as_ref().is_some_and(|prepared| {
            self.pending
                .as_ref()
                .is_none_or(|open| open.order != *prepared)
        })
    }
}

impl World {
    /// Requests an operation, with the machine API's checks.
    pub(crate) fn request_operation(&mut self, at: usize, verb: OperationKind) {
        let machine = &self.machines[at];
        let (operations, works) = (&machine.operations, Default::default());
        if !machine.power || operations.pending.is_some() {
            return;
        }
        let wipe = |etcd| {
            MachineOperationKind::Reset(ExtraWipeTargets {
                etcd,
                ..ExtraWipeTargets::default()
            })
        };
        let force = matches!(
            verb,
            OperationKind::ForcedReboot | OperationKind::ForcedReset
        );
        let verb = match (verb, operations.other) {
            (OperationKind::Reboot | OperationKind::ForcedReboot, _) => {
                MachineOperationKind::Reboot
            }
            (OperationKind::Shutdown, _) => MachineOperationKind::Shutdown,
            (OperationKind::Upgrade, _) => MachineOperationKind::Upgrade {
                version: version(operations.request_count + 1),
                works,
            },
            (OperationKind::Rollback, Some(version)) => {
                MachineOperationKind::Upgrade { version, works }
            }
            (OperationKind::Rollback, None) => return,
            (OperationKind::ResetState, _) => wipe(false),
            (OperationKind::Reset | OperationKind::ForcedReset, _) => wipe(true),
        };
        let allowed = if force {
            true
        } else if verb.leaves_etcd_cluster() {
            self.may_leave(at)
        } else {
            self.may_go_down(at, verb.lock_purpose())
        };
        if allowed {
            let operations = &mut self.machines[at].operations;
            operations.request_count += 1;
            let id = format!("{}-{}", verb.as_str(), operations.request_count);
            let operation = MachineOperation {
                id,
                verb,
                force,
                drain_seconds: 60,
                ..MachineOperation::default()
            };
            operations.pending = Some(PendingOperation {
                order: operation,
                ..PendingOperation::default()
            });
        }
    }

    // Applies the same rules as for `etcd leave`: no other etcd operation may be pending, and
    // voters without data do not count.
    fn may_leave(&self, at: usize) -> bool {
        let members = self.mark_dataless_unreachable(&self.member_list(at));
        let own = members
            .iter()
            .find(|m: &&EtcdMember| self.machines[at].data == Some(m.id));
        self.machines
            .iter()
            .all(|m| m.pending_etcd_operation().is_none())
            && own.is_none_or(|own| reason_not_to_remove_member(&members, own.id).is_none())
    }

    pub(crate) fn cancel(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.power {
            (
                machine.operations.pending,
                machine.operations.prepared,
                machine.operations.retire,
            ) = (None, None, StoppedControlPlanePods::Nothing);
        }
    }

    /// Executes one action of an operation, unless the operation is no longer pending. `completes`
    /// is false if the agent is killed during the action.
    pub(crate) fn execute_operation_step(
        &mut self,
        at: usize,
        id: &str,
        action: &Action,
        completes: bool,
    ) -> bool {
        let machine = &mut self.machines[at];
        let Some(open) = machine
            .operations
            .pending
            .as_mut()
            .filter(|open| open.order.id == id)
        else {
            return false;
        };
        open.idle = Default::default();
        match action {
            // A slow machine has one pod, which is gone by the second pass.
            Action::EvictPods { left, .. } => {
                let on_node = vec![NodePod::default(); usize::from(left.is_none() && machine.slow)];
                let mut drainer = DrainTracker::new(DrainLimits::for_operation(&open.order, true));
                let now = std::time::Duration::ZERO;
                for pod in drainer.track_and_select_pods_to_evict(&on_node, now) {
                    drainer.record_eviction(&pod, Ok(()), now);
                }
                open.drain = Some(drainer.finish_pass(Ok(()), now, now));
            }
            Action::StopPods { pods, .. } => {
                machine.operations.retire = *pods;
                if *pods == StoppedControlPlanePods::ApiServer {
                    (machine.api_manifest, machine.api) = (None, None);
                }
            }
            Action::GoDown { .. } => {
                let off = open.order.verb == MachineOperationKind::Shutdown;
                machine.operations.prepared = Some(open.order.clone());
                if completes {
                    machine.stop();
                    machine.power = !off;
                    self.boot_prepared(at);
                }
            }
            Action::CallOff { .. } => self.cancel(at),
            _ => {}
        }
        true
    }

    /// Checks the invariants before a machine goes down. `fresh` means that the observation is
    /// still accurate. `held` means that it is fresh or that the lock was renewed just before.
    pub(crate) fn check_going_down(
        &mut self,
        at: usize,
        seen: &PlannedPass,
        fresh: bool,
        held: bool,
    ) {
        let machine = &self.machines[at];
        let unforced = machine
            .operations
            .pending
            .as_ref()
            .is_some_and(|open| !open.order.force);
        let (Process::Up(id), true) = (
            machine.etcd,
            unforced && seen.got_members && self.etcd_responds(at) && machine.data.is_some(),
        ) else {
            return;
        };
        let voters = self.cluster.voters().count();
        let others = self.count_running(at, self.cluster.voters().filter(|voter| *voter != id));
        if fresh && voters > 1 && others < machine_plan::etcd::membership::quorum(voters) {
            self.record_violation("our own action lost quorum", || {
                format!("m{at} goes down on request")
            });
        }
        if held {
            self.record_disruption(at, id, true, "goes down");
        }
    }

    /// Carries out the operation that was prepared for the next boot, after a power cut or a
    /// shutdown.
    pub(crate) fn boot_prepared(&mut self, at: usize) {
        let Machine {
            operations, data, ..
        } = &mut self.machines[at];
        let Some(operation) = operations.prepared.take() else {
            return;
        };
        match operation.verb {
            MachineOperationKind::Reboot | MachineOperationKind::Shutdown => {}
            MachineOperationKind::Upgrade { version, .. } => {
                operations.other = Some(std::mem::replace(&mut operations.running, version))
            }
            MachineOperationKind::Reset(wipe) => {
                (operations.pending, operations.other) = (None, None);
                if data.is_some_and(|id| self.cluster.is_voter(id)) && wipe.etcd && !operation.force
                {
                    self.record_violation("a voter's data is wiped", || {
                        format!("m{at}: {}", operation.id)
                    });
                }
                // The operator applies the same config again.
                self.lose_state(at, if wipe.etcd { Lost::All } else { Lost::Ledger });
            }
        }
    }

    /// Boots the machine from an installer image that reinstalls and keeps data.
    pub(crate) fn start_reinstall(&mut self, at: usize) {
        self.machines[at].stop();
        self.boot_prepared(at);
        self.machines[at].power = false;
        self.machines[at].operations.reinstall_step = Some(0);
    }

    /// Runs the next reinstall step.
    pub(crate) fn advance_reinstall(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let operations = &mut machine.operations;
        let Some(done) = operations.reinstall_step else {
            return;
        };
        let disks = [disk(operations)];
        let due = |disk| {
            reinstall::should_reinstall(
                disk,
                reinstall::RecordedOsVersions::default(),
                version(INSTALLER_VERSION),
                false,
            )
        };
        let due = done > 0
            || reinstall::find_installed_disks(&disks)
                .is_ok_and(|disks| disks.first().copied().map(due) == Some(Ok(true)));
        operations.reinstall_step = Some(done + 1);
        match reinstall::REINSTALL_STEPS.get(done).filter(|_| due) {
            Some(ReinstallStep::DisableBoot) => operations.disabled = true,
            Some(ReinstallStep::CopyImage) => {}
            Some(ReinstallStep::NameSlots) => {
                (operations.running, operations.other) = (version(INSTALLER_VERSION), None)
            }
            Some(ReinstallStep::EnableBoot) => operations.disabled = false,
            None => {
                (operations.reinstall_step, machine.power) = (None, true);
                if operations.disabled
                    || operations
                        .other
                        .into_iter()
                        .chain([operations.running])
                        .all(|installed| installed < version(INSTALLER_VERSION))
                {
                    self.record_violation("a reinstall is left incomplete", || format!("m{at}"));
                }
            }
        }
    }
}

fn disk(operations: &Operations) -> Disk {
    let part = |installed| DiskPartition {
        path: String::new(),
        name: format!("usr-{installed}"),
        formatted: true,
        ..DiskPartition::default()
    };
    Disk {
        path: String::new(),
        other_paths: Vec::new(),
        model: String::new(),
        serial: String::new(),
        wwn: String::new(),
        bytes: 0,
        sector_bytes: 512,
        usb: false,
        unusable: None,
        contents: if operations.disabled {
            DiskContents::DamagedInstallation
        } else {
            DiskContents::Installation
        },
        partitions: operations
            .other
            .into_iter()
            .chain([operations.running])
            .map(part)
            .collect(),
    }
}
