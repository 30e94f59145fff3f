//! Tests rollouts in clusters with x86-64 and arm64 machines.

use std::collections::BTreeMap;

use machine_config::Architecture::{self, Arm64, X86_64};
use machine_config::Role;

use super::machine::SimulatedMachine;
use super::world::listing;
use super::*;
use crate::extensions::ExtensionSet;

/// Returns three control planes and four workers, of which those in `arm64` have that architecture.
fn machines(arm64: &[&str]) -> Vec<SimulatedMachine> {
    let mut machines = cluster(0, 3, 4);
    for one in &mut machines {
        if arm64.contains(&one.name.as_str()) {
            one.report.architecture = Arm64;
        }
        one.report.extensions.level = one.report.architecture.to_string();
    }
    machines
}

fn lvm(architecture: Architecture) -> ExtensionSet {
    let digit = if architecture == Arm64 { "a" } else { "b" };
    ExtensionSet::from_iter([("lvm", digit.repeat(64))])
}

/// Returns a request with a release for each of `releases`, and lvm for each of `extensions`.
fn request(releases: &[Architecture], extensions: &[Architecture]) -> RolloutRequest {
    let mut request = rollout_request(RolloutSettings::default());
    for architecture in Architecture::ALL {
        let mut files = ArchitectureFiles::default();
        if releases.contains(&architecture) {
            files.digest = format!("digest of {architecture}");
        }
        if extensions.contains(&architecture) {
            files.extensions = RolloutExtensions {
                level: architecture.to_string(),
                builds: lvm(architecture),
            };
        }
        request.set_files(architecture, files);
    }
    request
}

/// Makes the machines run an older build of lvm.
fn use_lvm(machines: &mut [SimulatedMachine], names: &[&str]) {
    let old = ExtensionSet::from_iter([("lvm", "0".repeat(64))]);
    for one in machines
        .iter_mut()
        .filter(|one| names.contains(&one.name.as_str()))
    {
        let extensions = &mut one.report.extensions;
        (extensions.wanted, extensions.active, extensions.next) =
            (vec!["lvm".to_owned()], old.clone(), old.clone());
    }
}

fn on_new_version(mut machines: Vec<SimulatedMachine>) -> Vec<SimulatedMachine> {
    for one in &mut machines {
        one.report.running = new_version();
    }
    machines
}

fn join(world: &mut World, name: &str, role: Role) {
    let mut machine = SimulatedMachine::new(name.to_owned(), role, 60);
    machine.report.architecture = Arm64;
    world.machines.push(machine);
}

#[test]
fn each_machine_gets_the_files_for_its_architecture_despite_leader_crashes() {
    let all = Architecture::ALL;
    for seed in 0..20 {
        let has_releases = seed % 4 < 2;
        let mut machines = machines(&["cp2", "w1", "w4"]);
        use_lvm(&mut machines, &["w1", "w2"]);
        let mut world = if has_releases {
            World::with_request(machines, request(&all, &all), seed)
        } else {
            World::with_request(on_new_version(machines), request(&[], &all), seed)
        };
        assert_eq!(world.record.format, 5);
        let text = serde_json::to_string(&world.record).unwrap();
        assert_eq!(Rollout::from_json(&text).unwrap(), world.record);
        world.crash_one_in = seed % 2 * 30;
        world.run_until_phase(RolloutPhase::Done);
        for one in &world.machines {
            let uses_lvm = !one.report.extensions.wanted.is_empty();
            assert_eq!(
                (one.report.running, one.restarts),
                (new_version(), u32::from(has_releases || uses_lvm)),
                "seed {seed}: {}",
                one.name
            );
        }
        assert_eq!(world.machine("w1").report.extensions.active, lvm(Arm64));
        assert_eq!(world.machine("w2").report.extensions.active, lvm(X86_64));
    }
}

#[test]
fn cluster_with_one_architecture_keeps_only_its_own_release() {
    let start = |arm64, releases| {
        start_rollout(&machines(arm64), request(releases, releases), None).unwrap()
    };
    let with_both = start(&[], &Architecture::ALL);
    let text = serde_json::to_string(&with_both).unwrap();
    assert_eq!((with_both.format, &with_both), (1, &start(&[], &[X86_64])));
    assert!(
        !text.contains("rchitecture") && !text.contains("arm64"),
        "{text}"
    );

    let everyone = ["cp1", "cp2", "cp3", "w1", "w2", "w3", "w4"];
    let record = start(&everyone, &Architecture::ALL);
    assert_eq!(Vec::from_iter(record.releases().into_keys()), [Arm64]);
    World::with_record(machines(&everyone), record, 0).run_until_phase(RolloutPhase::Done);
}

