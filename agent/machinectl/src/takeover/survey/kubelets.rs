//! Reads which API server each old kubelet uses from the kubelet's metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use machine_cluster::kube_objects::text;
use machine_cluster::survey::takeover::{LiveNode, parse_server};
use machine_config::Endpoint;
use tokio::time::{Instant, timeout_at};

use crate::takeover::live::KubeClient;

/// client-go counts every request under the host and port of its kubeconfig's server.
const METRIC: &str = "rest_client_requests_total";

const CONCURRENT_KUBELETS: usize = 32;
const KUBELET_TIMEOUT: Duration = Duration::from_secs(15);
const TOTAL_TIMEOUT: Duration = Duration::from_secs(45);
const MAX_METRICS_BYTES: usize = 8 << 20;

pub(super) async fn find_servers(
    kube: &KubeClient,
    nodes: &[LiveNode],
) -> BTreeMap<String, Result<Endpoint, String>> {
    let kube = kube.clone().with_response_limit(MAX_METRICS_BYTES);
    let deadline = Instant::now() + TOTAL_TIMEOUT;
    let mut pending = Vec::new();
    for node in nodes.iter().filter(|node| node.is_old) {
        let query = find_server(&kube, node, deadline);
        pending.push(async move { (node.summary.name.clone(), query.await) });
    }
    stream::iter(pending)
        .buffer_unordered(CONCURRENT_KUBELETS)
        .collect()
        .await
}

async fn find_server(
    kube: &KubeClient,
    node: &LiveNode,
    deadline: Instant,
) -> Result<Endpoint, String> {
    if !node.summary.ready {
        return Err("the Node is not Ready".to_owned());
    }
    if Instant::now() >= deadline {
        return Err("the time limit for querying all kubelets has passed".to_owned());
    }
    let path = format!("/api/v1/nodes/{}/proxy/metrics", node.summary.name);
    let deadline = deadline.min(Instant::now() + KUBELET_TIMEOUT);
    let metrics = timeout_at(deadline, Box::pin(kube.get(&path)))
        .await
        .map_err(|_| "the kubelet did not respond in time".to_owned())?
        .map_err(|failure| failure.message)?
        .unwrap_or_default();
    busiest_server(text(&metrics)).ok_or_else(|| format!("the kubelet reports no {METRIC}"))
}

/// A kubelet may have sent its first few requests to the server of its bootstrap kubeconfig.
fn busiest_server(metrics: &str) -> Option<Endpoint> {
    let mut requests = BTreeMap::<&str, f64>::new();
    for (host, count) in metrics.lines().filter_map(parse_sample) {
        *requests.entry(host).or_default() += count;
    }
    let (host, _) = requests.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    parse_server(host)
}

fn parse_sample(line: &str) -> Option<(&str, f64)> {
    let sample = line.strip_prefix(METRIC)?.strip_prefix('{')?;
    let (labels, value) = sample.split_once('}')?;
    let host = labels
        .split(',')
        .find_map(|label| label.strip_prefix("host=\"")?.strip_suffix('"'))?;
    Some((host, value.split_whitespace().next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_with_the_most_requests_is_the_current_one() {
        let metrics = r#"# TYPE rest_client_requests_total counter
rest_client_request_size_bytes_sum{host="other:6443",verb="GET"} 9e+09
rest_client_requests_total{code="201",host="192.0.2.11:6443",method="POST"} 30
rest_client_requests_total{code="200",host="[::1]:6443",method="GET"} 2e+01
rest_client_requests_total{code="<error>",host="[::1]:6443",method="PUT"} 20
"#;
        assert_eq!(busiest_server(metrics).unwrap().to_string(), "[::1]:6443");
        assert_eq!(busiest_server("kubelet_running_pods 3\n"), None);
    }
}
