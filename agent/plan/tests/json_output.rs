//! Tests that the output of `plan -o json` keeps its format, because other programs depend on it.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::collections::BTreeMap;

use machine_plan::etcd::backup::{BackupRun, BackupRunResult, LatestBackupRuns, ObservedBackups};
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::ObservedState;
use machine_plan::render::NodePatch;
use serde_json::json;

#[test]
fn node_change_serializes_as_pairs_to_set_and_keys_to_remove() {
    let of = |pairs: &[(&str, Option<&str>)]| -> BTreeMap<String, Option<String>> {
        let owned =
            |(key, value): &(&str, Option<&str>)| ((*key).to_owned(), value.map(str::to_owned));
        pairs.iter().map(owned).collect()
    };
    let change = NodePatch {
        labels: of(&[("disk", Some("fast")), ("old", None)]),
        annotations: of(&[("note", Some("")), ("gone", None)]),
        taints: vec![("gpu".into(), "yes".into(), "NoSchedule".into())],
        untaint: vec![("rack".into(), "NoExecute".into())],
    };
    let action = Action::MarkNode {
        name: "cp1".to_owned(),
        change,
    };
    let shown = json!({
        "action": "mark-node",
        "name": "cp1",
        "labels": [["disk", "fast"]],
        "annotations": [["note", ""]],
        "taints": [["gpu", "yes", "NoSchedule"]],
        "unlabel": ["old"],
        "unannotate": ["gone"],
        "untaint": [["rack", "NoExecute"]],
    });
    assert_eq!(serde_json::to_value(action).unwrap(), shown);
}

#[test]
fn backup_json_has_snapshot_runs_upload_runs_and_the_latest_run() {
    let runs = |began, at| LatestBackupRuns {
        last: Some(BackupRun {
            uptime_at_start: began,
            ended: None,
        }),
        end: Some(BackupRunResult {
            at,
            ..BackupRunResult::default()
        }),
    };
    for (taking, sending, last) in [
        (runs(9, 1), runs(5, 2), (9, 1)),
        (runs(9, 1), runs(12, 2), (12, 2)),
        (runs(9, 1), LatestBackupRuns::default(), (9, 1)),
    ] {
        let seen = ObservedBackups {
            backup_runs: taking,
            upload_runs: sending,
            ..ObservedBackups::default()
        };
        let shown = serde_json::to_value(&seen).unwrap();
        assert_eq!(
            (&shown["run"]["began"], &shown["last_end"]["at"]),
            (&json!(last.0), &json!(last.1))
        );
        assert_eq!(shown["taking"]["last"]["began"], 9);
        assert_eq!(
            shown["sending"]["last"],
            serde_json::to_value(&seen.upload_runs.last).unwrap()
        );
    }
}

fn keys(shown: impl serde::Serialize) -> String {
    let shown = serde_json::to_value(shown).unwrap();
    let mut keys: Vec<_> = shown.as_object().unwrap().keys().cloned().collect();
    keys.sort();
    keys.join(" ")
}

#[test]
fn observed_state_serializes_as_flat_object_with_stable_keys() {
    let expected = "addresses alarms alarms_left api_server applied backups begun_elsewhere boot \
        bootstrap_done bootstrap_earlier bootstrap_ordered bootstrap_since defragmented endpoint \
        endpoint_silence etcd_astray etcd_data etcd_health etcd_listens etcd_order etcd_runs \
        etcd_told file_systems files going_down holds_virtual_ip hostname keeps_leadership \
        kubelet_certificate kubelet_gives_anew leads_though_slow leaves locked_secrets machine_order members \
        members_falter membership node node_ip on_trial peers proxy_left renewed restored retire \
        routes serving serving_told slow_writes static_pods turn units up";
    assert_eq!(keys(ObservedState::default()), expected);
}

#[test]
fn desired_state_serializes_as_flat_object_with_stable_keys() {
    let config = support::config(include_str!("golden/v1.33.12-controlplane/config.yaml"));
    let facts = support::facts(&config);
    let mut desired = DesiredState::new(&config, &support::secrets(), &facts, None, None);
    desired.etcd.backup_interval = Some(std::time::Duration::from_secs(60));
    desired.etcd.backup_sends = true;
    let expected = "api_server authorities backup_interval backup_sends control_planes controllers etcd \
        etcd_begun etcd_elsewhere etcd_machines etcd_peer_url etcd_unit firewall host hostname \
        kubelet leaves load_balancer names node_annotations node_labels node_taints node_untainted \
        role runtime virtual_ip";
    assert_eq!(keys(desired), expected);
}
