//! Renders the config files of systemd-networkd, systemd-resolved and systemd-timesyncd.

use std::fmt::Write;

use machine_config::{Interface, InterfaceSelector, NetworkSettings};

use super::{join, links};
use crate::render::files::RenderedFile;

/// Renders one `.network` file per interface, plus the DNS and NTP settings if the config has any.
#[must_use]
pub fn network_files(network: &NetworkSettings) -> Vec<RenderedFile> {
    let mut files = links::virtual_interface_files(network);
    for (index, interface) in network.interfaces.iter().enumerate() {
        // networkd uses the first matching file in name order, so the index is zero-padded. Virtual
        // interfaces sort first, because a pattern such as `en*` could match them too.
        let path = match links::virtual_interface_name(interface) {
            Some(name) => format!("/etc/systemd/network/09-machined-{name}.network"),
            None => format!("/etc/systemd/network/10-machined-{index:02}.network"),
        };
        files.push(RenderedFile::world_readable(
            path,
            interface_file(interface, network),
        ));
    }
    files.extend(links::unmanaged_interface_files(network));
    let mut resolve = String::new();
    if !network.nameservers.is_empty() {
        push_key_value(&mut resolve, "DNS", join_with_spaces(&network.nameservers));
    }
    if !network.search_domains.is_empty() {
        push_key_value(
            &mut resolve,
            "Domains",
            join_with_spaces(&network.search_domains),
        );
    }
    if !resolve.is_empty() {
        let path = "/etc/systemd/resolved.conf.d/90-machined.conf";
        files.push(RenderedFile::world_readable(
            path,
            format!("[Resolve]\n{resolve}"),
        ));
    }
    if !network.time_servers.is_empty() {
        let servers = join_with_spaces(&network.time_servers);
        let path = "/etc/systemd/timesyncd.conf.d/90-machined.conf";
        files.push(RenderedFile::world_readable(
            path,
            format!("[Time]\nNTP={servers}\n"),
        ));
    }
    files
}

fn join_with_spaces<T: std::fmt::Display>(values: &[T]) -> String {
    join(values).replace(',', " ")
}

fn interface_file(interface: &Interface, network: &NetworkSettings) -> String {
    let mut text = String::from("[Match]\n");
    // Bridges and VLANs on top of a NIC may share its MAC address, so match only the physical NIC.
    match &interface.selector {
        InterfaceSelector::Name(name) => push_key_value(&mut text, "Name", name),
        InterfaceSelector::HardwareAddress(address) => {
            push_key_value(&mut text, "MACAddress", address);
            push_key_value(&mut text, "Type", "ether");
            push_key_value(&mut text, "Kind", "!*");
        }
        InterfaceSelector::Driver(driver) => push_key_value(&mut text, "Driver", driver),
    }
    let uses_dhcpv6 = interface.dhcp && interface.dhcp_ipv6;
    if let Some(mtu) = interface.mtu {
        push_section_header(&mut text, "Link");
        push_key_value(&mut text, "MTUBytes", mtu);
    }
    push_section_header(&mut text, "Network");
    let dhcp_mode = if interface.dhcp && !uses_dhcpv6 {
        "ipv4"
    } else if uses_dhcpv6 && !interface.dhcp_ipv4 {
        "ipv6"
    } else {
        yes_no(interface.dhcp)
    };
    push_key_value(&mut text, "DHCP", dhcp_mode);
    // When the file changes, keep what other programs added to the interface, such as the virtual
    // IP and the next hops of routing daemons.
    push_key_value(&mut text, "KeepConfiguration", "static");
    let (upper_devices, addresses) = (
        links::vlan_bond_bridge_vrf_settings(interface, network),
        &interface.addresses,
    );
    if !interface.dhcp && addresses.is_empty() {
        // The interface only carries other interfaces, so it needs no address.
        push_key_value(&mut text, "LinkLocalAddressing", "no");
    }
    for (key, name) in upper_devices {
        push_key_value(&mut text, key, name);
    }
    if !interface.dhcp_ipv6 {
        // Without DHCP, only a seed's `accept-ra: false` sets this. networkd's default is to accept
        // router advertisements.
        push_key_value(&mut text, "IPv6AcceptRA", "no");
    }
    if uses_dhcpv6 {
        // With forwarding enabled, networkd acts as a router and would ignore router
        // advertisements.
        push_key_value(&mut text, "IPv6AcceptRA", "yes");
    }
    for address in &interface.addresses {
        push_key_value(&mut text, "Address", address);
    }
    let dns = yes_no(network.nameservers.is_empty() || network.keeps_dhcp_dns);
    if interface.dhcp {
        // DNS and NTP servers in the config replace those from DHCP, and the hostname always comes
        // from the config. Leases are tied to the MAC address, because the machine ID may change at
        // every boot or be the same on all boards of a model. Leases are not released at a reboot,
        // because other machines depend on the node's address.
        push_section_header(&mut text, "DHCPv4");
        push_key_value(&mut text, "ClientIdentifier", "mac");
        push_key_value(&mut text, "SendRelease", "no");
        if interface.mtu.is_none() {
            // Use the MTU from DHCP, because overlay and cloud networks often have a smaller MTU
            // than the NIC.
            push_key_value(&mut text, "UseMTU", "yes");
        }
        push_key_value(&mut text, "UseDNS", dns);
        push_key_value(&mut text, "UseHostname", "no");
        push_key_value(&mut text, "UseNTP", yes_no(network.time_servers.is_empty()));
        if let Some(metric) = interface.dhcp_metric {
            push_key_value(&mut text, "RouteMetric", metric);
        }
    }
    if uses_dhcpv6 {
        push_section_header(&mut text, "DHCPv6");
        push_key_value(&mut text, "DUIDType", "link-layer");
        push_key_value(&mut text, "SendRelease", "no");
        push_key_value(&mut text, "UseDNS", dns);
        push_key_value(&mut text, "UseHostname", "no");
        push_key_value(&mut text, "UseNTP", yes_no(network.time_servers.is_empty()));
        push_section_header(&mut text, "IPv6AcceptRA");
        push_key_value(&mut text, "UseDNS", dns);
        if let Some(metric) = interface.dhcp_metric {
            push_key_value(&mut text, "RouteMetric", metric);
        }
    }
    for route in &interface.routes {
        push_section_header(&mut text, "Route");
        push_key_value(&mut text, "Destination", route.to);
        match route.via {
            Some(gateway) => push_key_value(&mut text, "Gateway", gateway),
            None => push_key_value(&mut text, "Scope", "link"),
        }
        if route.on_link {
            push_key_value(&mut text, "GatewayOnLink", "yes");
        }
        if let Some(metric) = route.metric {
            push_key_value(&mut text, "Metric", metric);
        }
        if let Some(table) = route.table {
            push_key_value(&mut text, "Table", table);
        }
    }
    for rule in &interface.rules {
        push_section_header(&mut text, "RoutingPolicyRule");
        for (key, range) in [("From", rule.from), ("To", rule.to)] {
            if let Some(range) = range {
                push_key_value(&mut text, key, range);
            }
        }
        push_key_value(&mut text, "Table", rule.table);
        if let Some(priority) = rule.priority {
            push_key_value(&mut text, "Priority", priority);
        }
    }
    text
}

fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

pub(super) fn push_section_header(text: &mut String, name: &str) {
    let _infallible = write!(text, "\n[{name}]\n");
}

pub(super) fn push_key_value(text: &mut String, key: &str, value: impl std::fmt::Display) {
    let _infallible = writeln!(text, "{key}={value}");
}

#[cfg(test)]
mod tests {
    /// The image's default network file, which applies to machines without a config.
    const IMAGE_DEFAULT: &str =
        include_str!("../../../../image/tree/usr/lib/systemd/network/89-default.network");

    #[test]
    fn seed_with_dhcp_and_nameservers_also_uses_the_dns_servers_of_the_lease() {
        let seed = "version: 1\nconfig: [{type: physical, name: eth0, subnets: [{type: dhcp4}, \
                    {type: ipv6_slaac}]}, {type: nameserver, address: 192.0.2.53}]";
        let files = super::network_files(
            &machine_config::parse_cloud_init_network_config(seed.as_bytes()).unwrap(),
        );
        assert_eq!(files[0].content.expose().matches("UseDNS=yes").count(), 3);
        assert!(files[1].content.expose().contains("DNS=192.0.2.53"));
    }

    #[test]
    fn static_seed_refuses_router_advertisements_only_on_request() {
        for template in [
            "version: 2\nethernets: {ens3: {KEY addresses: [192.0.2.11/24]}}",
            "version: 1\nconfig: [{type: physical, name: ens3, KEY subnets: [{type: static, address: 192.0.2.11/24}]}]",
        ] {
            for (key, refuses) in [("accept-ra: false,", true), ("", false)] {
                let seed = template.replace("KEY", key);
                let network = machine_config::parse_cloud_init_network_config(seed.as_bytes());
                let files = super::network_files(&network.unwrap());
                let text = files[0].content.expose();
                assert_eq!(text.contains("IPv6AcceptRA=no"), refuses, "{seed}");
                assert!(text.contains("DHCP=no"), "{seed}");
            }
        }
    }

    #[test]
    fn cloud_init_seed_with_static_ipv4_and_slaac_disables_dhcpv4() {
        let seed = "version: 1\nconfig: [{type: physical, name: eth0, subnets: [{type: static, \
                    address: 192.0.2.11/24}, {type: ipv6_slaac}]}]";
        let files = super::network_files(
            &machine_config::parse_cloud_init_network_config(seed.as_bytes()).unwrap(),
        );
        let lines: Vec<_> = files[0].content.expose().lines().collect();
        for line in ["DHCP=ipv6", "IPv6AcceptRA=yes", "Address=192.0.2.11/24"] {
            assert!(lines.contains(&line), "{line} is not in {lines:?}");
        }
    }

    #[test]
    fn dhcp_interface_renders_the_same_networkd_settings_as_the_images_default_file() {
        let text = "apiVersion: machined/v1\nkind: MachineConfig\n\
            machine: {role: worker, hostname: w1, network: {interfaces: [{name: eth0, dhcp: true}]}}\n\
            cluster: {name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: v1.37.0}\n";
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let files = super::network_files(config.network());
        let below_match = |text: &str| {
            let lines = text.lines().skip_while(|line| *line != "[Network]");
            let lines = lines.filter(|line| !line.starts_with('#'));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        let rendered = below_match(files[0].content.expose());
        assert!(rendered.contains(&"DHCP=yes".to_owned()), "{rendered:?}");
        assert_eq!(below_match(IMAGE_DEFAULT), rendered);
    }
}
