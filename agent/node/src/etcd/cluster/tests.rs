use super::*;
use crate::testing::Scratch;
use crate::testing::cluster;

#[tokio::test]
async fn who_could_not_be_remembered_is_not_added() {
    let scratch = Scratch::new();
    let ledger = cluster::ledger(scratch.path());
    let folder = scratch.path().join("ledger");
    let (cluster, nobody) = (EtcdClient::new(scratch.path()), BTreeSet::new());
    let join = async || {
        let done = cluster.join(&nobody, "cp2", "https://b:2380", &ledger);
        done.await.unwrap_err().to_string()
    };
    std::fs::remove_dir_all(&folder).unwrap();
    assert!(ledger.keep_control_planes(&[]).is_err());
    let why = join().await;
    assert!(why.contains("membership could not be stored in the ledger"), "{why}");
    std::fs::create_dir(&folder).unwrap();
    let why = join().await;
    assert!(why.contains("no other etcd member is known"), "{why}");
}

#[test]
fn a_learner_that_has_not_caught_up_has_no_vote_yet() {
    let words = "etcdserver: can only promote a learner member";
    assert!(has_vote(words));
    assert!(!has_vote(&format!("{words} which is in sync with leader")));
}
