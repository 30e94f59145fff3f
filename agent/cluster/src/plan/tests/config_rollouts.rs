use super::*;
use crate::file::FieldChange;
use crate::survey::OpenConfigRollout;

fn changed_cluster() -> World {
    let mut world = World::running("c1 w1 w2");
    world.change("c1 w1");
    for name in ["c1", "w1", "w2"] {
        let found = world.configured(name);
        (
            found.supports_config_rollouts,
            found.is_node_ready,
            found.allows_enrolments,
        ) = (true, true, true);
    }
    world
}

fn update<'a>(world: &'a mut World, name: &str) -> &'a mut ConfigDifference {
    match &mut world.configured(name).config {
        ConfigState::Differs(update) => update,
        other => panic!("{other:?}"),
    }
}

fn change_field(world: &mut World, path: &str) {
    update(world, "c1").changes.push(FieldChange {
        path: path.to_owned(),
        old: None,
        new: None,
    });
}

/// Describes the paths of c1 and w1.
fn paths(edit: impl Fn(&mut World)) -> String {
    let mut world = changed_cluster();
    edit(&mut world);
    let paths = world
        .plan()
        .config_paths
        .into_values()
        .map(|path| match path {
            ConfigPath::Rollout => "rollout",
            ConfigPath::Direct {
                is_urgent: true, ..
            } => "urgent",
            ConfigPath::Direct { .. } => "direct",
        });
    paths.collect::<Vec<_>>().join(" ")
}

#[test]
fn config_goes_through_a_rollout_unless_a_rollout_cannot_carry_it() {
    assert_eq!(paths(|_| {}), "rollout rollout");
    assert_eq!(
        paths(|world| world.configured("w2").supports_config_rollouts = false),
        "rollout rollout"
    );
    assert_eq!(
        paths(|world| world.survey.rollout = Some(RolloutPhase::Done)),
        "rollout rollout"
    );
    let edits: [fn(&mut World); 14] = [
        |world| update(world, "c1").has_new_chart_secrets = true,
        |world| change_field(world, "machine.kubelet.extraConfig.cpuManagerPolicy"),
        |world| change_field(world, "cluster.etcd.members"),
        |world| {
            world.add("c2");
            world.survey.nodes.as_mut().unwrap().push(KubernetesNode {
                name: "c2".to_owned(),
                ..KubernetesNode::default()
            });
        },
        |world| world.configured("c1").supports_config_rollouts = false,
        |world| world.configured("w1").supports_config_rollouts = false,
        |world| world.configured("c1").is_node_ready = false,
        |world| world.goal.selected = Some(names("c1 w1")),
        |world| world.goal.has_old_addresses = true,
        |world| world.survey.rollout = Some(RolloutPhase::Stopped),
        |world| update(world, "w1").secrets_change = true,
        |world| update(world, "c1").is_refused_in_try_mode = true,
        |world| change_field(world, "cluster.networkAddon.type"),
        |world| {
            let erased = crate::survey::ErasedDisk {
                reason: "volume",
                disk: String::new(),
                contents: String::new(),
                max_bytes: None,
            };
            update(world, "w1").erases.push(erased);
        },
    ];
    for (index, edit) in edits.into_iter().enumerate() {
        assert_eq!(paths(edit), "direct direct", "{index}");
    }
}

#[test]
fn repairs_and_revocations_wait_for_nothing() {
    assert_eq!(
        paths(|world| world.configured("c1").is_healthy = false),
        "urgent rollout"
    );
    assert_eq!(
        paths(|world| world.survey.nodes = Err(String::new())),
        "urgent urgent"
    );
    assert_eq!(
        paths(|world| change_field(world, "cluster.revokedClients[0].user")),
        "urgent urgent"
    );
}

#[test]
fn open_config_rollout_is_followed_only_while_it_carries_out_this_file() {
    use RolloutPhase::*;
    let (follow, abort) = (
        Some(Action::FollowRollout),
        Some(Action::AbortConfigRollout),
    );
    for (phase, is_from_this_file, has_updates, expected) in [
        (Running, true, true, follow),
        (Running, false, true, abort),
        (Paused, true, true, follow),
        (Paused, false, true, abort),
        (Held, true, true, abort),
        (Stopped, true, true, abort),
        (Stopped, false, false, abort),
        (Waiting, true, false, None),
        (Waiting, true, true, abort),
        (Waiting, false, false, abort),
    ] {
        let mut world = if has_updates {
            changed_cluster()
        } else {
            World::running("c1")
        };
        world.survey.rollout = Some(phase);
        world.survey.config_rollout = Some(OpenConfigRollout {
            is_for_pools: false,
            is_from_this_file,
            revision: None,
        });
        let first = world.plan().steps.first().map(|step| step.action);
        assert_eq!(
            first, expected,
            "{phase:?} {is_from_this_file} {has_updates}"
        );
    }
}

#[test]
fn repeated_apply_does_not_make_a_trial_permanent_while_the_api_is_down() {
    let mut world = changed_cluster();
    world.survey.nodes = Err("no API server".to_owned());
    assert_eq!(world.blockers(), []);
    update(&mut world, "c1").is_on_rollout_trial = true;
    assert_eq!(world.blockers(), [BlockerKind::ConfigOnTrial]);
    world.survey.rollout = Some(RolloutPhase::Running);
    for is_from_this_file in [true, false] {
        world.survey.config_rollout = Some(OpenConfigRollout {
            is_for_pools: false,
            is_from_this_file,
            revision: None,
        });
        assert_eq!(world.blockers(), []);
    }
}

#[test]
fn plan_warns_about_changes_that_it_cannot_stop_or_test() {
    let mut world = changed_cluster();
    let (path, new) = (
        "machine.containerd.sandboxImage".to_owned(),
        Some("pause".into()),
    );
    update(&mut world, "w1").changes.push(FieldChange {
        path,
        old: None,
        new,
    });
    (world.survey.config_rollout, world.goal.selected) =
        (Some(OpenConfigRollout::default()), Some(names("w1")));
    let warnings = world.plan().warnings.concat();
    assert!(
        warnings.contains("rollout abort") && warnings.contains("sandboxImage"),
        "{warnings}"
    );
}

#[test]
fn older_file_does_not_abort_the_rollout_of_a_newer_file() {
    let mut world = World::running("c1");
    world.survey.rollout = Some(RolloutPhase::OutsideHours);
    world.survey.config_rollout = Some(OpenConfigRollout {
        is_for_pools: false,
        is_from_this_file: false,
        revision: Some(jiff::Timestamp::MAX),
    });
    world.goal.revision = Some(jiff::Timestamp::UNIX_EPOCH);
    assert_eq!(world.blockers(), [BlockerKind::OlderRevision]);
    world.goal.allow_older_revision = true;
    assert_eq!(world.steps(), "AbortConfigRollout all");
}

#[test]
fn plan_announces_the_window_only_if_a_step_waits_for_it() {
    for (applies_to_all, is_healthy, expected) in [
        (true, true, true),
        (false, true, false),
        (true, false, false),
    ] {
        let mut world = changed_cluster();
        (world.goal.next_window, world.goal.rollout_applies_to_all) =
            (Some(jiff::Timestamp::UNIX_EPOCH), applies_to_all);
        for name in ["c1", "w1"] {
            world.configured(name).is_healthy = is_healthy;
        }
        let warnings = world.plan().warnings.concat();
        assert_eq!(
            warnings.contains("opens at 1970-01-01T00:00:00Z"),
            expected,
            "{warnings}"
        );
    }
}
