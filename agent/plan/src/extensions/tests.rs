//! Tests the decisions about extensions.

use std::time::Duration;

use serde_json::json;

use super::*;
use crate::formats::os_version::OsVersion;
use crate::health::snapshot::GatewayAndPeerReachability;
use crate::health::snapshot::HealthSnapshot;
use crate::health::trial_rules::TrialResult;
use crate::upgrade::boot_entries::{BootEntry, BootTarget};
use crate::upgrade::trial::{AGENT_UNIT, HealthSample, TrialProgress, health_check_for_trial_boot};

const OLD: &str = "0000000000000001";
const NEW: &str = "0000000000000002";

fn version(text: &str) -> OsVersion {
    text.parse().unwrap()
}

/// Returns a build whose ID repeats the digit of its time of receipt.
fn build(name: &str, level: &str, received: u8) -> StoredExtension {
    StoredExtension {
        id: format!("{received:x}").repeat(64),
        name: name.to_owned(),
        level: level.to_owned(),
        received_ms: received.into(),
        ..StoredExtension::default()
    }
}

fn set(builds: &[(&str, u8)]) -> ExtensionSet {
    builds
        .iter()
        .map(|(name, id)| (name, format!("{id:x}").repeat(64)))
        .collect()
}

fn report(set: &ExtensionSet) -> ActivationReport {
    ActivationReport {
        set: set.clone(),
        is_finished: true,
        merged: set
            .0
            .keys()
            .map(|name| (name.clone(), ActivatedExtension::default()))
            .collect(),
        ..ActivationReport::default()
    }
}

/// Returns a machine that runs version 1.0.0 with build 1 of zfs.
fn running() -> ExtensionState {
    let (names, set) = (vec!["zfs".to_owned()], set(&[("zfs", 1)]));
    ExtensionState {
        has_store: true,
        version: version("1.0.0"),
        level: OLD.to_owned(),
        wanted: names.clone(),
        wanted_at_boot: names,
        stored: vec![build("zfs", OLD, 1)],
        report: Some(report(&set)),
        working_sets: [(
            version("1.0.0"),
            WorkingSet {
                level: OLD.to_owned(),
                set,
            },
        )]
        .into(),
        boot: "this".to_owned(),
        ..ExtensionState::default()
    }
}

fn ids(builds: Vec<&StoredExtension>) -> String {
    builds.iter().map(|build| &build.id[..1]).collect()
}

#[test]
fn upgrade_and_rollback_need_a_build_for_their_level_until_the_name_is_removed() {
    let mut state = running();
    for level in [NEW, ""] {
        assert_eq!(state.set_for_upgrade(level).unwrap_err().names, ["zfs"]);
        assert_eq!(
            state
                .set_for_rollback(version("0.9.0"), level)
                .unwrap_err()
                .names,
            ["zfs"]
        );
    }
    state.stored.push(build("zfs", NEW, 2));
    assert_eq!(state.set_for_upgrade(NEW), Ok(set(&[("zfs", 2)])));
    state.wanted.clear();
    assert_eq!(state.set_for_upgrade(""), Ok(set(&[])));
}

#[test]
fn build_changes_only_on_request_and_a_rollback_restores_the_earlier_one() {
    let mut state = running();
    state.stored.push(build("zfs", OLD, 2));
    assert_eq!(
        state.pending_set(),
        None,
        "a control plane keeps builds that it does not use"
    );
    state.stored[1].requested_ms = Some(2);
    assert_eq!(state.pending_set(), Some(set(&[("zfs", 2)])));
    assert_eq!(
        state.describe_pending_change().unwrap(),
        "machine.extensions: machinectl reboot will update zfs"
    );
    assert_eq!(
        state.default_set(),
        set(&[("zfs", 1)]),
        "a power cut must not skip the trial"
    );
    assert_eq!(
        state.set_for_rollback(version("1.0.0"), OLD),
        Ok(set(&[("zfs", 1)]))
    );
}

#[test]
fn failed_set_is_not_tried_again_until_it_changes() {
    let mut state = running();
    state.wanted.push("bad".to_owned());
    state.stored.push(build("bad", OLD, 2));
    let set = state.pending_set().unwrap();
    state.trial = Some(ExtensionTrial {
        set,
        entry: Some(2),
        boot: "this".to_owned(),
        ..ExtensionTrial::default()
    });
    assert_eq!(state.refusal(), None, "the machine has not rebooted yet");
    state.boot = "after the crashes".to_owned();
    assert!(state.refusal().unwrap().contains("crashed or hung"));
    assert_eq!(state.pending_set(), None);
    state.stored.push(build("bad", OLD, 3));
    assert_eq!(
        (state.refusal(), state.pending_set().is_some()),
        (None, true)
    );
}

#[test]
fn set_that_keeps_crashing_is_left_out_even_without_a_boot_entry_to_roll_back_to() {
    let (bad, mut last) = (set(&[("bad", 1)]), None);
    for _ in 0..3 {
        last = Some(ActivationAttempts::next(last, &bad, false).unwrap());
    }
    assert!(
        ActivationAttempts::next(last.clone(), &bad, false)
            .unwrap_err()
            .contains("in 3 boots")
    );
    assert_eq!(
        ActivationAttempts::next(last, &set(&[("bad", 2)]), false)
            .unwrap()
            .count,
        1
    );
}

