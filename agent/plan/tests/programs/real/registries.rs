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

use machine_config::{RegistryClient, User};
use machine_pki::{Authority, AuthorityKind, Issued, LeafRequest, Secret, Usage, inspect_der};
use machine_plan::desired::Desired;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::containerd::{Containerd, alone};
use super::{find, support};

/// A non-loopback network, because containerd skips certificate verification for loopback
/// addresses.
const NETWORK: &str = "10.9.9.0/24";

/// The addresses of a registry with its own configured CA, a registry whose CA the whole machine
/// trusts, and a proxy.
const OWN: &str = "10.9.9.5:5443";
const TRUSTED: &str = "10.9.9.6:5443";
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

fn leaf(authority: &Authority, name: &str, usage: Usage) -> Issued {
    let request = LeafRequest {
        common_name: name.to_owned(),
        organizations: Vec::new(),
        usage,
        dns: BTreeSet::new(),
        ips: ["10.9.9.5", "10.9.9.6"]
            .map(|ip| ip.parse().unwrap())
            .into(),
        lifetime: Duration::from_secs(3600),
    };
    authority.issue(&request, SystemTime::now()).unwrap()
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
fn registry(at: &'static str, authority: &Authority) -> Receiver<String> {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes());
    roots.add(root.unwrap()).unwrap();
    let clients = WebPkiClientVerifier::builder(roots.into());
    let clients = match at {
        OWN => clients.build().unwrap(),
        _ => clients.allow_unauthenticated().build().unwrap(),
    };
    let own = leaf(authority, "registry", Usage::Server);
    let certificate = CertificateDer::from_pem_slice(own.certificate_pem.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(own.key.expose().as_bytes()).unwrap();
    let config = ServerConfig::builder().with_client_cert_verifier(clients);
    let config = Arc::new(config.with_single_cert(vec![certificate], key).unwrap());
    let listener = TcpListener::bind(at).unwrap();
    let (tell, told) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let connection = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = StreamOwned::new(connection, stream.unwrap());
            let asked = first_line(&mut stream);
            let client = stream.conn.peer_certificates().and_then(<[_]>::first);
            let client = client.map(|client| inspect_der(client).unwrap().common_name);
            let _ = tell.send(format!("{}: {asked}", client.unwrap_or_default()));
            let none = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            let _ = stream.write_all(none.as_bytes());
            stream.conn.send_close_notify();
            let _ = stream.flush();
        }
    });
    told
}

/// Starts a mock proxy that responds with 502 and reports the request line and credentials.
fn proxy() -> Receiver<String> {
    let listener = TcpListener::bind(PROXY).unwrap();
    let (tell, told) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let _ = tell.send(first_line(&stream));
            let _ = stream.write_all(b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n");
        }
    });
    told
}

#[test]
fn nodes_say_who_they_are_and_know_whom_they_ask() {
    alone();
    let mut route = Command::new("ip");
    route.args(["route", "add", "local", NETWORK, "dev", "lo"]);
    assert!(route.status().unwrap().success());
    let authority = Authority::generate(AuthorityKind::Machine, SystemTime::now()).unwrap();
    let (own, trusted, proxy) = (
        registry(OWN, &authority),
        registry(TRUSTED, &authority),
        proxy(),
    );
    let mut secrets = support::secrets();
    let client = leaf(&authority, "nodes", Usage::Client);
    let client = RegistryClient {
        user: None,
        certificate: Some((client.certificate_pem, client.key)),
    };
    secrets.registries.insert(OWN.to_owned(), client);
    secrets.proxy = Some(User {
        username: "nodes".to_owned(),
        password: Secret::new("p@ss:w%rd/".to_owned()),
    });
    let text = CONFIG.replace("NETWORK", NETWORK);
    let text = text.replace("VERSION", &std::env::var("KUBERNETES_VERSION").unwrap());
    let quoted = serde_json::to_string(authority.certificate_pem()).unwrap();
    let config = support::config(&text.replace("AUTHORITY", &quoted));
    let desired = Desired::new(&config, &secrets, &support::facts(&config), None, None);
    let files: Vec<_> = desired.files().cloned().collect();
    let containerd = Containerd::start(&files, str::to_owned);

    // Reproduces the environment of the containerd unit and the machine's directory of trusted CAs.
    let variables = find(&files, "/proxy.env").unwrap().lines();
    let variables = variables.filter_map(|line| line.split_once('='));
    let mut environment: Vec<_> = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let authorities = tempfile::tempdir().unwrap();
    let file = find(&files, "/machined-trusted.pem").unwrap();
    std::fs::write(authorities.path().join("trusted.pem"), file).unwrap();
    let folder = |path: &Path| ("SSL_CERT_DIR".to_owned(), path.display().to_string());

    let asked = "HEAD /v2/a/manifests/1 HTTP/1.1";
    let said = containerd.misses(&format!("{OWN}/a:1"), &environment);
    let told: Vec<_> = own.try_iter().collect();
    assert!(
        told.contains(&format!("nodes: {asked}")),
        "{told:?}: {said}"
    );
    let image = format!("{TRUSTED}/a:1");
    let said = containerd.misses(&image, &environment);
    assert!(
        said.contains("certificate"),
        "the CA must not be trusted yet: {said}"
    );
    environment.push(folder(authorities.path()));
    containerd.misses(&image, &environment);
    assert!(trusted.try_iter().any(|told| told == format!(": {asked}")));
    containerd.misses("registry.example/a:1", &environment);
    // "nodes:p@ss:w%rd/"
    let expected =
        "CONNECT registry.example:443 HTTP/1.1 Proxy-Authorization: Basic bm9kZXM6cEBzczp3JXJkLw==";
    assert!(proxy.try_iter().any(|told| told == expected));
}
