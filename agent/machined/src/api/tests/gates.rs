//! Tests the API call that evaluates gates.

use machined_proto::v1::gate_service_client::GateServiceClient;

use super::*;

#[tokio::test]
async fn gate_check_has_the_role_and_the_limits_of_a_new_rollout() {
    let served = start_api().await;
    let refusal = async |organization: &str, gate: &str, count: usize| {
        let certificate = cluster().client("alice", organization);
        let mut client =
            GateServiceClient::new(channel(served.address, Some(&certificate)).await.unwrap().0);
        let gates = vec![gate.to_owned(); count];
        client
            .check_gates(v1::CheckGatesRequest { gates })
            .await
            .unwrap_err()
    };
    let refused = refusal("machined:operator", "nodes condition=Ready", 1).await;
    assert_eq!(refused.code(), Code::PermissionDenied);
    for (gate, count, why) in [
        ("secrets/login .data.a=b", 1, "cannot read Secrets"),
        ("nodes condition=Ready", 17, "the limit is 16"),
    ] {
        let refused = refusal("machined:admin", gate, count).await;
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(why), "{refused}");
    }
}
