//! Validates `machine.encryption`.

use std::net::{IpAddr, SocketAddr};

use data_encoding::BASE64URL_NOPAD;

use crate::document::EncryptionSection;
use crate::machine::MachineConfig;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{DiskUnlock, TangServer, is_link_local};

/// Each server needs a LUKS key slot, and a second one while its key is replaced.
const MAX_SERVERS: usize = 4;

fn servers_path() -> DocumentPath {
    DocumentPath::root()
        .key("machine")
        .key("encryption")
        .key("servers")
}

pub(super) fn validate(section: EncryptionSection, report: &mut ProblemReport<'_>) -> DiskUnlock {
    let count = section.servers.len();
    if count > MAX_SERVERS {
        let error = ValueError::new("has too many Tang servers");
        report.reject_value(
            &servers_path(),
            error.with_hint(format!("list at most {MAX_SERVERS} servers")),
        );
    }
    let mut servers: Vec<TangServer> = Vec::new();
    for (index, server) in section.servers.into_iter().enumerate().take(MAX_SERVERS) {
        let at = servers_path().index(index);
        let digest = BASE64URL_NOPAD.decode(server.thumbprint.as_bytes());
        if !digest.is_ok_and(|bytes| bytes.len() == 32) {
            let error = ValueError::new("is not a SHA-256 key thumbprint");
            report.reject_value(
                &at.key("thumbprint"),
                error.with_hint("copy the 43 characters that tang-show-keys prints on the server"),
            );
        }
        match parse_url(&server.url) {
            Ok(address) if servers.iter().any(|other| other.address == address) => {
                let error = ValueError::new("another Tang server has the same URL");
                report.reject_value(&at.key("url"), error.with_hint("list each server once"));
            }
            Ok(address) => servers.push(TangServer {
                address,
                thumbprint: server.thumbprint,
            }),
            Err(error) => report.reject_value(&at.key("url"), error),
        }
    }
    // Later checks find a server's position in the document by its index.
    if servers.len() != count {
        servers.clear();
    }
    DiskUnlock {
        method: section.unlock,
        servers,
    }
}

fn parse_url(url: &str) -> Result<SocketAddr, ValueError> {
    let Some(host) = url.trim_end_matches('/').strip_prefix("http://") else {
        return Err(ValueError::new("must start with http://")
            .with_hint("Tang needs no TLS, because the thumbprint authenticates the server"));
    };
    let parsed = host
        .parse::<SocketAddr>()
        .or_else(|_| format!("{host}:80").parse());
    let Some(address) = parsed.ok().filter(|address| address.port() != 0) else {
        return Err(
            ValueError::new("must have only an IP address and an optional port").with_hint(
                "a locked machine has no DNS, so write a URL such as http://192.0.2.5:7500",
            ),
        );
    };
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local(ip) {
        return Err(ValueError::new("is not a routable address of another host")
            .with_hint("use the address at which the machine reaches the Tang server"));
    }
    Ok(SocketAddr::new(ip, address.port()))
}

/// Rejects a server that runs in the cluster, which could not start after a power cut of all machines.
pub(super) fn reject_servers_in_cluster(config: &MachineConfig, report: &mut ProblemReport<'_>) {
    for (index, server) in config.tang_servers().iter().enumerate() {
        if let Some(field) = field_with_address(config, server.address.ip()) {
            let error = ValueError::new(format!(
                "the address belongs to this cluster ({field}), so a power cut would leave the machines locked"
            ));
            report.reject_value(
                &servers_path().index(index).key("url"),
                error.with_hint("run Tang on a host outside the cluster"),
            );
        }
    }
}

fn field_with_address(config: &MachineConfig, ip: IpAddr) -> Option<&'static str> {
    let mut own = config
        .network()
        .interfaces
        .iter()
        .flat_map(|interface| &interface.addresses);
    let mut subnets = config.pod_subnets().iter().chain(config.service_subnets());
    let fields = [
        (
            "machine.network.interfaces",
            own.any(|net| net.addr() == ip),
        ),
        ("machine.kubelet", config.kubelet().node_ip == Some(ip)),
        (
            "cluster.controlPlanes",
            config.control_plane_addresses().contains(&ip),
        ),
        (
            "cluster.virtualIP",
            config.virtual_ips().any(|own| own == ip),
        ),
        (
            "cluster.controlPlaneEndpoint",
            config.control_plane_endpoint().ip() == Some(ip),
        ),
        (
            "cluster.etcd.members",
            config
                .dedicated_etcd_addresses()
                .unwrap_or_default()
                .contains(&ip),
        ),
        ("cluster.networking", subnets.any(|net| net.contains(&ip))),
    ];
    fields
        .into_iter()
        .find_map(|(field, has_address)| has_address.then_some(field))
}

#[cfg(test)]
mod tests {
    /// Returns the servers' addresses, or the problems.
    fn outcome(urls: &[&str], thumbprint: &str) -> String {
        let servers: Vec<_> = urls
            .iter()
            .map(|url| format!("{{url: '{url}', thumbprint: {thumbprint}}}"))
            .collect();
        let fields = format!(
            "machine:\n  encryption: {{servers: [{}]}}\n",
            servers.join(", ")
        );
        let text = include_str!("../../tests/documents/accepted/least.yaml").replacen(
            "machine:\n",
            &fields,
            1,
        ) + "  controlPlanes: [192.0.2.10]\n";
        match crate::parse_and_validate(text.as_bytes()) {
            Ok(bundle) => format!("{:?}", bundle.config.tang_servers()),
            Err(problems) => problems.to_string(),
        }
    }

    #[test]
    fn tang_server_needs_a_thumbprint_and_an_address_outside_the_cluster() {
        let (good, thumbprint) = ("http://192.0.2.5/", "A".repeat(43));
        for (url, expected) in [
            (good, "address: 192.0.2.5:80,"),
            ("http://[2001:db8::5]:7500", "address: [2001:db8::5]:7500,"),
            ("https://192.0.2.5", "must start with http://"),
            ("http://tang.example", "only an IP address"),
            ("http://192.0.2.5/path", "only an IP address"),
            ("http://127.0.0.1", "another host"),
            ("http://192.0.2.10", "(cluster.controlPlanes)"),
            ("http://[::ffff:192.0.2.10]", "(cluster.controlPlanes)"),
            ("http://10.96.0.20", "(cluster.networking)"),
        ] {
            let found = outcome(&[url], &thumbprint);
            assert!(found.contains(expected), "{url}: {found}");
        }
        assert!(outcome(&[good], "short").contains("is not a SHA-256"));
        assert!(outcome(&[good; 2], &thumbprint).contains("the same URL"));
        assert!(outcome(&[good; 5], &thumbprint).contains("too many"));
    }
}
