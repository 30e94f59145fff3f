//! Tests the plans for clusters with x86-64 and arm64 machines.

use super::*;

fn upgrade(architectures: &[Architecture]) -> World {
    let mut world = World::running("c1 w1");
    world.goal.release = "1.1.0".parse().ok();
    world.goal.release_architectures = Some(architectures.iter().copied().collect());
    world
}

#[test]
fn outdated_machine_needs_a_release_for_its_architecture() {
    let mut world = upgrade(&[Architecture::X86_64]);
    world.configured("w1").architecture.own = Architecture::Arm64;
    assert_eq!(world.blockers(), [BlockerKind::MissingRelease]);
    assert_eq!(
        world.plan().blockers[0].message,
        "w1 is arm64, but the cluster file has a release only for x86-64"
    );
    world.configured("w1").os_version = world.goal.release;
    assert_eq!(world.steps(), "StartRollout all");

    let mut world = upgrade(&Architecture::ALL);
    world.configured("w1").architecture.own = Architecture::Arm64;
    assert_eq!(world.steps(), "StartRollout all");
}

#[test]
fn new_machines_wait_until_the_control_planes_support_arm64() {
    let mut world = upgrade(&Architecture::ALL);
    world.add("w2");
    assert_eq!(world.steps(), "Enrol w2 | StartRollout all");
    world.configured("c1").architecture.is_x86_64_only = true;
    assert_eq!(world.steps(), "StartRollout all | Enrol w2");
    world.goal.release_architectures = Some([Architecture::X86_64].into());
    assert_eq!(world.steps(), "Enrol w2 | StartRollout all");
}

#[test]
fn control_plane_without_which_no_rollout_can_start_does_not_wait_for_arm64_support() {
    let enrolment_phase = |running: &str| {
        let mut world = World::running(running);
        world.goal = upgrade(&Architecture::ALL).goal;
        world.configured("c1").architecture.is_x86_64_only = true;
        if running.contains("c3") {
            world.machine("c3").found = Found::AwaitingWithBundle;
            world.goal.replace.insert("c3".to_owned());
        } else {
            world.add("c3");
        }
        let steps = world.plan().steps;
        let enrol = steps.iter().find(|step| step.action == Action::Enrol);
        enrol.unwrap().phase
    };
    assert_eq!(enrolment_phase("c1 c2 c3"), Phase::EnrolControlPlanes);
    assert_eq!(enrolment_phase("c1 c2"), Phase::EnrolControlPlanes);
    assert_eq!(enrolment_phase("c1 c2 c4"), Phase::EnrolAfterRollout);
}
