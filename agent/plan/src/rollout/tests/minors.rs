//! Tests rollouts that upgrade Kubernetes and etcd minor versions. The simulated cluster checks
//! every upgrade request against the version skew policy.

use super::machine::SimulatedMachine;
use super::*;
use crate::upgrade::minor_versions::{BundledMinorVersions, VersionedComponent};

fn minor_upgrade_request(kubernetes: Option<u16>, etcd: Option<u16>) -> RolloutRequest {
    let release = Some(BundledMinorVersions {
        kubernetes: vec![35, 36, 37],
        etcd: vec![6, 7],
    });
    RolloutRequest {
        target_minors: TargetMinorVersions {
            kubernetes,
            etcd,
            release,
        },
        ..rollout_request(max_unavailable_options(8))
    }
}

fn has_target_minors(machine: &SimulatedMachine) -> bool {
    VersionedComponent::ALL.into_iter().all(|part| {
        machine.minor(part).is_none_or(|minor| {
            minor
                == if part == VersionedComponent::Etcd {
                    7
                } else {
                    37
                }
        })
    })
}

#[test]
fn two_minor_upgrade_respects_skew_and_an_offline_worker_catches_up() {
    for seed in 0..6 {
        let mut machines = if seed % 2 == 0 {
            cluster(0, 3, 40)
        } else {
            cluster(3, 2, 40)
        };
        machines[0].cut_power(u64::MAX);
        let mut world =
            World::with_request(machines, minor_upgrade_request(Some(37), Some(7)), seed);
        world.crash_one_in = 50;
        assert_eq!(
            world.record.describe_steps().0.join(", "),
            "version 1.2.0, etcd 3.7, kube-apiserver v1.36, controllers v1.36, kube-apiserver v1.37, controllers v1.37, kubelet v1.37"
        );
        world.run_until_phase(RolloutPhase::Waiting);
        let behind: Vec<_> = world
            .machines
            .iter()
            .filter(|machine| !has_target_minors(machine))
            .map(|machine| &machine.name)
            .collect();
        assert_eq!(behind, ["w1"]);
        world.machine("w1").state = SimulatedState::Off { until: 0 };
        world.run_until_phase(RolloutPhase::Done);
        assert!(world.machines.iter().all(has_target_minors));
        assert!(
            world
                .machines
                .iter()
                .all(|machine| machine.restarts == 1 + u32::from(machine.role.is_control_plane()))
        );
        assert_eq!(world.peak_unavailable, 8);
    }
}

#[test]
fn every_etcd_member_is_observed_but_only_the_first_api_server_and_the_first_and_last_controllers()
{
    let mut machines = cluster(0, 3, 0);
    for machine in &mut machines {
        machine.observation_seconds = 500;
    }
    let mut world = World::with_request(machines, minor_upgrade_request(Some(36), Some(7)), 0);
    world.run_until_phase(RolloutPhase::Done);
    // The first three requests upgrade the OS, and the last three upgrade the kubelets.
    let requests = &world.upgrade_requests[3..=12];
    let observed = requests.windows(2).map(|pair| pair[1].1 - pair[0].1 >= 500);
    let (etcd, api_servers, controllers) = ([true; 3], [true, false, false], [true, false, true]);
    assert_eq!(
        observed.collect::<Vec<_>>(),
        [etcd, api_servers, controllers].concat(),
        "{requests:?}"
    );
}

fn worker_restarts(world: &World) -> Vec<u32> {
    let workers = world
        .machines
        .iter()
        .filter(|one| one.role == machine_config::Role::Worker);
    workers.map(|worker| worker.restarts).collect()
}

