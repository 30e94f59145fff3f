//! Serves Prometheus metrics for the machine and for etcd, on the machine API's port and with the
//! same client certificates.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::IntoResponse;
use axum::routing::get;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use machine_node::etcd;
use machine_node::host::pressure;
use machine_node::ledger::Ledger;
use machine_node::storage::disks::health::read_disk_health;
use machine_node::storage::mirror::observe_mirror;

use super::tunnel::read_tunnel_with_node_names;
use crate::ca_expiry::list_ca_expiries;
use crate::metrics::{self, OPENMETRICS_CONTENT_TYPE};
use crate::status::StatusBoard;

/// The HTTP path of the machine's own metrics.
const MACHINE_METRICS_PATH: &str = "/metrics";
const ETCD_METRICS_PATH: &str = "/metrics/etcd";

/// The content type of the Prometheus text format, as Go programs such as etcd send it.
const ETCD_METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Half of Prometheus's default scrape timeout.
const TUNNEL_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether `path` is a metrics endpoint, which uses plain HTTP instead of gRPC.
pub(super) fn is_metrics_path(path: &str) -> bool {
    path == MACHINE_METRICS_PATH || path == ETCD_METRICS_PATH
}

/// Returns the HTTP routes for `/metrics` and `/metrics/etcd`.
pub(super) fn routes(board: Arc<StatusBoard>, ledger: Arc<Ledger>) -> Router {
    let machine = async move || {
        let tunnel = tunnel_metrics(&board).await;
        let cas = ledger
            .active_config()
            .map(|active| list_ca_expiries(&active.bundle));
        (
            [(CONTENT_TYPE, OPENMETRICS_CONTENT_TYPE)],
            metrics::render_disk_health(&read_disk_health())
                + tunnel.as_str()
                + &metrics::render(
                    &board,
                    &pressure::read_pressure(),
                    observe_mirror().as_ref(),
                    &cas.unwrap_or_default(),
                    &ledger.key_rotation(),
                ),
        )
    };
    let etcd = async || match etcd::fetch_metrics().await {
        Ok(text) => ([(CONTENT_TYPE, ETCD_METRICS_CONTENT_TYPE)], text).into_response(),
        Err(why) => (
            StatusCode::BAD_GATEWAY,
            format!("cannot read etcd's metrics: {why}\n"),
        )
            .into_response(),
    };
    Router::new()
        .route(MACHINE_METRICS_PATH, get(machine))
        .route(ETCD_METRICS_PATH, get(etcd))
}

