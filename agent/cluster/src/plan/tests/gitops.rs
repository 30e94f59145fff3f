use machine_config::GitopsPermission::{self, Config, Minors, Reboots, Release};
use machine_config::GitopsSettings;
use serde_json::json;

use super::*;
use crate::file::FieldChange;
use crate::gitops::{DecisionInput, Permissions, SourceRevision, decide};

const ALL: &[GitopsPermission] = &[Release, Minors, Reboots, Config];

fn revision(generation: i64, digest: &str) -> SourceRevision {
    SourceRevision {
        uid: "u".to_owned(),
        generation,
        digest: digest.to_owned(),
    }
}

fn outcome_with(
    allow: &[GitopsPermission],
    only_reports: bool,
    rebooted: &[String],
    edit: impl Fn(&mut World),
) -> String {
    let mut world = World::running("c1 c2 c3 w1 w2");
    (world.goal.is_unattended, world.goal.reboot) = (true, true);
    for name in ["c1", "c2", "c3", "w1", "w2"] {
        world.configured(name).supports_config_rollouts = true;
    }
    edit(&mut world);
    let settings = |allow: &[_]| GitopsSettings {
        allow: allow.iter().copied().collect(),
        ..Default::default()
    };
    let decision = decide(DecisionInput {
        revision: &revision(5, "a"),
        permissions: &Permissions(vec![
            ("c1".to_owned(), settings(ALL)),
            ("c2".to_owned(), settings(allow)),
        ]),
        only_reports,
        rebooted,
        goal: &world.goal,
        survey: &world.survey,
        plan: &world.plan(),
    });
    decision.map_or_else(
        |verdict| format!("{verdict:?}"),
        |decision| format!("{decision:?}"),
    )
}

#[track_caller]
fn expect(allow: &[GitopsPermission], expected: &str, edit: impl Fn(&mut World)) {
    let outcome = outcome_with(allow, false, &[], edit);
    let (kind, text) = expected.split_once(": ").unwrap_or((expected, ""));
    assert!(
        outcome.starts_with(kind) && outcome.contains(text),
        "{outcome}"
    );
}

fn update(world: &mut World, name: &str, edit: impl Fn(&mut ConfigDifference)) {
    let mut difference = ConfigDifference::default();
    edit(&mut difference);
    world.configured(name).config = ConfigState::Differs(difference);
}

fn set_field(world: &mut World, name: &str, path: &str) {
    let change = FieldChange {
        path: path.to_owned(),
        old: Some(json!(["old"])),
        new: Some(json!(["hunter2"])),
    };
    update(world, name, |update| update.changes.push(change.clone()));
}

fn raise_release(world: &mut World) {
    world.goal.release = "1.1.0".parse().ok();
}

fn need_reboots(world: &mut World) {
    for name in ["c2", "w1"] {
        world
            .configured(name)
            .pending_reboot
            .push("swap".to_owned());
    }
}

#[test]
fn configs_come_before_the_upgrade_and_reboots_come_last() {
    expect(ALL, "Ready", |_| {});
    expect(ALL, "Reboot: c2", need_reboots);
    expect(ALL, "Upgrade", |world| {
        need_reboots(world);
        raise_release(world);
    });
    expect(ALL, "RollOutConfigs: w2", |world| {
        raise_release(world);
        set_field(world, "c1", "cluster.revokedClients[0].user");
        world.change("w2");
    });
    expect(ALL, "Upgrade", |world| {
        raise_release(world);
        world.change("c1");
        world.configured("w1").config = ConfigState::Refused {
            reason: "unknown".to_owned(),
            is_by_component: false,
        };
    });
}

