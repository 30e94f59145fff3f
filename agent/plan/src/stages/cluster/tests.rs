//! Tests the startup taint that keeps workloads off a node until CoreDNS responds.

use super::super::tests::{DOCUMENT, NOW, desired_of, fresh, settle};
use super::super::{Stage, plan};
use super::DNS_WAIT;
use crate::action::Action;
use crate::desired::Desired;
use crate::files::Content;
use crate::observed::Probe;
use crate::render::DNS_NOT_READY;
use crate::verdict::Verdict;

const SCHEDULES: &str = "cluster:\n  allowSchedulingOnControlPlanes: true\n";

fn with(words: &str) -> Desired {
    desired_of(&DOCUMENT.replacen("cluster:\n", words, 1))
}

fn registers_with_it(desired: &Desired) -> bool {
    let flags = desired.files().find(|f| f.path.ends_with("flags.env"));
    let Some(Content::Plain(flags)) = flags.map(|file| &file.content) else {
        panic!("expected a plain-text kubelet flags file");
    };
    flags.contains(&format!("{DNS_NOT_READY}:NoSchedule"))
}

#[test]
fn the_first_workloads_wait_for_names() {
    let desired = with(SCHEDULES);
    assert!(registers_with_it(&desired));
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).settled());
    let look = |dns: Probe<()>, waited: i64| {
        let mut observed = observed.clone();
        let Probe::Seen(node) = &mut observed.kube.node else {
            panic!("expected a registered node");
        };
        let taint = (DNS_NOT_READY, "", "NoSchedule");
        let taint = (taint.0.to_owned(), taint.1.to_owned(), taint.2.to_owned());
        node.taints.push(taint);
        node.registered = NOW - waited;
        node.dns = dns;
        let plan = plan(&desired, &observed, NOW);
        plan.verdict(Stage::Cluster).cloned().unwrap()
    };
    let name = desired.hostname.clone();
    let key = DNS_NOT_READY.to_owned();
    let admits = Verdict::act(vec![Action::UntaintNode { name, key }]);
    assert_eq!(
        look(Probe::Absent, 5),
        Verdict::wait("waiting for CoreDNS to respond on this node before workloads are scheduled")
    );
    assert_eq!(look(Probe::Seen(()), 5), admits);
    // The taint is also removed if CoreDNS never responds or the clock has moved backward.
    for waited in [DNS_WAIT.as_secs().cast_signed(), -1] {
        assert_eq!(look(Probe::Absent, waited), admits, "{waited}");
    }
}

#[test]
fn nobody_waits_for_names_that_others_bring() {
    for words in [
        "cluster:\n",
        &format!("{SCHEDULES}  dns: {{enabled: false}}\n"),
        &format!("{SCHEDULES}  networkAddon: {{type: none}}\n"),
        &format!("{SCHEDULES}  image: registry.example/k8s\n"),
    ] {
        assert!(!registers_with_it(&with(words)), "{words}");
    }
}
