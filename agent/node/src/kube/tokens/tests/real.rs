//! Joins an upstream kubeadm and kubelet to a machined cluster with a token that the agent created.
//! Run it with `just adapters`.

use machine_plan::formats::os_version::OsVersion;
use std::time::Duration;

use machine_pki::{inspect_certificate, random_bootstrap_token};
use machine_plan::render::{BootstrapToken, kubeadm_join_command};
use serde_json::Value;

use crate::kube::KubeClient;
use crate::kube::tokens::{self, SystemTime};
use crate::testing::control_plane::{ControlPlane, stdout_of};
use crate::testing::joiner::Joiner;
use crate::testing::{Process, within};

const NODE: &str = "w9";
/// How long the controller manager may take to sign or clean up a token.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(120);

struct RealCluster {
    // Declared first so that it is dropped first: it writes to the directory that `running`
    // removes.
    _controller_manager: Process,
    running: ControlPlane,
    client: KubeClient,
    endpoint: String,
    hashes: Vec<String>,
}

impl RealCluster {
    async fn start() -> Self {
        let running = ControlPlane::start().await;
        let objects = &running.desired.objects.wanted;
        running
            .kube
            .server_side_apply_objects(
                &running.access,
                objects,
                &running.desired.objects.cluster_owned,
                Some(OsVersion::default()),
            )
            .await
            .unwrap();
        let secrets = running.bundle.secrets.as_ref().unwrap();
        let ca = inspect_certificate(&secrets.kubernetes_ca.as_ref().unwrap().issuing_certificate)
            .unwrap();
        Self {
            _controller_manager: running.controller_manager(),
            client: running.kube.client(&running.access).unwrap(),
            endpoint: running.bundle.config.control_plane_endpoint().to_string(),
            hashes: vec![format!("sha256:{}", ca.spki_sha256)],
            running,
        }
    }

    async fn token(&self, lifetime: Duration) -> BootstrapToken {
        let (token, expires) = (
            random_bootstrap_token().unwrap(),
            SystemTime::now() + lifetime,
        );
        let about = "for a test".to_owned();
        let token = BootstrapToken::new(token, Some(expires), about, &[], Vec::new()).unwrap();
        let created = tokens::create(&self.client, token.id(), &token.to_secret_object()).await;
        created.unwrap();
        token
    }

    async fn has_signature(&self, id: &str) -> bool {
        let path = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
        let info = self.client.get::<Value>(path).await.unwrap();
        info["data"].get(format!("jws-kubeconfig-{id}")).is_some()
    }

