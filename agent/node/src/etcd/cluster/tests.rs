use super::*;
use crate::testing::Scratch;
use crate::testing::cluster;

#[tokio::test]
async fn etcd_join_is_refused_while_the_ledger_is_unwritable() {
    let scratch = Scratch::new();
    let ledger = cluster::ledger(scratch.path());
    let folder = scratch.path().join("ledger");
    let (cluster, no_endpoints) = (EtcdClient::new(scratch.path()), BTreeSet::new());
    let join = async || {
        let done = cluster.join_as_learner(&no_endpoints, "cp2", "https://b:2380", &ledger);
        done.await.unwrap_err().to_string()
    };
    std::fs::remove_dir_all(&folder).unwrap();
    assert!(ledger.store_control_plane_addresses(&[]).is_err());
    let why = join().await;
    assert!(
        why.contains("membership cannot be stored, because the ledger is not writable"),
        "{why}"
    );
    std::fs::create_dir(&folder).unwrap();
    let why = join().await;
    assert!(why.contains("no other etcd member is known"), "{why}");
}

#[test]
fn promote_error_distinguishes_a_voter_from_a_lagging_learner() {
    let message = "etcdserver: can only promote a learner member";
    assert!(is_already_voter_error(message));
    assert!(!is_already_voter_error(&format!(
        "{message} which is in sync with leader"
    )));
}
