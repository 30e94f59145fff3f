//! Tests Secrets in etcd during an encryption key rotation. Run them with `just adapters`.

use machine_config::generate::replace_encryption_keys_in_yaml;

use crate::etcd::cluster::{EtcdClient, ScanRange};
use crate::testing::Scratch;
use crate::testing::control_plane::{ControlPlane, stdout_of};

#[tokio::test]
async fn secrets_stay_readable_at_every_step_of_encryption_key_rotation() {
    let [control_plane, worker] = ControlPlane::documents();
    let read = |text: &machine_pki::Secret| {
        machine_config::parse_and_validate(text.expose().as_bytes()).unwrap()
    };
    let mut keys = read(&control_plane).secrets.unwrap().encryption;
    let mut scratch = Scratch::new();
    for step in 0..4 {
        let documents = [
            read(&replace_encryption_keys_in_yaml(&control_plane, &keys)),
            read(&worker),
        ];
        let cluster = Box::pin(ControlPlane::start_in(scratch, documents, None)).await;
        let name = format!("of-step-{step}");
        let create = ["create", "secret", "generic", &name, "--from-literal=a=b"];
        stdout_of(cluster.kubectl(&create, ""));
        let names = ["get", "secrets", "-o", "jsonpath={.items[*].metadata.name}"];
        let expected: Vec<_> = (0..=step).map(|step| format!("of-step-{step}")).collect();
        assert_eq!(stdout_of(cluster.kubectl(&names, "")), expected.join(" "));
        if keys.previous.is_some() {
            let pki = cluster.path("/etc/kubernetes/pki/etcd");
            let at = std::collections::BTreeSet::from([cluster.address]);
            let next_keys = keys.next_rotation_step().unwrap().1;
            let range = ScanRange::new("/registry/secrets/", &keys);
            let unreadable = async || {
                EtcdClient::new(&pki)
                    .undecryptable_secrets(&next_keys, &at, range)
                    .await
            };
            let old = ["default/of-step-0", "default/of-step-1"];
            assert_eq!(unreadable().await.unwrap(), old);
            let all = stdout_of(cluster.kubectl(&["get", "secrets", "-A", "-o", "json"], ""));
            stdout_of(cluster.kubectl(&["replace", "-f", "-"], &all));
            assert_eq!(unreadable().await.unwrap(), [""; 0]);
        }
        keys = keys.next_rotation_step().unwrap().1;
        scratch = cluster.stop();
    }
}
