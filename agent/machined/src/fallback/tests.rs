use std::collections::BTreeMap;
use std::sync::Arc;

use machine_node::ledger::ConfigSubmission;
use machine_node::testing::Scratch;
use machine_node::testing::cluster::{cluster, enrolled};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::{ObservedNode, ObservedUnit};
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::verdict::Verdict;
use sha2::Digest;

use super::*;

/// A component that stays up for this long has accepted its settings.
const STABLE_UPTIME: Duration = Duration::from_secs(180);

const IMAGE: &str = "v1.37.3";

/// Accepts a new generation of the control plane config, with the kubelet's `maxPods` set to
/// `pods`.
fn accept(ledger: &Ledger, pods: u32) -> Arc<ConfigEntry> {
    let snippet = format!("machine:\n  kubelet: {{extraConfig: {{maxPods: {pods}}}}}\n");
    let text = cluster().control_plane.replacen("machine:\n", &snippet, 1);
    accept_text(ledger, text)
}

fn accept_text(ledger: &Ledger, text: String) -> Arc<ConfigEntry> {
    let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
    let number = ledger.store_config(ConfigSubmission::new(text, bundle, "tester".to_owned()));
    ledger
        .generation_or_newest_if_zero(number.unwrap())
        .unwrap()
}

/// Returns a machine that was enrolled during the current boot.
fn machine() -> (Scratch, Arc<Ledger>, CrashingSettingsFallback) {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let fallback = fallback_on_image(&ledger, IMAGE);
    (scratch, ledger, fallback)
}

fn fallback_on_image(ledger: &Arc<Ledger>, image: &str) -> CrashingSettingsFallback {
    CrashingSettingsFallback::new(Arc::clone(ledger), Some(image.parse().unwrap()))
}

fn max_pods(fallback: &CrashingSettingsFallback, entry: &ConfigEntry) -> Option<u64> {
    let config = fallback.config_with_fallback_settings(entry);
    config.kubelet().extra_config.get("maxPods")?.as_u64()
}

/// Returns the observation of a kubelet with the given restart count whose node is Ready.
fn healthy_kubelet(restarts: u32) -> (ObservedState, [Stage; 1]) {
    let node = ObservedNode {
        ready: true,
        ..ObservedNode::default()
    };
    let unit = ObservedUnit {
        restarts,
        ..ObservedUnit::default()
    };
    let mut observed = ObservedState::default();
    observed.kube.node = Probe::Seen(node);
    observed.host.units = BTreeMap::from([("kubelet.service".to_owned(), Probe::Seen(unit))]);
    (observed, [Stage::Kubelet])
}

impl CrashingSettingsFallback {
    /// Runs a reconcile pass in which the `settled` stages are settled. Returns whether the
    /// effective config has changed.
    fn run_pass(
        &mut self,
        entry: &ConfigEntry,
        loops: &[CrashingComponent],
        observed: &ObservedState,
        settled: &[Stage],
        now: Instant,
    ) -> bool {
        let stages = settled.iter().map(|stage| (*stage, Verdict::Settled));
        let plan = ReconcilePlan {
            stages: stages.collect(),
        };
        let settings = self.observe_extra_settings(entry, loops, now);
        let (history, _) = advance_settings_trials(&settings, observed, &plan);
        self.ledger.store_extra_settings_history(&history);
        let observed = ObservedState {
            extra_settings: Some(settings),
            ..observed.clone()
        };
        self.finish_pass(&observed, &plan)
    }
}

fn run_until_stable(fallback: &mut CrashingSettingsFallback, entry: &ConfigEntry) {
    let started = Instant::now();
    for seconds in [0, STABLE_UPTIME.as_secs()] {
        let (observed, stages) = healthy_kubelet(0);
        let now = started + Duration::from_secs(seconds);
        assert!(!fallback.run_pass(entry, &[], &observed, &stages, now));
    }
}

/// Simulates a kubelet crash loop, and returns whether the kubelet gets different settings as a
/// result.
fn crash_causes_fallback(fallback: &mut CrashingSettingsFallback, entry: &ConfigEntry) -> bool {
    let looping = CrashingComponent {
        name: "kubelet.service".to_owned(),
        restarts: 3,
        last_exit: None,
        log: vec!["must not be negative".to_owned()],
    };
    let (observed, stages) = healthy_kubelet(3);
    fallback.run_pass(entry, &[looping], &observed, &stages[..], Instant::now())
}

