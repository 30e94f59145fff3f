//! Tests rollouts that deliver extensions, with and without an OS release.

use super::machine::SimulatedMachine;
use super::*;
use crate::extensions::ExtensionSet;

fn zfs(id: &str) -> ExtensionSet {
    ExtensionSet::from_iter([("zfs", id.repeat(64))])
}

/// Returns three control planes and four workers. cp2, w1 and w3 run build `a` of zfs.
fn machines(version: crate::formats::os_version::OsVersion) -> Vec<SimulatedMachine> {
    let mut machines = cluster(0, 3, 4);
    for one in &mut machines {
        one.report.running = version;
        one.report.extensions.level = "level".to_owned();
        if ["cp2", "w1", "w3"].contains(&one.name.as_str()) {
            let extensions = &mut one.report.extensions;
            (extensions.wanted, extensions.active, extensions.next) =
                (vec!["zfs".to_owned()], zfs("a"), zfs("a"));
        }
    }
    machines
}

fn request(builds: ExtensionSet, with_release: bool) -> RolloutRequest {
    let mut request = rollout_request(RolloutSettings::default());
    request.extensions = RolloutExtensions {
        level: "level".to_owned(),
        builds,
    };
    if !with_release {
        request.digest.clear();
    }
    request
}

#[test]
fn new_build_reboots_only_the_machines_that_use_it_although_their_os_version_is_current() {
    for seed in 0..40 {
        let mut world =
            World::with_request(machines(new_version()), request(zfs("b"), false), seed);
        assert_eq!(
            world.record.format, 4,
            "an older leader would report this rollout as done"
        );
        assert_eq!(
            Rollout::from_json(&serde_json::to_string(&world.record).unwrap()).unwrap(),
            world.record
        );
        world.crash_one_in = seed % 2 * 30;
        world.run_until_phase(RolloutPhase::Done);
        for one in &world.machines {
            let uses_zfs = !one.report.extensions.wanted.is_empty();
            assert_eq!(
                one.restarts,
                u32::from(uses_zfs),
                "seed {seed}: {}",
                one.name
            );
            assert_eq!(
                one.report.extensions.active == zfs("b"),
                uses_zfs,
                "seed {seed}: {}",
                one.name
            );
            assert!(one.is_healthy(world.now), "seed {seed}: {}", one.name);
        }
    }
}

#[test]
fn release_and_its_extensions_take_one_reboot() {
    let mut world = World::with_request(machines(old_version()), request(zfs("b"), true), 1);
    world.run_until_phase(RolloutPhase::Done);
    assert!(world.machines.iter().all(|one| one.restarts == 1));
    assert_eq!(world.machine("w3").report.extensions.active, zfs("b"));
}

#[test]
fn rolled_back_build_stops_the_rollout_and_is_tried_again_only_on_request() {
    let mut world = World::with_request(machines(new_version()), request(zfs("b"), false), 1);
    world.machine("w1").failure = Some(InjectedFailure::RollsBack);
    world.run_until_phase(RolloutPhase::Stopped);
    assert!(
        world
            .record
            .message
            .contains("rolled back to its previous extensions"),
        "{}",
        world.record.message
    );
    assert_eq!(world.requested_machines(), ["cp2", "w1"]);

    let refused = start_rollout(&world.machines, request(zfs("b"), false), None).unwrap_err();
    assert!(refused[0].contains("pass --retry"), "{refused:?}");
    assert!(start_rollout(&world.machines, request(zfs("c"), false), None).is_ok());

    world.machine("w1").failure = None;
    world.control(RETRY).unwrap();
    world.run_until_phase(RolloutPhase::Done);
    assert_eq!(world.requested_machines(), ["cp2", "w1", "w3", "w1"]);
}

#[test]
fn builds_that_no_config_names_are_left_out_so_that_older_agents_can_lead() {
    let lvm = || ExtensionSet::from_iter([("lvm", "c".repeat(64))]);
    let rollout = start_rollout(&machines(old_version()), request(lvm(), true), None).unwrap();
    assert_eq!((rollout.format, rollout.extensions.is_empty()), (1, true));
    let refused = start_rollout(&machines(new_version()), request(lvm(), false), None).unwrap_err();
    assert!(
        refused[0].contains("no machine's config names the extension lvm"),
        "{refused:?}"
    );
}

#[test]
fn rollout_is_refused_if_a_machine_would_lack_another_extension() {
    let mut machines = machines(new_version());
    machines[0].report.extensions.wanted.push("lvm".to_owned());
    let refused = start_rollout(&machines, request(zfs("b"), false), None).unwrap_err();
    assert!(
        refused[0].contains("no file of the extension lvm"),
        "{refused:?}"
    );
}
