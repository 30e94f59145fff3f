use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use machine_node::conditions::Kind;
use machine_plan::desired::ETCD;
use machine_plan::etcd_health::MemberStatus;
use machine_plan::membership::{MemberId, Membership};
use machine_plan::observed::{EndpointSilence, Observed, Probe, Room, SlowWrites, UnitSeen};

use super::*;
use crate::clock;
use crate::status::{Board, StageStatus, StageVerdict};

fn look<'a>(observed: &'a Observed, change: impl FnOnce(&mut Look<'a>)) -> Vec<Condition> {
    let mut look = look_of(observed);
    change(&mut look);
    of(&look)
}

fn look_of(observed: &Observed) -> Look<'_> {
    Look {
        observed,
        stages: &[],
        unreadable: &[],
        unwritable: None,
        loops: &[],
        etcd_silent: None,
        clock: Box::leak(Box::<clock::View>::default()),
        misfit: None,
        config: Box::leak(Box::new(config(""))),
        endpoint: "10.0.0.10:6443",
        refused: &[],
        before: &[],
    }
}

/// Returns a minimal config with `lines` inserted under `cluster:`.
fn config(lines: &str) -> machine_config::MachineConfig {
    let text = include_str!("../../../config/tests/documents/accepted/least.yaml");
    let text = text.replacen("cluster:\n", &format!("cluster:\n{lines}"), 1);
    machine_config::read(text.as_bytes()).unwrap().config
}

#[test]
fn an_object_that_is_refused_is_found_in_the_config() {
    let lines = "  extraManifests:\n  - '{apiVersion: v1, kind: ConfigMap, metadata: {name: z}}'\n  - '{apiVersion: v1, kind: ConfigMap, metadata: {name: a, namespace: b}}'\n";
    let config = config(lines);
    let next = |object: &str| {
        let stages = [StageStatus {
            name: "cluster",
            verdict: StageVerdict::Failed,
            unapplied_object: Some(object.to_owned()),
            ..StageStatus::default()
        }];
        let observed = Observed::default();
        let look = Look {
            config: &config,
            stages: &stages,
            ..look_of(&observed)
        };
        let found = of(&look)
            .into_iter()
            .find(|found| found.object == "cluster");
        found.unwrap().next_step
    };
    let place = "correct cluster.extraManifests[1], and apply the config";
    assert_eq!(next("ConfigMap b/a"), place);
    let usual = Kind::StageFailed.next_step();
    assert_eq!(next("ConfigMap b/other"), usual);
}

fn kinds(found: &[Condition]) -> Vec<Kind> {
    found.iter().map(|condition| condition.kind).collect()
}

#[test]
fn a_well_machine_has_none() {
    let room = Room {
        bytes: 10 << 30,
        free_bytes: 5 << 30,
        free_files: Some(1_000_000),
    };
    let mut observed = Observed::default();
    observed.host.file_systems = BTreeMap::from([("/var".to_owned(), Probe::Seen(room))]);
    observed.etcd.health = Probe::Seen(());
    observed.host.units = BTreeMap::from([(
        "kubelet.service".to_owned(),
        Probe::Seen(UnitSeen::default()),
    )]);
    assert_eq!(look(&observed, |_| {}), []);
}

#[test]
fn room_has_a_threshold_that_does_not_flap() {
    let room = |bytes, free_bytes, free_files| Room {
        bytes,
        free_bytes,
        free_files,
    };
    let (mib, gib) = (1 << 20, 1 << 30);
    assert_eq!(short_of(&room(100 * gib, 100 * mib, None), false), None);
    assert!(short_of(&room(100 * gib, 99 * mib, None), false).is_some());
    // A full file system needs twice the threshold to recover.
    assert!(short_of(&room(100 * gib, 199 * mib, None), true).is_some());
    assert_eq!(short_of(&room(100 * gib, 200 * mib, None), true), None);
    // The threshold of a small file system depends on its size.
    assert_eq!(short_of(&room(gib, 40 * mib, None), false), None);
    assert!(short_of(&room(gib, 20 * mib, None), false).is_some());
    let few = short_of(&room(gib, gib, Some(10)), false);
    assert_eq!(few.as_deref(), Some("only 10 inodes are free"));
}

#[test]
fn errors_of_a_full_disk_are_told_from_others() {
    let stages = [28, 30, 13].map(|number| StageStatus {
        name: "certs",
        verdict: StageVerdict::Failed,
        io_error: Some(std::io::Error::from_raw_os_error(number).kind()),
        ..StageStatus::default()
    });
    let observed = Observed::default();
    let found = look(&observed, |look| look.stages = &stages);
    assert_eq!(
        kinds(&found),
        [Kind::DiskFull, Kind::DiskReadOnly, Kind::StageFailed]
    );
    let full = machine_node::ledger::WriteFailure {
        message: "ledger: cannot write /l".to_owned(),
        kind: std::io::ErrorKind::StorageFull,
    };
    let found = look(&observed, |look| look.unwritable = Some(&full));
    assert_eq!(kinds(&found), [Kind::DiskFull]);
}

