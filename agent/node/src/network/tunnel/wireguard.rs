//! Reads and sets the WireGuard device's key, port and peers over generic netlink. All calls block.
//!
//! The kernel includes the private key in every dump. This module therefore owns and zeroises its
//! buffers instead of using `netlink-proto`, which keeps copies of messages and can log them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use anyhow::{Context, bail};
use ipnet::IpNet;
use machine_plan::network::tunnel::{
    KEEPALIVE_SECONDS, ObservedTunnelPeer, TUNNEL_DEVICE, TUNNEL_PORT, TunnelPeer, TunnelPublicKey,
};
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardMessage, WireguardPeer, WireguardPeerAttribute, WireguardPeerFlags,
};
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkDeserializable, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use rtnetlink::sys::protocols::NETLINK_GENERIC;
use rtnetlink::sys::{Socket, SocketAddr};
use zeroize::{Zeroize, Zeroizing};

use super::key::TunnelPrivateKey;

/// The kernel's upper limit for one datagram of a dump.
const MAX_DATAGRAM_BYTES: usize = 32 << 10;

/// The number of attempts to read a device that changes during the dump.
const DUMP_ATTEMPTS: usize = 5;

/// The device as the kernel reports it, without the private key.
#[derive(Default)]
pub(crate) struct WireGuardStatus {
    pub(crate) public_key: Option<TunnelPublicKey>,
    pub(crate) listen_port: u16,
    pub(crate) peers: BTreeMap<TunnelPublicKey, WireGuardPeerStatus>,
}

/// A peer with its traffic counters.
pub(crate) struct WireGuardPeerStatus {
    pub(crate) peer: ObservedTunnelPeer,
    pub(crate) rx_bytes: u64,
    pub(crate) tx_bytes: u64,
}

/// A connection to the kernel's WireGuard driver.
pub(super) struct WireGuardSocket {
    socket: Socket,
    family_id: u16,
    datagram: Zeroizing<Vec<u8>>,
}

impl WireGuardSocket {
    pub(super) fn open() -> anyhow::Result<Self> {
        Self::connect().context("cannot connect to the kernel's WireGuard driver")
    }

