//! An external etcd with its own CA, whose key is not part of the cluster's secrets.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use machine_config::ExternalEtcdCredentials;
use machine_pki::{CaKind, CertificateAuthority, IssuedCertificate, LeafCertificateSpec, TlsUsage};

use super::control_plane::{etcd_program, etcd_tool};
use super::{Process, Scratch, free_port};
use crate::durable;

/// A running external etcd and the credentials of its client.
pub(crate) struct ExternalEtcd {
    pub(crate) client: ExternalEtcdCredentials,
    pub(crate) process: Process,
    port: u16,
}

impl ExternalEtcd {
    /// Starts a single member that requires a client certificate from its CA.
    pub(crate) fn start(scratch: &Scratch) -> Self {
        let authority = CertificateAuthority::generate(CaKind::Etcd, SystemTime::now()).unwrap();
        let server = issue_certificate(&authority, "their etcd", TlsUsage::Server);
        let client = issue_certificate(&authority, "their client", TlsUsage::Client);
        let root = scratch.path();
        let put = |name: &str, text: &str| {
            let path = root.join(name);
            durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
            path.display().to_string()
        };
        let ca = put("ca.crt", authority.certificate_pem());
        let certificate = put("server.crt", &server.certificate_pem);
        let key = put("server.key", server.key.expose());
        put("client.crt", &client.certificate_pem);
        put("client.key", client.key.expose());
        let [port, peers] = [free_port(), free_port()];
        let (url, peers) = (
            format!("https://127.0.0.1:{port}"),
            format!("http://127.0.0.1:{peers}"),
        );
        let process = Process::start(
            Command::new(etcd_program()).args([
                "--name=theirs".to_owned(),
                format!("--data-dir={}", root.join("data").display()),
                format!("--listen-client-urls={url}"),
                format!("--advertise-client-urls={url}"),
                format!("--listen-peer-urls={peers}"),
                format!("--initial-advertise-peer-urls={peers}"),
                format!("--initial-cluster=theirs={peers}"),
                "--client-cert-auth".to_owned(),
                format!("--trusted-ca-file={ca}"),
                format!("--cert-file={certificate}"),
                format!("--key-file={key}"),
            ]),
            root.join("etcd.log"),
        );
        Self {
            client: ExternalEtcdCredentials {
                ca: authority.certificate_pem().to_owned(),
                certificate: client.certificate_pem,
                key: client.key,
            },
            process,
            port,
        }
    }

    /// Returns the client URL.
    pub(crate) fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }
}

/// Runs the real etcdctl with the external etcd's client certificate.
pub(crate) fn etcdctl(scratch: &Scratch, url: &str, arguments: &[&str]) -> Output {
    let path = |name: &str| scratch.path().join(name).display().to_string();
    Command::new(etcd_tool("etcdctl"))
        .env("ETCDCTL_API", "3")
        .args([
            format!("--endpoints={url}"),
            format!("--cacert={}", path("ca.crt")),
        ])
        .args([
            format!("--cert={}", path("client.crt")),
            format!("--key={}", path("client.key")),
        ])
        .args(arguments)
        .output()
        .unwrap()
}

fn issue_certificate(
    authority: &CertificateAuthority,
    name: &str,
    usage: TlsUsage,
) -> IssuedCertificate {
    let request = LeafCertificateSpec {
        common_name: name.to_owned(),
        organizations: Vec::new(),
        usage,
        dns: BTreeSet::new(),
        ips: [Ipv4Addr::LOCALHOST.into()].into(),
        lifetime: Duration::from_secs(3600),
    };
    authority.issue(&request, SystemTime::now()).unwrap()
}
