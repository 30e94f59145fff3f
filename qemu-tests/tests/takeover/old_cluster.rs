//! Builds the cluster to take over with real kubeadm.

use qemu_tests::netns::{ENDPOINT, Kubeadm, VIRTUAL_IP};
use qemu_tests::put;
use serde_json::{Value, json};

use crate::CONTROL_PLANE;
use crate::scenario::Scenario;

pub const ENCRYPTION_KEY: &str = "dGhpcnR5LXR3by1ieXRlcy1vZi1hLXRlc3Qta2V5ISE=";

impl Scenario {
    pub fn add_old_api_server_flag(&mut self, name: &str, value: &str) {
        let flags = &mut self.kubeadm["cluster"]["apiServer"]["extraArgs"];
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
        self.kubeadm["cluster"]["apiServer"]["extraVolumes"] = json!([{ "name": "enc", "hostPath": directory, "mountPath": directory, "readOnly": true }]);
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
        let copy = self.path(&format!("../host-files{directory}"));
        std::fs::create_dir_all(&copy)?;
        put(&copy.join("enc.yaml"), &config)
    }

    /// Creates the control planes with Flannel, and copies the first one's `/etc/kubernetes` to `../old`.
    pub fn create_old_cluster(&mut self, names: &[&'static str]) -> anyhow::Result<()> {
        let first = names[0];
        self.step(format!("kubeadm init on {first}"));
        self.add_old_api_server_flag("event-ttl", "3h");
        self.add_control_plane(first)?;
        let settings = self.kubeadm.clone();
        self.old_machine(first)?.init("", &settings)?;
        let files = self.cluster.node(first)?.path("/etc/kubernetes")?;
        self.sh(&format!(
            "cp -r {} ../old; cp ../old/admin.conf ../kubeconfig
             kubectl create --validate=false -f ../flannel.yaml",
            files.display()
        ))?;
        self.wait_for_old_control_plane(first)?;
        for name in &names[1..] {
            self.join_with_kubeadm(name, CONTROL_PLANE)?;
        }
        self.wait_for_pods()
    }

    pub fn join_with_kubeadm(&mut self, name: &'static str, role: &str) -> anyhow::Result<()> {
        self.step(format!("kubeadm join on {name}"));
        let server = self.sh("kubectl config view -o jsonpath={.clusters[0].cluster.server}")?;
        if role == CONTROL_PLANE {
            let first = self.control_planes.first().copied().unwrap_or_default();
            self.on(
                first,
                "kubeadm init phase upload-certs --upload-certs --config /etc/kubeadm.yaml",
            )?;
        }
        self.old_machine(name)?
            .join(server.trim_start_matches("https://"), role)?;
        if role == CONTROL_PLANE {
            self.wait_for_old_control_plane(name)?;
            self.add_control_plane(name)?;
        }
        self.cluster
            .until_kubectl(&format!("wait --for=condition=Ready node/{name}"))
            .map(drop)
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
        let server = self.server_flag(name);
        self.cluster
            .until_kubectl(&format!("{server} get --raw /readyz"))?;
        let last_mirror_pod = format!("{server} -n kube-system get pod kube-scheduler-{name}");
        self.cluster.until_kubectl(&last_mirror_pod).map(drop)
    }

    /// Returns a machine with kubeadm. A new machine is booted, and gets the files of `../host-files`.
    pub fn old_machine(&mut self, name: &str) -> anyhow::Result<Kubeadm<'_>> {
        if !self.cluster.node(name)?.is_on() {
            let files = self.sh("cd ../host-files; find * -type f || true")?;
            Kubeadm::install(self.cluster.power_on_without_agent(name)?)?;
            for file in files.lines() {
                let content = self.read(&format!("../host-files/{file}"))?;
                let node = self.cluster.node(name)?;
                node.write_file(&format!("/{file}"), content.as_bytes())?;
            }
            if self.endpoint == VIRTUAL_IP && self.control_planes.contains(name) {
                let add = format!("ip address add {VIRTUAL_IP}/32 dev eth0");
                self.on(name, &format!("{add}; echo {add} >>/etc/rc.local"))?;
            }
        }
        Ok(Kubeadm(self.cluster.node_ref(name)?))
    }
}
