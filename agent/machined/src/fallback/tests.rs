use std::collections::BTreeMap;
use std::sync::Arc;

use machine_node::ledger::Acceptance;
use machine_node::testing::Scratch;
use machine_node::testing::cluster::{cluster, enrolled};
use machine_plan::observed::{NodeSeen, UnitSeen};
use sha2::Digest;

use super::*;

/// A component that stays up for this long has accepted its settings.
const CALM: Duration = Duration::from_secs(180);

const IMAGE: &str = "v1.37.3";

/// Accepts a new generation of the control plane config, with the kubelet's `maxPods` set to
/// `pods`.
fn accept(ledger: &Ledger, pods: u32) -> Arc<Entry> {
    let words = format!("machine:\n  kubelet: {{extraConfig: {{maxPods: {pods}}}}}\n");
    let text = cluster().control_plane.replacen("machine:\n", &words, 1);
    accept_text(ledger, text)
}

fn accept_text(ledger: &Ledger, text: String) -> Arc<Entry> {
    let bundle = machine_config::read(text.as_bytes()).unwrap();
    let number = ledger.accept(Acceptance::new(text, bundle, "tester".to_owned()));
    ledger.get(number.unwrap()).unwrap()
}

/// Returns a machine that was enrolled during the current boot.
fn machine() -> (Scratch, Arc<Ledger>, Fallback) {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let fallback = on(&ledger, IMAGE);
    (scratch, ledger, fallback)
}

fn on(ledger: &Arc<Ledger>, image: &str) -> Fallback {
    Fallback::new(Arc::clone(ledger), Some(image.parse().unwrap()))
}

fn pods(fallback: &Fallback, entry: &Entry) -> Option<u64> {
    let config = fallback.config(entry);
    config.kubelet().extra_config.get("maxPods")?.as_u64()
}

/// Returns the observation of a kubelet with the given restart count whose node is Ready.
fn well(restarts: u32) -> (Observed, [StageStatus; 1]) {
    let node = NodeSeen {
        ready: true,
        ..NodeSeen::default()
    };
    let unit = UnitSeen {
        restarts,
        ..UnitSeen::default()
    };
    let mut observed = Observed::default();
    observed.kube.node = Probe::Seen(node);
    observed.host.units = BTreeMap::from([("kubelet.service".to_owned(), Probe::Seen(unit))]);
    let settled = StageStatus {
        name: Stage::Kubelet.word(),
        verdict: StageVerdict::Settled,
        ..StageStatus::default()
    };
    (observed, [settled])
}

fn runs(fallback: &mut Fallback, entry: &Entry) {
    let begun = Instant::now();
    for seconds in [0, CALM.as_secs()] {
        let (observed, stages) = well(0);
        let now = begun + Duration::from_secs(seconds);
        assert!(!fallback.note(entry, &[], &observed, &stages, now));
    }
}

/// Simulates a kubelet crash loop, and returns whether the kubelet gets different settings as a
/// result.
fn ends(fallback: &mut Fallback, entry: &Entry) -> bool {
    let looping = Looping {
        name: "kubelet.service".to_owned(),
        restarts: 3,
        end: None,
        log: vec!["must not be negative".to_owned()],
    };
    let (observed, stages) = well(3);
    fallback.note(entry, &[looping], &observed, &stages[..], Instant::now())
}

#[test]
fn kubelet_has_refused_nothing_where_containerd_is_away() {
    let (_scratch, ledger, mut fallback) = machine();
    let text = cluster().control_plane.replacen(
        "machine:\n",
        "machine:\n  kubelet: {extraConfig: {maxPods: 50}}\n  containerd: {extraConfig: {oom_score: -1}}\n",
        1,
    );
    let entry = accept_text(&ledger, text);
    let looping = |name: &str| Looping {
        name: format!("{name}.service"),
        restarts: 3,
        end: None,
        log: Vec::new(),
    };
    let (mut observed, stages) = well(3);
    let away = UnitSeen {
        active_state: "activating".to_owned(),
        ..UnitSeen::default()
    };
    let containerd = "containerd.service".to_owned();
    observed.host.units.insert(containerd, Probe::Seen(away));
    assert!(!fallback.note(
        &entry,
        &[looping("kubelet")],
        &observed,
        &stages,
        Instant::now()
    ));
    let both = [looping("kubelet"), looping("containerd")];
    assert!(fallback.note(&entry, &both, &observed, &stages, Instant::now()));
    assert_eq!(fallback.refusing(2), [(Program::Containerd, None)]);
    let config = fallback.config(&entry);
    assert!(config.containerd().extra_config.is_empty());
    assert_eq!(pods(&fallback, &entry), Some(50));
}

#[test]
fn who_ends_over_new_settings_goes_on_with_those_of_before() {
    let (_scratch, ledger, mut fallback) = machine();
    let first = accept(&ledger, 50);
    runs(&mut fallback, &first);
    assert_eq!(
        fallback.pause(Instant::now()),
        None,
        "no settings are still being evaluated"
    );

    let second = accept(&ledger, 60);
    assert_eq!(pods(&fallback, &second), Some(60));
    assert!(ends(&mut fallback, &second));
    assert_eq!(pods(&fallback, &second), Some(50));
    let wrong = fallback.conditions(&second);
    assert_eq!((wrong.len(), wrong[0].kind), (1, Kind::SettingsRefused));
    assert_eq!(wrong[0].log, ["must not be negative"]);
    let words = "generation 3, and now runs with the extra settings of generation 2";
    assert!(wrong[0].message.ends_with(words), "{}", wrong[0].message);

    // The fallback survives a reboot, so the kubelet does not have to crash again.
    let mut fallback = on(&ledger, IMAGE);
    assert_eq!(pods(&fallback, &second), Some(50));
    // Running with the old settings does not clear the record of the rejected settings.
    runs(&mut fallback, &second);
    assert_eq!(fallback.refusing(3), [(Program::Kubelet, Some(2))]);
    // The next applied config is always tried.
    let third = accept(&ledger, 60);
    assert_eq!(pods(&fallback, &third), Some(60));
    assert_eq!(fallback.conditions(&third), []);
}

