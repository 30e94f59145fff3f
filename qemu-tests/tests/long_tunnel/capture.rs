//! Searches the router's traffic for the pods' payload.

use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::tunnel::{CP1, ECHO_PORT, W1, pod_addresses, probe};
use qemu_tests::{Deadline, OUTSIDE_ADDRESS, RoutedCluster};
use rustix::net::sockopt::{Timeout, set_socket_recv_buffer_size_force, set_socket_timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};

const SECRET: &str = "payload-between-pods";
/// The same pod sends this text to the router afterwards, so the search must find it.
const CONTROL: &str = "payload-for-the-router";
const PAYLOAD_BYTES: usize = 20_000;

pub(crate) fn payload_is_encrypted(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let mut capture = start_capture()?;
    for address in pod_addresses(cluster, CP1)? {
        let server = SocketAddr::new(address, ECHO_PORT);
        probe(
            cluster,
            W1,
            &format!("in_pod round_trip TCP:{server} {PAYLOAD_BYTES} {SECRET}"),
        )?;
    }
    probe(
        cluster,
        W1,
        &format!("in_pod send {OUTSIDE_ADDRESS}:9 {CONTROL}"),
    )?;

    let deadline = Deadline::new(30, "the control text in the capture");
    let (mut buffer, mut tunnel_bytes) = (vec![0; 1 << 17], 0);
    loop {
        deadline.left()?;
        let length = capture
            .read(&mut buffer)
            .context("the capture does not contain the control text")?;
        let packet = &buffer[..length];
        let text = String::from_utf8_lossy(packet);
        ensure!(
            !text.contains(SECRET),
            "the router saw the pods' payload in clear text"
        );
        if text.contains(CONTROL) {
            break;
        }
        if is_wireguard_data(packet) {
            tunnel_bytes += length;
        }
    }
    // The payload crossed the router in both directions, for both IP families.
    ensure!(
        tunnel_bytes >= 4 * PAYLOAD_BYTES,
        "the capture has only {tunnel_bytes} bytes of WireGuard data"
    );
    Ok(())
}

/// Returns a socket that queues the packets of all the router's interfaces, without Ethernet headers.
fn start_capture() -> anyhow::Result<File> {
    let socket = socket_with(
        AddressFamily::PACKET,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(eth::ALL),
    )?;
    set_socket_recv_buffer_size_force(&socket, 128 << 20)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_secs(30)))?;
    Ok(socket.into())
}

fn is_wireguard_data(packet: &[u8]) -> bool {
    const UDP: u8 = 17;
    const DATA_MESSAGE: u8 = 4;
    let (protocol, udp) = match packet.first().map(|byte| byte >> 4) {
        Some(4) => (9, 20),
        Some(6) => (6, 40),
        _ => return false,
    };
    packet.get(udp + 8) == Some(&DATA_MESSAGE)
        && packet[protocol] == UDP
        && packet[udp + 2..udp + 4] == 51_820_u16.to_be_bytes()
}