    async fn until_signed(&self, id: &str, signed: bool) {
        let seen = async {
            while self.has_signature(id).await != signed {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let what = format!("cluster-info signed by token {id} == {signed}");
        within(CONTROLLER_TIMEOUT, &what, seen).await;
    }

    fn get_json(&self, what: &[&str]) -> Value {
        let out = stdout_of(
            self.running
                .kubectl(&[&["get", "-o", "json"], what].concat(), ""),
        );
        serde_json::from_str(&out).unwrap()
    }

    /// Returns a join configuration with a short discovery timeout, so that a rejected join fails
    /// quickly.
    fn short_timeout_config(&self, token: &BootstrapToken) -> String {
        let (endpoint, hash, token) = (&self.endpoint, &self.hashes[0], token.token().expose());
        format!(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\n\
             timeouts: {{discovery: 10s}}\ndiscovery:\n  bootstrapToken:\n    apiServerEndpoint: {endpoint}\n    \
             token: {token}\n    caCertHashes: [\"{hash}\"]\nnodeRegistration:\n  name: {NODE}\n  \
             criSocket: unix:///run/containerd/containerd.sock\n"
        )
    }
}

#[tokio::test]
async fn kubeadm_joins_with_the_printed_command_but_not_with_a_bad_token_or_ca() {
    let cluster = Box::pin(RealCluster::start()).await;
    let day = Duration::from_secs(24 * 3600);
    let token = cluster.token(day).await;
    cluster.until_signed(token.id(), true).await;
    // Reapplying the `cluster-info` ConfigMap keeps the signature.
    let (running, objects) = (&cluster.running, &cluster.running.desired.objects.wanted);
    running
        .kube
        .server_side_apply_objects(
            &running.access,
            objects,
            &running.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    assert!(cluster.has_signature(token.id()).await);
    let joiner = Joiner::new(NODE);

    // The command pins the key of a different CA.
    let other = format!("sha256:{}", "0f".repeat(32));
    let command = kubeadm_join_command(&cluster.endpoint, token.token(), &[other]);
    let (status, output) = joiner.join(command.expose()).await;
    assert!(
        !status.success() && output.contains("none of the public keys"),
        "{output}"
    );
    assert!(!joiner.path("/etc/kubernetes").exists(), "{output}");

    // The command has the right token ID but the wrong secret.
    let (id, secret) = token.token().expose().split_once('.').unwrap();
    let backwards: String = secret.chars().rev().collect();
    let wrong = machine_pki::Secret::new(format!("{id}.{backwards}"));
    let command = kubeadm_join_command(&cluster.endpoint, &wrong, &cluster.hashes);
    let (status, output) = joiner.join(command.expose()).await;
    assert!(
        !status.success() && output.contains("failed to verify JWS"),
        "{output}"
    );

    let command = kubeadm_join_command(&cluster.endpoint, token.token(), &cluster.hashes);
    let (status, output) = joiner.join(command.expose()).await;
    assert!(status.success(), "{output}");
    assert!(
        output.contains("This node has joined the cluster"),
        "{output}"
    );
    assert_joined(&cluster, &joiner, &token);

    // After the token is deleted, the joined node remains but no other node can join with it.
    tokens::delete(&cluster.client, token.id()).await.unwrap();
    cluster.until_signed(token.id(), false).await;
    let late = Joiner::new("w10");
    let (status, output) = late
        .join_with_config(&cluster.short_timeout_config(&token))
        .await;
    assert!(
        !status.success() && output.contains("could not find a JWS signature"),
        "{output}"
    );

    let short = cluster.token(Duration::from_secs(2)).await;
    let gone = async {
        while tokens::list(&cluster.client)
            .await
            .unwrap()
            .iter()
            .any(|t| t.id == short.id())
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(CONTROLLER_TIMEOUT, "the expired token to be deleted", gone).await;
    cluster.until_signed(short.id(), false).await;
    let (status, output) = late
        .join_with_config(&cluster.short_timeout_config(&short))
        .await;
    assert!(
        !status.success() && output.contains("could not find a JWS signature"),
        "{output}"
    );
    cluster.get_json(&["node", NODE]);
}

fn assert_joined(cluster: &RealCluster, joiner: &Joiner, token: &BootstrapToken) {
    let secrets = cluster.running.bundle.secrets.as_ref().unwrap();
    let ca = secrets.ca(machine_pki::CaKind::Kubernetes).unwrap();
    assert_eq!(
        joiner.read("/etc/kubernetes/pki/ca.crt").trim(),
        ca.issuing_certificate.trim()
    );
    let bootstrap = joiner.path("/etc/kubernetes/bootstrap-kubelet.conf");
    assert!(
        !bootstrap.exists(),
        "the bootstrap token must not remain on disk"
    );

    // The controller manager signed kubelet's own key, because the request came from the bootstrap
    // token's user.
    let certificate = joiner.read("/var/lib/kubelet/pki/kubelet-client-current.pem");
    let facts = machine_pki::inspect_certificate(&certificate).unwrap();
    assert_eq!(facts.common_name, format!("system:node:{NODE}"));
    assert_eq!(facts.organizations, ["system:nodes"]);
    assert!(machine_pki::is_issued_by(
        &certificate,
        &ca.issuing_certificate
    ));
    let requests = cluster.get_json(&["certificatesigningrequests"]);
    let requester = format!("system:bootstrap:{}", token.id());
    let mut requests = requests["items"].as_array().unwrap().iter();
    let ours = requests.find(|request| request["spec"]["username"] == requester.as_str());
    assert_eq!(ours.unwrap()["status"]["conditions"][0]["type"], "Approved");

    // kubeadm wrote the kubelet configuration that it read from the cluster.
    let config: Value =
        serde_saphyr::from_str(&joiner.read("/var/lib/kubelet/config.yaml")).unwrap();
    assert_eq!(config["clusterDNS"][0], "10.96.0.10");
    assert_eq!(config["cgroupDriver"], "systemd");
    assert!(config.get("resolvConf").is_none(), "{config}");
}
