use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use machine_node::conditions::ConditionKind;
use machine_plan::etcd::health::ReportedEtcdMemberStatus;
use machine_plan::etcd::membership::{EtcdMembershipRecord, MemberId};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::ETCD_UNIT;
use machine_plan::reconcile::observed::{
    EndpointOutage, ObservedState, ObservedUnit, SlowWalSyncStats,
};
use machine_plan::storage::disk_space::FileSystemSpace;

use super::*;
use crate::clock;
use crate::status::{StageStatus, StageVerdict, StatusBoard};

fn conditions_for<'a>(
    observed: &'a ObservedState,
    change: impl FnOnce(&mut ConditionInputs<'a>),
) -> Vec<Condition> {
    let mut inputs = default_inputs(observed);
    change(&mut inputs);
    detect_conditions(&inputs)
}

fn default_inputs(observed: &ObservedState) -> ConditionInputs<'_> {
    ConditionInputs {
        observed,
        stages: &[],
        unreadable: &[],
        unwritable: None,
        crash_loops: &[],
        etcd_downtime: None,
        clock: Box::leak(Box::<clock::ClockCheckInputs>::default()),
        kubernetes_version_mismatch: None,
        config: Box::leak(Box::new(config(""))),
        endpoint: "10.0.0.10:6443",
        rejected_settings: &[],
        previous_conditions: &[],
    }
}

/// Returns a minimal config with `lines` inserted under `cluster:`.
fn config(lines: &str) -> machine_config::MachineConfig {
    let text = include_str!("../../../config/tests/documents/accepted/least.yaml");
    let text = text.replacen("cluster:\n", &format!("cluster:\n{lines}"), 1);
    machine_config::parse_and_validate(text.as_bytes())
        .unwrap()
        .config
}

#[test]
fn next_step_for_an_unapplied_object_names_its_extra_manifests_index() {
    let lines = "  extraManifests:\n  - '{apiVersion: v1, kind: ConfigMap, metadata: {name: \
                 z}}'\n  - '{apiVersion: v1, kind: ConfigMap, metadata: {name: a, namespace: \
                 b}}'\n";
    let config = config(lines);
    let next = |object: &str| {
        let stages = [StageStatus {
            name: "cluster",
            verdict: StageVerdict::Failed,
            unapplied_object: Some(object.to_owned()),
            ..StageStatus::default()
        }];
        let observed = ObservedState::default();
        let inputs = ConditionInputs {
            config: &config,
            stages: &stages,
            ..default_inputs(&observed)
        };
        let found = detect_conditions(&inputs)
            .into_iter()
            .find(|found| found.object == "cluster");
        found.unwrap().next_step
    };
    let place = "correct cluster.extraManifests[1], and apply the config";
    assert_eq!(next("ConfigMap b/a"), place);
    let usual = ConditionKind::StageFailed.default_next_step();
    assert_eq!(next("ConfigMap b/other"), usual);
}

fn kinds(found: &[Condition]) -> Vec<ConditionKind> {
    found.iter().map(|condition| condition.kind).collect()
}

#[test]
fn healthy_machine_has_no_conditions() {
    let space = FileSystemSpace {
        bytes: 10 << 30,
        free_bytes: 5 << 30,
        free_files: Some(1_000_000),
    };
    let mut observed = ObservedState::default();
    observed.host.file_systems = BTreeMap::from([("/var".to_owned(), Probe::Seen(space))]);
    observed.etcd.health = Probe::Seen(());
    observed.host.units = BTreeMap::from([(
        "kubelet.service".to_owned(),
        Probe::Seen(ObservedUnit::default()),
    )]);
    assert_eq!(conditions_for(&observed, |_| {}), []);
}

