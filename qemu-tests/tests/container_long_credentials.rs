//! Tests which servers receive a registry's password when containerd falls back from a mirror.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use anyhow::ensure;
use qemu_tests::{ContainerCluster, TestDir, enter_routed_network, put, until_kubectl_prints};

/// The first server is the mirror. The second is listed too, only so that containerd uses plain HTTP.
const MIRROR: &str = "  machine:
    containerd:
      registryMirrors:
        '192.0.2.1:5002': {endpoints: ['http://192.0.2.1:5001', 'http://192.0.2.1:5002']}
";

const CREDENTIALS: &str = r#"registries:
  '192.0.2.1:5001': {username: mirror, password: 'first "pass\word', scope: host}
  '192.0.2.1:5002': {username: upstream, password: second-password, scope: host}
"#;

/// Starts a registry that asks for a password and has no images. Returns the credentials that arrive.
fn start_registry(port: u16) -> anyhow::Result<Receiver<String>> {
    let (listener, (sender, received)) = (TcpListener::bind(("0.0.0.0", port))?, channel());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let encoded = head
                .iter()
                .find_map(|line| line.strip_prefix("Authorization: Basic "));
            let status = match encoded.map(|text| data_encoding::BASE64.decode(text.as_bytes())) {
                Some(Ok(pair)) => {
                    let _ = sender.send(String::from_utf8_lossy(&pair).into_owned());
                    "404 Not Found"
                }
                _ => "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"test\"",
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
            );
        }
    });
    Ok(received)
}

#[test]
fn password_with_the_scope_host_reaches_only_its_own_server() -> anyhow::Result<()> {
    enter_routed_network(&[])?;
    let test_dir = TestDir::new("container-credentials")?;
    let (mirror, upstream) = (start_registry(5001)?, start_registry(5002)?);
    let cluster = ContainerCluster::create(test_dir.path(), &["--uplink"])?;
    let (file, secrets) = (cluster.file(), cluster.folder().join("secrets.yaml"));
    let original = std::fs::read_to_string(&secrets)?;
    put(&secrets, &format!("{original}{CREDENTIALS}"))?;
    cluster.edit_file("  machine:\n", MIRROR)?;
    cluster.machinectl(&["apply", "--yes", "-f", &file])?;

    cluster.kube(&["run", "client", "--image=192.0.2.1:5002/missing:1"])?;
    until_kubectl_prints(
        &cluster.kubeconfig(),
        &["get", "pod/client"],
        "ImagePull",
        120,
    )?;
    for (server, expected) in [
        (mirror, r#"mirror:first "pass\word"#),
        (upstream, "upstream:second-password"),
    ] {
        let received: Vec<_> = server.try_iter().collect();
        ensure!(
            !received.is_empty() && received.iter().all(|pair| pair == expected),
            "expected only {expected}: {received:?}"
        );
    }
    let readable = cluster.machinectl(&["host", "read", "/etc/containerd/config.toml"])?
        + &cluster.shell("cp1", "journalctl --unit containerd")?;
    ensure!(!readable.contains("second-password"));

    put(&secrets, &original)?;
    cluster.machinectl(&["apply", "--yes", "-f", &file])?;
    cluster.shell("cp1", "! grep -r second-password /etc/containerd")?;
    cluster.destroy_without_leftovers()?;
    test_dir.done();
    Ok(())
}
