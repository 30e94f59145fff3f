//! Tests the API calls that retire old machines.

use machined_proto::v1::takeover_service_client::TakeoverServiceClient;

use super::*;

#[tokio::test]
async fn deleting_an_old_node_outside_a_takeover_is_refused_and_audited() {
    let served = start_api().await;
    let certificate = cluster().client("alice", "machined:admin");
    let mut client =
        TakeoverServiceClient::new(channel(served.address, Some(&certificate)).await.unwrap().0);
    let request = v1::DeleteOldNodeRequest {
        name: "old1".to_owned(),
    };
    let refused = client.delete_old_node(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("cluster.takeover"), "{refused}");
    assert_eq!(served.audit().last().unwrap()["object"], "old machine old1");
}
