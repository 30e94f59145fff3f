//! Config documents and certificates for a test cluster, and temporary ledgers that contain them.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use machine_config::generate::{
    self, ClusterGenerationInput, NodeConfigAndSecrets, NodeHostnameAndRole,
};
use machine_config::{ClusterSecrets, ExternalEtcdCredentials, Role};
use machine_pki::{
    CaKind, CertificateAuthority, IssuedCertificate, LeafCertificateSpec, Secret, TlsUsage,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::kubernetes_version;
use crate::ledger::{ConfigSubmission, Ledger};

/// The CA and config documents of a test cluster. They are generated once, because key generation
/// is slow.
pub struct TestCluster {
    pub authority: CertificateAuthority,
    pub control_plane: String,
    pub worker: String,
    /// The control plane's config without its secrets.
    pub config: String,
}

/// Generates a cluster's secrets and the config documents of its machines cp1 and w1.
pub fn documents(endpoint: &str) -> (ClusterSecrets, [NodeConfigAndSecrets; 2]) {
    documents_on(endpoint, None, SystemTime::now())
}

/// Like [`documents`], but generated at the time `created`, and optionally with the URL and client
/// credentials of an external etcd.
pub fn documents_on(
    endpoint: &str,
    etcd: Option<(String, ExternalEtcdCredentials)>,
    created: SystemTime,
) -> (ClusterSecrets, [NodeConfigAndSecrets; 2]) {
    let (url, client) = etcd.unzip();
    let secrets = generate::generate_secrets_with_external_etcd(client, created).unwrap();
    let secrets = machine_config::parse_secrets_file(secrets.expose().as_bytes()).unwrap();
    let node = |hostname: &str, role| NodeHostnameAndRole {
        hostname: hostname.to_owned(),
        role,
    };
    let description = ClusterGenerationInput {
        name: "demo".to_owned(),
        endpoint: endpoint.to_owned(),
        kubernetes_version: kubernetes_version(),
        nodes: vec![node("cp1", Role::ControlPlane), node("w1", Role::Worker)],
        etcd_endpoints: url.into_iter().collect(),
        ..ClusterGenerationInput::default()
    };
    let nodes = generate::generate_node_documents(&description, &secrets, created).unwrap();
    (secrets, nodes.try_into().unwrap())
}

impl TestCluster {
    fn make() -> Self {
        let (secrets, [node, worker]) = documents("10.0.2.15:6443");
        let worker = worker.to_yaml_stream().expose().to_owned();
        let pair = &secrets.machine_ca;
        let key = pair.key.as_ref().unwrap();
        Self {
            authority: CertificateAuthority::from_pem(
                CaKind::Machine,
                &pair.issuing_certificate,
                key,
            )
            .unwrap(),
            control_plane: node.to_yaml_stream().expose().to_owned(),
            worker,
            config: node.config,
        }
    }

    /// Issues a machine certificate for `name`.
    pub fn machine(&self, name: &str) -> IssuedCertificate {
        let request = request(
            name,
            machine_config::MACHINE_CERT_ORGANIZATION,
            TlsUsage::Both,
        );
        self.authority.issue(&request, SystemTime::now()).unwrap()
    }

    pub fn client(&self, name: &str, organization: &str) -> IssuedCertificate {
        client(&self.authority, name, organization)
    }
}

pub fn cluster() -> &'static TestCluster {
    static CLUSTER: OnceLock<TestCluster> = OnceLock::new();
    CLUSTER.get_or_init(TestCluster::make)
}

pub fn client(
    authority: &CertificateAuthority,
    name: &str,
    organization: &str,
) -> IssuedCertificate {
    authority
        .issue(
            &request(name, organization, TlsUsage::Client),
            SystemTime::now(),
        )
        .unwrap()
}

/// Issues an admin certificate with the given lifetime.
pub fn admin_for(lifetime: Duration) -> IssuedCertificate {
    let request = LeafCertificateSpec {
        lifetime,
        ..request("alice", "machined:admin", TlsUsage::Client)
    };
    let authority = &cluster().authority;
    authority.issue(&request, SystemTime::now()).unwrap()
}

/// Issues an admin certificate that is valid for one hour from `not_before`.
pub fn admin_from(authority: &CertificateAuthority, not_before: SystemTime) -> IssuedCertificate {
    let request = request("alice", "machined:admin", TlsUsage::Client);
    authority.issue(&request, not_before).unwrap()
}

fn request(name: &str, organization: &str, usage: TlsUsage) -> LeafCertificateSpec {
    LeafCertificateSpec {
        common_name: name.to_owned(),
        organizations: vec![organization.to_owned()],
        usage,
        dns: ["machine".to_owned()].into(),
        ips: [std::net::Ipv4Addr::LOCALHOST.into()].into(),
        lifetime: Duration::from_secs(3600),
    }
}

pub fn ledger(directory: &Path) -> Arc<Ledger> {
    Arc::new(Ledger::open(&directory.join("ledger"), crate::boot::ledger_clock_fn()).unwrap())
}

/// Returns a ledger with the control plane's config as generation 1.
pub fn configured(directory: &Path) -> Arc<Ledger> {
    enrolled(directory, &cluster().control_plane)
}

/// Returns a ledger with the config `text` as generation 1.
pub fn enrolled(directory: &Path, text: &str) -> Arc<Ledger> {
    let (ledger, text) = (ledger(directory), text.to_owned());
    let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
    let accepted = ConfigSubmission::new(text, bundle, "test".to_owned());
    ledger.store_config(accepted).unwrap();
    ledger
}

pub fn chain(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .unwrap()
}

pub fn key(pem: &Secret) -> PrivateKeyDer<'static> {
    PrivateKeyDer::from_pem_slice(pem.expose().as_bytes()).unwrap()
}
