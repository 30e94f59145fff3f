//! Opens a TCP connection to the proxy, the registry mirrors, etcd, the control planes and the endpoint.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::future::join_all;
use machine_config::MachineConfig;
use machine_plan::render::{API_SERVER_PORT, ETCD_CLIENT_PORT};
use machined_proto::v1::HostCheck;

use super::transport::{ProbeError, connect, probe_any_address};
use super::{FAILED, Subject};

const ETCD_PEER_PORT: u16 = 2380;

pub(super) async fn check_proxy_and_mirrors(config: &MachineConfig) -> Vec<HostCheck> {
    let proxies = config
        .outgoing_proxy()
        .into_iter()
        .flat_map(|proxy| [&proxy.http, &proxy.https]);
    let proxies: BTreeSet<_> = proxies.filter_map(|url| host_and_port(url)).collect();
    let mirrors = config
        .containerd()
        .registry_mirrors
        .values()
        .flat_map(|mirror| &mirror.endpoints);
    let mirrors: BTreeSet<_> = mirrors.filter_map(|url| host_and_port(url)).collect();
    let mut checks = Vec::new();
    for (host, port) in proxies {
        checks.push(check_port(
            "proxy",
            host,
            port,
            "start the proxy, or correct its URL in the machine config",
        ));
    }
    for (host, port) in mirrors {
        checks.push(check_port(
            "mirror",
            host,
            port,
            "start the mirror, or correct machine.containerd.registryMirrors",
        ));
    }
    let mut checks = join_all(checks).await;
    for check in &mut checks {
        if check.kind == "mirror" && check.result == FAILED && config.outgoing_proxy().is_some() {
            let message = format!(
                "no direct connection, and the way through the proxy is not tested: {}",
                check.message
            );
            *check = Subject::new("mirror", &check.target).warning(
                message,
                "if image pulls fail, see machinectl logs containerd",
            );
        }
    }
    checks
}

pub(super) async fn check_cluster(
    config: &MachineConfig,
    control_planes: &BTreeSet<IpAddr>,
) -> Vec<HostCheck> {
    let mut checks = Vec::new();
    let etcd_step = "see machinectl etcd health, and machinectl logs etcd on that machine";
    if config.uses_remote_etcd() {
        for endpoint in config.external_etcd_endpoints().unwrap_or_default() {
            checks.push(check_port(
                "etcd",
                endpoint.host().to_owned(),
                endpoint.port(),
                "start the etcd member on that host",
            ));
        }
    }
    match config.dedicated_etcd_addresses() {
        Some(members) if config.role().holds_ca_keys() => {
            let port = if config.has_etcd_member() {
                ETCD_PEER_PORT
            } else {
                ETCD_CLIENT_PORT
            };
            checks.extend(
                members
                    .iter()
                    .map(|ip| check_port("etcd", ip.to_string(), port, etcd_step)),
            );
        }
        None if config.has_etcd_member() => {
            checks.extend(
                control_planes
                    .iter()
                    .map(|ip| check_port("etcd", ip.to_string(), ETCD_PEER_PORT, etcd_step)),
            );
        }
        _ => {}
    }
    if config.role().is_kubernetes_node() {
        for ip in control_planes {
            for (port, next_step) in [
                (
                    machined_proto::PORT,
                    "the agent is not running on that control plane: check the machine's console",
                ),
                (
                    API_SERVER_PORT,
                    "see machinectl logs kube-apiserver on that control plane",
                ),
            ] {
                checks.push(check_port("control-plane", ip.to_string(), port, next_step));
            }
        }
        let endpoint = config.control_plane_endpoint();
        let next_step = "see machinectl logs kube-apiserver on the control planes; if the API \
                         servers run, check the load balancer and cluster.controlPlaneEndpoint";
        checks.push(check_port(
            "endpoint",
            endpoint.host().to_owned(),
            endpoint.port(),
            next_step,
        ));
    }
    join_all(checks).await
}

/// `if_refused` is the next step if the host is up but the server is not.
async fn check_port(
    kind: &'static str,
    host: String,
    port: u16,
    if_refused: &'static str,
) -> HostCheck {
    let target = if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    };
    let subject = Subject::new(kind, target);
    match probe_any_address(&host, port, connect).await {
        Ok(_) => subject.ok("accepts TCP connections"),
        // No machine holds a virtual IP while all API servers are down.
        Err(error) if matches!(error, ProbeError::Refused) || kind == "endpoint" => {
            error.fail(subject, if_refused)
        }
        Err(error) => error.fail(
            subject,
            &format!(
                "check that the host is up at this address, and that no firewall drops TCP port \
                 {port}"
            ),
        ),
    }
}

/// Returns only the host and port, because the rest of a URL can contain credentials.
fn host_and_port(url: &str) -> Option<(String, u16)> {
    let url: http::Uri = url.parse().ok()?;
    let default_port = if url.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    Some((
        url.host()?.replace(['[', ']'], ""),
        url.port_u16().unwrap_or(default_port),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_contain_no_credentials_or_paths() {
        for (url, host, port) in [
            (
                "https://user:secret@mirror.example/v2/token",
                "mirror.example",
                443,
            ),
            ("http://mirror.example", "mirror.example", 80),
            ("https://[fd00::9]:5000", "fd00::9", 5000),
        ] {
            assert_eq!(host_and_port(url), Some((host.to_owned(), port)));
        }
    }
}
