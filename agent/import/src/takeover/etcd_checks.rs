//! Refuses the settings of an old etcd member with which new members cannot join, or would be lost.

use machine_config::ValueError;
use machine_pki::TrustBundle;

use super::etcd_placement::EtcdUrl;
use super::etcd_settings::{EtcdSettings, is_enabled};
use super::{KubeadmCopy, LiveCluster};
use crate::input::ValueOrigin;
use crate::state::ImportState;

const NAME_RESTRICTIONS: [&str; 4] = [
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
];
const PEER_TLS_REMEDY: &str = "use https with certificates from the etcd CA for the peers";

/// Checks an etcd service. `ca_path` is the API server's `--etcd-cafile` on the old machine.
pub(super) fn check_host_service(
    settings: &EtcdSettings,
    ca_path: &str,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    check_force_new_cluster(settings, state);
    check_urls(settings, live, state);
    check_peer_tls(settings, ca_path, str::to_owned, copy, state);
    check_tls_restrictions(settings, state);
}

/// Refuses the settings of another cluster's etcd. `servers` is the API server's `--etcd-servers`.
pub(super) fn check_same_cluster(
    settings: &EtcdSettings,
    servers: &str,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    let servers = EtcdUrl::parse_list(servers);
    let is_known = |url: &EtcdUrl<'_>| {
        let is_same_host = |server: &EtcdUrl<'_>| server.host.eq_ignore_ascii_case(url.host);
        url.is_on_node(live) || servers.iter().any(is_same_host)
    };
    let advertised: Vec<_> = ["advertise-client-urls", "initial-advertise-peer-urls"]
        .into_iter()
        .filter_map(|name| settings.get(name))
        .flat_map(|flag| EtcdUrl::parse_list(&flag.value))
        .filter(|url| !url.is_loopback() && !["0.0.0.0", "::"].contains(&url.host))
        .collect();
    if let Some(first) = advertised.first()
        && !advertised.iter().any(is_known)
    {
        let error = ValueError::new(format!(
            "the settings may belong to another cluster: etcd advertises {}, which is neither a \
             Node nor in the API server's --etcd-servers",
            first.host
        ));
        let hint = "copy the file from a control plane of this cluster; if it is from there, make \
                    etcd advertise the Node's address first";
        state.record_error(&settings.origin, error.with_hint(hint));
    }
}

/// Refuses the settings that reject the new machines' TLS connections.
pub(super) fn check_tls_restrictions(settings: &EtcdSettings, state: &mut ImportState) {
    for flag in NAME_RESTRICTIONS
        .iter()
        .filter_map(|name| settings.get(name))
    {
        let problem = format!("{} rejects the new machines' certificates", flag.name);
        refuse(&flag.item.origin, &problem, "remove the setting", state);
    }
    if let Some(flag) = settings.get("tls-max-version")
        && flag.value != "TLS1.3"
    {
        let problem = "tls-max-version disables TLS 1.3, which new machines require";
        refuse(&flag.item.origin, problem, "remove the setting", state);
    }
}

pub(super) fn check_force_new_cluster(settings: &EtcdSettings, state: &mut ImportState) {
    if let Some(origin) = enabled_at(settings, "force-new-cluster") {
        let problem = "with force-new-cluster, the old etcd member would remove all new members \
                       at its next start";
        refuse(origin, problem, "remove the setting", state);
    }
}

