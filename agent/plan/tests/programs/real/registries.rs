//! Tests containerd's client against mock registries that use a private CA or mutual TLS, and
//! against a mock proxy.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, SystemTime};

use machine_config::{RegistryCredentials, UserCredentials};
use machine_pki::{
    CaKind, CertificateAuthority, IssuedCertificate, LeafCertificateSpec, Secret, TlsUsage,
    inspect_certificate_der,
};
use machine_plan::reconcile::desired::DesiredState;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::containerd::{Containerd, enter_network_namespace};
use super::{find, support};

/// A non-loopback network, because containerd skips certificate verification for loopback
/// addresses.
const NETWORK: &str = "10.9.9.0/24";

/// The addresses of a registry with its own configured CA, a registry whose CA the whole machine
/// trusts, and a proxy.
const MTLS_REGISTRY: &str = "10.9.9.5:5443";
const TRUSTED_REGISTRY: &str = "10.9.9.6:5443";
const PROXY: &str = "127.0.0.7:3128";

const CONFIG: &str = "\
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: one
  trustedCAs: [AUTHORITY]
  proxy: {https: 'http://127.0.0.7:3128', exceptions: [NETWORK]}
  containerd:
    registries:
      10.9.9.5:5443: {ca: AUTHORITY}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: VERSION
";

fn leaf(ca: &CertificateAuthority, name: &str, usage: TlsUsage) -> IssuedCertificate {
    let request = LeafCertificateSpec {
        common_name: name.to_owned(),
        organizations: Vec::new(),
        usage,
        dns: BTreeSet::new(),
        ips: ["10.9.9.5", "10.9.9.6"]
            .map(|ip| ip.parse().unwrap())
            .into(),
        lifetime: Duration::from_secs(3600),
    };
    ca.issue(&request, SystemTime::now()).unwrap()
}

fn first_line(stream: impl Read) -> String {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let wanted = |line: &&String| line.starts_with("Proxy-Authorization: ");
    let user = head.iter().find(wanted).cloned().unwrap_or_default();
    let first = head.first().cloned().unwrap_or_default();
    format!("{first} {user}").trim().to_owned()
}

/// Starts a mock registry that responds with 404 and reports the client certificate's name and the
/// request line. Only `MTLS_REGISTRY` requires a client certificate.
fn registry(at: &'static str, ca: &CertificateAuthority) -> Receiver<String> {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(ca.certificate_pem().as_bytes());
    roots.add(root.unwrap()).unwrap();
    let clients = WebPkiClientVerifier::builder(roots.into());
    let clients = match at {
        MTLS_REGISTRY => clients.build().unwrap(),
        _ => clients.allow_unauthenticated().build().unwrap(),
    };
    let own = leaf(ca, "registry", TlsUsage::Server);
    let certificate = CertificateDer::from_pem_slice(own.certificate_pem.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(own.key.expose().as_bytes()).unwrap();
    let config = ServerConfig::builder().with_client_cert_verifier(clients);
    let config = Arc::new(config.with_single_cert(vec![certificate], key).unwrap());
    let listener = TcpListener::bind(at).unwrap();
    let (sender, received) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let connection = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = StreamOwned::new(connection, stream.unwrap());
            let request = first_line(&mut stream);
            let client = stream.conn.peer_certificates().and_then(<[_]>::first);
            let client = client.map(|client| inspect_certificate_der(client).unwrap().common_name);
            let _ = sender.send(format!("{}: {request}", client.unwrap_or_default()));
            let not_found =
                "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            let _ = stream.write_all(not_found.as_bytes());
            stream.conn.send_close_notify();
            let _ = stream.flush();
        }
    });
    received
}

/// Starts a mock proxy that responds with 502 and reports the request line and credentials.
fn proxy() -> Receiver<String> {
    let listener = TcpListener::bind(PROXY).unwrap();
    let (sender, received) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let _ = sender.send(first_line(&stream));
            let _ = stream.write_all(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n");
        }
    });
    received
}

#[test]
fn image_pulls_use_configured_client_certificate_trusted_ca_and_proxy_credentials() {
    enter_network_namespace();
    let mut route = Command::new("ip");
    route.args(["route", "add", "local", NETWORK, "dev", "lo"]);
    assert!(route.status().unwrap().success());
    let ca = CertificateAuthority::generate(CaKind::Machine, SystemTime::now()).unwrap();
    let (own, trusted, proxy) = (
        registry(MTLS_REGISTRY, &ca),
        registry(TRUSTED_REGISTRY, &ca),
        proxy(),
    );
    let mut secrets = support::secrets();
    let client = leaf(&ca, "nodes", TlsUsage::Client);
    let client = RegistryCredentials {
        user: None,
        scope: None,
        certificate: Some((client.certificate_pem, client.key)),
    };
    secrets.registries.insert(MTLS_REGISTRY.to_owned(), client);
    secrets.proxy = Some(UserCredentials {
        username: "nodes".to_owned(),
        password: Secret::new("p@ss:w%rd/".to_owned()),
    });
    let text = CONFIG.replace("NETWORK", NETWORK);
    let text = text.replace("VERSION", &std::env::var("KUBERNETES_VERSION").unwrap());
    let quoted = serde_json::to_string(ca.certificate_pem()).unwrap();
    let config = support::config(&text.replace("AUTHORITY", &quoted));
    let desired = DesiredState::new(&config, &secrets, &support::facts(&config), None, None);
    let files: Vec<_> = desired.files().cloned().collect();
    let containerd = Containerd::start(&files, str::to_owned);

    // Reproduces the environment of the containerd unit and the machine's directory of trusted CAs.
    let variables = find(&files, "/proxy.env").unwrap().lines();
    let variables = variables.filter_map(|line| line.split_once('='));
    let mut environment: Vec<_> = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let ca_dir = tempfile::tempdir().unwrap();
    let file = find(&files, "/machined-trusted.pem").unwrap();
    std::fs::write(ca_dir.path().join("trusted.pem"), file).unwrap();
    let folder = |path: &Path| ("SSL_CERT_DIR".to_owned(), path.display().to_string());

    let request = "HEAD /v2/a/manifests/1 HTTP/1.1";
    let output = containerd.pull_missing_image(&format!("{MTLS_REGISTRY}/a:1"), &environment);
    let received: Vec<_> = own.try_iter().collect();
    assert!(
        received.contains(&format!("nodes: {request}")),
        "{received:?}: {output}"
    );
    let image = format!("{TRUSTED_REGISTRY}/a:1");
    let output = containerd.pull_missing_image(&image, &environment);
    assert!(
        output.contains("certificate"),
        "the CA must not be trusted yet: {output}"
    );
    environment.push(folder(ca_dir.path()));
    containerd.pull_missing_image(&image, &environment);
    assert!(
        trusted
            .try_iter()
            .any(|received| received == format!(": {request}"))
    );
    containerd.pull_missing_image("registry.example/a:1", &environment);
    // "nodes:p@ss:w%rd/"
    let expected =
        "CONNECT registry.example:443 HTTP/1.1 Proxy-Authorization: Basic bm9kZXM6cEBzczp3JXJkLw==";
    assert!(proxy.try_iter().any(|received| received == expected));
}
