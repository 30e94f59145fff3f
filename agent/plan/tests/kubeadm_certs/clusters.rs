//! Our configs for the clusters whose kubeadm certificates are recorded as fixtures.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_config::{
    CaCertAndOptionalKey, ClusterSecrets, EncryptionKeys, MachineConfig, ServiceAccountKeyPair,
};
use machine_pki::{CaKind, CertificateAuthority, Secret, ServiceAccountKey};
use machine_plan::facts::HostFacts;
use machine_plan::render::{self, LeafSpec};
use serde_json::Value;

const NAMED: &str = "\
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
cluster:
  name: demo
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: api.example.test:8443
  kubernetesVersion: VERSION
  networking:
    podSubnet: 10.244.0.0/16
    serviceSubnet: 10.96.0.0/12
    dnsDomain: cluster.example
  apiServer:
    certSANs: [extra.example.test, 198.51.100.7]
  etcd:
    serverCertSANs: [etcd.example.test]
    peerCertSANs: [198.51.100.8]
";

const IPV6: &str = "\
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp6
cluster:
  name: six
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: '[2001:db8::100]:6443'
  kubernetesVersion: VERSION
  networking:
    podSubnet: 2001:db8:1::/56
    serviceSubnet: 2001:db8:2::/112
    dnsDomain: cluster.local
";

/// A fixed time at which the test generates its CAs. It is unrelated to the validity of the
/// recorded certificates.
pub(crate) fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_893_456_000)
}

pub(crate) struct Cluster {
    pub(crate) config: MachineConfig,
    pub(crate) facts: HostFacts,
    pub(crate) cas: BTreeMap<CaKind, CertificateAuthority>,
    pub(crate) kubeadm: Value,
}

fn cluster(version: &str, name: &str, config: &str, node_ip: &str) -> Cluster {
    let file = format!("tests/kubeadm_certs/{version}/{name}.json");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let config = config.replace("VERSION", &format!("v{version}"));
    let node_ip: IpAddr = node_ip.parse().unwrap();
    let config = machine_config::parse_and_validate(config.as_bytes())
        .unwrap_or_else(|e| panic!("{e}"))
        .config;
    let authority = |kind| (kind, CertificateAuthority::generate(kind, now()).unwrap());
    Cluster {
        config,
        // kubeadm was not given the second address.
        facts: HostFacts {
            addresses: vec![node_ip, "203.0.113.5".parse().unwrap()],
            ..HostFacts::with_node_ip(node_ip)
        },
        cas: CaKind::ALL.map(authority).into(),
        kubeadm: serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap(),
    }
}

pub(crate) fn clusters_in(version: &str) -> [Cluster; 2] {
    [
        cluster(version, "named", NAMED, "192.0.2.10"),
        cluster(version, "ipv6", IPV6, "2001:db8::10"),
    ]
}

impl Cluster {
    /// Returns the leaf certificates that kubeadm also issues. kubeadm leaves the kubelet's serving
    /// certificate to the kubelet.
    pub(crate) fn leaves(&self) -> Vec<LeafSpec> {
        let mut leaves = render::leaf_specs(&self.config, &self.facts);
        leaves.retain(|leaf| leaf.name != render::KUBELET_SERVING_LEAF_NAME);
        leaves
    }

    pub(crate) fn issue(&self, leaf: &LeafSpec) -> (String, Secret) {
        let issued = self.cas[&leaf.authority]
            .issue(&leaf.request, now())
            .unwrap();
        (issued.certificate_pem, issued.key)
    }

    pub(crate) fn secrets(&self) -> ClusterSecrets {
        let pair = |kind| {
            CaCertAndOptionalKey::new(
                self.cas[&kind].certificate_pem().to_owned(),
                Some(self.cas[&kind].key_pem().clone()),
            )
        };
        let account = ServiceAccountKey::generate().unwrap();
        ClusterSecrets {
            registries: Default::default(),
            proxy: None,
            backup_store: None,
            disk_recovery: Default::default(),
            machine_ca: pair(CaKind::Machine),
            kubernetes_ca: Some(pair(CaKind::Kubernetes)),
            etcd_ca: Some(pair(CaKind::Etcd)),
            external_etcd: None,
            front_proxy_ca: Some(pair(CaKind::FrontProxy)),
            service_account: Some(ServiceAccountKeyPair {
                key: Some(account.key),
                public: account.public_pem,
                additional_public_keys: Vec::new(),
                history: Default::default(),
                also_trusted: None,
            }),
            machine_identity: None,
            bootstrap_token: Some(Secret::new("abcdef.0123456789abcdef".to_owned())),
            encryption: EncryptionKeys::default(),
        }
    }

    /// Returns every certificate, including those in kubeconfigs, keyed by kubeadm's name for it.
    pub(crate) fn certificates(&self) -> BTreeMap<String, String> {
        let of_leaf = |leaf: &LeafSpec| (leaf.name.to_owned(), self.issue(leaf).0);
        let mut found: BTreeMap<_, _> = self.leaves().iter().map(of_leaf).collect();
        for file in render::ca_files(&self.config, &self.secrets()) {
            let name = file.path.strip_prefix("/etc/kubernetes/pki/").unwrap();
            if let Some(name) = name.strip_suffix(".crt") {
                found.insert(name.to_owned(), file.content.expose().to_owned());
            }
        }
        // Outside a rotation, the controller manager's signing certificate is a copy of the CA.
        assert_eq!(found.remove("ca-signing").as_ref(), found.get("ca"));
        found
    }
}
