//! Tests the guards against outdated files and against spreading a bad change.

use jiff::Timestamp;
use machine_config::RotationScope;

use super::*;
use crate::file::FieldChange;

#[test]
fn older_revision_updates_or_resets_a_machine_only_on_request() {
    for state in [MachineState::Present, MachineState::Removed] {
        let mut world = World::running("c1 w1");
        world.configured("w1").revision = Timestamp::from_second(2).ok();
        world.goal.revision = Timestamp::from_second(1).ok();
        assert_eq!(world.steps(), "");
        world.machine("w1").state = state;
        if state == MachineState::Present {
            world.change("w1");
        }
        assert_eq!(world.blockers(), [BlockerKind::OlderRevision]);
        world.goal.allow_older_revision = true;
        assert!(world.blockers().is_empty());
        world.goal.allow_older_revision = false;
        for revision in [Timestamp::from_second(2).ok(), None] {
            world.goal.revision = revision;
            assert!(world.blockers().is_empty());
            assert_eq!(world.plan().warnings.is_empty(), revision.is_some());
        }
    }
}

#[test]
fn revocation_is_dropped_only_on_request() {
    let mut world = World::running("c1");
    world.configured("c1").config = ConfigState::Differs(ConfigDifference {
        drops_revocation: true,
        ..ConfigDifference::default()
    });
    assert_eq!(world.blockers(), [BlockerKind::RevocationDropped]);
    world.goal.drop_revocations = true;
    assert_eq!(world.steps(), "UpdateConfig c1");
}

#[test]
fn confirmation_does_not_cover_a_generation_from_another_run() {
    let mut world = World::running("c1");
    world.change("c1");
    let (reviewed, plan) = (world.survey.clone(), world.plan());
    world.configured("c1").newest_generation += 1;
    let check = |own| plan.steps[0].unreviewed_generation(&reviewed, &world.survey, own);
    assert_eq!((check(0), check(1)), (Some(1), None));
}

#[test]
fn outdated_secrets_neither_enrol_nor_pass_diff() {
    let mut world = World::running("c1");
    world.add("w1");
    world.goal.selected = Some(names("w1"));
    world.configured("c1").outdated_secrets = Some(RotationScope::Kubernetes);
    assert_eq!(world.blockers(), [BlockerKind::SecretsOutdated]);
    assert!(
        world
            .plan()
            .blocker_that_fails_diff(&world.survey)
            .is_some()
    );
}

#[test]
fn unreachable_worker_holds_the_other_workers_unless_it_is_new_or_left_out() {
    let mut world = World::running("c1 w1 w2");
    world.change("w2");
    world.add("w3");
    world.power_off("w3");
    assert_eq!(world.steps(), "UpdateConfig w2");
    world.power_off("w1");
    assert_eq!(world.steps(), "");
    assert!(world.plan().differs(&world.survey));
    world.goal.selected = Some(names("w2"));
    assert_eq!(world.steps(), "UpdateConfig w2");
}

#[test]
fn reboots_do_not_pass_an_unhealthy_worker() {
    let mut world = World::running("c1 w1 w2");
    world.goal.reboot = true;
    world.configured("w2").is_healthy = false;
    world.configured("w1").pending_reboot = vec!["a sysctl".to_owned()];
    assert_eq!(world.steps(), "Wait w2, Reboot w1");
    world.configured("w2").pending_reboot = vec!["a sysctl".to_owned()];
    assert_eq!(world.steps(), "Reboot w2, Reboot w1 | Wait w2");
}

#[test]
fn endpoint_is_not_moved_and_reset_in_one_run() {
    let mut world = World::running("c1 c2 c3 w1");
    world.machine("c1").state = MachineState::Removed;
    world.configured("w1").removed_endpoint = Some("c1".to_owned());
    assert_eq!(world.blockers(), [BlockerKind::EndpointRemoved]);
}

#[test]
fn reset_shows_its_warnings_and_a_missing_config_does_not_prove_it() {
    let mut world = World::running("c1 w1");
    world.machine("w1").state = MachineState::Removed;
    world.configured("w1").reset_warnings = vec!["a seed is attached".to_owned()];
    assert_eq!(world.plan().warnings, ["w1: a seed is attached"]);
    world.machine("w1").found = Found::AwaitingWithBundle;
    assert_eq!(world.steps(), "");
    assert_eq!(world.plan().skipped, ["w1"]);
}

