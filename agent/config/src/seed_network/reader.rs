//! Collects the settings and problems of a `network-config` file of either version.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::SeedNetwork;
use super::values::{
    Parsed, address, cidr, entries, list, optional, problem, quoted, text, with_mask,
};
use crate::suggest::closest_match;
use crate::types::{Interface, InterfaceSelector, Route, check_dns_subdomain};
use crate::yaml::{SourcePosition, YamlNode, YamlValue};

#[derive(Default)]
pub(super) struct Reader {
    pub(super) seed: SeedNetwork,
    /// Whether a release that supported only version 1 stored the file. The file then keeps the
    /// meaning that it had, so that an upgrade does not change the machine's network.
    pub(super) is_legacy: bool,
    /// Whether the file turns off the DNS servers from DHCP.
    pub(super) refuses_dhcp_dns: bool,
}

impl Reader {
    pub(super) fn finish(mut self) -> SeedNetwork {
        let settings = &mut self.seed.settings;
        // Proxmox adds the hypervisor's DNS servers even with DHCP, and the VM may not reach them.
        settings.keeps_dhcp_dns = !self.is_legacy
            && !self.refuses_dhcp_dns
            && !settings.nameservers.is_empty()
            && settings.interfaces.iter().any(|nic| nic.dhcp);
        self.seed
    }

    pub(super) fn mistake(&mut self, at: SourcePosition, message: &str, hint: &str) {
        self.seed.mistakes.push(problem(at, message, hint));
    }

    pub(super) fn warn(&mut self, at: SourcePosition, message: &str, hint: &str) {
        self.seed.warnings.push(problem(at, message, hint));
    }

    pub(super) fn warn_unsupported(&mut self, at: SourcePosition, setting: &str) {
        self.warn(
            at,
            &format!("{setting} is not supported and has no effect"),
            "remove it from network-config",
        );
    }

    /// Parses the value of `key`. An invalid value is a mistake, and counts as absent.
    pub(super) fn lenient<T>(
        &mut self,
        entry: &YamlNode,
        key: &str,
        parse: fn(&YamlNode) -> Parsed<T>,
    ) -> Option<T> {
        match parse(optional(entry, key)?) {
            Ok(value) => Some(value),
            Err(error) => {
                self.seed.mistakes.push(error);
                None
            }
        }
    }

    /// Fails unless the node is a mapping or null. A repeated key is a mistake.
    pub(super) fn check_mapping(&mut self, node: &YamlNode) -> Parsed<()> {
        if !node.is_null() && !matches!(node.body, YamlValue::Map(_)) {
            return Err(problem(
                node.place,
                &format!("expected a mapping, but found {}", node.describe_type()),
                "write key: value pairs, and check the indentation",
            ));
        }
        let mut seen = BTreeSet::new();
        for (name, at, _) in entries(node) {
            if !seen.insert(name) {
                let message = format!("repeated key {}", quoted(name));
                self.mistake(
                    at,
                    &message,
                    "merge it with the first, which takes precedence",
                );
            }
        }
        Ok(())
    }

    /// Checks a mapping's keys against two lists, each separated by spaces. An `unsupported` key
    /// is a warning, and a key in neither list is a mistake.
    pub(super) fn check_keys(
        &mut self,
        node: &YamlNode,
        accepted: &str,
        unsupported: &str,
    ) -> Parsed<()> {
        self.check_mapping(node)?;
        let accepted: Vec<&str> = accepted.split_whitespace().collect();
        for (name, at, _) in entries(node) {
            if unsupported.split_whitespace().any(|key| key == name) {
                self.warn_unsupported(at, name);
            } else if !accepted.contains(&name) {
                let hint = match closest_match(name, accepted.iter().copied()) {
                    Some(key) => format!("did you mean {key}?"),
                    None => format!("check the indentation; valid here: {}", accepted.join(", ")),
                };
                self.mistake(at, &format!("unknown key {}", quoted(name)), &hint);
            }
        }
        Ok(())
    }

    /// Parses an address whose prefix length is in `word`, is in `mask`, or is cloud-init's default.
    pub(super) fn address_with_prefix(
        &mut self,
        word: &str,
        at: SourcePosition,
        mask: Option<&YamlNode>,
    ) -> Parsed<IpNet> {
        if let Some(range) = cidr(word, at)? {
            return Ok(range);
        }
        let ip = address(word, at)?;
        if let Some(mask) = mask {
            return with_mask(ip, text(mask), mask.place);
        }
        let length: u8 = match ip {
            _ if ip.is_unspecified() => 0,
            IpAddr::V4(_) => 24,
            IpAddr::V6(_) => 64,
        };
        self.warn(
            at,
            &format!("{ip} has no prefix length, so /{length} is used"),
            "add the prefix length to the address",
        );
        Ok(IpNet::new_assert(ip, length))
    }

