//! Builds the cluster to take over with real kubeadm.

use qemu_tests::netns::{ENDPOINT, Kubeadm, VIRTUAL_IP};
use qemu_tests::put;
use serde_json::{Value, json};

use crate::CONTROL_PLANE;
use crate::scenario::Scenario;

/// The old cluster's Kubernetes and etcd versions.
pub const OLD_MINORS: [&str; 2] = ["v1.36", "v3.6"];

pub const ENCRYPTION_KEY: &str = "dGhpcnR5LXR3by1ieXRlcy1vZi1hLXRlc3Qta2V5ISE=";

impl Scenario {
    pub fn add_old_api_server_flag(&mut self, name: &str, value: &str) {
        let flags = &mut self.kubeadm_config["apiServer"]["extraArgs"];
        let earlier = flags.as_array().into_iter().flatten().cloned();
        *flags = earlier
            .chain([json!({ "name": name, "value": value })])
            .collect::<Value>();
    }

    /// Configures encryption at rest as the Kubernetes documentation describes.
    pub fn encrypt_old_cluster(&mut self, provider: &str, key_name: &str) -> anyhow::Result<()> {
        let directory = "/etc/kubernetes/enc";
        self.add_old_api_server_flag(
            "encryption-provider-config",
            &format!("{directory}/enc.yaml"),
        );
        self.kubeadm_config["apiServer"]["extraVolumes"] = json!([{ "name": "enc", "hostPath": directory, "mountPath": directory, "readOnly": true }]);
        let config = format!(
            "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers:
      - {provider}:
          keys:
            - name: {key_name}
              secret: {ENCRYPTION_KEY}
      - identity: {{}}
"
        );
        std::fs::create_dir(self.path("../host-files/enc"))?;
        put(&self.path("../host-files/enc/enc.yaml"), &config)
    }

    /// Starts etcd on a machine that is not a Node. The control planes do not get its CA's key.
    pub fn create_external_etcd(&mut self, name: &'static str) -> anyhow::Result<()> {
        self.step(format!("start etcd on {name}"));
        let kubeadm = self.boot_old_machine(name)?;
        kubeadm.init("phase certs all", json!({}))?;
        kubeadm.init("phase etcd local", json!({}))?;
        let node = self.cluster.node(name)?;
        node.sh("systemctl start kubelet", 30)?;
        self.kubeadm_config["etcd"]["external"] = json!({
            "endpoints": [format!("https://{}:2379", node.address)],
            "caFile": "/etc/kubernetes/pki/etcd/ca.crt",
            "certFile": "/etc/kubernetes/pki/apiserver-etcd-client.crt",
            "keyFile": "/etc/kubernetes/pki/apiserver-etcd-client.key",
        });
        let pki = node.path("/etc/kubernetes/pki")?.display().to_string();
        self.sh(&format!(
            "cd ../host-files; mkdir -p pki/etcd; cp {pki}/apiserver-etcd-client.* pki; cp \
             {pki}/etcd/ca.crt pki/etcd"
        ))?;
        self.external_etcd = Some(name);
        Ok(())
    }

    /// Creates the control planes, and copies the first one's `/etc/kubernetes` to `../old`.
    pub fn create_old_cluster(&mut self, names: &[&'static str]) -> anyhow::Result<()> {
        let first = names[0];
        self.step(format!("kubeadm init on {first}"));
        self.add_old_api_server_flag("event-ttl", "3h");
        self.add_control_plane(first)?;
        let config = self.kubeadm_config.clone();
        self.boot_old_machine(first)?
            .init("--upload-certs --skip-phases=preflight", config)?;
        let files = self.cluster.node(first)?.path("/etc/kubernetes")?;
        self.sh(&format!(
            "cp -a {} ../old; cp ../old/admin.conf ../kubeconfig",
            files.display()
        ))?;
        self.wait_for_old_control_plane(first)?;
        names[1..]
            .iter()
            .try_for_each(|name| self.join_with_kubeadm(name, CONTROL_PLANE))
    }

    pub fn join_with_kubeadm(&mut self, name: &'static str, role: &str) -> anyhow::Result<()> {
        self.step(format!("kubeadm join on {name}"));
        let endpoint = format!("{}:6443", self.endpoint);
        self.boot_old_machine(name)?.join(&endpoint, role)?;
        if role == CONTROL_PLANE {
            self.wait_for_old_control_plane(name)?;
            self.add_control_plane(name)?;
        }
        self.cluster
            .until_kubectl(&format!("wait --for=condition=Ready node/{name}"))?;
        self.check_etcd_members()
    }

    pub fn remove_with_kubeadm(&mut self, name: &str) -> anyhow::Result<()> {
        self.step(format!("kubeadm reset on {name}"));
        self.cluster
            .node(name)?
            .sh("kubeadm reset phase remove-etcd-member", 120)?;
        self.control_planes.remove(name);
        self.power_off_and_wipe(name)?;
        self.cluster
            .until_kubectl(&format!("delete node {name} --ignore-not-found"))?;
        self.sh(&format!(
            "kubectl delete pods -A --force --field-selector spec.nodeName={name}"
        ))?;
        self.check_etcd_members()
    }

    pub fn add_control_plane(&mut self, name: &'static str) -> anyhow::Result<()> {
        self.control_planes.insert(name);
        self.cluster
            .set_load_balanced(name, self.endpoint == ENDPOINT)
    }

    pub fn wait_for_old_control_plane(&mut self, name: &str) -> anyhow::Result<()> {
        let server = self.server_flag(name)?;
        self.cluster
            .until_kubectl(&format!("{server} get --raw /readyz"))?;
        let last_mirror_pod = format!("{server} -n kube-system get pod kube-scheduler-{name}");
        self.cluster.until_kubectl(&last_mirror_pod).map(drop)
    }

    /// Boots a machine with the files of `../host-files` in `/etc/kubernetes`.
    fn boot_old_machine(&mut self, name: &str) -> anyhow::Result<Kubeadm<'_>> {
        let node = self.cluster.power_on_without_agent(name)?;
        if self.endpoint == VIRTUAL_IP && self.control_planes.contains(name) {
            node.sh(&format!("ip address add {VIRTUAL_IP}/32 dev en0"), 30)?;
        }
        let target = node.path("/etc/kubernetes")?;
        self.sh(&format!("cp -r ../host-files/. {}", target.display()))?;
        Kubeadm::install(self.cluster.node(name)?, &OLD_MINORS)
    }
}