    fn connect() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_GENERIC)?;
        socket.connect(&SocketAddr::new(0, 0))?;
        // The kernel queues each reply during the preceding system call, so waiting is never needed.
        socket.set_non_blocking(true)?;
        // An error reply would otherwise repeat the whole request.
        socket.set_cap_ack(true)?;
        let mut connection = Self {
            socket,
            family_id: 0,
            datagram: Zeroizing::new(vec![0; MAX_DATAGRAM_BYTES]),
        };
        let mut request = NetlinkMessage::from(GenlMessage::from_payload(GenlCtrl {
            cmd: GenlCtrlCmd::GetFamily,
            nlas: vec![GenlCtrlAttrs::FamilyName(
                WireguardMessage::family_name().to_owned(),
            )],
        }));
        let mut family_id = None;
        connection.exchange(&mut request, NLM_F_ACK, |reply| {
            for attribute in reply.payload.nlas {
                if let GenlCtrlAttrs::FamilyId(id) = attribute {
                    family_id = Some(id);
                }
            }
        })?;
        connection.family_id = family_id.ok_or(ErrorKind::InvalidData)?;
        Ok(connection)
    }

    pub(super) fn read_status(&mut self) -> anyhow::Result<WireGuardStatus> {
        for _ in 0..DUMP_ATTEMPTS {
            let mut status = WireGuardStatus::default();
            let mut request = self.request(WireguardCmd::GetDevice, None);
            let dumped = self.exchange(&mut request, NLM_F_DUMP, |mut reply| {
                zeroize_private_key(&mut reply.payload);
                status.add_message(&reply.payload);
            });
            match dumped {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                dumped => return dumped.map(|()| status).context("cannot list the peers"),
            }
        }
        bail!("the peers changed during each of {DUMP_ATTEMPTS} attempts to list them")
    }

    /// Sets the private key and the UDP port. Unchanged values do not affect existing sessions.
    pub(super) fn set_key_and_port(&mut self, key: &TunnelPrivateKey) -> anyhow::Result<()> {
        match self.set(WireguardAttribute::ListenPort(TUNNEL_PORT)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => bail!(
                "UDP port {TUNNEL_PORT} is in use; find the pod or WireGuard interface that uses \
                 the port with machinectl host network, and move it to another port"
            ),
            result => result.with_context(|| format!("cannot listen on UDP port {TUNNEL_PORT}"))?,
        }
        self.set(WireguardAttribute::PrivateKey(*key.expose()))
            .context("cannot set the private key")
    }

    /// Sends one request per peer, so that a rejected peer does not stop the others, and no number of
    /// peers exceeds the size limit of a netlink attribute. Returns the first error.
    pub(super) fn update_peers(
        &mut self,
        set: &[TunnelPeer],
        remove: &[TunnelPublicKey],
    ) -> anyhow::Result<()> {
        let removals = remove.iter().map(|key| (*key, encode_removal(key)));
        let updates = set.iter().map(|peer| (peer.public_key, encode_peer(peer)));
        let mut result = Ok(());
        for (key, peer) in removals.chain(updates) {
            let updated = self.set(WireguardAttribute::Peers(vec![peer]));
            result = result.and(updated.with_context(|| format!("peer {key}")));
        }
        result
    }

    fn set(&mut self, attribute: WireguardAttribute) -> io::Result<()> {
        let mut request = self.request(WireguardCmd::SetDevice, Some(attribute));
        let result = self.exchange(&mut request, NLM_F_ACK, |_| {});
        if let NetlinkPayload::InnerMessage(message) = &mut request.payload {
            zeroize_private_key(&mut message.payload);
        }
        result
    }

    fn request(
        &self,
        cmd: WireguardCmd,
        attribute: Option<WireguardAttribute>,
    ) -> NetlinkMessage<GenlMessage<WireguardMessage>> {
        let mut attributes = vec![WireguardAttribute::IfName(TUNNEL_DEVICE.to_owned())];
        attributes.extend(attribute);
        let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
        message.set_resolved_family_id(self.family_id);
        message.into()
    }

    /// Sends a request and passes each reply to `on_reply`. Returns `ErrorKind::Interrupted` after
    /// the end of a dump that the kernel has marked as inconsistent.
    fn exchange<M: NetlinkSerializable + NetlinkDeserializable>(
        &mut self,
        request: &mut NetlinkMessage<M>,
        flags: u16,
        mut on_reply: impl FnMut(M),
    ) -> io::Result<()> {
        // An attribute's length field has 16 bits, and the encoder does not check the length.
        if request.buffer_len() > usize::from(u16::MAX) {
            return Err(io::Error::other("the netlink request exceeds 64 KiB"));
        }
        request.header.flags = NLM_F_REQUEST | flags;
        request.finalize();
        let mut bytes = Zeroizing::new(vec![0; request.buffer_len()]);
        request.serialize(&mut bytes);
        self.socket.send(&bytes, 0)?;
        let mut inconsistent = false;
        loop {
            let length = self.socket.recv(&mut self.datagram.as_mut_slice(), 0)?;
            let mut offset = 0;
            while offset < length {
                // The decoder's error is dropped, because its text can quote the reply's bytes.
                let reply = NetlinkMessage::<M>::deserialize(&self.datagram[offset..length])
                    .map_err(|_| io::Error::other("cannot decode the kernel's netlink reply"))?;
                offset += (reply.header.length as usize).next_multiple_of(4);
                inconsistent |= reply.header.flags & NLM_F_DUMP_INTR != 0;
                let code = match reply.payload {
                    NetlinkPayload::Done(done) => done.code,
                    NetlinkPayload::Error(error) => error.raw_code(),
                    NetlinkPayload::InnerMessage(message) => {
                        on_reply(message);
                        continue;
                    }
                    _ => continue,
                };
                return match code {
                    0 if inconsistent => Err(ErrorKind::Interrupted.into()),
                    0 => Ok(()),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
        }
    }
}

impl WireGuardStatus {
    fn add_message(&mut self, message: &WireguardMessage) {
        for attribute in &message.attributes {
            match attribute {
                WireguardAttribute::PublicKey(key) => self.public_key = Some(TunnelPublicKey(*key)),
                WireguardAttribute::ListenPort(port) => self.listen_port = *port,
                WireguardAttribute::Peers(peers) => {
                    peers.iter().for_each(|peer| self.add_peer(peer))
                }
                _ => {}
            }
        }
    }

    /// Adds a peer or a part of a peer. If a peer does not fit into a message of a dump, the next
    /// message repeats the public key with the remaining allowed IPs.
    fn add_peer(&mut self, part: &WireguardPeer) {
        let Some(public_key) = part.iter().find_map(|attribute| match attribute {
            WireguardPeerAttribute::PublicKey(key) => Some(TunnelPublicKey(*key)),
            _ => None,
        }) else {
            return;
        };
        let status = self.peers.entry(public_key).or_insert(WireGuardPeerStatus {
            peer: ObservedTunnelPeer {
                public_key,
                endpoint: None,
                allowed_ips: Vec::new(),
                last_handshake: None,
            },
            rx_bytes: 0,
            tx_bytes: 0,
        });
        let peer = &mut status.peer;
        for attribute in part.iter() {
            match attribute {
                WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(*endpoint),
                WireguardPeerAttribute::LastHandshake(time) => {
                    peer.last_handshake = (time.seconds != 0).then_some(time.seconds);
                }
                WireguardPeerAttribute::AllowedIps(subnets) => {
                    peer.allowed_ips
                        .extend(subnets.iter().filter_map(decode_subnet));
                    peer.allowed_ips.sort();
                }
                WireguardPeerAttribute::RxBytes(bytes) => status.rx_bytes = *bytes,
                WireguardPeerAttribute::TxBytes(bytes) => status.tx_bytes = *bytes,
                _ => {}
            }
        }
    }
}

fn zeroize_private_key(message: &mut WireguardMessage) {
    for attribute in &mut message.attributes {
        if let WireguardAttribute::PrivateKey(key) = attribute {
            key.zeroize();
        }
    }
}

fn encode_peer(peer: &TunnelPeer) -> WireguardPeer {
    WireguardPeer(vec![
        WireguardPeerAttribute::PublicKey(peer.public_key.0),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
        WireguardPeerAttribute::Endpoint(peer.endpoint),
        WireguardPeerAttribute::PersistentKeepalive(KEEPALIVE_SECONDS),
        WireguardPeerAttribute::AllowedIps(peer.allowed_ips.iter().map(encode_subnet).collect()),
    ])
}

fn encode_removal(key: &TunnelPublicKey) -> WireguardPeer {
    WireguardPeer(vec![
        WireguardPeerAttribute::PublicKey(key.0),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
    ])
}

fn encode_subnet(subnet: &IpNet) -> WireguardAllowedIp {
    WireguardAllowedIp(vec![
        WireguardAllowedIpAttr::Family(match subnet {
            IpNet::V4(_) => WireguardAddressFamily::Ipv4,
            IpNet::V6(_) => WireguardAddressFamily::Ipv6,
        }),
        WireguardAllowedIpAttr::IpAddr(subnet.network()),
        WireguardAllowedIpAttr::Cidr(subnet.prefix_len()),
    ])
}

fn decode_subnet(subnet: &WireguardAllowedIp) -> Option<IpNet> {
    let (mut address, mut prefix_length) = (None, None);
    for attribute in subnet.iter() {
        match attribute {
            WireguardAllowedIpAttr::IpAddr(ip) => address = Some(*ip),
            WireguardAllowedIpAttr::Cidr(length) => prefix_length = Some(*length),
            _ => {}
        }
    }
    IpNet::new(address?, prefix_length?).ok()
}

#[cfg(test)]
mod tests {
    use netlink_packet_wireguard::WireguardTimeSpec;

    use super::*;

    #[test]
    fn peer_that_spans_two_messages_of_a_dump_is_merged() {
        let [v4, v6] = ["10.244.1.0/24", "fd44:0:0:1::/64"].map(|text| text.parse().unwrap());
        let (public_key, endpoint) = (TunnelPublicKey([7; 32]), "192.0.2.7:51820".parse().unwrap());
        let mut first = encode_peer(&TunnelPeer {
            public_key,
            endpoint,
            allowed_ips: vec![v6],
        });
        first.0.push(WireguardPeerAttribute::LastHandshake(
            WireguardTimeSpec::default(),
        ));
        let mut status = WireGuardStatus::default();
        status.add_peer(&first);
        status.add_peer(&WireguardPeer(vec![
            WireguardPeerAttribute::PublicKey(public_key.0),
            WireguardPeerAttribute::AllowedIps(vec![encode_subnet(&v4)]),
        ]));
        let expected = ObservedTunnelPeer {
            public_key,
            endpoint: Some(endpoint),
            allowed_ips: vec![v4, v6],
            last_handshake: None,
        };
        assert_eq!(status.peers[&public_key].peer, expected);
    }
}