    /// Adds the DNS servers and search domains that `entry` has under the given keys.
    pub(super) fn add_dns(&mut self, entry: &YamlNode, servers: &str, domains: &str) -> Parsed<()> {
        for node in list(entry, servers) {
            for word in self.words(node) {
                let server = address(word, node.place)?;
                if !self.seed.settings.nameservers.contains(&server) {
                    self.seed.settings.nameservers.push(server);
                }
            }
        }
        for node in list(entry, domains) {
            for word in self.words(node) {
                self.add_search_domain(word, node.place);
            }
        }
        Ok(())
    }

    /// Splits a scalar at spaces and commas.
    fn words<'a>(&mut self, node: &'a YamlNode) -> Vec<&'a str> {
        if node.text().is_none() {
            let message = format!("expected text, but found {}", node.describe_type());
            self.mistake(node.place, &message, "write a list such as [a, b]");
        }
        let words = text(node).split([' ', ',']);
        words.filter(|word| !word.is_empty()).collect()
    }

    fn add_search_domain(&mut self, word: &str, at: SourcePosition) {
        let domain = word.trim_end_matches('.').to_ascii_lowercase();
        // A host without a search domain has "." in its resolv.conf, and Proxmox copies that.
        if domain.is_empty() || self.seed.settings.search_domains.contains(&domain) {
            return;
        }
        if check_dns_subdomain(&domain).is_ok() {
            self.seed.settings.search_domains.push(domain);
        } else {
            self.warn(
                at,
                &format!("the invalid search domain {} is skipped", quoted(word)),
                "use only letters, digits, hyphens and dots",
            );
        }
    }

    /// Adds a route to a NIC whose addresses are already known.
    pub(super) fn add_route(&mut self, nic: &mut Interface, mut route: Route, at: SourcePosition) {
        route.to = route.to.trunc();
        if !self.is_legacy {
            // The gateway 0.0.0.0 or :: means that the destination is on the link.
            route.via = route.via.filter(|via| !via.is_unspecified());
        }
        if route.to.addr().is_ipv6() && route.via.is_some_and(|via| via.is_ipv4()) {
            self.mistake(
                at,
                "this IPv6 route has an IPv4 gateway",
                "use an IPv6 gateway",
            );
            if !self.is_legacy {
                return;
            }
        }
        route.on_link = route
            .via
            .is_some_and(|via| route.on_link || !has_subnet_of(nic, via));
        nic.routes.push(route);
    }

    /// Adds a NIC. If it has no address and the file has a mistake, which may be the cause, the NIC uses DHCP.
    pub(super) fn add_nic(&mut self, mut nic: Interface, at: SourcePosition) {
        if !nic.dhcp && nic.addresses.is_empty() {
            nic.dhcp = !self.is_legacy && !self.seed.mistakes.is_empty();
            let message = if nic.dhcp {
                "this NIC falls back to DHCP, because its entry has no usable address"
            } else {
                "this NIC gets no address, because its entry has neither an address nor DHCP"
            };
            self.warn(
                at,
                message,
                "unless the NIC is unused, add an address or DHCP",
            );
        }
        self.seed.settings.interfaces.push(nic);
        self.seed.positions.push(at);
    }
}

/// Returns a NIC without any address, with the same defaults as in a machine config.
pub(super) fn new_nic(selector: InterfaceSelector) -> Interface {
    Interface {
        selector,
        virtual_link: None,
        mac_address: None,
        dhcp: false,
        dhcp_ipv4: true,
        dhcp_ipv6: true,
        dhcp_metric: None,
        addresses: Vec::new(),
        routes: Vec::new(),
        rules: Vec::new(),
        mtu: None,
    }
}

pub(super) fn new_route(to: IpNet, via: Option<IpAddr>, metric: Option<u32>) -> Route {
    Route {
        to,
        via,
        metric,
        on_link: false,
        table: None,
    }
}

pub(super) fn set_dhcp(nic: &mut Interface, ipv4: bool, ipv6: bool) {
    if ipv4 || ipv6 {
        (nic.dhcp, nic.dhcp_ipv4, nic.dhcp_ipv6) = (true, ipv4, ipv6);
    }
}

pub(super) fn has_subnet_of(nic: &Interface, ip: IpAddr) -> bool {
    nic.addresses.iter().any(|own| own.contains(&ip))
}
