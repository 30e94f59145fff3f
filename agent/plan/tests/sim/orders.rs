//! Models reboot, shutdown, upgrade, rollback and reset: the agent's operation record, the actions
//! from the real planner, and their result at the next boot. Also models a reinstall that keeps
//! data.

use machine_plan::action::Action;
use machine_plan::disks::{Disk, Holds, Part};
use machine_plan::drain::{DrainLimits, Drainer, NodePod};
use machine_plan::machine_order::{MachineOrder, MachineVerb};
use machine_plan::membership::{Member, removal_refused};
use machine_plan::observed::{OpenOrder, Retire};
use machine_plan::release::Version;
use machine_plan::renewal::{self, Step};
use machine_plan::reset::Wipe;

use crate::faults::Lost;
use crate::machine::{Machine, Process, Seen};
use crate::schedule::Verb;
use crate::world::World;

/// The major version of the installer image.
const MEDIUM: u8 = 2;

fn version(major: u8) -> Version {
    format!("{major}.0.0").parse().expect("the version is valid")
}

/// A machine's operation state and installed versions.
#[derive(Clone, Default)]
pub(crate) struct Orders {
    /// The pending operation. Its record survives an agent restart, but its observed progress does
    /// not.
    pub(crate) open: Option<OpenOrder>,
    pub(crate) retire: Retire,
    /// The operation that the boot loader or the state partition's name has prepared for the next
    /// boot.
    pub(crate) prepared: Option<MachineOrder>,
    running: Version,
    other: Option<Version>,
    /// Whether the first block of the boot partition is erased.
    disabled: bool,
    /// The number of completed reinstall steps, while the machine runs from the installer image.
    pub(crate) renewing: Option<usize>,
    given: u8,
}

impl Orders {
    pub(crate) fn killed(&mut self) {
        let anew = |open: OpenOrder| OpenOrder {
            order: open.order,
            ..OpenOrder::default()
        };
        self.open = self.open.take().map(anew);
        self.retire = Retire::Nothing;
    }

    /// Only a reset is stored in the ledger, so a power cut drops any other operation.
    pub(crate) fn power_goes(&mut self) {
        self.killed();
        self.open
            .take_if(|open| !matches!(open.order.verb, MachineVerb::Reset(_)));
        self.renewing = self.renewing.map(|_| 0);
    }

    pub(crate) fn leaves(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|open| open.order.verb.leaves())
    }

    /// Whether a boot is prepared for an operation that is no longer pending.
    pub(crate) fn is_stray(&self) -> bool {
        self.prepared.as_ref().is_some_and(|prepared| {
            self.open
                .as_ref()
                .is_none_or(|open| open.order != *prepared)
        })
    }
}

impl World {
    /// Requests an operation, with the machine API's checks.
    pub(crate) fn order(&mut self, at: usize, verb: Verb) {
        let machine = &self.machines[at];
        let (orders, works) = (&machine.orders, Default::default());
        if !machine.power || orders.open.is_some() {
            return;
        }
        let wipe = |etcd| {
            MachineVerb::Reset(Wipe {
                etcd,
                ..Wipe::default()
            })
        };
        let force = matches!(verb, Verb::ForcedReboot | Verb::ForcedReset);
        let verb = match (verb, orders.other) {
            (Verb::Reboot | Verb::ForcedReboot, _) => MachineVerb::Reboot,
            (Verb::Shutdown, _) => MachineVerb::Shutdown,
            (Verb::Upgrade, _) => MachineVerb::Upgrade {
                version: version(orders.given + 1),
                works,
            },
            (Verb::Rollback, Some(version)) => MachineVerb::Upgrade { version, works },
            (Verb::Rollback, None) => return,
            (Verb::ResetState, _) => wipe(false),
            (Verb::Reset | Verb::ForcedReset, _) => wipe(true),
        };
        let may = match verb.leaves() {
            _ if force => true,
            true => self.may_leave(at),
            false => self.may_go_down(at, verb.purpose()),
        };
        if may {
            let orders = &mut self.machines[at].orders;
            orders.given += 1;
            let id = format!("{}-{}", verb.word(), orders.given);
            let order = MachineOrder {
                id,
                verb,
                force,
                drain_seconds: 60,
                ..MachineOrder::default()
            };
            orders.open = Some(OpenOrder {
                order,
                ..OpenOrder::default()
            });
        }
    }

    // Applies the same rules as for `etcd leave`: no other etcd operation may be pending, and
    // voters without data do not count.
    fn may_leave(&self, at: usize) -> bool {
        let members = self.without_ghosts(&self.listed(at));
        let own = members
            .iter()
            .find(|m: &&Member| self.machines[at].data == Some(m.id));
        self.machines.iter().all(|m| m.ordered().is_none())
            && own.is_none_or(|own| removal_refused(&members, own.id).is_none())
    }

    pub(crate) fn cancel(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.power {
            (
                machine.orders.open,
                machine.orders.prepared,
                machine.orders.retire,
            ) = (None, None, Retire::Nothing);
        }
    }

