//! The simulated machines and their cluster, and the loop that runs a schedule.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::etcd::Cluster;
use crate::faults::Lost;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::schedule::{Event, Schedule, Step};

/// The number of rounds allowed for convergence after faults end: the rounds per machine, plus a
/// fixed number.
const ROUNDS: (usize, usize) = (20, 40);

#[derive(Clone)]
pub(crate) struct World {
    pub(crate) machines: Vec<Machine>,
    pub(crate) cluster: Cluster,
    /// The first invariant that was violated.
    violation: Option<Violation>,
    /// The trace of events and actions, if tracing is enabled.
    trace: Option<Vec<String>>,
}

/// The result of running a schedule.
pub(crate) struct Outcome {
    pub(crate) violation: Option<Violation>,
    pub(crate) trace: Vec<String>,
    /// The number of rounds needed to converge after the last fault.
    pub(crate) rounds: usize,
}

impl World {
    fn new(count: u8, dedicated_etcd: bool) -> Self {
        Self {
            machines: (0..count)
                .map(|at| Machine::new(at, dedicated_etcd))
                .collect(),
            cluster: Cluster::default(),
            violation: None,
            trace: None,
        }
    }

    /// Returns machines that have formed a cluster without any fault.
    fn formed(count: u8, dedicated_etcd: bool) -> Self {
        type Formed = BTreeMap<(u8, bool), World>;
        thread_local! {
            static FORMED: RefCell<Formed> = const { RefCell::new(BTreeMap::new()) };
        }
        let kind = (count, dedicated_etcd);
        if let Some(world) = FORMED.with_borrow(|all| all.get(&kind).cloned()) {
            return world;
        }
        let mut world = Self::new(count, dedicated_etcd);
        world.bootstrap(0);
        world.settle();
        let formed = world.clone();
        FORMED.with_borrow_mut(|all| all.insert(kind, formed));
        world
    }

    /// Runs the schedule, then ends all faults and waits for convergence.
    pub(crate) fn run(schedule: &Schedule, tracing: bool) -> Outcome {
        let mut world = if schedule.formed {
            Self::formed(schedule.machines, schedule.dedicated_etcd)
        } else {
            let mut world = Self::new(schedule.machines, schedule.dedicated_etcd);
            world.bootstrap(0);
            world
        };
        world.trace = tracing.then(Vec::new);
        for step in &schedule.steps {
            world.log(|| format!("  m{} {:?}", step.0, step.1));
            world.step(*step);
            world.check_invariants();
            if world.violation.is_some() {
                break;
            }
        }
        let rounds = match world.violation {
            None => world.settle(),
            Some(_) => 0,
        };
        Outcome {
            violation: world.violation,
            trace: world.trace.unwrap_or_default(),
            rounds,
        }
    }

    fn step(&mut self, (at, event): Step) {
        let at = usize::from(at);
        match event {
            Event::Round => self.round(false),
            Event::Reconcile => self.reconcile(at, false, None),
            Event::Killed(when, how) => self.reconcile(at, false, Some((when, how))),
            Event::QueryMembers => self.query_members(at),
            Event::Plan => self.observe_and_plan(at, false),
            Event::ExecuteLate => self.execute_plan(at, false, None),
            Event::QueryTimeout => self.reconcile(at, true, None),
            Event::Arrives => self.deliver_in_flight_request(at),
            Event::Tick => self.tick(at),
            Event::KillEtcd => self.kill_etcd(at),
            Event::KillApi => self.machines[at].api = None,
            Event::Power => self.toggle_power(at),
            Event::Partition(partition) => self.set_partition(at, partition),
            Event::HealPartitions => self.heal_partitions(),
            Event::Slow => self.machines[at].slow = !self.machines[at].slow,
            Event::Clock(by) => self.machines[at].now += i64::from(by),
            Event::LoseEtcd => drop(self.lose_state(at, Lost::Etcd)),
            Event::LoseLedger => drop(self.lose_state(at, Lost::Ledger)),
            Event::LoseAll => drop(self.lose_state(at, Lost::All)),
            Event::Replace { name, address } => self.replace(at, name, address),
            Event::DuplicateName(of) => self.replace_with_duplicate_name(at, usize::from(of)),
            Event::Bootstrap => self.bootstrap(at),
            Event::Remove(place, force) => {
                let named = self.cluster.members.get(usize::from(place));
                if let Some(id) = named.map(|e| e.member.id) {
                    self.remove(at, id, force);
                }
            }
            Event::Operation(verb) => self.request_operation(at, verb),
            Event::Cancel => self.cancel(at),
            Event::Reinstall => self.start_reinstall(at),
            Event::Apply => self.apply_config(at),
            Event::Move(keeps) => self.change_address(at, keeps),
            Event::Leave => self.leave(at, false),
            Event::Discard => self.leave(at, true),
            Event::FollowNextStep => self.follow_next_step(at),
        }
    }

    fn round(&mut self, operator_acts: bool) {
        for at in 0..self.machines.len() {
            // Machines that were shut down are eventually powered on again.
            self.machines[at].power |= operator_acts;
            self.tick(at);
            self.reconcile(at, false, None);
            if operator_acts {
                self.follow_next_step(at);
            }
        }
    }

    /// Ends all faults and lets the operator follow each machine's status. The machines must then
    /// converge within a bounded number of rounds. Returns the number of rounds used.
    fn settle(&mut self) -> usize {
        self.log(|| "  faults end".to_owned());
        self.heal();
        let bound = ROUNDS.1 + ROUNDS.0 * self.machines.len();
        for rounds in 0..bound {
            if self.violation.is_some() || self.unfinished().is_none() {
                return rounds;
            }
            self.round(true);
            self.remove_orphaned_member(0);
            self.check_invariants();
        }
        if let Some(why) = self.unfinished() {
            self.record_violation("the machines never converge to one cluster", || why);
        }
        bound
    }

    /// Records a violation. Only the first one is kept.
    pub(crate) fn record_violation(
        &mut self,
        rule: &'static str,
        details: impl FnOnce() -> String,
    ) {
        if self.violation.is_none() {
            self.violation = Some(Violation {
                rule,
                details: details(),
            });
        }
    }

    /// Adds a line to the trace, if tracing is enabled.
    pub(crate) fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }
}
