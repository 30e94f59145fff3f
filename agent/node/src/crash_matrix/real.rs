//! Crash matrix tests that need real programs: the unit actions on systemd, and the actions that
//! send requests to an API server. Run them with `just adapters`.

use machine_plan::formats::os_version::OsVersion;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::objects_digest;
use machine_plan::reconcile::observed::{ObservedNode, ObservedState};
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;
use machine_plan::render::DNS_NOT_READY_TAINT;
use serde_json::json;

use super::{assert_tested_cells, disk, kind, machine, scenarios, trials};
use crate::durable::steps;
use crate::files;
use crate::host::systemd::tests::bench::Bench;
use crate::kube::drain;
use crate::kube::{PatchType, node_path};
use crate::testing::Scratch;
use crate::testing::control_plane::{ControlPlane, stdout_of};

const NODE: &str = "cp1";

fn on_systemd(scenario: scenarios::Scenario) {
    machine::run_isolated(Bench::real, async move |bench| {
        assert_tested_cells(scenario.kind, trials::run(&scenario, &bench).await);
    });
}

#[test]
fn restart_unit_action_survives_a_crash_at_any_step_on_real_systemd() {
    on_systemd(scenarios::restart_unit());
}

#[test]
fn reload_unit_action_survives_a_crash_at_any_step_on_real_systemd() {
    on_systemd(scenarios::reload_unit());
}

#[test]
fn start_unit_action_survives_a_crash_at_any_step_on_real_systemd() {
    on_systemd(scenarios::start_unit());
}

#[test]
fn stop_unit_action_survives_a_crash_at_any_step_on_real_systemd() {
    on_systemd(scenarios::stop_unit());
}

fn planned(cluster: &ControlPlane, stage: Stage, observed: &ObservedState) -> Vec<Action> {
    match plan_single_stage(stage, &cluster.desired, observed, 0).unwrap() {
        Verdict::Act { actions } => actions,
        Verdict::Settled => Vec::new(),
        other => panic!("{other:?}"),
    }
}

/// Returns the kind, name and resource version of every desired object, one per line.
fn resource_versions(cluster: &ControlPlane) -> String {
    let list =
        json!({ "apiVersion": "v1", "kind": "List", "items": cluster.desired.objects.wanted });
    let only = "jsonpath={range .items[*]}{.kind} {.metadata.name} {.metadata.resourceVersion}{\"\\n\"}{end}";
    stdout_of(cluster.kubectl(&["get", "-f", "-", "-o", only], &list.to_string()))
}

#[tokio::test]
async fn apply_objects_survives_a_crash_at_any_step() {
    let cluster = ControlPlane::start().await;
    let objects = &cluster.desired.objects.wanted;
    let digest = objects_digest(objects);
    let observed_with = |marker| {
        let mut observed = ObservedState::default();
        observed.kube.applied = marker;
        observed
    };
    let plan_with = |marker| planned(&cluster, Stage::Cluster, &observed_with(marker));
    let all = plan_with(None);
    assert!(matches!(&all[..], [Action::ApplyObjects { .. }]));
    // The agent is killed before the first object, or between any two objects.
    for count in 0..objects.len() {
        let some = &objects[..count];
        cluster
            .kube
            .server_side_apply_objects(
                &cluster.access,
                some,
                &cluster.desired.objects.cluster_owned,
                Some(OsVersion::default()),
            )
            .await
            .unwrap();
        assert_eq!(plan_with(None), all);
    }
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    let done = resource_versions(&cluster);
    assert_eq!(done.lines().count(), objects.len());
    // The agent is killed after the last object, at any step of writing the applied marker. Either
    // the marker is complete, or all objects are applied again, which changes nothing. A power cut
    // removes the marker.
    let scratch = Scratch::new();
    let path = scratch.path().join("machined/applied");
    files::write_per_boot_note(&scratch.path().join("other"), "there").unwrap();
    let before = disk::read(&[scratch.path()]);
    steps::record(usize::MAX);
    files::write_per_boot_note(&path, &digest).unwrap();
    let recorded = steps::recorded();
    for count in 0..=recorded.len() {
        let left = disk::after_kill(&before, &recorded[..count]);
        disk::restore(&[scratch.path()], &left);
        match files::read_per_boot_note(&path) {
            None => assert_eq!(plan_with(None), all),
            marker => assert_eq!(plan_with(marker), []),
        }
    }
    assert_eq!(files::read_per_boot_note(&path).as_ref(), Some(&digest));
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    assert_eq!(resource_versions(&cluster), done);
    assert_tested_cells("ApplyObjects", [true; 6]);
}

async fn node(cluster: &ControlPlane) -> ObservedNode {
    match cluster.kube.observe_node(&cluster.access, NODE).await {
        Probe::Seen(node) => node,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn node_mark_uncordon_pod_cidr_and_untaint_actions_are_idempotent() {
    let cluster = ControlPlane::start().await;
    let (kube, access) = (&cluster.kube, &cluster.access);
    let client = kube.client(access).unwrap();
    let first = json!([{ "key": DNS_NOT_READY_TAINT, "effect": "NoSchedule" }]);
    let manifest = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": NODE },
        "spec": { "taints": first },
    });
    stdout_of(cluster.kubectl(&["create", "-f", "-"], &manifest.to_string()));
    let cordoned = json!({
        "metadata": { "annotations": { "machined/cordoned-in-run": "another" } },
        "spec": { "unschedulable": true },
    });
    let path = node_path(NODE);
    client
        .patch(&path, PatchType::Merge, &cordoned)
        .await
        .unwrap();

    let plan = async |stage| {
        let mut observed = ObservedState::default();
        observed.kube.node = Probe::Seen(node(&cluster).await);
        observed.kube.peers = Probe::Seen([].into());
        observed.orders.bootstrap_ordered = stage != Stage::Cluster;
        observed.kube.applied = Some(objects_digest(&cluster.desired.objects.wanted));
        planned(&cluster, stage, &observed)
    };
    for (stage, name) in [
        (Stage::Node, "MarkNode"),
        (Stage::Node, "UncordonNode"),
        (Stage::Network, "AssignPodCidrs"),
        (Stage::Cluster, "UntaintNode"),
    ] {
        let find = |actions: Vec<Action>| actions.into_iter().find(|action| kind(action) == name);
        let action = find(plan(stage).await).unwrap();
        // Before the action, the same action is planned again. After the action, it is no longer
        // planned, and repeating it changes nothing.
        assert_eq!(find(plan(stage).await), Some(action.clone()));
        let mut after = Vec::new();
        for _ in 0..2 {
            match &action {
                Action::MarkNode { name, change } => {
                    kube.update_node(access, name, change).await.unwrap();
                }
                Action::UntaintNode { name, key } => kube.untaint(access, name, key).await.unwrap(),
                Action::AssignPodCidrs { name, cidrs } => {
                    kube.assign_pod_cidrs(access, name.as_str(), cidrs.as_slice(), NODE)
                        .await
                        .unwrap();
                }
                _ => drain::uncordon(kube.client(access), NODE).await.unwrap(),
            }
            assert_eq!(find(plan(stage).await), None);
            after.push(node(&cluster).await);
        }
        assert_eq!(after[0], after[1]);
        assert_tested_cells(name, [true, false, true, false, false, false]);
    }
    let schedulable = ["get", "node", NODE, "-o", "jsonpath={.spec.unschedulable}"];
    assert_eq!(stdout_of(cluster.kubectl(&schedulable, "")), "");
}