/// Returns no text if the tunnel is absent or unreadable, so that the other metrics are still served.
async fn tunnel_metrics(board: &StatusBoard) -> String {
    match tokio::time::timeout(TUNNEL_READ_TIMEOUT, read_tunnel_with_node_names(board)).await {
        Ok(Ok(Some(tunnel))) => metrics::render_tunnel(&tunnel),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use tower::ServiceExt;

    use super::*;
    use crate::api::fixture::{channel, cluster, credentials, start_api};

    #[tokio::test]
    async fn metrics_are_served_to_a_reader_and_a_certificate_without_a_role_gets_http_403() {
        let server = start_api().await;
        for (organization, expected) in [
            ("machined:reader", StatusCode::OK),
            ("somebody", StatusCode::FORBIDDEN),
        ] {
            let certificate = cluster().client("prometheus", organization);
            let (channel, _) = channel(server.address, Some(&certificate)).await.unwrap();
            let request = Request::get("http://machine/metrics");
            let request = request.body(tonic::body::Body::empty()).unwrap();
            let response = channel.oneshot(request).await.unwrap();
            assert_eq!(response.status(), expected);
            let body = http_body_util::BodyExt::collect(response.into_body())
                .await
                .unwrap();
            let text = String::from_utf8(body.to_bytes().to_vec()).unwrap();
            assert_eq!(
                text.contains("machined_settled"),
                expected == StatusCode::OK,
                "{text}"
            );
        }
    }

    /// Tests that use Debian's Prometheus.
    mod real {
        use std::process::Command;

        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        use tokio::net::TcpStream;

        use super::*;
        use machine_node::conditions::{Condition, ConditionKind, ConditionSource};
        use machine_node::testing::{Process, Scratch, free_port, within};

        async fn query_prometheus(port: u16, query: &str) -> String {
            let exchange = async {
                let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
                let request = format!("GET /api/v1/query?query={query} HTTP/1.0\r\n\r\n");
                stream.write_all(request.as_bytes()).await?;
                let mut response = String::new();
                stream.read_to_string(&mut response).await?;
                Ok::<_, std::io::Error>(response)
            };
            exchange.await.unwrap_or_default()
        }

        /// Returns the Grafana dashboard's queries, with the machine selector set to all machines.
        fn dashboard_queries() -> Vec<String> {
            let text = include_str!("../../../machinectl/dist/dashboard.json");
            let dashboard: serde_json::Value = serde_json::from_str(text).unwrap();
            let panels = dashboard["panels"].as_array().unwrap().iter();
            let targets = panels.filter_map(|panel| panel["targets"].as_array());
            let queries = targets.flatten().map(|target| target["expr"].as_str());
            let queries: Vec<_> = queries
                .map(|q| q.unwrap().replace("$machine", ".*"))
                .collect();
            assert!(queries.len() > 20, "{queries:?}");
            queries
        }

        fn percent_encode(query: &str) -> String {
            query.bytes().map(|byte| format!("%{byte:02X}")).collect()
        }

        #[tokio::test]
        async fn prometheus_scrapes_the_metrics_and_accepts_all_dashboard_queries() {
            let server = start_api().await;
            let disk_full = Condition::new(ConditionKind::DiskFull, "/var", "1 MiB left");
            server
                .board
                .set_conditions(ConditionSource::Reconciler, vec![disk_full]);
            let scratch = Scratch::new();
            let at = |name: &str| scratch.path().join(name);
            let client = cluster().client("prometheus", "machined:reader");
            let ca = credentials().client_ca_pem.unwrap();
            let config = format!(
                "global: {{scrape_interval: 1s}}\nscrape_configs:\n- job_name: machined\n  scheme: https\n  \
                 tls_config: {{ca_file: ca.crt, cert_file: client.crt, key_file: client.key}}\n  \
                 static_configs: [{{targets: [\"{}\"]}}]\n",
                server.address
            );
            for (name, text) in [
                ("ca.crt", ca.as_str()),
                ("client.crt", &client.certificate_pem),
                ("client.key", client.key.expose()),
                ("prometheus.yml", &config),
            ] {
                machine_node::durable::write_atomically(&at(name), text.as_bytes(), 0o600).unwrap();
            }
            let port = free_port();
            let mut prometheus = Command::new("prometheus");
            prometheus.arg(format!("--config.file={}", at("prometheus.yml").display()));
            prometheus.arg(format!("--storage.tsdb.path={}", at("data").display()));
            prometheus.arg(format!("--web.listen-address=127.0.0.1:{port}"));
            let mut prometheus = Process::start(&mut prometheus, at("log"));
            let query = "machined_condition_since_seconds%7Bcondition%3D%22disk-full%22%7D";
            let read = async {
                while !query_prometheus(port, query)
                    .await
                    .contains("\"object\":\"/var\"")
                {
                    prometheus.assert_running();
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            };
            within(
                Duration::from_secs(60),
                "waiting for Prometheus to scrape the condition",
                read,
            )
            .await;
            for query in dashboard_queries() {
                let response = query_prometheus(port, &percent_encode(&query)).await;
                assert!(
                    response.contains("\"status\":\"success\""),
                    "{query}: {response}"
                );
            }
            prometheus.kill();
        }
    }
}