#[test]
fn kubelet_settings_are_not_blamed_while_containerd_is_down() {
    let (_scratch, ledger, mut fallback) = machine();
    let text = cluster().control_plane.replacen(
        "machine:\n",
        "machine:\n  kubelet: {extraConfig: {maxPods: 50}}\n  containerd: {extraConfig: \
         {oom_score: -1}}\n",
        1,
    );
    let entry = accept_text(&ledger, text);
    let looping = |name: &str| CrashingComponent {
        name: format!("{name}.service"),
        restarts: 3,
        last_exit: None,
        log: Vec::new(),
    };
    let (mut observed, stages) = healthy_kubelet(3);
    let activating = ObservedUnit {
        active_state: "activating".to_owned(),
        ..ObservedUnit::default()
    };
    let containerd = "containerd.service".to_owned();
    observed
        .host
        .units
        .insert(containerd, Probe::Seen(activating));
    assert!(!fallback.run_pass(
        &entry,
        &[looping("kubelet")],
        &observed,
        &stages,
        Instant::now()
    ));
    let both = [looping("kubelet"), looping("containerd")];
    assert!(fallback.run_pass(&entry, &both, &observed, &stages, Instant::now()));
    assert_eq!(
        fallback.components_in_fallback(2),
        [(ComponentKind::Containerd, None)]
    );
    let config = fallback.config_with_fallback_settings(&entry);
    assert!(config.containerd().extra_config.is_empty());
    assert_eq!(max_pods(&fallback, &entry), Some(50));
}

#[test]
fn component_crashing_on_new_settings_falls_back_to_previous_settings() {
    let (scratch, ledger, mut fallback) = machine();
    let first = accept(&ledger, 50);
    run_until_stable(&mut fallback, &first);
    assert_eq!(
        fallback.time_until_settings_trial_ends(Instant::now()),
        None,
        "no settings are still being evaluated"
    );

    let second = accept(&ledger, 60);
    assert_eq!(max_pods(&fallback, &second), Some(60));
    assert!(crash_causes_fallback(&mut fallback, &second));
    assert_eq!(max_pods(&fallback, &second), Some(50));
    let conditions = fallback.conditions_for_fallbacks(&second);
    assert_eq!(
        (conditions.len(), conditions[0].kind),
        (1, ConditionKind::SettingsRefused)
    );
    assert_eq!(conditions[0].log, ["must not be negative"]);
    let snippet = "generation 3, so the agent configures the component with the extra settings of generation 2";
    assert!(
        conditions[0].message.ends_with(snippet),
        "{}",
        conditions[0].message
    );

    // The fallback survives a reboot, so the kubelet does not have to crash again.
    let ledger = machine_node::testing::cluster::ledger(scratch.path());
    let mut fallback = fallback_on_image(&ledger, IMAGE);
    assert_eq!(max_pods(&fallback, &second), Some(50));
    // Running with the old settings does not clear the record of the rejected settings.
    run_until_stable(&mut fallback, &second);
    assert_eq!(
        fallback.components_in_fallback(3),
        [(ComponentKind::Kubelet, Some(2))]
    );
    // The next applied config is always tried.
    let third = accept(&ledger, 60);
    assert_eq!(max_pods(&fallback, &third), Some(60));
    assert_eq!(fallback.conditions_for_fallbacks(&third), []);
}

#[test]
fn crash_without_known_good_settings_drops_the_extra_settings() {
    let (_scratch, ledger, mut fallback) = machine();
    let entry = accept(&ledger, 50);
    assert!(crash_causes_fallback(&mut fallback, &entry));
    assert_eq!(max_pods(&fallback, &entry), None);
    let message = &fallback.conditions_for_fallbacks(&entry)[0].message;
    assert!(
        message.ends_with("configures the component without extra settings"),
        "{message}"
    );
}

#[test]
fn crash_drops_known_good_kubelet_settings_only_after_an_image_change() {
    let (_scratch, ledger, mut fallback) = machine();
    let entry = accept(&ledger, 50);
    run_until_stable(&mut fallback, &entry);
    assert!(
        !crash_causes_fallback(&mut fallback, &entry),
        "the crash has a cause other than the settings"
    );
    assert_eq!(max_pods(&fallback, &entry), Some(50));

    let mut later = fallback_on_image(&ledger, "v1.36.8");
    assert!(crash_causes_fallback(&mut later, &entry));
    assert_eq!(max_pods(&later, &entry), None);
}

#[test]
fn new_image_keeps_the_fallback_settings_and_drops_them_if_the_kubelet_crashes() {
    let (_scratch, ledger, mut fallback) = machine();
    run_until_stable(&mut fallback, &accept(&ledger, 50));
    let entry = accept(&ledger, 60);
    assert!(crash_causes_fallback(&mut fallback, &entry));

    let mut later = fallback_on_image(&ledger, "v1.36.8");
    assert_eq!(max_pods(&later, &entry), Some(50));
    // The kubelet of the new image rejects the fallback settings too.
    assert!(crash_causes_fallback(&mut later, &entry));
    assert_eq!(max_pods(&later, &entry), None);
    assert!(
        !crash_causes_fallback(&mut later, &entry),
        "there are no more settings to drop"
    );
}

