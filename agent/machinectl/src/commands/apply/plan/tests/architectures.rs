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