#[test]
fn new_machine_is_tainted_until_its_files_arrive_and_then_merges_them() {
    let mut state = ExtensionState {
        stored: Vec::new(),
        report: None,
        working_sets: [].into(),
        ..running()
    };
    assert_eq!(
        (state.facts().is_incomplete, state.default_set()),
        (true, set(&[]))
    );
    let offered = [
        build("zfs", OLD, 1),
        build("zfs", OLD, 2),
        build("zfs", NEW, 3),
        build("lvm", OLD, 4),
    ];
    assert_eq!(ids(state.builds_to_fetch(&offered, "", false)), "2");
    assert_eq!(ids(state.builds_to_fetch(&offered, "", true)), "234");
    state.stored.push(offered[1].clone());
    assert_eq!(state.default_set(), set(&[("zfs", 2)]));
    state.report = Some(report(&state.default_set()));
    assert!(!state.facts().is_incomplete);
}

#[test]
fn name_added_to_a_running_machine_neither_taints_it_nor_merges_before_a_reboot() {
    let mut state = ExtensionState {
        wanted_at_boot: Vec::new(),
        report: None,
        working_sets: [].into(),
        ..running()
    };
    assert_eq!(
        (state.facts().is_incomplete, state.default_set()),
        (false, set(&[]))
    );
    state.stored.clear();
    assert_eq!(
        (state.facts().is_incomplete, state.missing_names()),
        (false, vec!["zfs".to_owned()])
    );
}

#[test]
fn running_extension_that_is_missing_from_the_store_is_fetched_again() {
    let mut state = running();
    state.stored = vec![build("zfs", OLD, 2)];
    assert_eq!(
        ids(state.builds_to_fetch(&[build("zfs", OLD, 1)], "", false)),
        "1"
    );
}

#[test]
fn only_builds_that_no_boot_and_no_other_machine_needs_are_deleted() {
    let mut state = running();
    state.stored.extend([
        build("zfs", OLD, 2),
        build("zfs", OLD, 3),
        build("zfs", NEW, 4),
    ]);
    state
        .stored
        .extend((5..=9).map(|n| build("zfs", &format!("level {n}"), n)));
    assert_eq!(ids(state.unused_builds(NEW, false)), "25678");
    assert_eq!(ids(state.unused_builds(NEW, true)), "25");
    // A control plane does not fetch again what it would delete.
    let offered = state.stored.clone();
    state
        .stored
        .retain(|build| ![2, 5].contains(&build.received_ms));
    assert_eq!(ids(state.builds_to_fetch(&offered, NEW, true)), "");
}

#[test]
fn extensions_must_leave_room_above_kubelets_eviction_threshold() {
    let (total, size) = (20 << 30, 300 << 20);
    assert!(insufficient_space_for_extension(size, (2 << 30) + size - 1, total).is_some());
    assert!(insufficient_space_for_extension(size, 400 << 20, total).is_some());
    assert_eq!(insufficient_space_for_extension(size, 1 << 30, total), None);
    assert_eq!(insufficient_space_for_extension(size, 3 << 30, total), None);
    assert!(insufficient_space_for_extension(u64::MAX, total, total).is_some());
}

fn entry(extensions: Option<ExtensionSet>) -> BootEntry {
    let (image, version) = ("EFI/machined/2.efi".to_owned(), Some(version("2.0.0")));
    let target = BootTarget {
        image,
        version,
        arguments: None,
        extensions,
    };
    BootEntry::new_trial_entry(&[], target, GatewayAndPeerReachability::default())
}

/// Returns the result of an upgrade's trial boot, given the extensions' health before and after it.
fn trial_result(before: &ExtensionHealth, after: ExtensionHealth) -> TrialResult {
    let units = [AGENT_UNIT.to_owned()].into();
    let snapshot = HealthSnapshot {
        units,
        healthy: Some([crate::upgrade::trial::MACHINE_API_CHECK_NAME.to_owned()].into()),
        extensions: before.passing.clone(),
        ..HealthSnapshot::default()
    };
    let mut check =
        health_check_for_trial_boot(&entry(Some(set(&[("gpu", 1)]))), snapshot.clone(), true);
    let sample = HealthSample {
        snapshot,
        extensions: after,
        ..HealthSample::default()
    };
    let mut results =
        (0..10_000).map(|second| check.evaluate_sample(&sample, Duration::from_secs(second)));
    results
        .find_map(|progress| match progress {
            TrialProgress::Done(result) => Some(result),
            TrialProgress::Waiting(_) => None,
        })
        .unwrap()
}

