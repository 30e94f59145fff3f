//! Ordinary maintenance of a cluster whose takeover is finished. Its only machine is `spare`.

use anyhow::ensure;

use crate::data::check_stored_prefix;
use crate::old_cluster::ENCRYPTION_KEY;
use crate::scenario::{Kills, Scenario};

const READ_OLD_SECRET: &str = "-n shop get secret before";

pub fn rotate_encryption_key(test: &mut Scenario) -> anyhow::Result<()> {
    for _ in 0..2 {
        test.machinectl("rotate encryption-key")?;
        test.apply("", Kills::None)?;
    }
    test.cluster.until_kubectl(READ_OLD_SECRET)?;
    test.sh("kubectl get secrets -A -o json | kubectl replace --validate=false -f -")?;
    test.machinectl("rotate encryption-key --rewritten")?;
    test.apply("", Kills::None)?;
    test.cluster.until_kubectl(READ_OLD_SECRET)?;
    check_stored_prefix(test, "before", "k8s:enc:secretbox:")?;
    ensure!(
        !test.read("secrets.yaml")?.contains(ENCRYPTION_KEY),
        "secrets.yaml still has the imported key"
    );
    // Superseded files remain until the next reboot, so check the file that the API server uses.
    let lacks_key = format!(
        "file=$(grep -o '/etc/kubernetes/pki/encryption.*yaml' /etc/kubernetes/manifests/kube-apiserver.yaml); \
         grep -q secretbox $file; ! grep -F {ENCRYPTION_KEY} $file"
    );
    test.cluster.node("spare")?.sh(&lacks_key, 30).map(drop)
}

pub fn rotate_cas(test: &mut Scenario) -> anyhow::Result<()> {
    test.machinectl("rotate start --now --wait --timeout 15m")?;
    test.machinectl("context add demo -f cluster.yaml --force")?;
    std::fs::remove_file(test.path("../kubeconfig"))?;
    test.cluster.fetch_kubeconfig("spare")?;
    test.cluster.until_kubectl(READ_OLD_SECRET)?;
    let old_admin = "kubectl --kubeconfig ../old/admin.conf --insecure-skip-tls-verify";
    let response = test.sh(&format!("! {old_admin} get --raw /api/v1/nodes 2>&1"))?;
    ensure!(
        response.contains("logged in") || response.contains("system:anonymous"),
        "{response}"
    );
    Ok(())
}

pub fn upgrade(test: &mut Scenario) -> anyhow::Result<()> {
    test.machinectl("rollout start --kubernetes v1.37 --etcd 3.7")?;
    let mut status = String::new();
    test.cluster
        .until(900, "the rollout to end", |cluster, deadline| {
            status = cluster
                .machinectl_quietly(&["rollout", "status", "--request-timeout=3s"], deadline)?
                .stdout;
            ensure!(
                status.contains("; done") || status.contains("; stopped"),
                "{status}"
            );
            Ok(())
        })?;
    ensure!(status.contains("; done"), "{status}");
    for query in ["get --raw /version", "get nodes"] {
        let output = test.cluster.until_kubectl(query)?;
        ensure!(output.contains("v1.37."), "{output}");
    }
    let etcd = test.etcdctl("endpoint status -w json")?;
    ensure!(etcd.contains(r#""version":"3.7."#), "{etcd}");
    test.cluster.until_kubectl(READ_OLD_SECRET).map(drop)
}
