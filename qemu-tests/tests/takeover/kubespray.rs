//! Gives a kubeadm cluster the layout that Kubespray creates by default.

use qemu_tests::netns::ENDPOINT;
use serde_json::json;

use crate::WORKER;
use crate::host_etcd::{DIRECTORY, QUOTA};
use crate::scenario::Scenario;
use crate::steps::import_command;

const DNS_ADDRESS: &str = "10.96.0.3";

/// etcd runs on the hosts, the certificates are in `ssl`, the DNS Service is named `coredns`, and
/// kube-proxy and the worker's kubelet reach the API servers through a proxy on loopback.
pub fn create_cluster(
    test: &mut Scenario,
    control_planes: &[&'static str],
    worker: &'static str,
) -> anyhow::Result<()> {
    test.create_host_etcd(control_planes)?;
    let mut backends = String::new();
    for name in control_planes {
        backends += &format!("  server {name} {}:6443 check\n", test.address(name));
    }
    for name in control_planes.iter().chain([&worker]) {
        let link = "mkdir -p /etc/kubernetes/ssl; ln -s ssl /etc/kubernetes/pki";
        test.old_machine(name)?.0.sh(link, 30)?;
    }
    let first = test.address(control_planes[0]);
    let cluster = &mut test.kubeadm["cluster"];
    cluster["controlPlaneEndpoint"] = format!("{first}:6443").into();
    cluster["certificatesDir"] = "/etc/kubernetes/ssl".into();
    cluster["apiServer"]["certSANs"] = json!(["localhost", "127.0.0.1"]);
    test.kubeadm["kubelet"]["clusterDNS"] = json!([DNS_ADDRESS]);
    test.kubeadm["proxy"]["mode"] = "nftables".into();
    test.create_old_cluster(control_planes)?;
    test.join_with_kubeadm(worker, WORKER)?;

    test.step("use Kubespray's proxy and DNS Service");
    let proxy = format!(
        "defaults\n  timeout connect 1s\n  timeout client 10m\n  timeout server 10m\nlisten api\n  \
         bind 127.0.0.1:6443\n{backends}"
    );
    let node = test.cluster.node(worker)?;
    node.write_file("/etc/proxy.cfg", proxy.as_bytes())?;
    node.sh("systemd-run haproxy -f /etc/proxy.cfg", 30)?;
    test.point_kubelet_at(worker, "localhost")?;
    test.point_kube_proxy_at("127.0.0.1")?;
    test.sh(&format!(
        "kubectl -n kube-system get service kube-dns -o yaml >../dns.yaml
         kubectl delete -f ../dns.yaml
         sed 's/^  name: kube-dns/  name: coredns/; s/10.96.0.10$/{DNS_ADDRESS}/' ../dns.yaml |
             kubectl create --validate=false -f -"
    ))?;
    let node = test.cluster.node(control_planes[0])?;
    let (directory, settings) = (node.path(DIRECTORY)?, node.path("/etc/etcd.env")?);
    test.sh(&format!(
        "cp -r {} ../old/etcd; cp {} ../old",
        directory.display(),
        settings.display()
    ))
    .map(drop)
}

/// Returns the command that adopts the hosts' etcd.
pub fn import() -> String {
    format!(
        "{} --etcd-dir ../old/etcd --etcd-config ../old/etcd.env --endpoint {ENDPOINT}:6443",
        import_command("../old", ".")
    )
}

pub fn check_imported_quota(test: &mut Scenario, name: &str) -> anyhow::Result<()> {
    let flag = format!("grep quota-backend-bytes={QUOTA} /etc/kubernetes/manifests/etcd.yaml");
    test.on(name, &flag).map(drop)
}
