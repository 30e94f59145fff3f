//! The machine's interfaces in the making: several parts of the input speak of one.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::{Endpoint, Fault};
use serde_json::{Map, Value, json};

use super::super::account::Account;
use super::super::draft::{Fate, at};
use super::super::input::Origin;
use super::rules::{self, Rule};

/// How a card is chosen here: the field and its value, or why that cannot be said.
pub(super) type Chosen = Result<(&'static str, String), Fault>;

/// Fields without which an interface still works.
const LESS: &[&str] = &[
    "mtu",
    "dhcpOptions",
    "bond.lacpRate",
    "bond.transmitHashPolicy",
];

/// How the kernel and udev call every card for a cable.
pub(super) const ANY_CARD: &str = "e*";

/// What makes an interface of others, and the field that has them.
const MADE: [&str; 3] = ["bond", "bridge", "vrf"];

/// One interface.
pub(super) struct Link {
    pub(super) fields: Map<String, Value>,
    pub(super) origin: Origin,
    /// Why nobody knows which card is meant.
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

    /// Notes which card is meant.
    pub(super) fn choose(&mut self, chosen: Chosen) {
        match chosen {
            Ok((field, text)) => {
                // It comes first, as a person writes it.
                self.fields.shift_insert(0, field.to_owned(), text.into());
            }
            Err(fault) => self.unclear = Some(fault),
        }
    }

    pub(super) fn is_made(&self) -> bool {
        self.fields.contains_key("vlan") || MADE.iter().any(|made| self.fields.contains_key(*made))
    }

    /// What others name it by.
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

    /// The texts of a list, or of a field of its entries.
    pub(super) fn texts<'l>(&'l self, list: &str, field: &'l str) -> impl Iterator<Item = &'l str> {
        let entries = self.fields.get(list).and_then(Value::as_array);
        let entries = entries.into_iter().flatten();
        entries.filter_map(move |entry| entry.get(field).unwrap_or(entry).as_str())
    }

    /// Whether more than its own networks is reached through it.
    fn leads(&self) -> bool {
        let mut to = self.texts("routes", "to");
        self.asks() || to.any(|to| to.ends_with("/0"))
    }

    /// Whether only its neighbours on the cable know it: nobody reaches the machine there.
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

    /// Gateways in none of its networks are on the link all the same, as with rented machines.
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

/// All of them, with what they are called.
#[derive(Default)]
pub(super) struct Links {
    links: Vec<Link>,
    aliases: Vec<(String, Chosen)>,
    virtual_ips: Vec<(String, Origin)>,
    rules: Vec<Rule>,
    /// Said by documents of their own: a card that none names is left alone then.
    apart: bool,
}

impl Links {
    /// The interface of a name.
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

    /// Another name for a card.
    pub(super) fn alias(&mut self, name: String, chosen: Chosen) {
        self.aliases.push((name, chosen));
    }

    /// Which routing table is asked.
    pub(super) fn rule(&mut self, rule: Rule) {
        self.rules.push(rule);
    }

    /// An address that control planes hold by turns.
    pub(super) fn virtual_ip(&mut self, address: String, origin: Origin) {
        self.virtual_ips.push((address, origin));
    }

    /// Puts them into the draft. One with addresses of its own is never left: the machine would not be reached.
    pub(super) fn finish(mut self, account: &mut Account) {
        self.resolve();
        self.carriers();
        self.members(account);
        self.links.retain(|link| {
            let own = link.called() == Some("lo");
            if own {
                let why = "lo is the machine's own, and has its addresses";
                account.leave(&link.origin, why, "an address of a card");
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
                "none of the input's is here: the machine asks DHCP on every card",
                "write one with the card's name or hardwareAddress for another",
            );
        }
        if !self.apart && !links.is_empty() && !links.iter().any(Link::leads) {
            let cards = Origin::Nowhere("machine.network.interfaces");
            let what = "none leads outside: cards that no entry names ask DHCP, as with Talos";
            account.note(&cards, what, "write dhcp or routes where they belong");
            let mut rest = Link::new(cards);
            rest.choose(Ok(("name", ANY_CARD.to_owned())));
            rest.fields.insert("dhcp".to_owned(), true.into());
            links.push(rest);
        }
        // Whoever means every card has those that nobody names.
        links.sort_by_key(|link| link.called().is_some_and(|name| name.contains('*')));
        links.iter_mut().for_each(Link::gateways);
        rules::place(self.rules, &mut links, account);
        let to = at(&["machine", "network", "interfaces"]);
        let carrying = carrying(links.iter().filter(|one| one.has_addresses() || one.asks()));
        for link in links {
            // A VLAN without an address, as for pods' own networks, is nothing that others need.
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

    /// Puts cards where their aliases are.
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
                    "is one of the cards {alias}, which are counted by their addresses"
                ));
                Some(Err(fault.hint(
                    "write its own name, or an alias of mac(link.permanent_addr) ==",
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

    /// What carries a VLAN has an entry, also where nothing is said of it.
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

    /// Cards of a bond or bridge have no entry of their own.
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
                    "is of a card that belongs to a bond or bridge",
                    "say it of that one",
                );
            }
            !member
        });
    }
}

/// Whether a name is one of those that `net%d` makes.
fn is_counted(alias: &str, name: &str) -> bool {
    let number = || {
        let (before, after) = alias.split_once("%d")?;
        name.strip_prefix(before)?.strip_suffix(after)
    };
    number().is_some_and(|number| {
        !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// What VLANs are on.
fn carrying<'l>(links: impl Iterator<Item = &'l Link>) -> Vec<String> {
    let below = |link: &Link| Some(link.fields.get("vlan")?["link"].as_str()?.to_owned());
    links.filter_map(below).collect()
}

/// A VLAN is made on one card.
pub(super) fn by_driver() -> Fault {
    Fault::new("is on a card that is chosen by its driver")
        .hint("name that card by interface or hardwareAddr")
}

/// One address, or one of each family: that where the endpoint leads comes first.
fn addresses(mut all: Vec<(String, Origin)>, account: &mut Account) {
    let endpoint = account.endpoint.as_ref();
    let endpoint = endpoint.and_then(|(text, _)| text.parse::<Endpoint>().ok());
    // The machine may know the name by a line of its own.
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
                "is a further address, and control planes hold one of each family",
                "announce services by a load balancer of the cluster",
            );
        }
    }
    let to = at(&["cluster", "virtualIP"]);
    account
        .draft
        .put(to, false, fields, origin, Fate::Without(&["secondAddress"]));
}
