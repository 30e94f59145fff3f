//! Collects the machine's network interfaces. Several parts of a Talos config can configure the
//! same interface.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::{Endpoint, Fault};
use serde_json::{Map, Value, json};

use super::super::account::Account;
use super::super::draft::{Fate, at};
use super::super::input::Origin;
use super::rules::{self, Rule};

/// A NIC selector as (config field, value), or the reason why the Talos selector cannot be
/// converted.
pub(super) type Chosen = Result<(&'static str, String), Fault>;

/// Interface fields that are dropped if invalid, because the interface works without them.
const LESS: &[&str] = &[
    "mtu",
    "dhcpOptions",
    "bond.lacpRate",
    "bond.transmitHashPolicy",
];

/// The name pattern that matches all Ethernet NICs, with both kernel and udev names.
pub(super) const ANY_CARD: &str = "e*";

/// The config fields of virtual interfaces that have a list of member interfaces.
const MADE: [&str; 3] = ["bond", "bridge", "vrf"];

/// The config fields of one network interface, as collected so far.
pub(super) struct Link {
    pub(super) fields: Map<String, Value>,
    pub(super) origin: Origin,
    /// The error if the interface's NIC selector cannot be converted.
    pub(super) unclear: Option<Fault>,
}

impl Link {
    pub(super) fn new(origin: Origin) -> Self {
        Self {
            fields: Map::new(),
            origin,
            unclear: None,
        }
    }

    /// Sets the interface's NIC selector, or records why it cannot be converted.
    pub(super) fn choose(&mut self, chosen: Chosen) {
        match chosen {
            Ok((field, text)) => {
                // Put the selector first, as in a hand-written config.
                self.fields.shift_insert(0, field.to_owned(), text.into());
            }
            Err(fault) => self.unclear = Some(fault),
        }
    }

    pub(super) fn is_made(&self) -> bool {
        self.fields.contains_key("vlan") || MADE.iter().any(|made| self.fields.contains_key(*made))
    }

    /// Returns the name or MAC address by which other interfaces refer to this interface.
    fn called(&self) -> Option<&str> {
        let name = self.fields.get("name");
        name.or(self.fields.get("hardwareAddress"))?.as_str()
    }

    pub(super) fn asks(&self) -> bool {
        self.fields.get("dhcp") == Some(&Value::Bool(true))
    }

    pub(super) fn has_addresses(&self) -> bool {
        self.fields.contains_key("addresses") || self.fields.contains_key("routes")
    }

    /// Returns the strings in the list `list`. If an entry is a mapping, returns the string in its
    /// `field`.
    pub(super) fn texts<'l>(&'l self, list: &str, field: &'l str) -> impl Iterator<Item = &'l str> {
        let entries = self.fields.get(list).and_then(Value::as_array);
        let entries = entries.into_iter().flatten();
        entries.filter_map(move |entry| entry.get(field).unwrap_or(entry).as_str())
    }

    /// Whether the interface has a default route or uses DHCP.
    fn leads(&self) -> bool {
        let mut to = self.texts("routes", "to");
        self.asks() || to.any(|to| to.ends_with("/0"))
    }

    /// Whether the interface has only link-local addresses and no gateway, so that the machine is
    /// not managed through it.
    fn is_between_neighbours(&self) -> bool {
        let local = |text: &str| match text.parse::<IpNet>().map(|net| net.addr()) {
            Ok(IpAddr::V4(ip)) => ip.is_link_local(),
            Ok(IpAddr::V6(ip)) => ip.is_unicast_link_local(),
            Err(_) => false,
        };
        let leads = self.texts("routes", "via").next().is_some();
        let fixed = self.fields.contains_key("addresses");
        fixed && !leads && self.texts("addresses", "").all(local) && !self.asks()
    }

    /// Sets `onLink` on routes whose gateway is outside the interface's subnets, as is common with
    /// hosting providers.
    fn gateways(&mut self) {
        let parsed = |text: &str| text.parse::<IpNet>().ok();
        let mut near: Vec<IpNet> = self.texts("addresses", "").filter_map(parsed).collect();
        let asks = self.asks();
        let routes = self.fields.get_mut("routes").and_then(Value::as_array_mut);
        let Some(routes) = routes.filter(|_| !asks) else {
            return;
        };
        let direct = routes.iter().filter(|route| route.get("via").is_none());
        let direct = direct.filter_map(|route| parsed(route["to"].as_str()?));
        near.extend(direct.filter(|net| net.prefix_len() > 0));
        for route in routes {
            let via = route.get("via").and_then(Value::as_str);
            let Some(Ok(via)) = via.map(str::parse::<IpAddr>) else {
                continue;
            };
            let local = matches!(via, IpAddr::V6(ip) if ip.is_unicast_link_local());
            if !local && !near.iter().any(|net| net.contains(&via)) {
                route["onLink"] = true.into();
            }
        }
    }
}

/// All network interfaces of the input, with their aliases, virtual IPs and routing rules.
#[derive(Default)]
pub(super) struct Links {
    links: Vec<Link>,
    aliases: Vec<(String, Chosen)>,
    virtual_ips: Vec<(String, Origin)>,
    rules: Vec<Rule>,
    /// Whether the input uses separate link documents. Talos then leaves NICs that no document
    /// names unconfigured.
    apart: bool,
}

impl Links {
    /// Returns the interface with this name, and creates it if necessary.
    pub(super) fn named(&mut self, name: &str, origin: &Origin) -> &mut Link {
        self.apart = true;
        let known = |link: &Link| link.fields.get("name").and_then(Value::as_str) == Some(name);
        let index = self.links.iter().position(known);
        let index = index.unwrap_or_else(|| {
            let mut link = Link::new(origin.clone());
            link.choose(Ok(("name", name.to_owned())));
            self.links.push(link);
            self.links.len() - 1
        });
        &mut self.links[index]
    }

    pub(super) fn push(&mut self, link: Link) {
        self.links.push(link);
    }

    /// Registers an alias for a NIC.
    pub(super) fn alias(&mut self, name: String, chosen: Chosen) {
        self.aliases.push((name, chosen));
    }

    /// Registers a policy routing rule.
    pub(super) fn rule(&mut self, rule: Rule) {
        self.rules.push(rule);
    }

    /// Registers a virtual IP of the control planes.
    pub(super) fn virtual_ip(&mut self, address: String, origin: Origin) {
        self.virtual_ips.push((address, origin));
    }

    /// Adds the interfaces to the draft. An invalid interface with static addresses fails the
    /// import, because skipping it could make the machine unreachable.
    pub(super) fn finish(mut self, account: &mut Account) {
        self.resolve();
        self.carriers();
        self.members(account);
        self.links.retain(|link| {
            let own = link.called() == Some("lo");
            if own {
                let why = "the loopback interface lo cannot be configured";
                account.leave(&link.origin, why, "put the address on a NIC instead");
            }
            !own
        });
        let any = !self.links.is_empty();
        let (unclear, mut links): (Vec<_>, Vec<_>) = std::mem::take(&mut self.links)
            .into_iter()
            .partition(|link| link.unclear.is_some());
        for link in unclear {
            let fault = link.unclear.clone().unwrap_or_else(|| Fault::new(""));
            if (link.has_addresses() || link.is_made()) && !link.is_between_neighbours() {
                account.refuse(&link.origin, fault);
            } else {
                let instead = fault.hint.unwrap_or_default();
                account.leave(&link.origin, &fault.message, instead);
            }
        }
        if any && links.is_empty() {
            account.note(
                &Origin::Nowhere("machine.network.interfaces"),
                "no interface could be imported, so the machine uses DHCP on every NIC",
                "to change this, add an interface with the NIC's name or hardwareAddress",
            );
        }
        if !self.apart && !links.is_empty() && !links.iter().any(Link::leads) {
            let cards = Origin::Nowhere("machine.network.interfaces");
            let what = "no interface has a default route, so all unlisted NICs use DHCP, as in Talos";
            account.note(&cards, what, "to change this, set dhcp or routes on the intended interface");
            let mut rest = Link::new(cards);
            rest.choose(Ok(("name", ANY_CARD.to_owned())));
            rest.fields.insert("dhcp".to_owned(), true.into());
            links.push(rest);
        }
        // Wildcard entries go last, so that they match only the NICs that no other entry names.
        links.sort_by_key(|link| link.called().is_some_and(|name| name.contains('*')));
        links.iter_mut().for_each(Link::gateways);
        rules::place(self.rules, &mut links, account);
        let to = at(&["machine", "network", "interfaces"]);
        let carrying = carrying(links.iter().filter(|one| one.has_addresses() || one.asks()));
        for link in links {
            // A VLAN without an address, such as one for a secondary pod network, can be skipped
            // safely.
            let asks = link.is_made() && link.asks();
            let carries = link
                .called()
                .is_some_and(|name| carrying.iter().any(|one| one == name));
            let fate = if link.has_addresses() || asks || carries {
                Fate::Without(LESS)
            } else {
                Fate::MayGo
            };
            let (fields, origin) = (link.fields.into(), link.origin);
            account.draft.put(to.clone(), true, fields, origin, fate);
        }
        addresses(self.virtual_ips, account);
    }

    /// Replaces NIC aliases with the selectors that they stand for.
    fn resolve(&mut self) {
        let aliases = std::mem::take(&mut self.aliases);
        let find = |name: &Value| {
            let name = name.as_str()?;
            let alias = aliases.iter().find(|(alias, _)| alias == name);
            let counted = || aliases.iter().find(|(alias, _)| is_counted(alias, name));
            let chosen = alias.map(|(_, chosen)| chosen.clone());
            chosen.or_else(|| {
                let (alias, _) = counted()?;
                let fault = Fault::new(format!(
                    "uses the numbered alias {alias}, whose order depends on the NICs' MAC addresses"
                ));
                Some(Err(fault.hint(
                    "use the NIC's own name, or an alias that matches mac(link.permanent_addr) ==",
                )))
            })
        };
        for link in &mut self.links {
            if !link.is_made()
                && let Some(chosen) = link.fields.get("name").and_then(find)
            {
                link.fields.shift_remove("name");
                link.choose(chosen);
            }
            for made in MADE {
                let members = link.fields.get_mut(made);
                let members = members.and_then(|made| made["interfaces"].as_array_mut());
                for member in members.into_iter().flatten() {
                    match find(&member["name"]) {
                        Some(Ok((field, text))) => *member = json!({ field: text }),
                        Some(Err(fault)) => link.unclear = Some(fault),
                        None => {}
                    }
                }
            }
            if let Some(below) = link.fields.get_mut("vlan") {
                match find(&below["link"]) {
                    Some(Ok(("driver" | "name", _))) => link.unclear = Some(by_driver()),
                    Some(Ok((_, text))) => below["link"] = text.into(),
                    Some(Err(fault)) => link.unclear = Some(fault),
                    None => {}
                }
            }
        }
    }

    /// Adds an entry for each VLAN's parent interface if the input has none.
    fn carriers(&mut self) {
        let mut index = 0;
        while let Some(link) = self.links.get(index) {
            let below = link
                .fields
                .get("vlan")
                .and_then(|vlan| vlan["link"].as_str());
            let missing = below.filter(|below| {
                let there = |other: &Link| other.called() == Some(below);
                link.unclear.is_none() && !self.links.iter().any(there)
            });
            if let Some(below) = missing.map(str::to_owned) {
                let field = if below.contains(':') {
                    "hardwareAddress"
                } else {
                    "name"
                };
                let mut carrier = Link::new(link.origin.clone());
                carrier.choose(Ok((field, below)));
                self.links.insert(index, carrier);
                index += 1;
            }
            index += 1;
        }
        let carrying = carrying(self.links.iter());
        for link in &mut self.links {
            let carries = link
                .called()
                .is_some_and(|name| carrying.iter().any(|one| one == name));
            let bare = !link.fields.contains_key("dhcp") && !link.fields.contains_key("addresses");
            if carries && bare && !link.is_made() {
                link.fields.insert("dhcp".to_owned(), false.into());
            }
        }
    }

    /// Removes the entries of NICs that are members of a bond or bridge.
    fn members(&mut self, account: &mut Account) {
        let made = self.links.iter().flat_map(|link| {
            let made = ["bond", "bridge"].into_iter();
            made.filter_map(|made| link.fields.get(made)?["interfaces"].as_array().cloned())
        });
        let members: Vec<Value> = made.flatten().collect();
        self.links.retain(|link| {
            let chosen = link.fields.iter().next();
            let chosen = chosen.map(|(field, text)| json!({ field: text }));
            let member = !link.is_made() && chosen.is_some_and(|one| members.contains(&one));
            if member && link.fields.len() > 1 {
                account.leave(
                    &link.origin,
                    "configures a NIC that is a member of a bond or bridge",
                    "move the settings to the bond or bridge",
                );
            }
            !member
        });
    }
}

/// Whether `name` is an instance of a numbered alias such as `net%d`.
fn is_counted(alias: &str, name: &str) -> bool {
    let number = || {
        let (before, after) = alias.split_once("%d")?;
        name.strip_prefix(before)?.strip_suffix(after)
    };
    number().is_some_and(|number| {
        !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns the parent interfaces of the VLANs in `links`.
fn carrying<'l>(links: impl Iterator<Item = &'l Link>) -> Vec<String> {
    let below = |link: &Link| Some(link.fields.get("vlan")?["link"].as_str()?.to_owned());
    links.filter_map(below).collect()
}

/// Returns the error for a VLAN whose parent is selected by driver. A VLAN needs exactly one parent
/// NIC.
pub(super) fn by_driver() -> Fault {
    Fault::new("the VLAN's parent NIC is selected by driver, which may match several NICs")
        .hint("select the parent NIC by interface or hardwareAddr")
}

/// Imports at most one virtual IP per IP family. The address that the control plane endpoint points
/// to becomes the primary one.
fn addresses(mut all: Vec<(String, Origin)>, account: &mut Account) {
    let endpoint = account.endpoint.as_ref();
    let endpoint = endpoint.and_then(|(text, _)| text.parse::<Endpoint>().ok());
    // The endpoint's hostname may be resolved by an entry in `machine.network.hosts`.
    let hosts = account.draft.values(&["machine", "network", "hosts"]);
    let lines: Vec<Value> = hosts.cloned().collect();
    let leads = |text: &str| {
        let Some(host) = endpoint.as_ref().map(Endpoint::host) else {
            return false;
        };
        let named = |line: &Value| {
            let mut names = line["names"].as_array().into_iter().flatten();
            line["ip"] == text && names.any(|name| name == host)
        };
        host == text || lines.iter().any(named)
    };
    all.sort_by_key(|(text, _)| !leads(text));
    let mut all = all.into_iter();
    let Some((first, origin)) = all.next() else {
        return;
    };
    let mut fields = json!({ "address": first.clone() });
    for (text, origin) in all {
        let another = first.contains(':') != text.contains(':');
        if another && fields.get("secondAddress").is_none() {
            fields["secondAddress"] = text.into();
        } else if text != first {
            account.leave(
                &origin,
                "is an additional virtual IP, but control planes hold only one per IP family",
                "expose Services with an in-cluster load balancer instead",
            );
        }
    }
    let to = at(&["cluster", "virtualIP"]);
    account
        .draft
        .put(to, false, fields, origin, Fate::Without(&["secondAddress"]));
}