#[test]
fn a_first_config_costs_its_extra_settings_alone() {
    let (_scratch, ledger, mut fallback) = machine();
    let entry = accept(&ledger, 50);
    assert!(ends(&mut fallback, &entry));
    assert_eq!(pods(&fallback, &entry), None);
    let message = &fallback.conditions(&entry)[0].message;
    assert!(message.ends_with("runs without extra settings"), "{message}");
}

#[test]
fn what_has_run_is_taken_from_nobody_but_by_another_image() {
    let (_scratch, ledger, mut fallback) = machine();
    let entry = accept(&ledger, 50);
    runs(&mut fallback, &entry);
    assert!(!ends(&mut fallback, &entry), "the crash has a cause other than the settings");
    assert_eq!(pods(&fallback, &entry), Some(50));

    let mut later = on(&ledger, "v1.36.8");
    assert!(ends(&mut later, &entry));
    assert_eq!(pods(&later, &entry), None);
}

#[test]
fn a_later_image_begins_with_the_settings_of_before_too() {
    let (_scratch, ledger, mut fallback) = machine();
    runs(&mut fallback, &accept(&ledger, 50));
    let entry = accept(&ledger, 60);
    assert!(ends(&mut fallback, &entry));

    let mut later = on(&ledger, "v1.36.8");
    assert_eq!(pods(&later, &entry), Some(50));
    // The kubelet of the new image rejects the fallback settings too.
    assert!(ends(&mut later, &entry));
    assert_eq!(pods(&later, &entry), None);
    assert!(!ends(&mut later, &entry), "there are no more settings to drop");
}

#[test]
fn ends_of_before_are_not_counted_against_what_is_given_instead() {
    let (_scratch, ledger, mut fallback) = machine();
    runs(&mut fallback, &accept(&ledger, 50));
    // A new config becomes active together with a new image, which rejects both the new and the old
    // settings.
    let entry = accept(&ledger, 60);
    let mut later = on(&ledger, "v1.36.8");
    assert!(ends(&mut later, &entry));
    for _ in 0..3 {
        assert!(!ends(&mut later, &entry), "these crashes predate the fallback");
        assert_eq!(pods(&later, &entry), Some(50));
    }
    runs(&mut later, &entry);
    assert!(ends(&mut later, &entry));
    assert_eq!(pods(&later, &entry), None);
}

#[test]
fn who_has_no_extra_settings_has_nothing_to_lose() {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let entry = ledger.get(1).unwrap();
    let mut fallback = on(&ledger, IMAGE);
    assert!(!ends(&mut fallback, &entry));
    assert_eq!(fallback.conditions(&entry), []);
}

#[test]
fn what_an_earlier_release_ran_with_is_taken_for_good_once() {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let entry = accept(&ledger, 50);
    let of_this_boot = on(&ledger, IMAGE);
    assert!(
        !of_this_boot.has_run(Program::Kubelet, 2),
        "the kubelet has not been observed running with these settings"
    );

    let forget = || std::fs::remove_file(scratch.path().join("ledger/extras")).unwrap();
    forget();
    let path = scratch.path().join("ledger/0000000002.generation");
    let text = std::fs::read_to_string(&path).unwrap();
    let (_, body) = text.split_once('\n').unwrap();
    let body = body.replacen(&boot_id(), "another", 1);
    let digest = data_encoding::HEXLOWER.encode(&sha2::Sha256::digest(body.as_bytes()));
    let text = format!("machined-ledger/v1 sha256:{digest}\n{body}");
    machine_node::durable::replace(&path, text.as_bytes(), 0o600).unwrap();
    let ledger = machine_node::testing::cluster::ledger(scratch.path());
    let mut fallback = on(&ledger, IMAGE);
    assert!(fallback.has_run(Program::Kubelet, 2));
    assert!(!ends(&mut fallback, &entry));
}

#[test]
fn an_api_server_without_etcd_has_refused_nothing() {
    let (_scratch, ledger, mut fallback) = machine();
    let args = "cluster:\n  apiServer: {extraArgs: [{name: v, value: \"2\"}]}\n";
    let text = cluster().control_plane.replacen("cluster:\n", args, 1);
    let entry = accept_text(&ledger, text);
    let looping = [Looping {
        name: "kube-apiserver".to_owned(),
        restarts: 3,
        end: None,
        log: Vec::new(),
    }];
    let mut observed = Observed::default();
    let now = Instant::now();
    assert!(!fallback.note(&entry, &looping, &observed, &[], now));
    observed.etcd.health = Probe::Seen(());
    assert!(fallback.note(&entry, &looping, &observed, &[], now));
}

#[test]
fn a_restart_begins_the_wait_anew() {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let entry = ledger.get(1).unwrap();
    let mut fallback = on(&ledger, IMAGE);
    let begun = Instant::now();
    for (seconds, restarts, left) in [(0, 0, 180), (100, 0, 80), (110, 1, 180), (200, 1, 90)] {
        let now = begun + Duration::from_secs(seconds);
        let (observed, stages) = well(restarts);
        fallback.note(&entry, &[], &observed, &stages, now);
        assert_eq!(fallback.pause(now), Some(Duration::from_secs(left)));
    }
}
