//! The tunnel's network interface with its MTU, addresses and routes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use anyhow::{Context, bail};
use futures_util::TryStreamExt;
use ipnet::IpNet;
use machine_plan::network::tunnel::{TUNNEL_DEVICE, TUNNEL_ROUTE_METRIC, TunnelDevice};
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressMessage, AddressScope,
};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteScope};
use rtnetlink::{Error, Handle, LinkUnspec, LinkWireguard, RouteMessageBuilder};

use crate::network::routes::{
    AGENT_PROTOCOL, NetlinkError, agent_route_destination, connect_netlink,
};

/// The WireGuard interface at the time when it was looked up.
pub(super) struct TunnelLink {
    handle: Handle,
    pub(super) index: u32,
    pub(super) is_up: bool,
    mtu: u32,
}

/// Returns the index of the interface with the tunnel's name. This is the only cost of the tunnel
/// for a machine that has none.
pub(super) fn lookup_index() -> anyhow::Result<Option<u32>> {
    // For a missing interface, `if_nametoindex` makes the kernel run `modprobe` and wait for the result.
    // Unlike sysfs, this directory always shows the caller's network namespace.
    let interfaces = Path::new("/proc/sys/net/ipv4/conf");
    if !interfaces.join(TUNNEL_DEVICE).exists() {
        return Ok(None);
    }
    match if_nametoindex(TUNNEL_DEVICE) {
        Ok(index) => Ok(Some(index)),
        Err(Errno::ENODEV) => Ok(None),
        Err(error) => Err(error).context("cannot look up the interface"),
    }
}

impl TunnelLink {
    /// Returns `None` if no interface has the tunnel's name, or if that interface has another type.
    pub(super) async fn find() -> anyhow::Result<Option<Self>> {
        let Some(index) = lookup_index()? else {
            return Ok(None);
        };
        let handle = connect_netlink()?;
        let mut messages = handle.link().get().match_index(index).execute();
        let message = match messages.try_next().await {
            Err(error) if is_errno(&error, Errno::ENODEV) => None,
            result => result.map_err(NetlinkError::from)?,
        };
        let Some(message) = message else {
            return Ok(None);
        };
        let (mut mtu, mut is_wireguard) = (0, false);
        for attribute in &message.attributes {
            match attribute {
                LinkAttribute::Mtu(value) => mtu = *value,
                LinkAttribute::LinkInfo(infos) => {
                    is_wireguard = infos.contains(&LinkInfo::Kind(InfoKind::Wireguard));
                }
                _ => {}
            }
        }
        let is_up = message.header.flags.contains(LinkFlags::Up);
        Ok(is_wireguard.then_some(Self {
            handle,
            index,
            is_up,
            mtu,
        }))
    }

    /// Creates the interface if it is missing. The kernel then runs `modprobe` outside the agent's
    /// sandbox, so the agent needs no permission to load modules.
    pub(super) async fn find_or_create() -> anyhow::Result<Self> {
        if let Some(link) = Self::find().await? {
            return Ok(link);
        }
        let request = connect_netlink()?
            .link()
            .add(LinkWireguard::new(TUNNEL_DEVICE).build());
        match request.execute().await {
            Err(error) if is_errno(&error, Errno::EEXIST) => {
                bail!("an interface of another type has this name; rename or delete that interface")
            }
            Err(error) if is_errno(&error, Errno::EOPNOTSUPP) => bail!(
                "the kernel cannot load the wireguard module; check that no kernel argument, \
                 sysctl or module setting in the config blocks the module"
            ),
            result => result
                .map_err(NetlinkError::from)
                .context("cannot create the interface")?,
        }
        Self::find()
            .await?
            .context("another process deleted the new interface")
    }

    pub(super) async fn read_settings(&self) -> Result<TunnelDevice, NetlinkError> {
        Ok(TunnelDevice {
            mtu: self.mtu,
            addresses: self.list_addresses().await?.into_keys().collect(),
            routes: self.list_routes().await?.into_keys().collect(),
        })
    }

    /// Brings the interface up with exactly these settings. The routes come last, because the kernel
    /// drops an interface's IPv4 routes together with its last IPv4 address.
    pub(super) async fn configure(&self, device: &TunnelDevice) -> anyhow::Result<()> {
        let message = LinkUnspec::new_with_index(self.index)
            .mtu(device.mtu)
            .up()
            .build();
        let result = self.handle.link().set(message).execute().await;
        result
            .map_err(NetlinkError::from)
            .with_context(|| format!("cannot bring the interface up with MTU {}", device.mtu))?;
        self.set_addresses(&device.addresses)
            .await
            .with_context(|| format!("cannot set the addresses {:?}", device.addresses))?;
        self.set_routes(&device.routes)
            .await
            .with_context(|| format!("cannot set the routes to {:?}", device.routes))
    }

    /// Deletes the interface, and with it the addresses, routes and peers.
    pub(super) async fn delete(self) -> anyhow::Result<()> {
        match self.handle.link().del(self.index).execute().await {
            Err(error) if !is_errno(&error, Errno::ENODEV) => Err(NetlinkError::from(error).into()),
            _ => Ok(()),
        }
    }

