//! Checks whether cluster DNS is ready on this node.

use machine_plan::observed::Probe;

use super::{KubeClient, List, Pod, escaped};

/// Checks whether a CoreDNS pod on this node passes its readiness probe.
pub(super) async fn answers(client: &KubeClient, node: &str) -> Probe<()> {
    let (which, here) = ("k8s-app=kube-dns", format!("spec.nodeName={node}"));
    let path = format!(
        "/api/v1/namespaces/kube-system/pods?labelSelector={}&fieldSelector={}",
        escaped(which),
        escaped(&here)
    );
    let pods = client.get::<List<Pod>>(&path).await;
    match pods.map(List::items) {
        Ok(pods) if pods.iter().any(Pod::ready) => Probe::Seen(()),
        Ok(_) => Probe::Absent,
        Err(e) => Probe::Unreadable(e.to_string()),
    }
}
