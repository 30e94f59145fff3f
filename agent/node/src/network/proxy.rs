//! Detects what remains of kube-proxy: a running process, or its rules, which are listed over
//! netlink. The rules are in nftables in every kube-proxy mode, because this system's iptables uses
//! the nftables backend.

use std::io;

use machine_plan::reconcile::observed::KubeProxyRemnants;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with,
};

const KUBE_PROXY: &str = "kube-proxy";
/// The table and the chain at which kube-proxy's iptables rules start.
const SERVICES_CHAIN: (&str, &str) = ("nat", "KUBE-SERVICES");

// These values are from linux/netlink.h, linux/netfilter/nfnetlink.h and nf_tables.h.
const GET_CHAINS: u16 = (10 << 8) | 4;
const REQUEST_DUMP: u16 = 0x301;
const HEADER_LEN: usize = 16;
const FAMILY_HEADER_LEN: usize = 4;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;

/// Checks whether kube-proxy is running or has left rules. A failed query counts as no rules: it is
/// repeated later, and a reboot clears the rules anyway.
pub fn observe_kube_proxy_remnants() -> KubeProxyRemnants {
    if is_running() {
        return KubeProxyRemnants::Runs;
    }
    match has_rules() {
        Ok(true) => KubeProxyRemnants::Rules,
        Ok(false) => KubeProxyRemnants::Nothing,
        Err(error) => {
            tracing::debug!(
                "cannot list nftables chains to check for leftover kube-proxy rules: {error}"
            );
            KubeProxyRemnants::Nothing
        }
    }
}

fn is_running() -> bool {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut names =
        processes.filter_map(|process| std::fs::read_to_string(process.path().join("comm")).ok());
    names.any(|name| name.trim_end() == KUBE_PROXY)
}

fn has_rules() -> io::Result<bool> {
    let socket = socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(NETFILTER),
    )?;
    let mut request = Vec::with_capacity(HEADER_LEN + FAMILY_HEADER_LEN);
    request.extend(20_u32.to_ne_bytes());
    request.extend(GET_CHAINS.to_ne_bytes());
    request.extend(REQUEST_DUMP.to_ne_bytes());
    // The sequence number, the sender and the address family can all be zero.
    request.extend([0; 12]);
    sendto(
        &socket,
        &request,
        SendFlags::empty(),
        &SocketAddrNetlink::new(0, 0),
    )?;
    let mut buffer = vec![0_u8; 64 * 1024];
    loop {
        let (length, _) = recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut messages = buffer.get(..length).unwrap_or_default();
        if messages.is_empty() {
            return Ok(false);
        }
        while let Some((kind, body, rest)) = split_message(messages) {
            match kind {
                NLMSG_DONE => return Ok(false),
                NLMSG_ERROR => return Err(parse_error(body)),
                _ if is_kube_proxy_chain(body) => return Ok(true),
                _ => messages = rest,
            }
        }
    }
}

fn parse_error(body: &[u8]) -> io::Error {
    let code = body.first_chunk().copied().map_or(0, i32::from_ne_bytes);
    io::Error::from_raw_os_error(-code)
}

/// Splits off the first netlink message, and returns its type, its body and the remaining bytes.
fn split_message(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = u32::from_ne_bytes(*bytes.first_chunk()?);
    let length = usize::try_from(length).ok()?;
    let kind = u16::from_ne_bytes(*bytes.get(4..)?.first_chunk()?);
    let rest = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((kind, bytes.get(HEADER_LEN..length)?, rest))
}

fn is_kube_proxy_chain(chain: &[u8]) -> bool {
    let (mut table, mut name) = ("", "");
    let mut attributes = chain.get(FAMILY_HEADER_LEN..).unwrap_or_default();
    while let Some((kind, value, rest)) = split_attribute(attributes) {
        let text = std::str::from_utf8(value).unwrap_or_default();
        match kind {
            CHAIN_TABLE => table = text.trim_end_matches('\0'),
            CHAIN_NAME => name = text.trim_end_matches('\0'),
            _ => {}
        }
        attributes = rest;
    }
    table == KUBE_PROXY || (table, name) == SERVICES_CHAIN
}

fn split_attribute(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let length = usize::from(u16::from_ne_bytes(*bytes.first_chunk()?));
    let kind = u16::from_ne_bytes(*bytes.get(2..)?.first_chunk()?);
    let rest = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((kind, bytes.get(4..length)?, rest))
}

#[cfg(test)]
mod real;
