//! Mocks the part of `kubelet.service` that manages static pods.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::containers::Pods;
use crate::units::{KUBELET, Units};

const MANIFESTS: &str = "/etc/kubernetes/manifests";

const HEALTHZ: &str = "127.0.0.1:10248";

/// The real kubelet uses inotify, but polling four small files is cheap enough.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(units: Units, pods: Pods) -> anyhow::Result<()> {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    loop {
        ticker.tick().await;
        if units.is_active(KUBELET) && !units.is_shutting_down() {
            pods.reconcile(&manifests()?);
        }
    }
}

/// Serves the kubelet's health endpoint, which kubeadm checks.
pub(crate) async fn healthz(units: Units) -> anyhow::Result<()> {
    let listener = TcpListener::bind(HEALTHZ).await?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        if units.is_active(KUBELET) {
            let _ = tokio::time::timeout(POLL_INTERVAL, stream.read(&mut [0; 1024])).await;
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nok").await;
        }
    }
}

fn manifests() -> std::io::Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(MANIFESTS)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') {
            continue;
        }
        // Skip a manifest that was removed after the directory was listed.
        if let Ok(text) = std::fs::read_to_string(&path) {
            found.insert(path.display().to_string(), text);
        }
    }
    Ok(found)
}