#[test]
fn rules_that_are_not_loaded_have_a_name_of_their_own() {
    let failed = |name| StageStatus {
        name,
        verdict: StageVerdict::Failed,
        message: "cannot reload machined-firewall.service: the systemd job finished with result failed".to_owned(),
        ..StageStatus::default()
    };
    let stages = [failed("firewall"), failed("host")];
    let observed = Observed::default();
    let found = look(&observed, |look| look.stages = &stages);
    assert_eq!(kinds(&found), [Kind::FirewallNotLoaded, Kind::StageFailed]);
}

#[test]
fn a_config_for_another_image_says_what_to_write() {
    let misfit = machine_plan::minors::Misfit {
        why: "Kubernetes v1.36.8 is not compatible with this OS image, which has Kubernetes v1.37.3".to_owned(),
        instead: "v1.37.3".to_owned(),
    };
    let found = look(&Observed::default(), |look| look.misfit = Some(misfit));
    assert_eq!(kinds(&found), [Kind::KubernetesVersion]);
    assert_eq!(
        found[0].next_step,
        "set cluster.kubernetesVersion to v1.37.3, and apply the config"
    );
}

#[test]
fn etcds_silence_has_patience_and_a_name_of_its_own() {
    let mut sick = Observed::default();
    sick.etcd.health = Probe::Unreadable("HTTP/1.0 503".to_owned());
    let after = |seconds| {
        let silent = Some(Duration::from_secs(seconds));
        look(&sick, |look| look.etcd_silent = silent)
    };
    assert_eq!(kinds(&after(59)), []);
    assert_eq!(kinds(&after(60)), [Kind::EtcdDown]);
    assert!(after(60)[0].message.contains("503"));
    assert!(after(60)[0].next_step.contains("machinectl logs kubelet"));
    let unit = (ETCD.to_owned(), Probe::Seen(UnitSeen::default()));
    let mut sick = sick.clone();
    sick.host.units = BTreeMap::from([unit]);
    let minute = Some(Duration::from_secs(60));
    let found = look(&sick, |look| look.etcd_silent = minute);
    assert!(found[0].next_step.contains("machinectl logs etcd"));
}

#[test]
fn a_silent_bus_is_one_condition_however_many_units_it_hides() {
    let silent = || Probe::Unreadable("broken pipe".to_owned());
    let units = ["a.service", "b.service"].map(|name| (name.to_owned(), silent()));
    let mut observed = Observed::default();
    observed.host.units = units.into();
    let found = look(&observed, |_| {});
    assert_eq!(kinds(&found), [Kind::BusAway]);
    assert!(found[0].message.contains("broken pipe"));
}

#[test]
fn a_crash_loop_quotes_its_log_and_its_result() {
    let observed = Observed::default();
    let looping = |name: &str, end: Option<&str>, log: &[&str]| Looping {
        name: name.to_owned(),
        restarts: 7,
        end: end.map(str::to_owned),
        log: log.iter().map(|line| (*line).to_owned()).collect(),
    };
    let loops = [
        looping("kubelet.service", Some("exit-code (status 1)"), &["F no"]),
        looping("etcd", None, &[]),
    ];
    let found = look(&observed, |look| look.loops = &loops);
    assert_eq!(kinds(&found), [Kind::UnitCrashLoop, Kind::PodCrashLoop]);
    assert_eq!(
        found[0].message,
        "the unit was restarted 7 times; last result: exit-code (status 1)"
    );
    assert_eq!(found[0].log, ["F no"]);
    assert!(found[0].next_step.contains("logs kubelet.service"));
    assert!(found[0].appears().ends_with("\nmachined:   | F no"));
}

fn seen(restarts: u32, up: bool) -> RestartCount {
    RestartCount {
        restarts,
        up,
        calm: Duration::from_secs(60),
    }
}

#[test]
fn a_loop_is_seen_also_while_it_happens_to_run_and_is_over_when_it_stays_up() {
    let mut crashes = Crashes::default();
    let mut at = |seconds, restarts, up| {
        let now = Duration::from_secs(seconds);
        crashes.note("kubelet.service", seen(restarts, up), now)
    };
    assert_eq!(at(0, 0, true), None);
    assert_eq!(at(5, 1, true), None);
    assert_eq!(at(10, 2, false), None);
    assert_eq!(at(15, 3, true).unwrap().recent, 3);
    assert!(at(74, 3, true).is_some(), "the unit has not been up for a minute yet");
    assert_eq!(at(75, 3, true), None);
    assert!(at(80, 4, true).is_some(), "another crash continues the same crash loop");
}

