//! Tests the etcd stage on a control plane that uses an external etcd cluster.

use super::*;
use crate::desired::Desired;
use crate::facts::HostFacts;
use crate::observed::Observed;
use crate::stages::{Stage, verdict};

#[test]
fn with_an_external_etcd_only_the_first_api_server_waits_for_the_order() {
    let document = include_str!("../../../../config/tests/documents/accepted/external-etcd.yaml");
    let bundle = machine_config::read(document.as_bytes()).unwrap();
    let secrets = bundle.secrets.unwrap();
    let facts = HostFacts::at("192.0.2.9".parse().unwrap());
    let desired = Desired::new(&bundle.config, &secrets, &facts, None, None);
    assert!(desired.etcd.start.is_none() && desired.etcd.begun.is_empty());
    assert!(
        desired
            .leaves
            .iter()
            .all(|leaf| !leaf.name.contains("etcd")),
        "no certificate may require the etcd CA's key"
    );
    let key = "/etc/kubernetes/pki/apiserver-etcd-client.key";
    let key = desired.authorities.iter().find(|file| file.path == key);
    assert!(key.is_some_and(|key| key.mode == 0o600 && key.content.is_secret()));
    let api_server = desired.api_server.as_ref().unwrap();
    let servers =
        "--etcd-servers=https://10.0.2.21:2379,https://etcd.example:2379,https://[fd00::21]:12379";
    assert!(api_server.content.expose().contains(servers));

    let fresh = Observed::default();
    let etcd = |desired: &Desired, observed: &Observed| {
        verdict(Stage::Etcd, desired, observed, 0).unwrap()
    };
    let Verdict::Blocked { next_step, .. } = etcd(&desired, &fresh) else {
        panic!("the API server must not start before a bootstrap is requested")
    };
    assert!(next_step.unwrap().starts_with("if this is a new cluster, run machinectl bootstrap"));
    let mut answered = Observed::default();
    answered.kube.endpoint = Probe::Seen(());
    let mut ordered = Observed::default();
    ordered.orders.bootstrap_ordered = true;
    let mut begun = Observed::default();
    begun.host.files = [(api_server.path.clone(), Probe::Unreadable(String::new()))].into();
    for observed in [&answered, &ordered, &begun] {
        assert_eq!(etcd(&desired, observed), Verdict::Settled);
    }
    // After all machines lose power, no API server responds, and the manifest does not survive the
    // reboot.
    let facts = HostFacts {
        control_planes: vec![facts.node_ip],
        ..facts
    };
    let rebooted = Desired::new(&bundle.config, &secrets, &facts, None, None);
    assert_eq!(etcd(&rebooted, &fresh), Verdict::Settled);
    assert_eq!(
        verdict(Stage::Members, &rebooted, &fresh, 0),
        Some(Verdict::Settled)
    );
}
