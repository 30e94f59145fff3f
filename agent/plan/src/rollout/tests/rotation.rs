//! Tests rollouts that rotate CAs and keys against the simulated cluster.

use std::collections::BTreeMap;

use machine_config::{Role, RotationScope};

use super::machine::SimulatedMachine;
use super::world::{World, cluster, listing, rollout_request, start_rollout};
use super::*;
use crate::pki::key_rotation::RotationPass::{Forget, Issue, Staged, Trust};
use crate::pki::key_rotation::{RotationApproval, RotationPass};

impl World {
    pub(super) fn check_rotation_gate(&self, step: RotationStep) -> Result<(), String> {
        let reports = self.machines.iter();
        let reports = reports.map(|one| (one.name.clone(), one.query_status(self.now)));
        step.check_gate(
            self.approval.as_ref(),
            &listing(&self.machines),
            &reports.collect(),
        )
    }

    /// Asserts, against the machines' actual state, that a machine may enter a pass.
    pub(super) fn assert_pass_is_safe(&self, name: &str, step: RotationStep) {
        let approval = self.approval.as_ref().unwrap();
        assert!(
            step.pass <= approval.up_to,
            "{name} entered the unapproved pass {step}"
        );
        for other in self
            .machines
            .iter()
            .filter(|one| !approval.without.contains(&one.name))
        {
            assert!(
                other.has_completed(step.scope, step.pass.previous(), self.now),
                "{name} was asked to {step} while {} is at {:?}",
                other.name,
                other.passes
            );
        }
    }

    fn has_completed(&self, pass: RotationPass) -> bool {
        let mut machines = self.machines.iter();
        machines.all(|one| {
            RotationScope::ALL
                .iter()
                .all(|scope| one.has_completed(*scope, pass, self.now))
        })
    }

    /// Does what `machinectl rotate start` or `rotate finish` does.
    fn rotate(&mut self, up_to: RotationPass, without: &[&str]) {
        self.approval = Some(approval(up_to, without));
        self.replace_record(record(&self.machines, up_to, without, Some(&self.record)).unwrap());
    }
}

fn approval(up_to: RotationPass, without: &[&str]) -> RotationApproval {
    let without = without.iter().map(ToString::to_string).collect();
    RotationApproval { up_to, without }
}

fn record_with_nodes(
    machines: &[SimulatedMachine],
    nodes: &MachineAndNodeList,
    (up_to, without): (RotationPass, &[&str]),
    previous: Option<&Rollout>,
) -> Result<Rollout, Vec<String>> {
    let request = RolloutRequest {
        digest: String::new(),
        except: without.iter().map(ToString::to_string).collect(),
        ..rollout_request(max_unavailable_options(2))
    };
    let reply = |one: &SimulatedMachine| {
        one.query_status(u64::MAX - 1)
            .map(|report| (report, Vec::new()))
    };
    let replies: BTreeMap<_, _> = machines
        .iter()
        .map(|one| (one.name.clone(), reply(one)))
        .collect();
    let goals = RotationScope::ALL.map(|scope| (scope, up_to)).into();
    Rollout::create_key_rotation(request, &goals, "cp1", previous, nodes, &replies)
}

fn record(
    machines: &[SimulatedMachine],
    up_to: RotationPass,
    without: &[&str],
    previous: Option<&Rollout>,
) -> Result<Rollout, Vec<String>> {
    record_with_nodes(machines, &listing(machines), (up_to, without), previous)
}

fn rotating(machines: Vec<SimulatedMachine>, up_to: RotationPass, seed: u64) -> World {
    let record = record(&machines, up_to, &[], None).unwrap();
    let mut world = World::with_record(machines, record, seed);
    world.approval = Some(approval(up_to, &[]));
    world
}

#[test]
fn start_ends_after_the_issue_pass_and_finish_continues_from_there() {
    let mut world = rotating(cluster(1, 2, 2), Issue, 0);
    world.run_until_phase(RolloutPhase::Done);
    assert!(world.has_completed(Issue) && !world.has_completed(Forget));
    assert_eq!(
        world.requested_machines(),
        ["e1", "cp1", "cp2", "w1", "w2"].repeat(4)
    );
    assert!(world.record.operator_hint().contains("rotate finish"));
    world.rotate(Forget, &[]);
    world.run_until_phase(RolloutPhase::Done);
    assert!(world.has_completed(Forget));
    assert_eq!(world.requested_machines().len(), 5 * 6);
}

#[test]
fn machine_api_ca_is_rotated_alone_and_first() {
    let mut world = rotating(cluster(0, 3, 2), Forget, 0);
    world.run_until(|world| world.machines.iter().any(|one| one.passes.len() == 2));
    let is_done =
        |one: &SimulatedMachine| one.has_completed(RotationScope::MachineApi, Forget, world.now);
    assert!(world.machines.iter().all(is_done));
}