#[test]
fn workers_stage_the_release_first_and_reboot_once_after_the_control_planes() {
    let mut world = World::with_request(cluster(0, 3, 3), minor_upgrade_request(Some(36), None), 0);
    world.machine("w2").ignores_kubelet_with_os = true;
    world.run_until(|world| !world.upgrade_requests.is_empty());
    let worker = world.record.machines.last().unwrap();
    assert_eq!(
        world.record.machine_note(worker),
        "reboots after the control planes, into version 1.2.0 with kubelet v1.36"
    );
    world.run_until_phase(RolloutPhase::Done);
    let requests = world.requested_machines();
    let first_worker = requests.iter().position(|name| name.starts_with('w'));
    assert_eq!(first_worker, Some(4 * 3), "{requests:?}");
    assert_eq!(worker_restarts(&world), [1, 2, 1]);
    for machine in &world.machines {
        assert_eq!(machine.minor(VersionedComponent::Kubelet), Some(36));
    }
    assert_eq!(world.record.format, 2);
}

#[test]
fn worker_that_rolls_back_keeps_its_kubelet_and_stops_the_other_workers() {
    let mut request = minor_upgrade_request(Some(37), Some(7));
    request.options.canary_seconds = 60;
    let mut world = World::with_request(cluster(0, 3, 3), request, 0);
    world.machine("w1").failure = Some(InjectedFailure::RollsBack);
    world.run_until_phase(RolloutPhase::Stopped);
    world.run_for(600);
    let message = &world.record.message;
    assert!(
        message.starts_with("w1: the machine rolled back to version 1.1.0"),
        "{message}"
    );
    assert_eq!(
        world.machine("w1").minor(VersionedComponent::Kubelet),
        Some(35)
    );
    assert_eq!(worker_restarts(&world), [1, 0, 0]);
    world.machine("w1").failure = None;
    world.control(RETRY).unwrap();
    world.run_until_phase(RolloutPhase::Done);
    assert!(world.machines.iter().all(has_target_minors));
    assert_eq!(worker_restarts(&world), [2, 1, 1]);
}

#[test]
fn rollout_after_an_abort_still_reboots_each_worker_once() {
    let request = || minor_upgrade_request(Some(37), Some(7));
    for steps_before_abort in 0..=6 {
        let mut world = World::with_request(cluster(0, 3, 2), request(), 0);
        world.run_until(|world| world.record.describe_steps().1 >= steps_before_abort);
        world.control(RolloutControlCommand::Abort).unwrap();
        world.run_for(900);
        let record = start_rollout(&world.machines, request(), Some(&world.record)).unwrap();
        world.replace_record(record);
        world.run_until_phase(RolloutPhase::Done);
        assert!(world.machines.iter().all(has_target_minors));
        assert_eq!(worker_restarts(&world), [1, 1], "{steps_before_abort}");
    }
}

#[test]
fn rollout_completes_if_an_older_leader_drops_the_order_of_the_workers() {
    for moment in (0..2400).step_by(200) {
        let request = minor_upgrade_request(Some(37), Some(7));
        let mut world = World::with_request(cluster(0, 3, 2), request, 0);
        world.run_for(moment);
        world.record.workers_reboot_once = false;
        world.run_until_phase(RolloutPhase::Done);
        assert!(world.machines.iter().all(has_target_minors), "{moment}");
    }
}

#[test]
fn minor_upgrade_completes_after_site_power_loss_at_any_step() {
    for moment in (0..2400).step_by(35) {
        let mut world = World::with_request(
            cluster(0, 3, 2),
            minor_upgrade_request(Some(37), Some(7)),
            0,
        );
        world.run_for(moment);
        for machine in &mut world.machines {
            machine.cut_power(moment + 200 + machine.reboot_seconds);
        }
        world.run_until(|world| {
            matches!(
                world.record.phase,
                RolloutPhase::Done | RolloutPhase::Stopped
            )
        });
        assert!(
            world.machines.iter().all(has_target_minors),
            "at {moment}: {}",
            world.record.message
        );
    }
}

