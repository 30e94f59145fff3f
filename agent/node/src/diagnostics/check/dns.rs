//! Queries each DNS server directly, because the local resolver hides a dead server behind its
//! cache and the other servers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::future::join_all;
use machine_config::MachineConfig;
use machined_proto::v1::HostCheck;

use super::Subject;
use super::transport::{ProbeError, exchange};
use crate::network::interfaces;

/// The name servers of the root zone, which any server that can recurse returns.
const ROOT_QUESTION: &[u8] = b"\0\0\x02\0\x01";

/// The address of `localhost`, to which most servers respond without their upstream servers.
const LOCALHOST_QUESTION: &[u8] = b"\x09localhost\0\0\x01\0\x01";

const NO_ERROR: u8 = 0;
const NO_SUCH_NAME: u8 = 3;
const REFUSED: u8 = 5;

pub(super) async fn check_dns_servers(config: &MachineConfig) -> Vec<HostCheck> {
    let mut servers = BTreeSet::from_iter(interfaces::upstream_dns_servers());
    servers.extend(&config.network().nameservers);
    if servers.is_empty() {
        return vec![Subject::new("dns", "").warning(
            "neither the config nor DHCP provides a DNS server",
            "if the machine or its pods must resolve outside names, set \
             machine.network.nameservers",
        )];
    }
    let checks = servers.into_iter().map(|server| async move {
        let (root, localhost) = tokio::join!(
            query(server, ROOT_QUESTION),
            query(server, LOCALHOST_QUESTION)
        );
        evaluate(Subject::new("dns", server), root, localhost.is_ok())
    });
    join_all(checks).await
}

/// Returns the response code.
async fn query(server: IpAddr, question: &[u8]) -> Result<u8, ProbeError> {
    let id: [u8; 2] = rand::random();
    // The header requests recursion, and announces one question.
    let request = [&id[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0], question].concat();
    let parse = |response: &[u8]| {
        let is_response = response.len() >= 12 && response[..2] == id && response[2] & 0x80 != 0;
        is_response.then(|| response[3] & 0x0f)
    };
    exchange((server, 53).into(), &request, parse).await
}

fn evaluate(subject: Subject, root: Result<u8, ProbeError>, responds_locally: bool) -> HostCheck {
    match root {
        Ok(NO_ERROR | NO_SUCH_NAME) => subject.ok("the DNS server responds"),
        Ok(REFUSED) => subject.warning(
            "the DNS server refuses queries for outside names",
            "unless the network is air-gapped, allow recursive queries from this machine on the \
             DNS server",
        ),
        Err(error) if !responds_locally => error.fail(
            subject,
            "repair the DNS server or the way to its UDP port 53, or set a working server in \
             machine.network.nameservers",
        ),
        _ => subject.warning(
            "the DNS server responds, but cannot resolve outside names",
            "unless the network is air-gapped, check the DNS server's upstream servers",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn air_gapped_server_is_a_warning_and_a_dead_server_a_failure() {
        for (root, responds_locally, result) in [
            (Ok(NO_ERROR), false, "ok"),
            (Ok(REFUSED), true, "warning"),
            (Ok(2), true, "warning"),
            (Err(ProbeError::TimedOut), true, "warning"),
            (Err(ProbeError::TimedOut), false, "failed"),
        ] {
            assert_eq!(
                evaluate(Subject::new("dns", ""), root, responds_locally).result,
                result
            );
        }
    }
}