    async fn set_addresses(&self, desired: &[IpNet]) -> Result<(), NetlinkError> {
        let mut unwanted = self.list_addresses().await?;
        for address in desired {
            if unwanted.remove(address).is_some() {
                continue;
            }
            let mut request =
                self.handle
                    .address()
                    .add(self.index, address.addr(), address.prefix_len());
            // The bridge has the same address, and owns the route to the address's subnet.
            let flags = AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute);
            request.message_mut().attributes.push(flags);
            request.replace().execute().await?;
        }
        for message in unwanted.into_values() {
            self.handle.address().del(message).execute().await?;
        }
        Ok(())
    }

    async fn set_routes(&self, desired: &[IpNet]) -> Result<(), NetlinkError> {
        let mut unwanted = self.list_routes().await?;
        for to in desired {
            if unwanted.remove(to).is_some() {
                continue;
            }
            let route = RouteMessageBuilder::<IpAddr>::new()
                .protocol(AGENT_PROTOCOL)
                .scope(RouteScope::Link)
                .priority(TUNNEL_ROUTE_METRIC)
                .output_interface(self.index)
                .destination_prefix(to.network(), to.prefix_len())
                .map_err(|error| NetlinkError::InvalidRoute(error.into()))?;
            self.handle
                .route()
                .add(route.build())
                .replace()
                .execute()
                .await?;
        }
        for message in unwanted.into_values() {
            self.handle.route().del(message).execute().await?;
        }
        Ok(())
    }

    /// Lists the interface's addresses, except for link-local addresses.
    async fn list_addresses(&self) -> Result<BTreeMap<IpNet, AddressMessage>, NetlinkError> {
        let mut found = BTreeMap::new();
        let mut messages = self
            .handle
            .address()
            .get()
            .set_link_index_filter(self.index)
            .execute();
        while let Some(message) = messages.try_next().await? {
            let address = message
                .attributes
                .iter()
                .find_map(|attribute| match attribute {
                    AddressAttribute::Address(ip) => {
                        IpNet::new(*ip, message.header.prefix_len).ok()
                    }
                    _ => None,
                });
            if let Some(address) = address
                && message.header.scope != AddressScope::Link
            {
                found.insert(address, message);
            }
        }
        Ok(found)
    }

    /// Lists the agent's routes into the interface by destination.
    async fn list_routes(&self) -> Result<BTreeMap<IpNet, RouteMessage>, NetlinkError> {
        let required = [
            RouteAttribute::Oif(self.index),
            RouteAttribute::Priority(TUNNEL_ROUTE_METRIC),
        ];
        let mut found = BTreeMap::new();
        for request in [
            RouteMessageBuilder::<Ipv4Addr>::new().build(),
            RouteMessageBuilder::<Ipv6Addr>::new().build(),
        ] {
            let mut messages = self.handle.route().get(request).execute();
            while let Some(message) = messages.try_next().await? {
                if let Some(to) = agent_route_destination(&message)
                    && required
                        .iter()
                        .all(|attribute| message.attributes.contains(attribute))
                {
                    found.insert(to, message);
                }
            }
        }
        Ok(found)
    }
}

fn is_errno(error: &Error, errno: Errno) -> bool {
    matches!(error, Error::NetlinkError(message) if message.raw_code() == -(errno as i32))
}

#[cfg(test)]
mod tests {
    use machine_plan::health::probe::Probe;

    use super::*;
    use crate::network::routes::observe_pod_routes;
    use crate::testing::space::NetNamespace;

    // A veth pair stands in for the device, so that the test runs on kernels without WireGuard.
    #[test]
    fn tunnel_addresses_and_routes_converge_from_earlier_settings() {
        let space = NetNamespace::new();
        space.ip("link add other up type veth peer name cni-wg");
        space.block_on(async || {
            let link = TunnelLink {
                handle: connect_netlink().unwrap(),
                index: lookup_index().unwrap().unwrap(),
                is_up: false,
                mtu: 1420,
            };
            let parse = |list: &str| {
                list.split_whitespace()
                    .map(|net| net.parse().unwrap())
                    .collect()
            };
            for (addresses, routes) in [
                ("", "10.244.0.0/16 fd44::/56"),
                ("10.244.1.1/32 fd44:0:0:1::1/128", "10.244.0.0/16 fd44::/56"),
                ("10.245.2.1/32 fd45:0:0:2::1/128", "10.245.0.0/16 fd45::/56"),
                ("", "10.245.0.0/16"),
            ] {
                let device = TunnelDevice {
                    mtu: 1420,
                    addresses: parse(addresses),
                    routes: parse(routes),
                };
                for _ in 0..2 {
                    link.configure(&device).await.unwrap();
                    assert_eq!(link.read_settings().await.unwrap(), device);
                }
                assert_eq!(observe_pod_routes().await, Probe::Seen(Vec::new()));
            }
        });
    }
}
