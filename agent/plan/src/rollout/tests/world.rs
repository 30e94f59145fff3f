//! Simulates a cluster around the real rollout planner: a rollout record with revisions, control
//! planes that compete for leadership, and machines.
//!
//! Every upgrade request that reaches a machine is checked against the cluster's actual state, not
//! against the leader's view of it.

use std::collections::BTreeMap;
use std::time::Duration;

use machine_config::Role;

use super::super::*;
use super::machine::{Simulated, new};
use crate::minors::{Part, Raise};

/// Seconds between two reconcile passes.
pub(super) const LOOK: u64 = 5;

/// 2026-12-21T00:00:00Z, a Monday.
const BEGINS: i64 = 1_797_811_200;

/// The in-memory state of a control plane's agent.
#[derive(Default)]
struct Agent {
    follower: Follower,
    answers: BTreeMap<String, Answer>,
    /// The finish time and config generation of each machine that is being prepared.
    preparing: BTreeMap<String, (u64, u64)>,
    wrote: Option<u64>,
    looks: usize,
}

pub(super) struct World {
    pub now: u64,
    pub machines: Vec<Simulated>,
    pub record: Rollout,
    revision: u64,
    agents: BTreeMap<String, Agent>,
    pub gates: Result<(), String>,
    /// An agent crashes at one in this many steps, on average. Zero disables crashes.
    pub kills: u64,
    /// The machine name and time of each upgrade request.
    pub ordered: Vec<(String, u64)>,
    pub most_away: usize,
    seed: u64,
}

pub(super) fn order(options: Options) -> Order {
    Order {
        version: new(),
        digest: "0a".repeat(32),
        goal: Goal::default(),
        by: "ann".to_owned(),
        ordered_ms: 0,
        options,
        except: Vec::new(),
        retry: false,
    }
}

pub(super) fn cluster(etcd: u64, control_planes: u64, workers: u64) -> Vec<Simulated> {
    let roles = [
        ("w", Role::Worker, workers),
        ("cp", Role::ControlPlane, control_planes),
        ("e", Role::Etcd, etcd),
    ];
    let of = |(name, role, count)| {
        (1..=count).map(move |n: u64| Simulated::new(format!("{name}{n}"), role, 40 + n * 37 % 200))
    };
    let mut all: Vec<_> = roles.into_iter().flat_map(of).collect();
    for one in all
        .iter_mut()
        .filter(|one| etcd > 0 && one.role.is_control_plane())
    {
        one.report
            .minors
            .as_mut()
            .unwrap()
            .parts
            .remove(&Part::Etcd);
    }
    all
}

fn listing(machines: &[Simulated]) -> Listing {
    let listed = |one: &Simulated| Listed {
        name: one.name.clone(),
        role: one.role,
        address: None,
    };
    Listing {
        machines: machines.iter().map(listed).collect(),
        others: Vec::new(),
    }
}

pub(super) fn begin(
    machines: &[Simulated],
    order: Order,
    before: Option<&Rollout>,
) -> Result<Rollout, Vec<String>> {
    let asked = machines.iter().map(|one| {
        (
            one.name.clone(),
            one.ask(u64::MAX - 1).map(|report| (report, Vec::new())),
        )
    });
    Rollout::begin(order, "cp1", before, &listing(machines), &asked.collect())
}

impl World {
    pub fn new(machines: Vec<Simulated>, options: Options, seed: u64) -> Self {
        Self::ordered(machines, order(options), seed)
    }

    pub fn ordered(machines: Vec<Simulated>, order: Order, seed: u64) -> Self {
        let record = begin(&machines, order, None).unwrap();
        let agents = BTreeMap::new();
        Self {
            now: 0,
            machines,
            record,
            revision: 1,
            agents,
            gates: Ok(()),
            kills: 0,
            ordered: Vec::new(),
            most_away: 0,
            seed,
        }
    }

    /// Returns a deterministic pseudo-random number below `end`.
    pub fn draw(&mut self, end: u64) -> u64 {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % end
    }

    pub fn any(&mut self) -> &mut Simulated {
        let index = usize::try_from(self.draw(self.machines.len() as u64)).unwrap();
        &mut self.machines[index]
    }

    pub fn machine(&mut self, name: &str) -> &mut Simulated {
        self.machines
            .iter_mut()
            .find(|one| one.name == name)
            .unwrap()
    }

