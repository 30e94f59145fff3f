use super::*;

fn warns(world: &World, text: &str) -> bool {
    world.plan().warnings.iter().any(|one| one.contains(text))
}

#[test]
fn edited_gates_warn_only_during_an_upgrade() {
    let mut world = World::running("c1");
    world.goal.gates = names("a b");
    for (phase, gates, expected) in [
        (RolloutPhase::Held, Some("a"), true),
        (RolloutPhase::Paused, Some("a"), true),
        (RolloutPhase::Held, Some("b a"), false),
        (RolloutPhase::Held, None, false),
        (RolloutPhase::Aborted, Some("a"), false),
    ] {
        world.survey.rollout = Some(phase);
        world.survey.upgrade_gates = gates.map(names);
        assert_eq!(warns(&world, "machinectl rollout abort"), expected);
    }
}

#[test]
fn maintenance_windows_warn_only_with_a_reboot_or_reset() {
    let mut world = World::running("c1 w1");
    world.goal.has_maintenance_windows = true;
    world.configured("w1").pending_reboot = vec!["machine.sysctls".to_owned()];
    for reboot in [true, false] {
        world.goal.reboot = reboot;
        assert_eq!(warns(&world, "maintenanceWindows"), reboot);
    }
    world.machine("w1").state = MachineState::Removed;
    assert!(warns(&world, "maintenanceWindows"));
    world.goal.has_maintenance_windows = false;
    assert!(!warns(&world, "maintenanceWindows"));
}

#[test]
fn changed_taints_warn_only_for_a_worker() {
    for (name, expected) in [("w1", true), ("c1", false)] {
        let mut world = World::running("c1 w1");
        let change = crate::file::FieldChange {
            path: "machine.kubelet.taints".to_owned(),
            old: None,
            new: Some("db:NoSchedule".into()),
        };
        world.configured(name).config = ConfigState::Differs(ConfigDifference {
            changes: vec![change],
            ..ConfigDifference::default()
        });
        assert_eq!(warns(&world, "kubectl taint"), expected);
        assert_eq!(world.steps(), format!("UpdateConfig {name}"));
    }
}

#[test]
fn only_upgrades_reboots_and_resets_drain_a_node() {
    let drained = |world: &World| ["c1", "w1", "w2"].map(|name| world.plan().drains(name));
    let mut world = World::running("c1 w1 w2");
    world.change("c1");
    assert_eq!(drained(&world), [false; 3]);
    world.machine("w1").state = MachineState::Removed;
    assert_eq!(drained(&world), [false, true, false]);
    (world.goal.release, world.goal.except) = ("1.1.0".parse().ok(), names("w2"));
    assert_eq!(drained(&world), [true, true, false]);
}