#[test]
fn every_control_plane_must_allow_a_change() {
    expect(
        &[Minors, Reboots, Config],
        "Stalled(NotAllowed: on c2 lacks release",
        |world| {
            raise_release(world);
            world.change("w1");
        },
    );
    expect(
        &[Release, Config],
        "Stalled(NotAllowed: lacks minors",
        |world| world.goal.kubernetes_minor = 38,
    );
    expect(&[Minors], "Upgrade", |world| {
        world.goal.kubernetes_minor = 38
    });
    expect(&[Release, Config], "Ready: reboot of c2, w1", need_reboots);
    expect(&[Release], "Upgrade", |world| {
        raise_release(world);
        world.change("w1");
    });
    for is_healthy in [true, false] {
        let outcome = outcome_with(&[Release, Minors, Reboots], false, &[], |world| {
            set_field(world, "w1", "machine.sysctls.a");
            world.configured("w1").is_healthy = is_healthy;
        });
        let expected = if is_healthy {
            "w1 (machine.sysctls.a), but"
        } else {
            "Unavailable"
        };
        assert!(
            outcome.contains(expected) && !outcome.contains("hunter2"),
            "{outcome}"
        );
    }
}

#[test]
fn change_that_needs_an_operator_stops_the_whole_revision() {
    let stops = |text: &str, edit: &dyn Fn(&mut World)| {
        for is_healthy in [true, false] {
            expect(ALL, &format!("Stalled(NeedsOperator: {text}"), |world| {
                world.change("w2");
                world.configured("c3").is_healthy = is_healthy;
                edit(world);
            });
        }
    };
    for path in [
        "cluster.gitops.allow",
        "machine.releaseKeys[0]",
        "cluster.takeover.from",
        "cluster.controlPlanes",
        "cluster.etcd.members",
        "machine.kubelet.nodeIP",
        "machine.nodeAddress.subnets",
        "machine.network.interfaces[0].addresses",
        "cluster.networkAddon.type",
        "machine.kubelet.extraConfig.cpuManagerPolicy",
    ] {
        stops("machinectl apply", &|world| set_field(world, "c3", path));
    }
    let erased = crate::survey::ErasedDisk {
        reason: "volume",
        disk: "sdb".to_owned(),
        contents: String::new(),
        max_bytes: None,
    };
    stops("erases a disk", &|world| {
        update(world, "c3", |update| update.erases.push(erased.clone()))
    });
    stops("cannot be reverted", &|world| {
        update(world, "c3", |update| update.is_refused_in_try_mode = true)
    });
    stops("--drop-revocations", &|world| {
        update(world, "c3", |update| update.drops_revocation = true)
    });
    stops("--downgrade", &|world| {
        world.goal.release = "0.9.0".parse().ok()
    });
    stops("too old", &|world| {
        world.configured("c1").supports_config_rollouts = false
    });
    stops("w1 must be", &|world| {
        world.machine("w1").state = MachineState::Removed
    });
    stops("w3 must be", &|world| world.add("w3"));
}

#[test]
fn unhealthy_machine_gets_its_config_first_or_holds_the_others() {
    expect(ALL, "Repair: w2", |world| {
        world.goal.rollout_applies_to_all = true;
        world.goal.gates = names("nodes");
        for name in ["c1", "w2"] {
            set_field(world, name, "machine.sysctls.a");
        }
        world.configured("w2").is_healthy = false;
    });
    expect(ALL, "Repair: c3", |world| {
        world.change("c1 c2 c3");
        world.configured("c3").is_healthy = false;
    });
    expect(ALL, "Unavailable: c3 to become healthy", |world| {
        world.change("c1 c2");
        world.configured("c3").is_healthy = false;
    });
    expect(ALL, "Unavailable: w2 to respond", |world| {
        world.change("w1");
        world.power_off("w2");
    });
    expect(ALL, "Unavailable: no route", |world| {
        world.change("w1");
        world.power_off("c2");
    });
}

