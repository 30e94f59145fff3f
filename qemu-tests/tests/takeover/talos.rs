//! Gives a kubeadm cluster Talos' encryption key name, token issuer and kube-proxy selector, and
//! describes that cluster in a Talos config.

use qemu_tests::netns::VIRTUAL_IP;
use qemu_tests::put;
use serde_json::json;

use crate::old_cluster::ENCRYPTION_KEY;
use crate::refusals::expect_refusal;
use crate::scenario::Scenario;

pub fn create_cluster(test: &mut Scenario) -> anyhow::Result<()> {
    test.encrypt_old_cluster("secretbox", "key2")?;
    for flag in ["service-account-issuer", "api-audiences"] {
        test.add_old_api_server_flag(flag, &format!("https://{VIRTUAL_IP}:6443"));
    }
    test.create_old_cluster(&["cp1"])?;
    let mut proxy = test.get("-n kube-system daemonset kube-proxy")?;
    let labels = json!({ "k8s-app": "kube-proxy", "tier": "node" });
    proxy["metadata"] =
        json!({ "name": "kube-proxy", "namespace": "kube-system", "labels": labels });
    proxy["spec"]["selector"]["matchLabels"] = labels.clone();
    proxy["spec"]["template"]["metadata"]["labels"] = labels;
    put(&test.path("../proxy.json"), &proxy.to_string())?;
    test.sh("kubectl replace --force --validate=false -f ../proxy.json")
        .map(drop)
}

pub fn import(test: &mut Scenario) -> anyhow::Result<()> {
    let file = |name: &str| {
        let pem = test.read(&format!("../old/pki/{name}"))?;
        anyhow::Ok(data_encoding::BASE64.encode(pem.as_bytes()))
    };
    let ca = |name: &str| {
        anyhow::Ok(
            json!({ "crt": file(&format!("{name}.crt"))?, "key": file(&format!("{name}.key"))? }),
        )
    };
    let version = test.sh("kubectl get node cp1 -o jsonpath={.status.nodeInfo.kubeletVersion}")?;
    let mut config = json!({
        "version": "v1alpha1",
        "machine": {
            "type": "controlplane",
            "kubelet": { "image": format!("ghcr.io/siderolabs/kubelet:{version}") },
            "network": {
                "hostname": "cp1",
                "interfaces": [{ "interface": "eth0", "addresses": ["192.0.2.11/24"], "vip": { "ip": VIRTUAL_IP } }],
            },
            "features": { "kubePrism": { "enabled": true, "port": 7445 } },
        },
        "cluster": {
            "clusterName": "demo",
            "controlPlane": { "endpoint": format!("https://{VIRTUAL_IP}:6443") },
            "network": { "dnsDomain": "cluster.local", "podSubnets": ["10.244.0.0/16"], "serviceSubnets": ["10.96.0.0/12"] },
            "secretboxEncryptionSecret": ENCRYPTION_KEY,
            "ca": ca("ca")?,
            "aggregatorCA": ca("front-proxy-ca")?,
            "serviceAccount": { "key": file("sa.key")? },
            "etcd": { "ca": ca("etcd/ca")? },
            "apiServer": { "image": format!("registry.k8s.io/kube-apiserver:{version}"), "extraArgs": { "event-ttl": "3h" } },
        },
    });
    put(
        &test.path("../talos.yaml"),
        &serde_json::to_string_pretty(&config)?,
    )?;
    config["machine"]["network"]["kubespan"]["enabled"] = true.into();
    put(
        &test.path("../mesh.yaml"),
        &serde_json::to_string_pretty(&config)?,
    )?;
    let import = "import talos --takeover --kubeconfig ../kubeconfig";
    expect_refusal(
        test,
        &format!("{import} ../mesh.yaml -o ../refused"),
        "KubeSpan",
    )?;
    test.import(&format!("{import} ../talos.yaml -o ."))?;
    test.check_imported_file();
    Ok(())
}
