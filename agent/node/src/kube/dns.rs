//! Checks whether cluster DNS is ready on this node.

use machine_plan::health::probe::Probe;

use super::{KubeClient, ObjectList, Pod, percent_encode};

/// Checks whether a CoreDNS pod on this node passes its readiness probe.
pub(super) async fn probe_coredns(client: &KubeClient, node: &str) -> Probe<()> {
    let (labels, fields) = ("k8s-app=kube-dns", format!("spec.nodeName={node}"));
    let path = format!(
        "/api/v1/namespaces/kube-system/pods?labelSelector={}&fieldSelector={}",
        percent_encode(labels),
        percent_encode(&fields)
    );
    let pods = client.get::<ObjectList<Pod>>(&path).await;
    match pods.map(ObjectList::items) {
        Ok(pods) if pods.iter().any(Pod::is_ready) => Probe::Seen(()),
        Ok(_) => Probe::Absent,
        Err(e) => Probe::Unreadable(e.to_string()),
    }
}