    pub fn state(&self, name: &str) -> &'static str {
        self.record
            .machines
            .iter()
            .find(|one| one.name == name)
            .unwrap()
            .state
            .word()
    }

    pub fn names(&self) -> Vec<&str> {
        self.ordered.iter().map(|(name, _)| name.as_str()).collect()
    }

    pub fn steer(&mut self, steer: Steer) -> Result<(), String> {
        let failed: Vec<_> = self
            .record
            .machines
            .iter()
            .filter(|one| one.state == State::Failed)
            .map(|one| one.name.clone())
            .collect();
        self.record = self.record.clone().steered(steer, "ann")?;
        self.revision += 1;
        for name in failed
            .iter()
            .filter(|_| matches!(steer, Steer::Resume { .. }))
        {
            self.machine(name).taken = false;
        }
        Ok(())
    }

    /// Runs the simulation until `condition` is true. Panics after ten simulated days.
    pub fn until(&mut self, holds: impl Fn(&Self) -> bool) {
        let end = self.now + 10 * 86_400;
        while !holds(self) {
            assert!(self.now < end, "the rollout is stuck: {:#?}", self.record);
            self.tick();
        }
    }

    pub fn until_it_is(&mut self, phase: Phase) {
        self.until(|world| world.record.phase == phase);
    }

    pub fn pass(&mut self, seconds: u64) {
        let end = self.now + seconds;
        self.until(|world| world.now >= end);
    }

    pub fn tick(&mut self) {
        self.now += LOOK;
        let serves = |one: &&Simulated| one.role == Role::ControlPlane;
        let on: Vec<_> = self
            .machines
            .iter()
            .filter(serves)
            .filter(|one| one.is_on())
            .map(|one| one.name.clone())
            .collect();
        let alone = self.machines.iter().filter(serves).count() == 1;
        for one in &mut self.machines {
            let hears = on.iter().any(|name| *name != one.name || alone);
            one.live(self.now, hears);
        }
        self.agents.retain(|name, _| on.contains(name));
        // All agents read the record before any of them writes, so only the first write succeeds.
        let read = (self.record.clone(), self.revision);
        for name in on.into_iter().filter(|_| read.0.is_open()) {
            let mut agent = self.agents.remove(&name).unwrap_or_default();
            if !self.has_quorum() || self.look(&name, &mut agent, &read).is_some() {
                self.agents.insert(name, agent);
            }
        }
    }

    fn has_quorum(&self) -> bool {
        let apart = self.machines.iter().any(|one| one.role == Role::Etcd);
        let members = self.machines.iter().filter(|one| {
            one.role
                == if apart {
                    Role::Etcd
                } else {
                    Role::ControlPlane
                }
        });
        members.clone().filter(|one| one.is_on()).count() * 2 > members.count()
    }

    fn survives(&mut self) -> Option<()> {
        (self.kills == 0 || self.draw(self.kills) > 0).then_some(())
    }

    /// Runs one reconcile pass of an agent. Returns `None` if the agent crashed during the pass.
    fn look(
        &mut self,
        name: &str,
        agent: &mut Agent,
        (record, revision): &(Rollout, u64),
    ) -> Option<()> {
        let now = self.now;
        if record.leader != name {
            let takes = agent
                .follower
                .takes_over(&revision.to_string(), Duration::from_secs(now));
            *agent = Agent {
                follower: agent.follower.clone(),
                ..Agent::default()
            };
            if takes && *revision == self.revision {
                (self.record.leader, self.revision) = (name.to_owned(), revision + 1);
            }
            return Some(());
        }
        for (machine, (_, generation)) in agent
            .preparing
            .extract_if(.., |_, (until, _)| *until <= now)
        {
            agent
                .answers
                .insert(machine.clone(), self.machine(&machine).prepare(generation));
        }
        let asked = record.to_ask(agent.looks);
        let asked = asked.iter().map(|one| {
            let there = self.machines.iter().find(|there| there.name == one.name);
            (
                one.name.clone(),
                there.map_or_else(|| Err("gone".to_owned()), |there| there.ask(now)),
            )
        });
        let mut seen = Seen {
            now: BEGINS.saturating_add_unsigned(now),
            passed: Duration::from_secs(now - agent.wrote.unwrap_or(now)),
            listing: agent
                .looks
                .is_multiple_of(12)
                .then(|| listing(&self.machines)),
            answers: agent.answers.clone(),
            reports: asked.collect(),
            preparing: agent.preparing.keys().cloned().collect(),
            ..Seen::default()
        };
        let mut next = step(record, &seen);
        if next.asks_gates {
            seen.gates = Some(self.gates.clone());
            next = step(record, &seen);
        }
        self.survives()?;
        if *revision != self.revision {
            return Some(());
        }
        (self.record, self.revision) = (next.rollout, revision + 1);
        (agent.wrote, agent.looks) = (Some(now), agent.looks + 1);
        agent.answers.clear();
        for effect in next.effects {
            self.survives()?;
            match effect {
                Effect::Prepare {
                    machine,
                    generation,
                } => drop(agent.preparing.insert(machine, (now + 30, generation))),
                Effect::CallOff { machine, .. } => self
                    .machine(&machine)
                    .call_off(now, "the rollout is aborted"),
                Effect::Upgrade { machine } => {
                    self.may_begin(&machine);
                    let known = self
                        .record
                        .machines
                        .iter()
                        .find(|one| one.name == machine)
                        .unwrap();
                    let answer = match self.record.raise_of(known) {
                        Some(raise) => {
                            self.may_raise(raise);
                            self.machine(&machine).raise(raise, now)
                        }
                        None => self.machine(&machine).upgrade(now),
                    };
                    agent.answers.insert(machine.clone(), answer);
                    self.ordered.push((machine, now));
                }
            }
        }
        self.survives()
    }

    /// Asserts that a minor version upgrade respects the version skew policy, and that no control
    /// plane or etcd machine can still roll back.
    fn may_raise(&self, raise: Raise) {
        for one in self.machines.iter().filter(|one| one.role != Role::Worker) {
            assert_eq!(
                (one.report.running, &one.report.trial),
                (new(), &Trial::Over),
                "upgrade to {raise} started before {} passed its health checks",
                one.name
            );
            let (part, behind) = match raise.part {
                Part::Etcd => (Part::Etcd, 1),
                Part::ApiServer => (Part::Controllers, 1),
                Part::Controllers | Part::Kubelet => (Part::ApiServer, 0),
            };
            let own = one.minor(part);
            assert!(
                own.is_none_or(|own| own + behind >= raise.minor),
                "upgrade to {raise} started while {} runs {part:?} {own:?}",
                one.name
            );
        }
    }

    /// Asserts the invariants that must hold whenever a machine's upgrade starts.
    fn may_begin(&mut self, name: &str) {
        let role = self.machine(name).role;
        let (now, options) = (self.now, &self.record.options);
        let others = || self.machines.iter().filter(|one| one.name != name);
        let workers = self
            .machines
            .iter()
            .filter(|one| one.role == Role::Worker)
            .count();
        let bound = if role == Role::Worker {
            options.max_unavailable.of(workers)
        } else {
            1
        };
        let away: Vec<_> = others()
            .filter(|one| one.taken)
            .map(|one| &one.name)
            .collect();
        assert!(away.len() < bound, "upgrade of {name} started while {away:?} are unavailable");
        self.most_away = self.most_away.max(away.len() + 1);
        for other in others().filter(|one| one.role != Role::Worker) {
            assert!(
                other.is_well(now),
                "upgrade of {name} started while {} is unhealthy",
                other.name
            );
            let before =
                role == Role::Worker || (role, other.role) == (Role::ControlPlane, Role::Etcd);
            assert!(
                !before || other.report.running >= new(),
                "upgrade of {name} started before {} was upgraded",
                other.name
            );
        }
        for other in others().filter(|one| one.is_on() && one.report.left(new()).is_some()) {
            let known = self
                .record
                .machines
                .iter()
                .find(|one| one.name == other.name)
                .unwrap();
            assert!(
                known.retried || known.state == State::Skipped,
                "upgrade of {name} started although {} rolled back",
                other.name
            );
        }
        assert!(
            options.gates.is_empty() || self.gates.is_ok(),
            "upgrade of {name} started while a gate is closed"
        );
        let now = BEGINS.saturating_add_unsigned(now);
        assert!(
            options.hours.is_empty() || options.hours.iter().any(|hours| hours.has(now)),
            "upgrade of {name} started outside the maintenance window"
        );
    }
}