#[test]
fn machine_without_a_release_is_refused_unless_it_is_left_out_or_up_to_date() {
    let expected = [
        "w1: the machine is arm64, but the rollout has a release only for x86-64: add the release for arm64",
    ];
    let only_x86_64 = || request(&[X86_64], &[]);
    let mut mixed = machines(&["w1"]);
    assert_eq!(
        start_rollout(&mixed, only_x86_64(), None).unwrap_err(),
        expected
    );

    let except = vec!["w1".to_owned()];
    let without = RolloutRequest {
        except,
        ..only_x86_64()
    };
    assert_eq!(start_rollout(&mixed, without, None).unwrap().format, 1);

    mixed[0].report.running = new_version();
    assert_eq!(
        start_rollout(&mixed, only_x86_64(), None).unwrap().format,
        1
    );

    // The Node of a machine that is down still has the architecture.
    mixed[0].cut_power(u64::MAX);
    assert_eq!(
        start_rollout(&mixed, only_x86_64(), None).unwrap_err(),
        expected
    );

    let refused = start_rollout(&on_new_version(machines(&[])), request(&[Arm64], &[]), None);
    assert_eq!(
        refused.unwrap_err(),
        ["the release is built for CPU architecture arm64, but the rollout's machines are x86-64"]
    );
}

#[test]
fn unreachable_machine_of_unknown_architecture_keeps_all_releases() {
    let machines = machines(&[]);
    let mut listing = listing(&machines);
    listing.machines[0].architecture = None;
    let replies = BTreeMap::from([("w1".to_owned(), Err("no route".to_owned()))]);
    for releases in [&[X86_64][..], &Architecture::ALL] {
        let request = request(releases, &[]);
        let record = Rollout::create_after_preflight(request, "cp1", None, &listing, &replies);
        assert_eq!(
            Vec::from_iter(record.unwrap().releases().into_keys()),
            releases
        );
    }
}

#[test]
fn control_plane_with_an_older_agent_forbids_only_format_5() {
    let mut mixed = machines(&["w1"]);
    let older = mixed.iter_mut().find(|one| one.name == "cp3").unwrap();
    older.report.supports_mixed_rollouts = false;
    let both = request(&Architecture::ALL, &[]);
    let refused = start_rollout(&mixed, both.clone(), None).unwrap_err();
    assert!(
        refused[0].starts_with("cp3: the machine's agent can lead only x86-64"),
        "{refused:?}"
    );
    let except = vec!["w1".to_owned()];
    let without = RolloutRequest { except, ..both };
    assert_eq!(start_rollout(&mixed, without, None).unwrap().format, 1);
}

#[test]
fn worker_that_joins_is_upgraded_if_the_rollout_has_its_release_and_skipped_otherwise() {
    for (arm64, expected) in [(&["w1"][..], "done"), (&[], "skipped")] {
        let mut world = World::with_request(machines(arm64), request(&Architecture::ALL, &[]), 0);
        world.run_for(60);
        join(&mut world, "w5", Role::Worker);
        world.run_until_phase(RolloutPhase::Done);
        assert_eq!(world.state("w5"), expected);
        assert_eq!(world.machine("w5").restarts, u32::from(expected == "done"));
    }
}

#[test]
fn control_plane_that_joins_without_a_release_stops_the_rollout() {
    let mut world = World::with_request(machines(&[]), request(&[X86_64], &[]), 0);
    join(&mut world, "cp4", Role::ControlPlane);
    world.run_until_phase(RolloutPhase::Stopped);
    let message = &world.record.message;
    assert!(
        message.starts_with("cp4: the machine is arm64, but"),
        "{message}"
    );
}

#[test]
fn extension_for_the_wrong_architecture_or_level_is_refused() {
    let mut mixed = on_new_version(machines(&["w1"]));
    use_lvm(&mut mixed, &["w1"]);
    let refused = start_rollout(&mixed, request(&[], &[X86_64]), None).unwrap_err();
    assert!(
        refused[0].contains("x86-64, but the machines whose configs name it are arm64"),
        "{refused:?}"
    );
    mixed[0].report.extensions.level = "other".to_owned();
    let refused = start_rollout(&mixed, request(&[], &[Arm64]), None).unwrap_err();
    assert!(
        refused[0].ends_with("the machine needs level other"),
        "{refused:?}"
    );
}

#[test]
fn request_repeats_a_rollout_if_it_has_all_of_its_releases() {
    let (both, single) = (request(&Architecture::ALL, &[]), request(&[X86_64], &[]));
    let mixed = start_rollout(&machines(&["w1"]), both.clone(), None).unwrap();
    assert!(mixed.is_repeated_by(&both) && !mixed.is_repeated_by(&single));
    let mut plain = start_rollout(&machines(&[]), both.clone(), None).unwrap();
    assert!(plain.is_repeated_by(&both) && plain.is_repeated_by(&single));
    plain.phase = RolloutPhase::Waiting;
    assert!(!plain.is_repeated_by(&both) && plain.is_repeated_by(&single));
}
