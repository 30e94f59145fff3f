//! Finds out whether an old control plane holds the virtual IP.
//!
//! Several API servers may share one certificate, so the certificate does not identify a machine.
//! But each API server reports its own advertised address at `/api`.

use std::net::IpAddr;

use futures_util::future::join_all;
use machine_cluster::urls::https_url;
use machine_config::{OldMachine, Takeover};
use machine_plan::render::API_SERVER_PORT;

use crate::takeover::inventory::Inventory;
use crate::takeover::live::KubeClient;

/// A load balancer on the virtual IP sends some requests to every API server.
const VIRTUAL_IP_QUERIES: usize = 3;

/// Whether the virtual IP leads to this machine's API server. Returns false if that is unknown.
pub(super) async fn is_held_by(
    machine: &OldMachine,
    virtual_ip: IpAddr,
    takeover: &Takeover,
    inventory: &Inventory,
    kube: &KubeClient,
) -> bool {
    let query = |addresses: Vec<IpAddr>| {
        join_all(addresses.into_iter().map(|ip| advertised_address(kube, ip)))
    };
    let others = takeover.control_planes().filter(|other| {
        other.name != machine.name && inventory.old_node(other).is_some_and(|node| node.ready)
    });
    let (own, at_virtual_ip, others) = tokio::join!(
        Box::pin(advertised_address(kube, machine.address)),
        query(vec![virtual_ip; VIRTUAL_IP_QUERIES]),
        query(others.map(|other| other.address).collect()),
    );
    identifies_holder(&own, &at_virtual_ip, &others)
}

async fn advertised_address(kube: &KubeClient, ip: IpAddr) -> Option<String> {
    let server = kube.at(&https_url(ip, API_SERVER_PORT)).ok()?;
    let versions = server.get("/api").await.ok()??;
    let address = versions["serverAddressByClientCIDRs"][0]["serverAddress"].as_str()?;
    Some(address.to_owned())
}

/// Each argument has the advertised addresses that servers have reported, or `None` for no response.
fn identifies_holder(
    own: &Option<String>,
    at_virtual_ip: &[Option<String>],
    others: &[Option<String>],
) -> bool {
    own.is_some() && at_virtual_ip.iter().all(|found| found == own) && !others.contains(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_is_the_only_server_that_responds_at_the_virtual_ip() {
        let reported = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        for (own, at_virtual_ip, other, expected) in [
            ("a", ["a", "a"], "b", true),
            ("a", ["a", "a"], "", true),
            ("a", ["b", "b"], "b", false),
            ("a", ["a", "b"], "b", false),
            ("a", ["a", "a"], "a", false),
            ("", ["", ""], "b", false),
        ] {
            let responses = at_virtual_ip.map(reported);
            let found = identifies_holder(&reported(own), &responses, &[reported(other)]);
            assert_eq!(found, expected, "{own} {at_virtual_ip:?} {other}");
        }
    }
}