#[test]
fn disk_full_threshold_has_hysteresis() {
    let space = |bytes, free_bytes, free_files| FileSystemSpace {
        bytes,
        free_bytes,
        free_files,
    };
    let (mib, gib) = (1 << 20, 1 << 30);
    assert_eq!(
        low_space_message(&space(100 * gib, 100 * mib, None), false),
        None
    );
    assert!(low_space_message(&space(100 * gib, 99 * mib, None), false).is_some());
    // A full file system needs twice the threshold to recover.
    assert!(low_space_message(&space(100 * gib, 199 * mib, None), true).is_some());
    assert_eq!(
        low_space_message(&space(100 * gib, 200 * mib, None), true),
        None
    );
    // The threshold of a small file system depends on its size.
    assert_eq!(low_space_message(&space(gib, 40 * mib, None), false), None);
    assert!(low_space_message(&space(gib, 20 * mib, None), false).is_some());
    let few = low_space_message(&space(gib, gib, Some(10)), false);
    assert_eq!(few.as_deref(), Some("only 10 inodes are free"));
}

#[test]
fn full_and_read_only_disk_errors_get_their_own_conditions() {
    let stages = [28, 30, 13].map(|number| StageStatus {
        name: "certs",
        verdict: StageVerdict::Failed,
        io_error: Some(std::io::Error::from_raw_os_error(number).kind()),
        ..StageStatus::default()
    });
    let observed = ObservedState::default();
    let found = conditions_for(&observed, |inputs| inputs.stages = &stages);
    assert_eq!(
        kinds(&found),
        [
            ConditionKind::DiskFull,
            ConditionKind::DiskReadOnly,
            ConditionKind::StageFailed
        ]
    );
    let full = machine_node::ledger::WriteFailure {
        message: "ledger: cannot write /l".to_owned(),
        kind: std::io::ErrorKind::StorageFull,
    };
    let found = conditions_for(&observed, |inputs| inputs.unwritable = Some(&full));
    assert_eq!(kinds(&found), [ConditionKind::DiskFull]);
}

#[test]
fn failed_firewall_stage_gets_its_own_condition() {
    let failed = |name| StageStatus {
        name,
        verdict: StageVerdict::Failed,
        message:
            "cannot reload machined-firewall.service: the systemd job finished with result failed"
                .to_owned(),
        ..StageStatus::default()
    };
    let stages = [failed("firewall"), failed("host")];
    let observed = ObservedState::default();
    let found = conditions_for(&observed, |inputs| inputs.stages = &stages);
    assert_eq!(
        kinds(&found),
        [ConditionKind::FirewallNotLoaded, ConditionKind::StageFailed]
    );
}

#[test]
fn kubernetes_version_mismatch_suggests_the_version_to_set() {
    let misfit = machine_plan::upgrade::minor_versions::KubernetesVersionMismatch {
        reason:
            "Kubernetes v1.36.8 is not compatible with this OS image, which has Kubernetes v1.37.3"
                .to_owned(),
        suggested_version: "v1.37.3".to_owned(),
    };
    let found = conditions_for(&ObservedState::default(), |inputs| {
        inputs.kubernetes_version_mismatch = Some(misfit)
    });
    assert_eq!(kinds(&found), [ConditionKind::KubernetesVersion]);
    assert_eq!(
        found[0].next_step,
        "set cluster.kubernetesVersion to v1.37.3, and apply the config"
    );
}

#[test]
fn unhealthy_etcd_is_reported_as_down_after_a_minute() {
    let mut unhealthy = ObservedState::default();
    unhealthy.etcd.health = Probe::Unreadable("HTTP/1.0 503".to_owned());
    let after = |seconds| {
        let unresponsive = Some(Duration::from_secs(seconds));
        conditions_for(&unhealthy, |inputs| inputs.etcd_downtime = unresponsive)
    };
    assert_eq!(kinds(&after(59)), []);
    assert_eq!(kinds(&after(60)), [ConditionKind::EtcdDown]);
    assert!(after(60)[0].message.contains("503"));
    assert!(after(60)[0].next_step.contains("machinectl logs etcd"));
    let unit = (ETCD_UNIT.to_owned(), Probe::Seen(ObservedUnit::default()));
    let mut unhealthy = unhealthy.clone();
    unhealthy.host.units = BTreeMap::from([unit]);
    let minute = Some(Duration::from_secs(60));
    let found = conditions_for(&unhealthy, |inputs| inputs.etcd_downtime = minute);
    assert!(found[0].next_step.contains("machinectl logs etcd"));
}