fn check_urls(settings: &EtcdSettings, live: &LiveCluster, state: &mut ImportState) {
    let urls = |name: &str| {
        let flag = settings.get(name)?;
        Some((EtcdUrl::parse_list(&flag.value), &flag.item.origin))
    };
    for name in ["listen-peer-urls", "initial-advertise-peer-urls"] {
        let Some((peers, origin)) = urls(name) else {
            continue;
        };
        if peers.iter().any(|url| url.is_plain_http) {
            let problem = "etcd's peers use plain http, but new members require TLS";
            refuse(origin, problem, PEER_TLS_REMEDY, state);
        } else if peers.iter().all(EtcdUrl::is_loopback) {
            let problem = "new members cannot reach a peer URL with a loopback address";
            refuse(origin, problem, "use the machine's IP address", state);
        }
    }
    for name in ["listen-client-urls", "advertise-client-urls"] {
        let is_usable = |url: &EtcdUrl<'_>| {
            url.is_tls_on_client_port() && (name != "listen-client-urls" || !url.is_loopback())
        };
        if let Some((clients, origin)) = urls(name)
            && !clients.iter().any(is_usable)
        {
            let problem = "new machines need etcd on port 2379 of the old machine's address, with \
                           https";
            refuse(origin, problem, "add such a URL", state);
        }
    }
    match (urls("listen-client-urls"), urls("listen-peer-urls")) {
        (None, _) => state.record_note(
            &settings.origin,
            "the file has no listen-client-urls, so etcd has other settings that were neither \
             imported nor checked",
            "pass the output of systemctl cat etcd instead",
        ),
        (Some(_), None) => {
            let problem = "without listen-peer-urls, etcd accepts peers only with plain http on \
                           localhost";
            refuse(&settings.origin, problem, PEER_TLS_REMEDY, state);
        }
        (Some(_), Some(_)) => {}
    }
    // etcd ignores this list after its first start, so the list may be outdated.
    if let Some((members, origin)) = urls("initial-cluster") {
        for url in members.iter().filter(|url| !url.is_on_node(live)) {
            let message = format!(
                "the etcd peer address {} belongs to no Node, so the takeover cannot retire that \
                 member",
                url.host
            );
            let hint = "if the member runs on a Node, add the Node's address to the member's \
                        listen URLs and certificates, and run etcdctl member update ID \
                        --peer-urls https://NODE_IP:2380; remove a member only if it no longer \
                        responds";
            state.record_note(origin, &message, hint);
        }
    }
}

/// Refuses peer certificates from another CA, because new members have one CA for clients and peers.
/// `host_path` translates a path in etcd's settings into the path on the old machine.
pub(super) fn check_peer_tls(
    settings: &EtcdSettings,
    ca_path: &str,
    host_path: impl Fn(&str) -> String,
    copy: &KubeadmCopy<'_>,
    state: &mut ImportState,
) {
    let read = |path: &str| (copy.read)(path).ok();
    let bundle = |path: &str| read(path).map(|pem| TrustBundle::from_pem([pem.expose()]));
    let ca = bundle(ca_path).unwrap_or_default();
    let certificate = settings.get("peer-cert-file");
    // etcd ignores peer-auto-tls if it has a peer certificate or key.
    if let Some(origin) = enabled_at(settings, "peer-auto-tls")
        && certificate.is_none()
        && settings.get("peer-key-file").is_none()
    {
        let problem = "peer-auto-tls gives etcd's peers self-signed certificates, which new \
                       members do not trust";
        refuse(origin, problem, PEER_TLS_REMEDY, state);
    }
    if let Some(flag) = certificate
        && read(&host_path(&flag.value)).is_some_and(|pem| !ca.is_root_of_chain(pem.expose()))
    {
        let problem = format!("the peer certificate is not from the etcd CA {ca_path}");
        refuse(&flag.item.origin, &problem, PEER_TLS_REMEDY, state);
    }
    let Some(flag) = settings.get("peer-trusted-ca-file") else {
        if let Some(flag) = certificate {
            let problem = "without peer-trusted-ca-file, etcd does not trust new members";
            refuse(&flag.item.origin, problem, "set it to the etcd CA", state);
        }
        return;
    };
    let path = host_path(&flag.value);
    let client_ca = settings.get("trusted-ca-file");
    match bundle(&path).map(|peers| peers.fingerprints()) {
        Some(trusted) if ca.fingerprints().iter().any(|own| trusted.contains(own)) => {}
        Some(_) => {
            let problem = format!(
                "the peer CA {path} differs from the client CA {ca_path}, but new members use one \
                 CA for both"
            );
            refuse(&flag.item.origin, &problem, PEER_TLS_REMEDY, state);
        }
        None if client_ca.is_some_and(|client| client.value == flag.value) => {}
        None => {
            let error = ValueError::new(format!(
                "the peer CA {path} must equal the client CA {ca_path}, but is not in your copy"
            ));
            let hint = format!("pass --file {path}=FILE");
            state.record_error(&flag.item.origin, error.with_hint(hint));
        }
    }
}

/// Returns the position of a boolean setting that is on.
fn enabled_at<'a>(settings: &'a EtcdSettings, name: &str) -> Option<&'a ValueOrigin> {
    let flag = settings.get(name)?;
    is_enabled(&flag.value).then_some(&flag.item.origin)
}

fn refuse(origin: &ValueOrigin, problem: &str, remedy: &str, state: &mut ImportState) {
    let hint = format!("on every old etcd member, {remedy}; then copy the settings again");
    state.record_error(origin, ValueError::new(problem).with_hint(hint));
}
