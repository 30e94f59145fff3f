//! Collects the machine's network interfaces. Several parts of a Talos config can configure the
//! same interface.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::{Endpoint, ValueError};
use serde_json::{Map, Value, json};

use super::super::draft::{InvalidEntryPolicy, field_path};
use super::super::input::ValueOrigin;
use super::super::state::ImportState;
use super::rules::{self, PendingRoutingRule};

/// A NIC selector as (config field, value), or the reason why the Talos selector cannot be
/// converted.
pub(super) type NicSelection = Result<(&'static str, String), ValueError>;

/// Interface fields that are dropped if invalid, because the interface works without them.
const OPTIONAL_FIELDS: &[&str] = &[
    "mtu",
    "dhcpOptions",
    "bond.lacpRate",
    "bond.transmitHashPolicy",
];

/// The name pattern that matches all Ethernet NICs, with both kernel and udev names.
pub(super) const ANY_ETHERNET_NIC: &str = "e*";

/// The hint for a link alias whose selector expression cannot be converted.
pub(super) const SUPPORTED_NIC_SELECTORS_HINT: &str = "select the NIC by name, by link.driver == \
                                                       alone, or by mac(link.permanent_addr) == \
                                                       with the full MAC address";

/// The config fields of virtual interfaces that have a list of member interfaces.
const KINDS_WITH_MEMBERS: [&str; 3] = ["bond", "bridge", "vrf"];

/// The config fields of one network interface, as collected so far.
pub(super) struct InterfaceDraft {
    pub(super) fields: Map<String, Value>,
    pub(super) origin: ValueOrigin,
    /// The error if the interface's NIC selector cannot be converted.
    pub(super) selector_error: Option<ValueError>,
    /// The position of an unsupported selector in a link alias that the interface uses.
    unsupported_alias_selector: Option<ValueOrigin>,
}

impl InterfaceDraft {
    pub(super) fn new(origin: ValueOrigin) -> Self {
        Self {
            fields: Map::new(),
            origin,
            selector_error: None,
            unsupported_alias_selector: None,
        }
    }

    /// Sets the interface's NIC selector, or records why it cannot be converted.
    pub(super) fn set_selector(&mut self, selection: NicSelection) {
        match selection {
            Ok((field, text)) => {
                // Put the selector first, as in a hand-written config.
                self.fields.shift_insert(0, field.to_owned(), text.into());
            }
            Err(error) => self.selector_error = Some(error),
        }
    }

    pub(super) fn is_virtual(&self) -> bool {
        self.fields.contains_key("vlan")
            || KINDS_WITH_MEMBERS
                .iter()
                .any(|made| self.fields.contains_key(*made))
    }

    /// Returns the name or MAC address by which other interfaces refer to this interface.
    fn reference_name(&self) -> Option<&str> {
        let name = self.fields.get("name");
        name.or(self.fields.get("hardwareAddress"))?.as_str()
    }

    /// Whether `name` is this interface's own NIC, one of its members, or its VLAN parent.
    fn refers_to(&self, name: &str) -> bool {
        let is_name = |value: Option<&Value>| value.and_then(Value::as_str) == Some(name);
        let mut members = KINDS_WITH_MEMBERS
            .iter()
            .filter_map(|kind| self.fields.get(*kind)?.get("interfaces")?.as_array())
            .flatten();
        (!self.is_virtual() && is_name(self.fields.get("name")))
            || members.any(|member| is_name(member.get("name")))
            || is_name(self.fields.get("vlan").and_then(|vlan| vlan.get("link")))
    }

    pub(super) fn uses_dhcp(&self) -> bool {
        self.fields.get("dhcp") == Some(&Value::Bool(true))
    }

    pub(super) fn has_addresses_or_routes(&self) -> bool {
        self.fields.contains_key("addresses") || self.fields.contains_key("routes")
    }

    /// Returns the strings in the list `list`. If an entry is a mapping, returns the string in its
    /// `field`.
    pub(super) fn strings_in_list_field<'l>(
        &'l self,
        list: &str,
        field: &'l str,
    ) -> impl Iterator<Item = &'l str> {
        let entries = self.fields.get(list).and_then(Value::as_array);
        let entries = entries.into_iter().flatten();
        entries.filter_map(move |entry| entry.get(field).unwrap_or(entry).as_str())
    }

    /// Whether the interface has a default route or uses DHCP.
    fn has_default_route(&self) -> bool {
        let mut to = self.strings_in_list_field("routes", "to");
        self.uses_dhcp() || to.any(|to| to.ends_with("/0"))
    }

    /// Whether the interface has only link-local addresses and no gateway, so that the machine is
    /// not managed through it.
    fn is_link_local_only(&self) -> bool {
        let local = |text: &str| match text.parse::<IpNet>().map(|net| net.addr()) {
            Ok(IpAddr::V4(ip)) => ip.is_link_local(),
            Ok(IpAddr::V6(ip)) => ip.is_unicast_link_local(),
            Err(_) => false,
        };
        let leads = self.strings_in_list_field("routes", "via").next().is_some();
        let fixed = self.fields.contains_key("addresses");
        fixed
            && !leads
            && self.strings_in_list_field("addresses", "").all(local)
            && !self.uses_dhcp()
    }

    /// Sets `onLink` on routes whose gateway is outside the interface's subnets, as is common with
    /// hosting providers.
    fn mark_on_link_gateways(&mut self) {
        let parsed = |text: &str| text.parse::<IpNet>().ok();
        let mut near: Vec<IpNet> = self
            .strings_in_list_field("addresses", "")
            .filter_map(parsed)
            .collect();
        let uses_dhcp = self.uses_dhcp();
        let routes = self.fields.get_mut("routes").and_then(Value::as_array_mut);
        let Some(routes) = routes.filter(|_| !uses_dhcp) else {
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
pub(super) struct InterfaceDrafts {
    links: Vec<InterfaceDraft>,
    aliases: Vec<(String, NicSelection)>,
    /// The name and selector position of each alias whose selector cannot be converted.
    unsupported_aliases: Vec<(String, ValueOrigin)>,
    virtual_ips: Vec<(String, ValueOrigin)>,
    rules: Vec<PendingRoutingRule>,
    /// Whether the input uses separate link documents. Talos then leaves NICs that no document
    /// names unconfigured.
    has_link_documents: bool,
}

impl InterfaceDrafts {
    /// Returns the interface with this name, and creates it if necessary.
    pub(super) fn get_or_insert(
        &mut self,
        name: &str,
        origin: &ValueOrigin,
    ) -> &mut InterfaceDraft {
        self.has_link_documents = true;
        let has_name =
            |link: &InterfaceDraft| link.fields.get("name").and_then(Value::as_str) == Some(name);
        let index = self.links.iter().position(has_name);
        let index = index.unwrap_or_else(|| {
            let mut link = InterfaceDraft::new(origin.clone());
            link.set_selector(Ok(("name", name.to_owned())));
            self.links.push(link);
            self.links.len() - 1
        });
        &mut self.links[index]
    }

    pub(super) fn push(&mut self, link: InterfaceDraft) {
        self.links.push(link);
    }

    /// Registers an alias for a NIC. `selector` is the position of the alias's expression.
    pub(super) fn add_alias(
        &mut self,
        name: String,
        selection: NicSelection,
        selector: Option<ValueOrigin>,
    ) {
        if let Some(selector) = selector.filter(|_| selection.is_err()) {
            self.unsupported_aliases.push((name.clone(), selector));
        }
        self.aliases.push((name, selection));
    }

    /// Returns the selector for an interface name or a registered alias.
    pub(super) fn selection_for(&self, name: &str) -> NicSelection {
        resolve_alias(&self.aliases, name).unwrap_or_else(|| Ok(("name", name.to_owned())))
    }

    /// Registers a policy routing rule.
    pub(super) fn add_routing_rule(&mut self, rule: PendingRoutingRule) {
        self.rules.push(rule);
    }

    /// Registers a virtual IP of the control planes.
    pub(super) fn add_virtual_ip(&mut self, address: String, origin: ValueOrigin) {
        self.virtual_ips.push((address, origin));
    }

    /// Adds the interfaces to the draft. An invalid interface with static addresses fails the
    /// import, because skipping it could make the machine unreachable.
    pub(super) fn add_to_config_draft(mut self, state: &mut ImportState) {
        self.resolve_aliases();
        self.add_vlan_parents();
        self.remove_member_entries(state);
        self.links.retain(|link| {
            let is_loopback = link.reference_name() == Some("lo");
            if is_loopback {
                let why = "the loopback interface lo cannot be configured";
                state.record_skipped(
                    &link.origin,
                    why,
                    "put the loopback interface's address on a NIC instead",
                );
            }
            !is_loopback
        });
        let any = !self.links.is_empty();
        let (unconvertible, mut links): (Vec<_>, Vec<_>) = std::mem::take(&mut self.links)
            .into_iter()
            .partition(|link| link.selector_error.is_some());
        for link in unconvertible {
            let error = link
                .selector_error
                .clone()
                .unwrap_or_else(|| ValueError::new(""));
            if (link.has_addresses_or_routes() || link.is_virtual()) && !link.is_link_local_only() {
                if let Some(selector) = &link.unsupported_alias_selector {
                    let message = format!(
                        "this selector expression is not supported, so the interface at {} cannot be imported",
                        link.origin.location()
                    );
                    let error = ValueError::new(message).with_hint(SUPPORTED_NIC_SELECTORS_HINT);
                    state.record_error(selector, error);
                } else {
                    state.record_error(&link.origin, error);
                }
            } else {
                let instead = error.hint.unwrap_or_default();
                state.record_skipped(&link.origin, &error.message, instead);
            }
        }
        if any && links.is_empty() {
            state.record_note(
                &ValueOrigin::Implicit("machine.network.interfaces"),
                "no interface could be imported, so the machine uses DHCP on every NIC",
                "to avoid DHCP on every NIC, add an interface with the NIC's name or \
                 hardwareAddress",
            );
        }
        if !self.has_link_documents
            && !links.is_empty()
            && !links.iter().any(InterfaceDraft::has_default_route)
        {
            let origin_label = ValueOrigin::Implicit("machine.network.interfaces");
            let message =
                "no interface has a default route, so all unlisted NICs use DHCP, as in Talos";
            state.record_note(
                &origin_label,
                message,
                "to avoid DHCP on unlisted NICs, set dhcp or routes on the interface that should \
                 have the default route",
            );
            let mut rest = InterfaceDraft::new(origin_label);
            rest.set_selector(Ok(("name", ANY_ETHERNET_NIC.to_owned())));
            rest.fields.insert("dhcp".to_owned(), true.into());
            links.push(rest);
        } else if self.has_link_documents
            && !links.is_empty()
            && !(links.iter()).any(|link| link.reference_name() == Some(ANY_ETHERNET_NIC))
        {
            state.record_note(
                &ValueOrigin::Implicit("machine.network.interfaces"),
                "a NIC that is not listed uses DHCP, but Talos leaves such a NIC unconfigured",
                "if the machine has more NICs, add them to machine.network.unmanagedInterfaces",
            );
        }
        // Wildcard entries go last, so that they match only the NICs that no other entry names.
        links.sort_by_key(|link| link.reference_name().is_some_and(|name| name.contains('*')));
        links
            .iter_mut()
            .for_each(InterfaceDraft::mark_on_link_gateways);
        rules::assign_to_interfaces(self.rules, &mut links, state);
        let to = field_path(&["machine", "network", "interfaces"]);
        let parents = vlan_parents(
            links
                .iter()
                .filter(|one| one.has_addresses_or_routes() || one.uses_dhcp()),
        );
        for link in links {
            // A VLAN without an address, such as one for a secondary pod network, can be skipped
            // safely.
            let uses_dhcp = link.is_virtual() && link.uses_dhcp();
            let is_vlan_parent = link
                .reference_name()
                .is_some_and(|name| parents.iter().any(|one| one == name));
            let on_invalid = if link.has_addresses_or_routes() || uses_dhcp || is_vlan_parent {
                InvalidEntryPolicy::SkipFields(OPTIONAL_FIELDS)
            } else {
                InvalidEntryPolicy::Skip
            };
            let (fields, origin) = (link.fields.into(), link.origin);
            state
                .draft
                .push_entry(to.clone(), true, fields, origin, on_invalid);
        }
        import_virtual_ips(self.virtual_ips, state);
    }

    /// Replaces NIC aliases with the selectors that they stand for.
    fn resolve_aliases(&mut self) {
        let aliases = std::mem::take(&mut self.aliases);
        let find = |name: &Value| resolve_alias(&aliases, name.as_str()?);
        for link in &mut self.links {
            let unsupported = self
                .unsupported_aliases
                .iter()
                .find(|(alias, _)| link.refers_to(alias));
            link.unsupported_alias_selector = unsupported.map(|(_, selector)| selector.clone());
            if !link.is_virtual()
                && let Some(selection) = link.fields.get("name").and_then(find)
            {
                link.fields.shift_remove("name");
                link.set_selector(selection);
            }
            for made in KINDS_WITH_MEMBERS {
                let members = link.fields.get_mut(made);
                let members = members.and_then(|made| made["interfaces"].as_array_mut());
                for member in members.into_iter().flatten() {
                    match find(&member["name"]) {
                        Some(Ok((field, text))) => *member = json!({ field: text }),
                        Some(Err(error)) => link.selector_error = Some(error),
                        None => {}
                    }
                }
            }
            if let Some(parent) = link.fields.get_mut("vlan") {
                match find(&parent["link"]) {
                    Some(Ok(("driver" | "name", _))) => {
                        link.selector_error = Some(ambiguous_vlan_parent_error())
                    }
                    Some(Ok((_, text))) => parent["link"] = text.into(),
                    Some(Err(error)) => link.selector_error = Some(error),
                    None => {}
                }
            }
        }
    }

    /// Adds an entry for each VLAN's parent interface if the input has none.
    fn add_vlan_parents(&mut self) {
        let mut index = 0;
        while let Some(link) = self.links.get(index) {
            let parent = link
                .fields
                .get("vlan")
                .and_then(|vlan| vlan["link"].as_str());
            let missing = parent.filter(|parent| {
                let there = |other: &InterfaceDraft| other.reference_name() == Some(parent);
                link.selector_error.is_none() && !self.links.iter().any(there)
            });
            if let Some(parent) = missing.map(str::to_owned) {
                let field = if parent.contains(':') {
                    "hardwareAddress"
                } else {
                    "name"
                };
                let mut parent_link = InterfaceDraft::new(link.origin.clone());
                parent_link.set_selector(Ok((field, parent)));
                self.links.insert(index, parent_link);
                index += 1;
            }
            index += 1;
        }
        let parents = vlan_parents(self.links.iter());
        for link in &mut self.links {
            let is_vlan_parent = link
                .reference_name()
                .is_some_and(|name| parents.iter().any(|one| one == name));
            let bare = !link.fields.contains_key("dhcp") && !link.fields.contains_key("addresses");
            if is_vlan_parent && bare && !link.is_virtual() {
                link.fields.insert("dhcp".to_owned(), false.into());
            }
        }
    }

    /// Removes the entries of NICs that are members of a bond or bridge.
    fn remove_member_entries(&mut self, state: &mut ImportState) {
        let made = self.links.iter().flat_map(|link| {
            let made = ["bond", "bridge"].into_iter();
            made.filter_map(|made| link.fields.get(made)?["interfaces"].as_array().cloned())
        });
        let members: Vec<Value> = made.flatten().collect();
        self.links.retain(|link| {
            let selection = link.fields.iter().next();
            let selection = selection.map(|(field, text)| json!({ field: text }));
            let member = !link.is_virtual() && selection.is_some_and(|one| members.contains(&one));
            if member && link.fields.len() > 1 {
                state.record_skipped(
                    &link.origin,
                    "this interface entry is not imported, because its NIC is a member of a bond \
                     or bridge",
                    "move the member NIC's settings to its bond or bridge",
                );
            }
            !member
        });
    }
}

/// Returns the selector that the alias `name` stands for, or `None` if `name` is not an alias.
fn resolve_alias(aliases: &[(String, NicSelection)], name: &str) -> Option<NicSelection> {
    let alias = aliases.iter().find(|(alias, _)| alias == name);
    let counted = || {
        aliases
            .iter()
            .find(|(alias, _)| matches_numbered_alias(alias, name))
    };
    let selection = alias.map(|(_, selection)| selection.clone());
    selection.or_else(|| {
        let (alias, _) = counted()?;
        let error = ValueError::new(format!(
            "the interface cannot be imported: it uses the numbered alias {alias}, whose order \
             depends on the NICs' MAC addresses"
        ));
        Some(Err(error.with_hint(
            "use the NIC's own name, or an alias that matches mac(link.permanent_addr) ==",
        )))
    })
}

/// Whether `name` is an instance of a numbered alias such as `net%d`.
fn matches_numbered_alias(alias: &str, name: &str) -> bool {
    let number = || {
        let (before, after) = alias.split_once("%d")?;
        name.strip_prefix(before)?.strip_suffix(after)
    };
    number().is_some_and(|number| {
        !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns the parent interfaces of the VLANs in `links`.
fn vlan_parents<'l>(links: impl Iterator<Item = &'l InterfaceDraft>) -> Vec<String> {
    let parent =
        |link: &InterfaceDraft| Some(link.fields.get("vlan")?["link"].as_str()?.to_owned());
    links.filter_map(parent).collect()
}

/// Returns the error for a VLAN whose parent is selected by driver or by wildcard. A VLAN needs
/// exactly one parent NIC.
pub(super) fn ambiguous_vlan_parent_error() -> ValueError {
    ValueError::new(
        "the VLAN's parent NIC is selected by driver or by wildcard, which may match several NICs",
    )
    .with_hint("select the VLAN's parent NIC by interface or hardwareAddr")
}

/// Imports at most one virtual IP per IP family. The address that the control plane endpoint points
/// to becomes the primary one.
fn import_virtual_ips(mut all: Vec<(String, ValueOrigin)>, state: &mut ImportState) {
    let endpoint = state.endpoint.as_ref();
    let endpoint = endpoint.and_then(|(text, _)| text.parse::<Endpoint>().ok());
    // The endpoint's hostname may be resolved by an entry in `machine.network.hosts`.
    let hosts = state.draft.values_at(&["machine", "network", "hosts"]);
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
            state.record_skipped(
                &origin,
                "this address is an additional virtual IP, but control planes hold only one per \
                 IP family",
                "expose Services with an in-cluster load balancer instead",
            );
        }
    }
    let to = field_path(&["cluster", "virtualIP"]);
    state.draft.push_entry(
        to,
        false,
        fields,
        origin,
        InvalidEntryPolicy::SkipFields(&["secondAddress"]),
    );
}