#[test]
fn control_plane_waits_only_for_a_worker_that_may_have_its_change() {
    let (repairs, waits) = ("UpdateConfig c1 | Wait w1", "Wait w1, UpdateConfig c1");
    for (path, new, on_worker, expected) in [
        ("machine.sysctls.a", Some(1), Some(1), waits),
        ("machine.sysctls.a", None, None, waits),
        ("machine.sysctls.a", Some(1), None, repairs),
        ("cluster.apiServer.extraArgs.v", None, None, repairs),
    ] {
        let fields = |value: Option<u8>| {
            vec![FieldChange {
                path: path.to_owned(),
                old: None,
                new: value.map(Into::into),
            }]
        };
        let mut world = World::running("c1 w1");
        world.configured("w1").is_healthy = false;
        world.configured("w1").suspect_fields = fields(on_worker);
        world.configured("c1").config = ConfigState::Differs(ConfigDifference {
            changes: fields(new),
            ..ConfigDifference::default()
        });
        assert_eq!(world.steps(), expected, "{path}");
        assert!(
            world
                .plan()
                .bypass_hint("w1")
                .unwrap()
                .ends_with("apply -n c1")
        );
    }
}

#[test]
fn held_workers_hold_the_rollout_but_not_a_correction() {
    let mut world = World::running("c1 w1 w2 w3");
    world.goal.release = "1.1.0".parse().ok();
    world.power_off("w1");
    assert_eq!(world.steps(), "StartRollout all");
    world.change("w2 w3");
    world.configured("c1").held_version = Some("v1.36".to_owned());
    world.configured("w3").is_healthy = false;
    assert_eq!(world.steps(), "UpdateConfig w3");
    assert_eq!(world.plan().rollout, None);
}

#[test]
fn resets_and_enrolments_are_compared_with_the_revisions_of_all_machines() {
    let mut world = World::running("c1 w1");
    world.configured("c1").revision = Timestamp::from_second(2).ok();
    world.goal.revision = Timestamp::from_second(1).ok();
    world.machine("w1").state = MachineState::Removed;
    world.add("w2");
    for name in ["w1", "w2"] {
        world.goal.selected = Some(names(name));
        assert_eq!(world.blockers(), [BlockerKind::OlderRevision]);
    }
}

#[test]
fn secrets_that_no_control_plane_accepts_enrol_nothing() {
    let mut world = World::new("c1 c2 w3");
    world.goal.selected = Some(names("w3"));
    world.machine("c1").found = Found::AwaitingWithCode;
    assert_eq!(world.steps(), "Enrol w3");
    world.machine("c1").found = Found::Untrusted {
        reason: "unknown CA".to_owned(),
    };
    assert_eq!(world.blockers(), [BlockerKind::Untrusted]);
    world.goal.replace = names("w3");
    assert_eq!(world.blockers(), [BlockerKind::Untrusted]);
    world.enrol("c2");
    assert_eq!(world.steps(), "Enrol w3");
}

#[test]
fn control_plane_that_waits_for_a_webhook_holds_back_no_enrolment() {
    let mut world = World::running("cp1");
    world.add("w1");
    world.configured("cp1").is_healthy = false;
    let actions = |world: &World| -> Vec<_> {
        let steps = world.plan().steps.into_iter();
        steps.map(|step| step.action).collect()
    };
    assert_eq!(actions(&world), [Action::Wait, Action::Enrol]);
    world.configured("cp1").allows_enrolments = true;
    assert_eq!(actions(&world), [Action::Enrol, Action::Wait]);
}

#[test]
fn new_machine_does_not_let_a_change_pass_a_node_that_has_lost_its_pod_network() {
    let mut world = World::running("cp1 cp2 cp3");
    world.add("w1");
    world.change("cp2");
    let broken = world.configured("cp1");
    (broken.is_healthy, broken.allows_enrolments) = (false, true);
    let first_action = |world: &World| world.plan().steps[0].action;
    assert_eq!(first_action(&world), Action::UpdateConfig);
    world.configured("cp2").is_node_ready = true;
    assert_eq!(first_action(&world), Action::Wait);
}

#[test]
fn only_machine_of_a_cluster_is_enrolled_for_a_restore_without_a_bootstrap() {
    let mut world = World::new("c1");
    assert_eq!(world.blockers(), [BlockerKind::NeedsBootstrap]);
    world.goal.replace = names("c1");
    assert_eq!(world.steps(), "Enrol c1");
    assert!(world.plan().warnings[0].contains("etcd recover"));
    world.enrol("c1");
    assert_eq!(world.steps(), "");
    world.add("c2");
    assert_eq!(world.blockers(), [BlockerKind::NeedsBootstrap]);
}