#[test]
fn unreachable_system_bus_is_one_condition_for_all_units() {
    let unresponsive = || Probe::Unreadable("broken pipe".to_owned());
    let units = ["a.service", "b.service"].map(|name| (name.to_owned(), unresponsive()));
    let mut observed = ObservedState::default();
    observed.host.units = units.into();
    let found = conditions_for(&observed, |_| {});
    assert_eq!(kinds(&found), [ConditionKind::BusUnavailable]);
    assert!(found[0].message.contains("broken pipe"));
}

#[test]
fn crash_loop_condition_includes_the_log_and_exit_status() {
    let observed = ObservedState::default();
    let looping = |name: &str, end: Option<&str>, log: &[&str]| CrashingComponent {
        name: name.to_owned(),
        restarts: 7,
        last_exit: end.map(str::to_owned),
        log: log.iter().map(|line| (*line).to_owned()).collect(),
    };
    let loops = [
        looping("kubelet.service", Some("exit-code (status 1)"), &["F no"]),
        looping("etcd", None, &[]),
    ];
    let found = conditions_for(&observed, |inputs| inputs.crash_loops = &loops);
    assert_eq!(
        kinds(&found),
        [ConditionKind::UnitCrashLoop, ConditionKind::PodCrashLoop]
    );
    assert_eq!(
        found[0].message,
        "the unit was restarted 7 times; last result: exit-code (status 1)"
    );
    assert_eq!(found[0].log, ["F no"]);
    assert!(found[0].next_step.contains("logs kubelet.service"));
    assert!(
        found[0]
            .console_text_when_raised()
            .ends_with("\nmachined:   | F no")
    );
}

fn restart_count(restarts: u32, up: bool) -> RestartCount {
    RestartCount {
        restarts,
        up,
        recovery_time: Duration::from_secs(60),
    }
}

#[test]
fn crash_loop_is_reported_until_the_unit_stays_up() {
    let mut crashes = CrashLoopDetector::default();
    let mut at = |seconds, restarts, up| {
        let now = Duration::from_secs(seconds);
        crashes.record_restarts_and_detect_loop("kubelet.service", restart_count(restarts, up), now)
    };
    assert_eq!(at(0, 0, true), None);
    assert_eq!(at(5, 1, true), None);
    assert_eq!(at(10, 2, false), None);
    assert_eq!(at(15, 3, true).unwrap().recent, 3);
    assert!(
        at(74, 3, true).is_some(),
        "the unit has not been up for a minute yet"
    );
    assert_eq!(at(75, 3, true), None);
    assert!(
        at(80, 4, true).is_some(),
        "another crash continues the same crash loop"
    );
}

#[test]
fn restart_counter_reset_clears_a_crash_loop_and_infrequent_restarts_are_no_loop() {
    let mut crashes = CrashLoopDetector::default();
    let mut at = |seconds, restarts, up| {
        crashes.record_restarts_and_detect_loop(
            "x",
            restart_count(restarts, up),
            Duration::from_secs(seconds),
        )
    };
    // An agent that starts during a crash loop detects it as soon as the unit is down.
    assert_eq!(at(0, 40, true), None);
    assert!(at(1, 40, false).is_some());
    assert_eq!(at(2, 0, true), None);
    // Infrequent restarts are not a crash loop.
    assert_eq!(at(1000, 1, true), None);
    assert_eq!(at(2000, 2, true), None);
    assert_eq!(at(3000, 3, true), None);
}

#[test]
fn restarts_before_the_history_is_forgotten_do_not_count_toward_a_crash_loop() {
    let mut crashes = CrashLoopDetector::default();
    let note = |crashes: &mut CrashLoopDetector, restarts, seconds| {
        crashes.record_restarts_and_detect_loop(
            "kube-scheduler",
            restart_count(restarts, true),
            Duration::from_secs(seconds),
        )
    };
    assert_eq!(note(&mut crashes, 0, 0), None);
    // The scheduler exited three times because the API server was down.
    crashes.forget_restart_history("kube-scheduler");
    assert_eq!(note(&mut crashes, 3, 60), None);
    assert!(note(&mut crashes, 6, 120).is_some());
}

