//! Tests the scan against a real etcd. Run this test with `just adapters`.

use etcd_client::{Txn, TxnOp};

use super::*;
use crate::testing::control_plane::ControlPlane;

#[tokio::test]
async fn scan_reports_each_key_once_across_pages_and_oversized_responses() {
    // The API server does not read this prefix.
    const PREFIX: &str = "/scan/secrets/";
    const UNREADABLE: &str = "k8s:enc:kms:v2:";
    const LARGE_VALUE_BYTES: usize = 1024 * 1024;
    let cluster = Box::pin(ControlPlane::start()).await;
    let pki = cluster.path("/etc/kubernetes/pki/etcd");
    let etcd = EtcdClient::new(&pki);
    let mut client = etcd.connect(cluster.address).await.unwrap();

    let names: Vec<_> = (0..LIST_PAGE_SIZE + 50)
        .map(|number| format!("shop/{number:05}"))
        .collect();
    for batch in names.chunks(100) {
        let put = |name: &String| TxnOp::put(format!("{PREFIX}{name}"), UNREADABLE, None);
        let puts: Vec<_> = batch.iter().map(put).collect();
        Box::pin(client.txn(Txn::new().and_then(puts)))
            .await
            .unwrap();
    }
    let large = UNREADABLE.to_owned() + &"x".repeat(LARGE_VALUE_BYTES);
    let large_names = &names[..=MAX_RESPONSE_BYTES / LARGE_VALUE_BYTES];
    for name in large_names {
        Box::pin(client.put(format!("{PREFIX}{name}"), large.as_str(), None))
            .await
            .unwrap();
    }
    for (key, value) in [
        ("/scan/secrets/shop/plain", "k8s\0"),
        ("/scan/secrets0", UNREADABLE),
    ] {
        Box::pin(client.put(key, value, None)).await.unwrap();
    }

    let (keys, addresses) = (EncryptionKeys::default(), BTreeSet::from([cluster.address]));
    let found = etcd.undecryptable_secrets(&keys, &addresses, ScanRange::new(PREFIX, &keys));
    assert_eq!(Box::pin(found).await.unwrap(), names);
}
