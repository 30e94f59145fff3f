//! Tests the etcd stage on a control plane that uses an external etcd cluster.

use super::*;
use crate::facts::HostFacts;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::ObservedState;
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;

#[test]
fn with_external_etcd_only_the_first_api_server_waits_for_bootstrap() {
    let document =
        include_str!("../../../../../config/tests/documents/accepted/external-etcd.yaml");
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let secrets = bundle.secrets.unwrap();
    let facts = HostFacts::with_node_ip("192.0.2.9".parse().unwrap());
    let desired = DesiredState::new(&bundle.config, &secrets, &facts, None, None);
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

    let fresh = ObservedState::default();
    let etcd = |desired: &DesiredState, observed: &ObservedState| {
        plan_single_stage(Stage::Etcd, desired, observed, 0).unwrap()
    };
    let Verdict::Blocked { next_step, .. } = etcd(&desired, &fresh) else {
        panic!("the API server must not start before a bootstrap is requested")
    };
    assert!(
        next_step
            .unwrap()
            .ends_with("run machinectl etcd recover instead")
    );
    let mut endpoint_up = ObservedState::default();
    endpoint_up.kube.endpoint = Probe::Seen(());
    let mut requested = ObservedState::default();
    requested.orders.bootstrap_ordered = true;
    let mut started = ObservedState::default();
    started.host.files = [(api_server.path.clone(), Probe::Unreadable(String::new()))].into();
    for observed in [&endpoint_up, &requested, &started] {
        assert_eq!(etcd(&desired, observed), Verdict::Settled);
    }
    // After all machines lose power, no API server responds, and the manifest does not survive the
    // reboot.
    let facts = HostFacts {
        control_planes: vec![facts.node_ip],
        ..facts
    };
    let rebooted = DesiredState::new(&bundle.config, &secrets, &facts, None, None);
    assert_eq!(etcd(&rebooted, &fresh), Verdict::Settled);
    assert_eq!(
        plan_single_stage(Stage::Members, &rebooted, &fresh, 0),
        Some(Verdict::Settled)
    );
}
