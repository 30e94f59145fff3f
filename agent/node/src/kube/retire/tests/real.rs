//! Tests releasing leader election leases against a real API server. Run them with `just adapters`.

use machine_plan::health::probe::Probe;
use serde_json::{Value, json};

use super::super::{release_controller_leases, wait_for_api_server_exit};
use crate::kube::leases::LEASES_PATH;
use crate::testing::control_plane::ControlPlane;

#[tokio::test]
async fn releases_own_leader_leases_and_leaves_those_of_other_machines() {
    let cluster = ControlPlane::start().await;
    let client = cluster.kube.client(&cluster.access).unwrap();
    let lease = |name: &str, holder: &str| {
        json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": { "name": name, "namespace": "kube-system" },
            "spec": { "holderIdentity": holder, "leaseDurationSeconds": 15, "leaseTransitions": 3 } })
    };
    let all = [
        ("kube-controller-manager", "cp1_a"),
        ("kube-scheduler", "cp2_b"),
    ];
    for (name, holder) in all {
        client
            .post(LEASES_PATH, &lease(name, holder))
            .await
            .unwrap();
    }
    // Runs twice, because releasing a lease that has no holder must succeed too.
    for _ in 0..2 {
        release_controller_leases(Ok(client.clone()), "cp1")
            .await
            .unwrap();
        let spec = async |name: &str| {
            let lease = client
                .get::<Value>(&format!("{LEASES_PATH}/{name}"))
                .await
                .unwrap();
            lease["spec"].clone()
        };
        let own = spec("kube-controller-manager").await;
        assert_eq!(own.get("holderIdentity"), None, "{own}");
        assert_eq!(own["leaseTransitions"], 3, "{own}");
        assert_eq!(spec("kube-scheduler").await["holderIdentity"], "cp2_b");
    }
    // The API server counts as stopped only after its process has exited.
    let served = cluster
        .kube
        .probe_api_server_readiness(&cluster.access)
        .await;
    assert_ne!(served, Probe::Absent);
    drop(cluster.api_server);
    wait_for_api_server_exit(&cluster.kube, &cluster.access)
        .await
        .unwrap();
}