static CONSOLE_LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[test]
fn condition_is_printed_once_when_raised_and_once_when_resolved() {
    let board = StatusBoard::with_condition_console_output(|text| {
        CONSOLE_LINES.lock().unwrap().push(text.to_owned())
    });
    let full = |message: &str| Condition::new(ConditionKind::DiskFull, "/var", message);
    let other = Condition::new(ConditionKind::BusUnavailable, "system bus", "away");
    board.set_conditions(ConditionSource::Reconciler, vec![full("9 MiB")]);
    let since = board.conditions()[0].since_ms;
    assert!(since > 0);
    board.set_conditions(ConditionSource::Reconciler, vec![full("8 MiB"), other]);
    // An update from another source does not affect these conditions.
    board.set_conditions(ConditionSource::Audit, Vec::new());
    let now = board.conditions();
    assert_eq!((now.len(), now[0].since_ms), (2, since));
    assert_eq!(now[0].message, "8 MiB");
    board.set_conditions(ConditionSource::Reconciler, Vec::new());
    assert_eq!(board.conditions(), []);
    let reported = CONSOLE_LINES.lock().unwrap().join("\n");
    assert_eq!(reported.matches("disk-full /var: 9 MiB").count(), 1);
    assert_eq!(reported.matches("disk-full /var").count(), 2);
    assert!(reported.contains("machined: disk-full /var is resolved"));
    let (events, _) = board.replay_events_and_subscribe(0);
    let of_disk = events.iter().filter(|event| event.object == "/var");
    let rendered: Vec<_> = of_disk.map(|event| event.message.as_str()).collect();
    assert_eq!(rendered, ["disk-full: 9 MiB", "disk-full: resolved"]);
}

#[test]
fn etcd_full_reports_quota_usage_and_etcd_slow_reports_the_slow_wal_write_count() {
    let id = MemberId(1);
    let joined = EtcdMembershipRecord::from_member_list(&[], id, "cp1", true);
    let filled = |used: u64, alarm: &[&str]| {
        let mut observed = ObservedState::default();
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.told = BTreeMap::from([(
            id,
            ReportedEtcdMemberStatus {
                db_bytes: 2000 << 20,
                db_bytes_in_use: used << 20,
                ..ReportedEtcdMemberStatus::default()
            },
        )]);
        observed.etcd.alarms = alarm.iter().map(|word| (id, (*word).to_owned())).collect();
        observed
    };
    let reported = |observed: &ObservedState| {
        let found = conditions_for(observed, |_| {});
        let rendered = |c: &Condition| format!("{}: {}", c.kind.identifier(), c.message);
        found.iter().map(rendered).collect::<Vec<_>>().join("; ")
    };
    assert_eq!(reported(&filled(1600, &[])), "");
    assert_eq!(
        reported(&filled(1650, &[])),
        "etcd-full: etcd's database uses 1650 MiB of its 2048 MiB quota"
    );
    assert_eq!(
        reported(&filled(10, &["NOSPACE"])),
        "etcd-full: etcd's database uses 10 MiB of its 2048 MiB quota, and etcd rejects writes"
    );
    let mut slow = ObservedState::default();
    slow.etcd.slow_writes = Some(SlowWalSyncStats {
        slow: 12,
        all: 300,
        seconds: 61,
    });
    assert!(
        reported(&slow)
            .starts_with("etcd-slow: 12 of 300 writes to etcd's write-ahead log in 61 s took")
    );
}

#[test]
fn unreachable_control_plane_endpoint_is_reported_after_a_minute() {
    let found = |seconds| {
        let mut observed = ObservedState::default();
        observed.kube.endpoint_silence = Some(EndpointOutage {
            seconds,
            why: "No route to host".to_owned(),
        });
        conditions_for(&observed, |_| {})
    };
    assert_eq!(found(59), []);
    let found = &found(60)[0];
    assert_eq!(
        (found.kind.identifier(), found.object.as_str()),
        ("endpoint-silent", "10.0.0.10:6443")
    );
    assert!(found.message.ends_with(": No route to host"));
}