#[test]
fn machine_api_ca_is_rotated_although_a_node_is_not_ready() {
    let mut world = rotating(cluster(0, 3, 2), Forget, 0);
    world.machine("w1").state = SimulatedState::Up { from: u64::MAX };
    world.run_until(|world| world.record.phase == RolloutPhase::Held && world.record.opened == 4);
    assert!(
        world.record.message.contains("w1"),
        "{}",
        world.record.message
    );
}

#[test]
fn worker_that_is_off_holds_each_pass_by_name() {
    for pass in 1..=6 {
        let mut world = rotating(cluster(0, 3, 3), Forget, 0);
        world.run_until(|world| world.record.opened == pass);
        let until = world.now + 86_400;
        world.machine("w2").cut_power(until);
        world.run_for(80_000);
        assert_eq!(
            (world.record.phase, world.record.opened),
            (RolloutPhase::Held, pass)
        );
        assert!(
            world.record.message.contains(" w2"),
            "{}",
            world.record.message
        );
        assert!(world.record.operator_hint().contains("--without"));
        world.run_until_phase(RolloutPhase::Done);
        assert!(world.has_completed(Forget));
    }
}

#[test]
fn worker_is_given_up_only_explicitly() {
    let mut world = rotating(cluster(0, 3, 3), Forget, 0);
    world.run_until(|world| world.state("w2") == "upgrading");
    world.machine("w2").cut_power(u64::MAX);
    world.run_until_phase(RolloutPhase::Stopped);
    world.control(RESUME).unwrap();
    world.run_for(7200);
    assert_eq!(
        (world.record.phase, world.record.opened),
        (RolloutPhase::Held, 1)
    );
    world.rotate(Forget, &["w2"]);
    world.run_until_phase(RolloutPhase::Done);
    assert_eq!(world.record.message, "skipped machines: w2");
    world.machines.retain(|one| one.name != "w2");
    assert!(world.has_completed(Forget));
}

#[test]
fn machines_that_join_or_are_reinstalled_catch_up() {
    let mut world = rotating(cluster(0, 3, 2), Issue, 0);
    world.run_until(|world| world.record.opened == 3 && world.state("cp1") == "proving");
    world
        .machines
        .push(SimulatedMachine::new("w3".to_owned(), Role::Worker, 60));
    world.machine("w1").passes.clear();
    world.run_until_phase(RolloutPhase::Done);
    assert!(world.has_completed(Issue));
}

#[test]
fn rotation_completes_safely_under_kills_power_cuts_and_aborts() {
    for seed in 0..200 {
        let mut world = rotating(cluster(seed % 2 * 3, 3, 4), Forget, seed);
        world.crash_one_in = 12;
        for _ in 0..20 {
            let (pause, outage) = (world.random_below(400), world.random_below(900));
            world.run_for(pause);
            let until = world.now + outage;
            world.random_machine().cut_power(until);
            if world.random_below(8) == 0 && world.control(RolloutControlCommand::Abort).is_ok() {
                world.run_for(1200);
                world.rotate(Forget, &[]);
            }
        }
        while world.record.phase != RolloutPhase::Done {
            world.run_until(|world| {
                matches!(
                    world.record.phase,
                    RolloutPhase::Done | RolloutPhase::Stopped
                )
            });
            let _ = world.control(RESUME);
        }
        assert!(world.has_completed(Forget), "seed {seed}");
    }
}

/// `assert_pass_is_safe` checks every request that such a record causes.
#[test]
fn forged_or_restored_records_never_move_a_machine_beyond_the_approval() {
    let mut requests = 0;
    for seed in 0..300 {
        let mut world = rotating(cluster(0, 3, 3), Forget, seed);
        let up_to = [Staged, Trust, Issue][usize::try_from(seed % 3).unwrap()];
        world.approval = Some(approval(up_to, &[]));
        world.machine("w3").cut_power(seed * 20);
        for _ in 0..12 {
            let mut forged = record(&cluster(0, 3, 3), Forget, &[], None).unwrap();
            forged.opened = usize::try_from(world.random_below(7)).unwrap();
            forged
                .steps
                .rotate_left(usize::try_from(world.random_below(6)).unwrap());
            forged
                .steps
                .truncate(1 + usize::try_from(world.random_below(6)).unwrap());
            forged
                .machines
                .retain(|one| one.name == "cp1" || world.random_below(4) > 0);
            for one in &mut forged.machines {
                one.step =
                    1 + usize::try_from(world.random_below(forged.steps.len() as u64)).unwrap();
                one.state = match world.random_below(4) {
                    0 => MachineUpgradeState::Done,
                    1 => MachineUpgradeState::Skipped,
                    2 => MachineUpgradeState::Prepared { generation: 0 },
                    _ => MachineUpgradeState::Pending,
                };
            }
            world.replace_record(forged);
            world.run_for(600);
        }
        requests += world.upgrade_requests.len();
    }
    assert!(requests > 300, "only {requests} requests were checked");
}