#[test]
fn reboot_waits_for_every_other_machine_and_is_not_repeated() {
    let edits: [fn(&mut World); 4] = [
        |world| world.configured("c2").has_open_operation = true,
        |world| world.configured("w1").is_healthy = false,
        |world| world.configured("c1").is_healthy = false,
        |world| world.power_off("w2"),
    ];
    // A reboot may repair an unhealthy machine.
    for (edit, expected) in
        edits
            .into_iter()
            .zip(["Waiting", "Reboot: w1", "Unavailable", "Unavailable"])
    {
        expect(ALL, expected, |world| {
            need_reboots(world);
            edit(world);
        });
    }
    let roll_back =
        |world: &mut World| world.configured("w1").extensions.refusal = Some("no boot".to_owned());
    assert!(
        outcome_with(ALL, false, &["w1".to_owned()], roll_back)
            .starts_with("Stalled(RolloutFailed")
    );
    assert!(
        outcome_with(ALL, true, &["w1".to_owned()], need_reboots)
            .starts_with("Stalled(RolloutFailed")
    );
    assert!(outcome_with(ALL, false, &["c1".to_owned()], need_reboots).starts_with("Reboot"));
    assert!(
        outcome_with(ALL, false, &["c2".to_owned()], need_reboots)
            .starts_with("Stalled(RolloutFailed")
    );
}

#[test]
fn finished_or_restored_revision_changes_nothing() {
    let edits: [fn(&mut World); 2] = [|world| world.change("w1"), raise_release];
    for edit in edits {
        assert!(outcome_with(ALL, true, &[], edit).starts_with("Drifted"));
    }
    assert!(outcome_with(ALL, true, &[], need_reboots).starts_with("Ready"));
    let recreated = SourceRevision {
        uid: "other".to_owned(),
        ..revision(9, "b")
    };
    for (recorded, expected) in [
        (revision(4, "b"), "RollOutConfigs"),
        (revision(5, "a"), "RollOutConfigs"),
        (revision(6, "a"), "RollOutConfigs"),
        (recreated, "RollOutConfigs"),
        (revision(5, "b"), "Stalled(OlderRevision"),
        (revision(6, "b"), "Stalled(OlderRevision"),
    ] {
        expect(ALL, expected, |world| {
            world.change("w1");
            world.configured("w2").source_revision =
                SourceRevision::recorded_in(&recorded.to_comment());
        });
    }
}

#[test]
fn repair_waits_for_a_reboot_and_for_the_other_etcd_members() {
    for (silent, is_rebooting, expected) in [
        (0, false, "Repair: c1"),
        (1, false, "Unavailable: c2"),
        (0, true, "Waiting"),
    ] {
        expect(ALL, expected, |world| {
            world.change("c1");
            world.configured("c1").is_healthy = false;
            world.configured("c1").has_open_operation = is_rebooting;
            world.survey.members.as_mut().unwrap()[silent].silent = "refused".to_owned();
        });
    }
}

#[test]
fn upgrade_does_not_pass_a_worker_that_the_same_release_may_have_broken() {
    let edits: [fn(&mut World); 2] = [
        |world| world.power_off("w1"),
        |world| {
            let worker = world.configured("w1");
            (worker.is_healthy, worker.os_version) = (false, "1.1.0".parse().ok());
        },
    ];
    for edit in edits {
        for (except, expected) in [("w2", "Unavailable: w1"), ("w1", "Upgrade")] {
            expect(ALL, expected, |world| {
                raise_release(world);
                edit(world);
                world.goal.except = names(except);
            });
        }
    }
}

#[test]
fn revision_never_undoes_a_later_change() {
    let time = |second| jiff::Timestamp::from_second(second).unwrap();
    for (second, by_hand, expected) in [
        (9, true, "RollOutConfigs"),
        (11, true, "Stalled(NeedsOperator: admin has changed"),
        (9, false, "RollOutConfigs"),
        (11, false, "Stalled(OlderRevision"),
    ] {
        expect(ALL, expected, |world| {
            world.goal.revision = Some(time(10));
            world.change("w1");
            let worker = world.configured("w1");
            worker.applied_by_operator = by_hand.then(|| ("admin".to_owned(), time(second)));
            worker.revision = (!by_hand).then(|| time(second));
        });
    }
    expect(ALL, "Stalled(NeedsOperator", |world| {
        let hidden = Some(json!(machine_pki::REDACTED));
        let change = FieldChange {
            path: "machine.network.interfaces[0].addresses".to_owned(),
            old: hidden.clone(),
            new: hidden,
        };
        update(world, "w1", |update| update.changes.push(change.clone()));
    });
    expect(ALL, "Ready: does not name w2", |world| {
        drop(world.survey.machines.pop())
    });
}
