//! Queries each time server with SNTP, and compares its time with this machine's clock.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use machine_config::MachineConfig;
use machined_proto::v1::HostCheck;

use super::Subject;
use super::transport::{ProbeError, exchange, probe_any_address};
use crate::host::container;
use crate::time::now_ms;

/// The seconds from the NTP epoch, 1900, to the Unix epoch.
const UNIX_EPOCH_IN_NTP_SECONDS: i64 = 2_208_988_800;

/// A larger difference between the clocks is reported. The measurement ignores fractions of a second
/// and the network's delay.
const MAX_OFFSET_SECONDS: i64 = 5;

/// systemd-timesyncd ignores a server whose own error estimate is larger (`RootDistanceMaxSec=`).
const MAX_ROOT_DISTANCE_SECONDS: i64 = 5;

const REPAIR_STEP: &str = "repair the time server and allow UDP port 123 to it, or set a working server in machine.network.timeServers";

type Packet = [u8; 48];

pub(super) async fn check_time_servers(config: &MachineConfig) -> Vec<HostCheck> {
    if container::is_container() {
        return vec![Subject::new("time", "").ok("a container machine uses its host's clock")];
    }
    let mut servers = BTreeSet::from_iter(config.network().time_servers.clone());
    let networkd_state = std::fs::read_to_string("/run/systemd/netif/state").unwrap_or_default();
    // systemd-timesyncd prefers the configured servers to those from DHCP.
    if servers.is_empty()
        && let Some(from_dhcp) = networkd_state
            .lines()
            .find_map(|line| line.strip_prefix("NTP="))
    {
        servers.extend(from_dhcp.split_whitespace().map(str::to_owned));
    }
    if servers.is_empty() {
        servers.extend(crate::provision::platform::published_facts().time_servers);
    }
    if servers.is_empty() {
        return vec![Subject::new("time", "").warning(
            "neither the config nor DHCP provides a time server, so the clock will drift",
            "set machine.network.timeServers",
        )];
    }
    let checks = servers.into_iter().map(|server| async move {
        let subject = Subject::new("time", &server);
        match probe_any_address(&server, 123, query).await {
            Ok(response) => evaluate(subject, &response, now_ms() / 1000),
            Err(error) => error.fail(subject, REPAIR_STEP),
        }
    });
    join_all(checks).await
}

async fn query(server: SocketAddr) -> Result<Packet, ProbeError> {
    let mut request: Packet = [0; 48];
    // NTP version 4, from a client. The server returns the transmit timestamp as the origin timestamp.
    request[0] = 0x23;
    request[40..].copy_from_slice(&rand::random::<[u8; 8]>());
    let parse = |response: &[u8]| {
        response
            .first_chunk::<48>()
            .copied()
            .filter(|response| response[24..32] == request[40..])
    };
    exchange(server, &request, parse).await
}

fn evaluate(subject: Subject, response: &Packet, unix_seconds: i64) -> HostCheck {
    let word = |index: usize| i64::from(u32::from_be_bytes(response.as_chunks().0[index]));
    let (leap_indicator, stratum) = (response[0] >> 6, response[1]);
    if stratum == 0 && response[12..16] == *b"RATE" {
        return subject.skipped("the time server responds, but limits the rate of requests");
    }
    if leap_indicator == 3 || !(1..16).contains(&stratum) {
        return subject.failed(
            "the time server responds, but its own clock is not synchronized",
            REPAIR_STEP,
        );
    }
    if word(1) / 2 + word(2) > MAX_ROOT_DISTANCE_SECONDS << 16 {
        let message = format!(
            "the time server is ignored, because its root distance exceeds {MAX_ROOT_DISTANCE_SECONDS} s"
        );
        return subject.failed(message, REPAIR_STEP);
    }
    // NTP's 32-bit seconds wrap around in 2036.
    let offset = (unix_seconds + UNIX_EPOCH_IN_NTP_SECONDS - word(10) + (1 << 31))
        .rem_euclid(1 << 32)
        - (1 << 31);
    if offset.abs() <= MAX_OFFSET_SECONDS {
        return subject.ok("the time server agrees with this machine's clock");
    }
    let direction = if offset > 0 { "ahead of" } else { "behind" };
    subject.failed(
        format!(
            "this machine's clock is {} s {direction} the time server",
            offset.abs()
        ),
        "check the time server's clock, and see machinectl logs systemd-timesyncd",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_response_to_the_own_request_counts() {
        for copies_timestamp in [true, false] {
            let server = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let address = server.local_addr().unwrap();
            tokio::spawn(async move {
                let mut packet = [0; 48];
                while let Ok((_, client)) = server.recv_from(&mut packet).await {
                    if copies_timestamp {
                        packet.copy_within(40..48, 24);
                    }
                    server.send_to(&packet, client).await.unwrap();
                }
            });
            match query(address).await {
                Ok(_) => assert!(copies_timestamp),
                Err(error) => assert!(!copies_timestamp && matches!(error, ProbeError::TimedOut)),
            }
        }
    }

    #[test]
    fn unusable_servers_and_clock_offsets_are_named_also_after_2036() {
        let now = (1 << 32) - UNIX_EPOCH_IN_NTP_SECONDS + 100;
        for (at, value, message) in [
            (43, 101, "agrees"),
            (43, 40, "60 s ahead of"),
            (43, 130, "30 s behind"),
            (0, 0xe4, "not synchronized"),
            (1, 16, "not synchronized"),
            (9, 10, "root distance"),
        ] {
            let mut response = [0; 48];
            (response[0], response[1], response[43]) = (0x24, 2, 100);
            response[at] = value;
            let check = evaluate(Subject::new("time", ""), &response, now);
            assert!(check.message.contains(message), "{check:?}");
        }
    }
}
