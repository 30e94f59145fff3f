//! Renders the node-local load balancer: HAProxy listens on loopback and forwards to every ready
//! API server.

use std::net::{IpAddr, SocketAddr};

use machine_config::MachineConfig;

use super::{API_SERVER_PORT, PKI_DIR};
use crate::facts::HostFacts;
use crate::render::files::RenderedFile;

const CONFIG_PATH: &str = "/etc/haproxy/haproxy.cfg";

const ALERT_SOCKET: &str = "abns@machined-no-api-server";

/// The loopback port on which the node-local load balancer listens.
pub const LOAD_BALANCER_PORT: u16 = 7445;

/// Renders HAProxy's config, or returns `None` if the machine has no load balancer. Existing
/// connections survive a change of this file.
///
/// `is_joining` means that this machine's etcd member is not a voter yet, so there is no local API
/// server.
#[must_use]
pub fn haproxy_files(
    config: &MachineConfig,
    facts: &HostFacts,
    is_joining: bool,
) -> Option<Vec<RenderedFile>> {
    let file = || {
        let (servers, last_resort) = backend_servers(config, facts, is_joining);
        RenderedFile::world_readable(CONFIG_PATH, config_text(&servers, &last_resort))
    };
    let wanted = config.has_node_load_balancer() && config.role().is_kubernetes_node();
    wanted.then(|| vec![file()])
}

/// Returns the URL that clients on this node use for the Kubernetes API: the local load balancer if
/// it is enabled, otherwise the cluster endpoint.
#[must_use]
pub fn kube_api_url_for_node(config: &MachineConfig) -> String {
    if config.has_node_load_balancer() {
        format!("https://127.0.0.1:{LOAD_BALANCER_PORT}")
    } else {
        config.control_plane_endpoint().url()
    }
}

/// Returns the `server` entries of HAProxy's backends, and the address of the last resort.
///
/// A worker balances across all control planes, and uses the cluster endpoint while it knows none.
/// A control plane prefers its own API server, and uses the others while that is not ready. While
/// it is joining, it prefers the others, because HAProxy would treat the missing local server as up
/// until two checks have failed.
///
/// The last resort only has to accept connections: a server that is too slow to pass its health
/// check may still respond.
fn backend_servers(
    config: &MachineConfig,
    facts: &HostFacts,
    is_joining: bool,
) -> (Vec<String>, String) {
    let control_planes = &facts.control_planes;
    let own = config.role().is_control_plane().then_some(facts.node_ip);
    let others_first = is_joining && control_planes.iter().any(|ip| Some(*ip) != own);
    let (own_backup, other_backup) = match (own, others_first) {
        (Some(_), false) => ("", " backup"),
        (Some(_), true) => (" backup", ""),
        (None, _) => ("", ""),
    };
    let mut servers: Vec<String> = own
        .iter()
        .map(|ip| format!("self {}{own_backup}", SocketAddr::new(*ip, API_SERVER_PORT)))
        .collect();
    for ip in control_planes.iter().filter(|ip| Some(**ip) != own) {
        let name = ip.to_string().replace([':', '.'], "-");
        let address = SocketAddr::new(*ip, API_SERVER_PORT);
        servers.push(format!("cp-{name} {address}{other_backup}"));
    }
    let endpoint = config.control_plane_endpoint();
    // A name may resolve to both IP families, so prefer the family of the node IP.
    let family = if facts.node_ip.is_ipv4() { 4 } else { 6 };
    let lookup = format!(" init-addr none resolvers system resolve-prefer ipv{family}");
    let is_control_plane =
        |ip: IpAddr| endpoint.port() == API_SERVER_PORT && control_planes.contains(&ip);
    if own.is_none() && !endpoint.ip().is_some_and(is_control_plane) {
        let backup = if servers.is_empty() { "" } else { " backup" };
        // HAProxy re-resolves a host name periodically, and does not wait for DNS at startup.
        let lookup = match endpoint.ip() {
            Some(_) => "",
            None => &lookup,
        };
        servers.push(format!("endpoint {endpoint}{lookup}{backup}"));
    }
    // A newly bootstrapped API server serves requests for some time before it reports ready.
    let other = control_planes.iter().find(|ip| Some(**ip) != own);
    let last_resort = match own {
        Some(ip) => {
            let ip = other.filter(|_| others_first).unwrap_or(&ip);
            SocketAddr::new(*ip, API_SERVER_PORT).to_string()
        }
        None => match endpoint.ip() {
            Some(_) => endpoint.to_string(),
            None => format!("{endpoint}{lookup}"),
        },
    };
    (servers, last_resort)
}

/// Renders `haproxy.cfg`. The health checks act like a client: they verify TLS against the
/// cluster's CA and request `/readyz`.
///
/// A server that is no longer ready gets no new connections, but keeps its existing ones. The
/// kernel detects a server that vanishes, after 10 s of unacknowledged data or three keepalive
/// probes. A server that refuses a connection is marked down immediately and rechecked a second
/// later; otherwise the connection would be retried there once per second.
///
/// An API server without an RBAC rule for anonymous requests returns 403 although it serves.
/// However, every API server returns 403 for a few seconds after it starts, even to authorized
/// clients, because it loads the RBAC rules last. Servers that return 403 are therefore used only
/// if no server reports ready.
///
/// If all API servers are down, HAProxy fails the TLS handshake instead of closing the connection.
/// client-go would retry a closed connection ten times for each request, which delays kubelet's
/// start of the static pods.
fn config_text(servers: &[String], last_resort: &str) -> String {
    let mut text = format!(
        "global
    log stdout format raw daemon notice

resolvers system
    parse-resolv-conf

defaults
    mode tcp
    log global
    timeout connect 1s
    timeout check 3s
    timeout client 1h
    timeout server 1h
    retries 3
    option redispatch 1
    option clitcpka
    option srvtcpka
    srvtcpka-idle 10s
    srvtcpka-intvl 3s
    srvtcpka-cnt 3

frontend kube-apiserver
    bind 127.0.0.1:{LOAD_BALANCER_PORT}
    use_backend ready if {{ nbsrv(ready) gt 0 }}
    use_backend any if {{ nbsrv(any) gt 0 }}
    use_backend listening if {{ nbsrv(listening) gt 0 }}
    default_backend none

frontend no-api-server
    no log
    bind {ALERT_SOCKET} ssl strict-sni

backend none
    server alert {ALERT_SOCKET}

backend listening
    server last {last_resort} check inter 10s fastinter 1s downinter 500ms fall 2 rise 1 \
observe layer4 error-limit 1 on-error mark-down
"
    );
    for (name, expected, interval) in [("ready", "200|401", "3s"), ("any", "200|401|403", "10s")] {
        text.push_str(&format!(
            "
backend {name}
    balance leastconn
    option httpchk
    http-check send meth GET uri /readyz ver HTTP/1.1 hdr host kubernetes
    http-check expect rstatus ^({expected})$
    default-server check check-ssl check-sni kubernetes check-alpn http/1.1 verify required \
verifyhost kubernetes ca-file {PKI_DIR}/ca.crt inter {interval} fastinter 1s downinter 1s fall 2 rise 1 tcp-ut 10s \
observe layer4 error-limit 1 on-error mark-down
"
        ));
        for server in servers {
            text.push_str(&format!("    server {server}\n"));
        }
    }
    text
}
