//! Tests Secrets in etcd during an encryption key rotation. Run them with `just adapters`.

use machine_config::generate::with_encryption;

use crate::etcd::cluster::EtcdClient;
use crate::testing::Scratch;
use crate::testing::control_plane::{ControlPlane, printed};

#[tokio::test]
async fn secrets_are_read_at_every_step_from_one_key_to_the_next() {
    let [control_plane, worker] = ControlPlane::documents();
    let read = |text: &machine_pki::Secret| machine_config::read(text.expose().as_bytes()).unwrap();
    let mut keys = read(&control_plane).secrets.unwrap().encryption;
    let mut scratch = Scratch::new();
    for step in 0..4 {
        let documents = [read(&with_encryption(&control_plane, &keys)), read(&worker)];
        let cluster = Box::pin(ControlPlane::start_in(scratch, documents, None)).await;
        let name = format!("of-step-{step}");
        let create = ["create", "secret", "generic", &name, "--from-literal=a=b"];
        printed(cluster.kubectl(&create, ""));
        let names = ["get", "secrets", "-o", "jsonpath={.items[*].metadata.name}"];
        let expected: Vec<_> = (0..=step).map(|step| format!("of-step-{step}")).collect();
        assert_eq!(printed(cluster.kubectl(&names, "")), expected.join(" "));
        if keys.previous.is_some() {
            let pki = cluster.path("/etc/kubernetes/pki/etcd");
            let at = std::collections::BTreeSet::from([cluster.address]);
            let left = keys.following().unwrap().1;
            let unread = async || {
                EtcdClient::new(&pki)
                    .secrets_unread_by(&left, &at, "/registry/secrets/")
                    .await
            };
            let old = ["default/of-step-0", "default/of-step-1"];
            assert_eq!(unread().await.unwrap(), old);
            let all = printed(cluster.kubectl(&["get", "secrets", "-A", "-o", "json"], ""));
            printed(cluster.kubectl(&["replace", "-f", "-"], &all));
            assert_eq!(unread().await.unwrap(), [""; 0]);
        }
        keys = keys.following().unwrap().1;
        scratch = cluster.stop();
    }
}