#[test]
fn earlier_crashes_do_not_count_against_the_fallback_settings() {
    let (_scratch, ledger, mut fallback) = machine();
    run_until_stable(&mut fallback, &accept(&ledger, 50));
    // A new config becomes active together with a new image, which rejects both the new and the old
    // settings.
    let entry = accept(&ledger, 60);
    let mut later = fallback_on_image(&ledger, "v1.36.8");
    assert!(crash_causes_fallback(&mut later, &entry));
    for _ in 0..3 {
        assert!(
            !crash_causes_fallback(&mut later, &entry),
            "these crashes predate the fallback"
        );
        assert_eq!(max_pods(&later, &entry), Some(50));
    }
    run_until_stable(&mut later, &entry);
    assert!(crash_causes_fallback(&mut later, &entry));
    assert_eq!(max_pods(&later, &entry), None);
}

#[test]
fn api_server_never_drops_its_imported_settings_during_a_takeover() {
    let (_scratch, _ledger, fallback) = machine();
    let takeover = r#"takeover: {etcdVersion: "3.6", machines: [{name: old1, address: 192.0.2.11, role: controlplane}]}"#;
    for (section, is_kept) in [(takeover, true), ("", false)] {
        let (_, secrets) = cluster().control_plane.rsplit_once("\n---\n").unwrap();
        let text = format!(
            "apiVersion: machined/v1
kind: MachineConfig
machine: {{role: controlplane, hostname: cp1}}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.36
  networkAddon: none
  apiServer: {{extraArgs: {{api-audiences: old}}}}
  {section}
---
{secrets}"
        );
        let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
        let config = bundle.config;
        let used = fallback.with_fallback_settings(config.clone(), ComponentKind::ApiServer, 1);
        assert_eq!(used == config, is_kept);
    }
}

#[test]
fn crash_without_extra_settings_causes_no_fallback() {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let entry = ledger.generation_or_newest_if_zero(1).unwrap();
    let mut fallback = fallback_on_image(&ledger, IMAGE);
    assert!(!crash_causes_fallback(&mut fallback, &entry));
    assert_eq!(fallback.conditions_for_fallbacks(&entry), []);
}

#[test]
fn settings_from_an_earlier_boot_count_as_good_if_no_record_exists() {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let entry = accept(&ledger, 50);
    let of_this_boot = fallback_on_image(&ledger, IMAGE);
    assert!(
        !of_this_boot.settings_have_worked(ComponentKind::Kubelet, 2),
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
    machine_node::durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
    let ledger = machine_node::testing::cluster::ledger(scratch.path());
    let mut fallback = fallback_on_image(&ledger, IMAGE);
    assert!(fallback.settings_have_worked(ComponentKind::Kubelet, 2));
    assert!(!crash_causes_fallback(&mut fallback, &entry));
}

#[test]
fn api_server_settings_are_not_blamed_while_etcd_is_down() {
    let (_scratch, ledger, mut fallback) = machine();
    let args = "cluster:\n  apiServer: {extraArgs: [{name: v, value: \"2\"}]}\n";
    let text = cluster().control_plane.replacen("cluster:\n", args, 1);
    let entry = accept_text(&ledger, text);
    let looping = [CrashingComponent {
        name: "kube-apiserver".to_owned(),
        restarts: 3,
        last_exit: None,
        log: Vec::new(),
    }];
    let mut observed = ObservedState::default();
    let now = Instant::now();
    assert!(!fallback.run_pass(&entry, &looping, &observed, &[], now));
    observed.etcd.health = Probe::Seen(());
    assert!(fallback.run_pass(&entry, &looping, &observed, &[], now));
}

#[test]
fn kubelet_restart_resets_the_settings_trial_countdown() {
    let scratch = Scratch::new();
    let ledger = enrolled(scratch.path(), &cluster().control_plane);
    let entry = ledger.generation_or_newest_if_zero(1).unwrap();
    let mut fallback = fallback_on_image(&ledger, IMAGE);
    let started = Instant::now();
    for (seconds, restarts, left) in [(0, 0, 180), (100, 0, 80), (110, 1, 180), (200, 1, 90)] {
        let now = started + Duration::from_secs(seconds);
        let (observed, stages) = healthy_kubelet(restarts);
        fallback.run_pass(&entry, &[], &observed, &stages, now);
        assert_eq!(
            fallback.time_until_settings_trial_ends(now),
            Some(Duration::from_secs(left))
        );
    }
}

#[test]
fn crashing_settings_are_reverted_even_if_the_ledger_cannot_be_written() {
    let (scratch, ledger, mut fallback) = machine();
    let entry = accept(&ledger, 50);
    let directory = scratch.path().join("ledger");
    std::fs::remove_dir_all(&directory).unwrap();
    machine_node::durable::write_atomically(&directory, b"not a directory", 0o600).unwrap();
    assert!(crash_causes_fallback(&mut fallback, &entry));
    assert_eq!(max_pods(&fallback, &entry), None);
    assert!(ledger.recheck_write_failure().is_some());
}