    /// Executes one action of an operation, unless the operation is no longer pending. `completes`
    /// is false if the agent is killed during the action.
    pub(crate) fn step_down(&mut self, at: usize, id: &str, action: &Action, whole: bool) -> bool {
        let machine = &mut self.machines[at];
        let Some(open) = machine
            .orders
            .open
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
                let mut drainer = Drainer::new(DrainLimits::of(&open.order, true));
                let now = std::time::Duration::ZERO;
                for pod in drainer.listed(&on_node, now) {
                    drainer.evicted(&pod, Ok(()), now);
                }
                open.drain = Some(drainer.finish_pass(Ok(()), now, now));
            }
            Action::StopPods { pods, .. } => {
                machine.orders.retire = *pods;
                if *pods == Retire::ApiServer {
                    (machine.api_manifest, machine.api) = (None, None);
                }
            }
            Action::GoDown { .. } => {
                let off = open.order.verb == MachineVerb::Shutdown;
                machine.orders.prepared = Some(open.order.clone());
                if whole {
                    machine.stop();
                    machine.power = !off;
                    self.starts(at);
                }
            }
            Action::CallOff { .. } => self.cancel(at),
            _ => {}
        }
        true
    }

    /// Checks the invariants before a machine goes down. `fresh` means that the observation is
    /// still accurate. `held` means that it is fresh or that the lock was renewed just before.
    pub(crate) fn judge_going_down(&mut self, at: usize, seen: &Seen, fresh: bool, held: bool) {
        let machine = &self.machines[at];
        let asked = machine
            .orders
            .open
            .as_ref()
            .is_some_and(|open| !open.order.force);
        let (Process::Up(id), true) = (
            machine.etcd,
            asked && seen.answered && self.answers(at) && machine.data.is_some(),
        ) else {
            return;
        };
        let voters = self.cluster.voters().count();
        let others = self.running(at, self.cluster.voters().filter(|voter| *voter != id));
        if fresh && voters > 1 && others < machine_plan::membership::quorum(voters) {
            self.broken("our own action lost quorum", || {
                format!("m{at} goes down on request")
            });
        }
        if held {
            self.goes_away(at, id, true, "goes down");
        }
    }

    /// Carries out the operation that was prepared for the next boot, after a power cut or a
    /// shutdown.
    pub(crate) fn starts(&mut self, at: usize) {
        let Machine { orders, data, .. } = &mut self.machines[at];
        let Some(order) = orders.prepared.take() else {
            return;
        };
        match order.verb {
            MachineVerb::Reboot | MachineVerb::Shutdown => {}
            MachineVerb::Upgrade { version, .. } => {
                orders.other = Some(std::mem::replace(&mut orders.running, version))
            }
            MachineVerb::Reset(wipe) => {
                (orders.open, orders.other) = (None, None);
                if data.is_some_and(|id| self.cluster.votes(id)) && wipe.etcd && !order.force {
                    self.broken("a voter's data is wiped", || format!("m{at}: {}", order.id));
                }
                // The operator applies the same config again.
                self.lose(at, if wipe.etcd { Lost::All } else { Lost::Ledger });
            }
        }
    }

    /// Boots the machine from an installer image that reinstalls and keeps data.
    pub(crate) fn renew(&mut self, at: usize) {
        self.machines[at].stop();
        self.starts(at);
        self.machines[at].power = false;
        self.machines[at].orders.renewing = Some(0);
    }

    /// Runs the next reinstall step.
    pub(crate) fn renews(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let orders = &mut machine.orders;
        let Some(done) = orders.renewing else {
            return;
        };
        let disks = [disk(orders)];
        let due = |disk| {
            renewal::due(
                disk,
                renewal::SlotHistory::default(),
                version(MEDIUM),
                false,
            )
        };
        let due = done > 0
            || renewal::installed(&disks).is_ok_and(|disk| disk.map(due) == Some(Ok(true)));
        orders.renewing = Some(done + 1);
        match renewal::STEPS.get(done).filter(|_| due) {
            Some(Step::Disable) => orders.disabled = true,
            Some(Step::Copy) => {}
            Some(Step::Name) => (orders.running, orders.other) = (version(MEDIUM), None),
            Some(Step::Enable) => orders.disabled = false,
            None => {
                (orders.renewing, machine.power) = (None, true);
                if orders.disabled
                    || orders
                        .other
                        .into_iter()
                        .chain([orders.running])
                        .all(|has| has < version(MEDIUM))
                {
                    self.broken("a reinstall is left incomplete", || format!("m{at}"));
                }
            }
        }
    }
}

fn disk(orders: &Orders) -> Disk {
    let part = |has| Part {
        path: String::new(),
        name: format!("usr-{has}"),
        formatted: true,
    };
    Disk {
        path: String::new(),
        others: Vec::new(),
        model: String::new(),
        serial: String::new(),
        wwn: String::new(),
        bytes: 0,
        usb: false,
        unusable: None,
        holds: if orders.disabled {
            Holds::Damaged
        } else {
            Holds::Machine
        },
        parts: orders
            .other
            .into_iter()
            .chain([orders.running])
            .map(part)
            .collect(),
    }
}