#[test]
fn a_start_on_purpose_ends_a_loop_at_once() {
    let mut crashes = Crashes::default();
    let mut at =
        |seconds, restarts, up| crashes.note("x", seen(restarts, up), Duration::from_secs(seconds));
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
fn restarts_that_were_anothers_doing_are_forgotten() {
    let mut crashes = Crashes::default();
    let note = |crashes: &mut Crashes, restarts, seconds| {
        crashes.note(
            "kube-scheduler",
            seen(restarts, true),
            Duration::from_secs(seconds),
        )
    };
    assert_eq!(note(&mut crashes, 0, 0), None);
    // The scheduler exited three times because the API server was down.
    crashes.forget("kube-scheduler");
    assert_eq!(note(&mut crashes, 3, 60), None);
    assert!(note(&mut crashes, 6, 120).is_some());
}

static SAID: Mutex<Vec<String>> = Mutex::new(Vec::new());

#[test]
fn a_condition_is_said_once_when_it_comes_and_once_when_it_goes() {
    let board = Board::with_console(|text| SAID.lock().unwrap().push(text.to_owned()));
    let full = |message: &str| Condition::new(Kind::DiskFull, "/var", message);
    let other = Condition::new(Kind::BusAway, "system bus", "away");
    board.set_conditions(Source::Look, vec![full("9 MiB")]);
    let since = board.conditions()[0].since_ms;
    assert!(since > 0);
    board.set_conditions(Source::Look, vec![full("8 MiB"), other]);
    // An update from another source does not affect these conditions.
    board.set_conditions(Source::Audit, Vec::new());
    let now = board.conditions();
    assert_eq!((now.len(), now[0].since_ms), (2, since));
    assert_eq!(now[0].message, "8 MiB");
    board.set_conditions(Source::Look, Vec::new());
    assert_eq!(board.conditions(), []);
    let said = SAID.lock().unwrap().join("\n");
    assert_eq!(said.matches("disk-full /var: 9 MiB").count(), 1);
    assert_eq!(said.matches("disk-full /var").count(), 2);
    assert!(said.contains("machined: disk-full /var is resolved"));
    let (events, _) = board.events_from(0);
    let of_disk = events.iter().filter(|event| event.object == "/var");
    let told: Vec<_> = of_disk.map(|event| event.message.as_str()).collect();
    assert_eq!(told, ["disk-full: 9 MiB", "disk-full: resolved"]);
}

#[test]
fn etcds_room_and_disk_are_told_in_figures() {
    let id = MemberId(1);
    let joined = Membership::of(&[], id, "cp1", true);
    let filled = |used: u64, alarm: &[&str]| {
        let mut observed = Observed::default();
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.told = BTreeMap::from([(
            id,
            MemberStatus {
                db_bytes: 2000 << 20,
                db_bytes_in_use: used << 20,
                ..MemberStatus::default()
            },
        )]);
        observed.etcd.alarms = alarm.iter().map(|word| (id, (*word).to_owned())).collect();
        observed
    };
    let said = |observed: &Observed| {
        let found = look(observed, |_| {});
        let told = |c: &Condition| format!("{}: {}", c.kind.word(), c.message);
        found.iter().map(told).collect::<Vec<_>>().join("; ")
    };
    assert_eq!(said(&filled(1600, &[])), "");
    assert_eq!(
        said(&filled(1650, &[])),
        "etcd-full: etcd's database uses 1650 MiB of its 2048 MiB quota"
    );
    assert_eq!(
        said(&filled(10, &["NOSPACE"])),
        "etcd-full: etcd's database uses 10 MiB of its 2048 MiB quota, and etcd rejects writes"
    );
    let mut slow = Observed::default();
    slow.etcd.slow_writes = Some(SlowWrites {
        slow: 12,
        all: 300,
        seconds: 61,
    });
    assert!(said(&slow).starts_with("etcd-slow: 12 of 300 writes to etcd's write-ahead log in 61 s took"));
}

#[test]
fn an_endpoint_is_silent_once_it_has_been_for_a_minute() {
    let found = |seconds| {
        let mut observed = Observed::default();
        observed.kube.endpoint_silence = Some(EndpointSilence {
            seconds,
            why: "No route to host".to_owned(),
        });
        look(&observed, |_| {})
    };
    assert_eq!(found(59), []);
    let found = &found(60)[0];
    assert_eq!(
        (found.kind.word(), found.object.as_str()),
        ("endpoint-silent", "10.0.0.10:6443")
    );
    assert!(found.message.ends_with(": No route to host"));
}
