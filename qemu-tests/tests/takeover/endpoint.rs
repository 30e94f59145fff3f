//! Moves the old cluster to a shared endpoint, as docs/operations/takeover-endpoint.md describes.

use anyhow::ensure;

use crate::scenario::Scenario;

impl Scenario {
    /// Checks before each step that the step is the first that `diff` asks for.
    pub fn move_endpoint(&mut self, worker: &str) -> anyhow::Result<()> {
        let (host, control_planes) = (self.endpoint, self.control_planes.clone());
        let set_server = format!("s#server: .*#server: https://{host}:6443#");
        self.step("move the endpoint");
        self.expect_first_blocker("certificate")?;
        self.sh(&format!(
            "kubectl -n kube-system get configmap kubeadm-config \
                 -o jsonpath='{{.data.ClusterConfiguration}}' |
             sed '/^controlPlaneEndpoint:/d' >../kubeadm.yaml
             echo 'controlPlaneEndpoint: {host}:6443' >>../kubeadm.yaml"
        ))?;
        let config = self.read("../kubeadm.yaml")?;
        for name in &control_planes {
            let node = self.cluster.node(name)?;
            node.write_file("/root/kubeadm.yaml", config.as_bytes())?;
            self.on(
                name,
                "cd /root; mv /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/apiserver.key .
                 kubeadm init phase certs apiserver --config kubeadm.yaml",
            )?;
            let server = self.server_flag(name);
            self.cluster.until_kubectl(&format!(
                "{server} --tls-server-name={host} get --raw /readyz"
            ))?;
        }

        self.expect_first_blocker(worker)?;
        for name in control_planes.iter().chain([&worker]) {
            self.point_kubelet_at(name, host)?;
        }
        self.expect_first_blocker("kube-proxy")?;
        self.point_kube_proxy_at(host)?;

        self.sh(&format!(
            "kubectl -n kube-public get configmap cluster-info -o yaml | sed '{set_server}' |
                 kubectl replace --validate=false -f -"
        ))?;
        self.on(
            control_planes.first().copied().unwrap_or_default(),
            "kubeadm init phase upload-config kubeadm --config /root/kubeadm.yaml",
        )?;
        self.sh(&format!(
            "sed -i '{set_server}' ../kubeconfig ../old/admin.conf"
        ))?;
        self.check_imported_file();
        Ok(())
    }

    fn expect_first_blocker(&mut self, text: &str) -> anyhow::Result<()> {
        self.machinectl("diff")?;
        qemu_tests::until(60, &format!("a blocker about {text}"), || {
            let blockers = &self.machinectl_json("diff")?["blockers"];
            let message = blockers[0]["message"].as_str().unwrap_or_default();
            ensure!(message.contains(text), "{blockers}");
            Ok(true)
        })
    }

    pub fn point_kubelet_at(&mut self, name: &str, host: &str) -> anyhow::Result<()> {
        let script = format!(
            "sed -i 's#server: .*#server: https://{host}:6443#' /etc/kubernetes/kubelet.conf
             systemctl restart kubelet"
        );
        self.on(name, &script).map(drop)
    }

    pub fn point_kube_proxy_at(&mut self, host: &str) -> anyhow::Result<()> {
        self.sh(&format!(
            "kubectl -n kube-system get configmap kube-proxy -o yaml |
                 sed 's#server: .*#server: https://{host}:6443#' | kubectl replace --validate=false -f -
             kubectl -n kube-system rollout restart daemonset kube-proxy
             kubectl -n kube-system rollout status daemonset kube-proxy"
        ))
        .map(drop)
    }
}