#[test]
fn api_server_rollback_stops_the_rollout_before_the_next_machine() {
    let mut world = World::with_request(
        cluster(0, 3, 1),
        minor_upgrade_request(Some(37), Some(7)),
        0,
    );
    world.machine("cp2").failure = Some(InjectedFailure::ApiServerNeverReady);
    world.run_until_phase(RolloutPhase::Stopped);
    world.run_for(600);
    assert_eq!(
        world.record.message,
        "cp2: the minor version upgrade was rolled back to v1.35: the API server is not listening"
    );
    assert_eq!(
        ["cp1", "cp2", "cp3"].map(|name| world
            .machine(name)
            .minor(VersionedComponent::ApiServer)
            .unwrap()),
        [36, 35, 35]
    );
    world.machine("cp2").failure = None;
    world.control(RETRY).unwrap();
    world.run_until_phase(RolloutPhase::Done);
    assert!(world.machines.iter().all(has_target_minors));
}

#[test]
fn os_only_rollout_keeps_minor_versions_and_suggests_upgrading_them() {
    let mut world = World::with_request(cluster(0, 3, 1), minor_upgrade_request(None, None), 0);
    world.run_until_phase(RolloutPhase::Done);
    assert_eq!(
        world.machine("cp1").minor(VersionedComponent::Etcd),
        Some(6)
    );
    assert!(
        world
            .record
            .operator_hint()
            .ends_with("start --etcd 3.7 --kubernetes v1.37")
    );
    assert_eq!(
        world.record.format, 1,
        "older agents must be able to lead this rollout"
    );
}

#[test]
fn rejects_minor_version_that_is_not_bundled_or_is_a_downgrade() {
    let machines = cluster(0, 3, 1);
    let without_release = RolloutRequest {
        version: old_version(),
        digest: String::new(),
        target_minors: TargetMinorVersions {
            kubernetes: Some(36),
            ..TargetMinorVersions::default()
        },
        ..minor_upgrade_request(None, None)
    };
    for (request, expected) in [
        (
            minor_upgrade_request(Some(39), None),
            "the release includes Kubernetes v1.35, v1.36, v1.37, but not v1.38",
        ),
        (
            minor_upgrade_request(Some(3), None),
            "--kubernetes v1.3: the cluster already runs v1.35, and minor versions cannot be downgraded",
        ),
        (
            minor_upgrade_request(None, Some(5)),
            "--etcd 3.5: the cluster already runs 3.6",
        ),
        (without_release, "cp1, cp2, cp3: the installed OS includes"),
    ] {
        let refused = start_rollout(&machines, request, None).unwrap_err();
        assert!(
            refused.len() == 1 && refused[0].starts_with(expected),
            "{refused:?}"
        );
    }
}

#[test]
fn operator_hint_is_empty_if_the_records_suggested_flags_contain_a_shell_command() {
    let mut rollout = Rollout::from_json(include_str!("format-1.json")).unwrap();
    rollout.phase = RolloutPhase::Done;
    rollout.offers = "--etcd 3.7 --kubernetes v1.37".to_owned();
    assert!(rollout.operator_hint().ends_with(&rollout.offers));
    rollout.offers += "; cat secrets.yaml";
    assert_eq!(rollout.operator_hint(), "");
}

#[test]
fn rollout_record_format_2_stays_readable() {
    let text = include_str!("format-1.json").replacen("{", r#"{"steps": [{"part": "etcd", "minor": 7}, {"part": "api-server", "minor": 36},
        {"part": "controllers", "minor": 36}, {"part": "kubelet", "minor": 36}], "opened": 2, "offers": "","#, 1);
    let text = text.replacen(r#""retried""#, r#""step": 2, "retried""#, 1);
    let mut record: serde_json::Value = serde_json::from_str(&text).unwrap();
    record["format"] = 2.into();
    let read = Rollout::from_json(&record.to_string()).unwrap();
    assert_eq!(
        (read.describe_steps().0.len(), read.describe_steps().1),
        (5, 2)
    );
    assert_eq!(
        read.current_step(&read.machines[0]).to_string(),
        "kube-apiserver v1.36"
    );
}

#[test]
fn rollout_is_refused_for_a_two_member_etcd_cluster() {
    let refused =
        start_rollout(&cluster(0, 2, 1), minor_upgrade_request(None, None), None).unwrap_err();
    assert_eq!(
        refused,
        [
            "etcd has only two members, cp1 and cp2, and loses quorum if either restarts: add a third member"
        ]
    );
}