#[test]
fn preflight_refuses_old_agents_trials_and_other_rollouts() {
    let mut machines = cluster(0, 3, 2);
    let upgrade =
        start_rollout(&machines, rollout_request(RolloutSettings::default()), None).unwrap();
    let refused = record(&machines, Issue, &["cp2", "typo"], Some(&upgrade))
        .unwrap_err()
        .join("\n");
    for expected in [
        "the rollout of 1.2.0 is running",
        "cannot give up cp2",
        "\"typo\", which is not a node",
    ] {
        assert!(refused.contains(expected), "{refused}");
    }
    let rotation = record(&machines, Issue, &[], None).unwrap();
    let refused = start_rollout(
        &machines,
        rollout_request(RolloutSettings::default()),
        Some(&rotation),
    );
    assert!(refused.unwrap_err()[0].starts_with("the key rotation is running"));

    machines[0].state = SimulatedState::TrialBoot { since: 0 };
    let refused = record(&machines, Issue, &[], None).unwrap_err();
    assert!(
        refused[0].starts_with("w1: the machine may still roll back"),
        "{refused:?}"
    );
    let replies = [(
        "w2".to_owned(),
        Ok((MachineStatusReport::default(), Vec::new())),
    )]
    .into();
    let (request, goals) = (
        rollout_request(RolloutSettings::default()),
        [(RotationScope::MachineApi, Issue)].into(),
    );
    let refused =
        Rollout::create_key_rotation(request, &goals, "cp1", None, &listing(&machines), &replies);
    assert!(refused.unwrap_err()[0].starts_with("w2: the agent does not support CA rotation"));
}

#[test]
fn node_without_an_agent_holds_only_the_forget_pass() {
    let machines = cluster(0, 1, 0);
    let mut nodes = listing(&machines);
    nodes.unmanaged_nodes.push("ubuntu (v1.37.0)".to_owned());
    let create = |up_to, without| record_with_nodes(&machines, &nodes, (up_to, without), None);
    assert!(create(Issue, &[]).is_ok() && create(Forget, &["ubuntu"]).is_ok());
    assert!(create(Forget, &[]).unwrap_err()[0].contains("new CA: ubuntu;"));
}

#[test]
fn new_keys_are_refused_while_a_machine_is_between_passes() {
    let mut machine = SimulatedMachine::new("w1".to_owned(), Role::Worker, 60);
    for (pass, is_unfinished) in [
        (Staged, false),
        (Trust, true),
        (Issue, true),
        (Forget, false),
    ] {
        machine.passes.insert(RotationScope::Kubernetes, (pass, 0));
        let reports = [("w1".to_owned(), machine.query_status(0))].into();
        assert_eq!(
            describe_unfinished_rotation(&reports).is_some(),
            is_unfinished
        );
    }
}

#[test]
fn record_has_format_3_and_no_keys() {
    let rotation = record(&cluster(0, 1, 0), Issue, &[], None).unwrap();
    let text = serde_json::to_string(&rotation).unwrap();
    assert!(text.starts_with(r#"{"format":3,"#), "{text}");
    assert!(
        text.contains(r#""steps":[{"scope":"machine-api","pass":"trust"},"#),
        "{text}"
    );
    assert_eq!(Rollout::from_json(&text).unwrap(), rotation);
}

#[test]
fn hint_after_the_trust_pass_does_not_advise_restarting_all_pods() {
    let mut world = rotating(cluster(0, 1, 1), Trust, 0);
    world.run_until_phase(RolloutPhase::Done);
    let hint = world.record.operator_hint();
    assert!(hint.starts_with("run machinectl rotate start"), "{hint}");
}

#[test]
fn only_the_first_machine_of_each_pass_is_observed_to_the_end() {
    let mut machines = cluster(0, 3, 2);
    machines
        .iter_mut()
        .for_each(|one| one.observation_seconds = 500);
    let mut world = rotating(machines, Forget, 0);
    world.run_until_phase(RolloutPhase::Done);
    let requests = &world.upgrade_requests[3 * 5..];
    assert_eq!(requests.len(), 3 * 5);
    for (index, pair) in requests.windows(2).enumerate() {
        assert_eq!(pair[1].1 - pair[0].1 >= 500, index % 5 == 0, "{requests:?}");
    }
}
