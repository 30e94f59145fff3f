//! Tests the admin's early access, and the startup taint that keeps workloads off a node until CoreDNS responds.

use super::super::plan_all_stages;
use super::super::tests::{DOCUMENT, NOW, desired_of, fresh, settle};
use super::DNS_WAIT;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::stage::Stage;
use crate::reconcile::verdict::Verdict;
use crate::render::DNS_NOT_READY_TAINT;
use crate::render::files::FileContent;

const SCHEDULABLE: &str = "cluster:\n  allowSchedulingOnControlPlanes: true\n";

fn desired_with(settings: &str) -> DesiredState {
    desired_of(&DOCUMENT.replacen("cluster:\n", settings, 1))
}

fn registers_with_dns_taint(desired: &DesiredState) -> bool {
    let flags = desired.files().find(|f| f.path.ends_with("flags.env"));
    let Some(FileContent::Plain(flags)) = flags.map(|file| &file.content) else {
        panic!("expected a plain-text kubelet flags file");
    };
    flags.contains(&format!("{DNS_NOT_READY_TAINT}:NoSchedule"))
}

#[test]
fn dns_taint_is_removed_when_coredns_responds_or_the_wait_times_out() {
    let desired = desired_with(SCHEDULABLE);
    assert!(registers_with_dns_taint(&desired));
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    let cluster_verdict = |dns: Probe<()>, waited: i64| {
        let mut observed = observed.clone();
        let Probe::Seen(node) = &mut observed.kube.node else {
            panic!("expected a registered node");
        };
        let taint = (DNS_NOT_READY_TAINT, "", "NoSchedule");
        let taint = (taint.0.to_owned(), taint.1.to_owned(), taint.2.to_owned());
        node.taints.push(taint);
        node.registered = NOW - waited;
        node.dns = dns;
        let plan = plan_all_stages(&desired, &observed, NOW);
        plan.verdict(Stage::Cluster).cloned().unwrap()
    };
    let name = desired.hostname.clone();
    let key = DNS_NOT_READY_TAINT.to_owned();
    let untaint = Verdict::from_actions(vec![Action::UntaintNode { name, key }]);
    assert_eq!(
        cluster_verdict(Probe::Absent, 5),
        Verdict::waiting(
            "waiting for CoreDNS to respond on this node before workloads are scheduled"
        )
    );
    assert_eq!(cluster_verdict(Probe::Seen(()), 5), untaint);
    // The taint is also removed if CoreDNS never responds or the clock has moved backward.
    for waited in [DNS_WAIT.as_secs().cast_signed(), -1] {
        assert_eq!(cluster_verdict(Probe::Absent, waited), untaint, "{waited}");
    }
}

#[test]
fn no_dns_taint_if_node_is_unschedulable_dns_or_cni_is_off_or_image_registry_is_custom() {
    for settings in [
        "cluster:\n",
        &format!("{SCHEDULABLE}  dns: {{enabled: false}}\n"),
        &format!("{SCHEDULABLE}  networkAddon: {{type: none}}\n"),
        &format!("{SCHEDULABLE}  image: registry.example/k8s\n"),
    ] {
        assert!(
            !registers_with_dns_taint(&desired_with(settings)),
            "{settings}"
        );
    }
}

#[test]
fn admin_binding_is_created_once_before_a_new_api_server_is_ready() {
    let desired = desired_of(DOCUMENT);
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    let verdict = |observed: &_, stage| {
        plan_all_stages(&desired, observed, NOW)
            .verdict(stage)
            .cloned()
            .unwrap()
    };
    let waiting = Verdict::waiting("the local API server is not ready: starting");
    observed.kube.api_server = Probe::Unreadable("starting".to_owned());
    observed.kube.applied = None;
    assert_eq!(verdict(&observed, Stage::Api), waiting, "after a reboot");

    observed.orders.bootstrap_ordered = true;
    let Verdict::Act { actions } = verdict(&observed, Stage::Api) else {
        panic!("expected an action");
    };
    let [
        Action::ApplyObjects {
            objects,
            create_only: true,
            digest,
            ..
        },
    ] = &actions[..]
    else {
        panic!("{actions:?}");
    };
    let names: Vec<_> = objects.iter().map(|one| &one["metadata"]["name"]).collect();
    assert_eq!(names, ["kubeadm:cluster-admins"]);
    observed.kube.applied = Some(digest.clone());
    assert_eq!(verdict(&observed, Stage::Api), waiting);

    observed.kube.api_server = Probe::Seen(());
    assert!(settle(&desired, &mut observed, 0).is_settled());
    assert_eq!(
        observed.kube.applied,
        Some(super::objects_digest(&desired.objects.wanted))
    );
}