#[test]
fn trial_fails_if_a_driver_that_worked_is_dead_but_not_if_the_hardware_was_always_absent() {
    let checks = [
        ExtensionCheck::Module("i915"),
        ExtensionCheck::Unit("gpu.service"),
        ExtensionCheck::Command("render"),
        ExtensionCheck::Device("0000:00:02.0"),
    ];
    let health = |broken: Option<ExtensionCheck<'_>>| {
        let mut health = ExtensionHealth {
            report: Some(report(&set(&[("gpu", 1)]))),
            ..ExtensionHealth::default()
        };
        for check in checks {
            // A device without a driver is not listed at all.
            if broken != Some(check) || !matches!(check, ExtensionCheck::Device(_)) {
                health.record("gpu", check, broken != Some(check), None);
            }
        }
        health
    };
    assert_eq!(
        trial_result(&health(None), health(None)),
        TrialResult::Healthy
    );
    for check in checks {
        let result = trial_result(&health(None), health(Some(check)));
        assert!(
            matches!(&result, TrialResult::Unhealthy(why) if why.starts_with("extension gpu: ")),
            "{check:?}: {result:?}"
        );
        assert_eq!(
            trial_result(&health(Some(check)), health(Some(check))),
            TrialResult::Healthy,
            "{check:?}"
        );
    }
    let mut unmerged = health(None);
    unmerged.report.as_mut().unwrap().merged.clear();
    assert!(matches!(
        trial_result(&ExtensionHealth::default(), unmerged),
        TrialResult::Unhealthy(_)
    ));
}

#[test]
fn checks_of_extensions_are_stored_where_older_agents_ignore_them() {
    let stored = |extensions| {
        serde_json::to_value(HealthSnapshot {
            extensions,
            ..HealthSnapshot::default()
        })
        .unwrap()
    };
    let mut with_checks = stored(["zfs unit zfs-mount.service".to_owned()].into());
    with_checks
        .as_object_mut()
        .unwrap()
        .remove("extensions")
        .unwrap();
    assert_eq!(with_checks, stored([].into()));
}

#[test]
fn control_plane_keeps_as_many_releases_of_two_architectures_as_of_one() {
    let mut state = running();
    state.stored.extend((2..=13).map(|n| StoredExtension {
        is_foreign: n % 2 == 0,
        ..build("zfs", &format!("level {n}"), n)
    }));
    let unused = state.unused_builds("", true).into_iter();
    let unused: Vec<_> = unused.map(|build| build.level.as_str()).collect();
    assert_eq!(unused, ["level 2", "level 3"]);
    let native = serde_json::to_string(&build("zfs", OLD, 1)).unwrap();
    assert!(!native.contains("isForeign"), "{native}");
}

fn manifest(name: &str) -> serde_json::Value {
    json!({
        "format": 1, "product": "machined-extension", "architecture": "x86-64", "name": name, "version": "1", "level": OLD,
        "image": { "bytes": 8192, "sha256": "a".repeat(64), "hashOffset": 4096, "rootHash": "b".repeat(64) },
        "files": { "usr/lib/shared.so": "1" }, "aLaterField": true,
    })
}

fn parse(manifest: &serde_json::Value) -> Result<ExtensionManifest, String> {
    ExtensionManifest::parse(manifest.to_string().as_bytes()).map_err(|error| error.to_string())
}

#[test]
fn manifest_with_a_value_that_could_escape_its_path_or_command_is_refused() {
    for (field, value, expected) in [
        ("name", json!("../x"), "field name"),
        ("version", json!("1 2"), "field version"),
        ("level", json!(""), "field level"),
        ("modules", json!(["--force"]), "field modules"),
        ("units", json!(["a.service\nExecStart=x"]), "field units"),
        ("checks", json!({ "a": [] }), "field checks"),
        (
            "runtimeHandlers",
            json!({ "runc": { "runtimeType": "x" } }),
            "field runtimeHandlers",
        ),
        (
            "architecture",
            json!("riscv64"),
            "expected `x86-64` or `arm64`",
        ),
        ("format", json!(2), "use a newer release"),
        ("product", json!("machined"), "not an extension"),
        (
            "padding",
            json!("x".repeat(MAX_MANIFEST_BYTES)),
            "larger than 1 MiB",
        ),
    ] {
        let mut changed = manifest("zfs");
        changed[field] = value;
        let error = parse(&changed).unwrap_err();
        assert!(error.contains(expected), "{field}: {error}");
    }
}

#[test]
fn conflicting_files_and_modules_that_secure_boot_would_refuse_are_incompatible() {
    let mut pair = ["a", "b"].map(|name| parse(&manifest(name)).unwrap());
    assert_eq!(describe_incompatibility(&pair, Some(&[])), None);
    pair[1].module_signer = Some("company".to_owned());
    assert_eq!(describe_incompatibility(&pair, None), None);
    assert_eq!(
        describe_incompatibility(&pair, Some(&["company".to_owned()])),
        None
    );
    assert!(
        describe_incompatibility(&pair, Some(&["vendor".to_owned()]))
            .unwrap()
            .contains("Secure Boot")
    );
    pair[1]
        .files
        .insert("usr/lib/shared.so".to_owned(), "2".to_owned());
    assert!(
        describe_incompatibility(&pair, None)
            .unwrap()
            .contains("different versions of /usr/lib/shared.so")
    );
}
