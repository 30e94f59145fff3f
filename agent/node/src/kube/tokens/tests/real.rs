//! Joins an upstream kubeadm and kubelet to a machined cluster with a token that the agent created.
//! Run it with `just adapters`.

use machine_plan::release::Version;
use std::time::Duration;

use machine_pki::{inspect, random_token};
use machine_plan::render::{BootstrapToken, join_command};
use serde_json::Value;

use crate::kube::KubeClient;
use crate::kube::tokens::{self, SystemTime};
use crate::testing::control_plane::{ControlPlane, printed};
use crate::testing::joiner::Joiner;
use crate::testing::{Process, within};

const NODE: &str = "w9";
/// How long the controller manager may take to sign or clean up a token.
const SOON: Duration = Duration::from_secs(120);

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
            .apply(
                &running.access,
                objects,
                &running.desired.objects.kept,
                Some(Version::default()),
            )
            .await
            .unwrap();
        let secrets = running.bundle.secrets.as_ref().unwrap();
        let authority = inspect(&secrets.kubernetes_ca.as_ref().unwrap().certificate).unwrap();
        Self {
            _controller_manager: running.controller_manager(),
            client: running.kube.client(&running.access).unwrap(),
            endpoint: running.bundle.config.control_plane_endpoint().to_string(),
            hashes: vec![format!("sha256:{}", authority.spki_sha256)],
            running,
        }
    }

    async fn token(&self, lifetime: Duration) -> BootstrapToken {
        let (token, expires) = (random_token().unwrap(), SystemTime::now() + lifetime);
        let about = "for a test".to_owned();
        let token = BootstrapToken::new(token, Some(expires), about, &[], Vec::new()).unwrap();
        let made = tokens::create(&self.client, token.id(), &token.object()).await;
        made.unwrap();
        token
    }

    async fn signature(&self, id: &str) -> bool {
        let path = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
        let info = self.client.get::<Value>(path).await.unwrap();
        info["data"].get(format!("jws-kubeconfig-{id}")).is_some()
    }

    async fn until_signed(&self, id: &str, signed: bool) {
        let seen = async {
            while self.signature(id).await != signed {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let what = format!("cluster-info signed by token {id} == {signed}");
        within(SOON, &what, seen).await;
    }

    fn seen(&self, what: &[&str]) -> Value {
        let out = printed(
            self.running
                .kubectl(&[&["get", "-o", "json"], what].concat(), ""),
        );
        serde_json::from_str(&out).unwrap()
    }

    /// Returns a join configuration with a short discovery timeout, so that a rejected join fails
    /// quickly.
    fn impatient(&self, token: &BootstrapToken) -> String {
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
async fn a_stock_kubeadm_joins_by_the_printed_command_and_by_no_other() {
    let cluster = RealCluster::start().await;
    let day = Duration::from_secs(24 * 3600);
    let token = cluster.token(day).await;
    cluster.until_signed(token.id(), true).await;
    // Reapplying the `cluster-info` ConfigMap keeps the signature.
    let (running, objects) = (&cluster.running, &cluster.running.desired.objects.wanted);
    running
        .kube
        .apply(
            &running.access,
            objects,
            &running.desired.objects.kept,
            Some(Version::default()),
        )
        .await
        .unwrap();
    assert!(cluster.signature(token.id()).await);
    let joiner = Joiner::new(NODE);

    // The command pins the key of a different CA.
    let other = format!("sha256:{}", "0f".repeat(32));
    let command = join_command(&cluster.endpoint, token.token(), &[other]);
    let (status, said) = joiner.join(command.expose()).await;
    assert!(
        !status.success() && said.contains("none of the public keys"),
        "{said}"
    );
    assert!(!joiner.path("/etc/kubernetes").exists(), "{said}");

    // The command has the right token ID but the wrong secret.
    let (id, secret) = token.token().expose().split_once('.').unwrap();
    let backwards: String = secret.chars().rev().collect();
    let wrong = machine_pki::Secret::new(format!("{id}.{backwards}"));
    let command = join_command(&cluster.endpoint, &wrong, &cluster.hashes);
    let (status, said) = joiner.join(command.expose()).await;
    assert!(
        !status.success() && said.contains("failed to verify JWS"),
        "{said}"
    );

    let command = join_command(&cluster.endpoint, token.token(), &cluster.hashes);
    let (status, said) = joiner.join(command.expose()).await;
    assert!(status.success(), "{said}");
    assert!(said.contains("This node has joined the cluster"), "{said}");
    joined(&cluster, &joiner, &token);

    // After the token is deleted, the joined node remains but no other node can join with it.
    tokens::delete(&cluster.client, token.id()).await.unwrap();
    cluster.until_signed(token.id(), false).await;
    let late = Joiner::new("w10");
    let (status, said) = late.join_by(&cluster.impatient(&token)).await;
    assert!(
        !status.success() && said.contains("could not find a JWS signature"),
        "{said}"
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
    within(SOON, "the expired token to be deleted", gone).await;
    cluster.until_signed(short.id(), false).await;
    let (status, said) = late.join_by(&cluster.impatient(&short)).await;
    assert!(
        !status.success() && said.contains("could not find a JWS signature"),
        "{said}"
    );
    cluster.seen(&["node", NODE]);
}

fn joined(cluster: &RealCluster, joiner: &Joiner, token: &BootstrapToken) {
    let secrets = cluster.running.bundle.secrets.as_ref().unwrap();
    let authority = secrets.ca(machine_pki::AuthorityKind::Kubernetes).unwrap();
    assert_eq!(
        joiner.read("/etc/kubernetes/pki/ca.crt").trim(),
        authority.certificate.trim()
    );
    let bootstrap = joiner.path("/etc/kubernetes/bootstrap-kubelet.conf");
    assert!(!bootstrap.exists(), "the bootstrap token must not remain on disk");

    // The controller manager signed kubelet's own key, because the request came from the bootstrap
    // token's user.
    let certificate = joiner.read("/var/lib/kubelet/pki/kubelet-client-current.pem");
    let facts = machine_pki::inspect(&certificate).unwrap();
    assert_eq!(facts.common_name, format!("system:node:{NODE}"));
    assert_eq!(facts.organizations, ["system:nodes"]);
    assert!(machine_pki::issued_by(&certificate, &authority.certificate));
    let requests = cluster.seen(&["certificatesigningrequests"]);
    let asker = format!("system:bootstrap:{}", token.id());
    let mut requests = requests["items"].as_array().unwrap().iter();
    let ours = requests.find(|request| request["spec"]["username"] == asker.as_str());
    assert_eq!(ours.unwrap()["status"]["conditions"][0]["type"], "Approved");

    // kubeadm wrote the kubelet configuration that it read from the cluster.
    let config: Value =
        serde_saphyr::from_str(&joiner.read("/var/lib/kubelet/config.yaml")).unwrap();
    assert_eq!(config["clusterDNS"][0], "10.96.0.10");
    assert_eq!(config["cgroupDriver"], "systemd");
    assert!(config.get("resolvConf").is_none(), "{config}");
}
