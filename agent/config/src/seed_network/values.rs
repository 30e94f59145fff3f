//! Parses the values that both versions of `network-config` have.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::problem::ConfigValidationError;
use crate::types::InterfaceSelector;
use crate::yaml::{SourcePosition, YamlKey, YamlNode, YamlValue};

pub(super) type Parsed<T> = Result<T, ConfigValidationError>;

pub(super) fn mac_selector(node: &YamlNode) -> Parsed<InterfaceSelector> {
    let mac = text(node).to_ascii_lowercase();
    let is_byte =
        |part: &str| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
    if mac.len() != 17 || !mac.split(':').all(is_byte) {
        return Err(problem(
            node.place,
            "invalid MAC address",
            "write a MAC address such as 52:54:00:12:34:56",
        ));
    }
    Ok(InterfaceSelector::HardwareAddress(mac))
}

pub(super) fn name_selector(name: &str, at: SourcePosition) -> Parsed<InterfaceSelector> {
    if !(1..=15).contains(&name.len()) || !name.bytes().all(is_name_byte) {
        return Err(problem(
            at,
            "invalid interface name in network-config",
            "select the NIC by its MAC address",
        ));
    }
    Ok(InterfaceSelector::Name(name.to_owned()))
}

pub(super) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)
}

pub(super) fn mtu(node: &YamlNode) -> Parsed<u32> {
    let mtu = text(node).parse::<u32>().ok();
    mtu.filter(|mtu| (576..=65535).contains(mtu))
        .ok_or_else(|| {
            problem(
                node.place,
                "invalid MTU",
                "use an MTU between 576 and 65535",
            )
        })
}

pub(super) fn number(node: &YamlNode) -> Parsed<u32> {
    text(node).parse().map_err(|_| {
        problem(
            node.place,
            "invalid number",
            "write a whole number such as 100",
        )
    })
}

pub(super) fn boolean(node: &YamlNode) -> Parsed<bool> {
    match text(node).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "1" => Ok(true),
        "false" | "no" | "off" | "n" | "0" => Ok(false),
        _ => Err(problem(
            node.place,
            "invalid boolean",
            "write true or false",
        )),
    }
}

pub(super) fn address(word: &str, at: SourcePosition) -> Parsed<IpAddr> {
    word.parse().map_err(|_| {
        problem(
            at,
            "invalid IP address",
            "write an IP address such as 192.0.2.11",
        )
    })
}

pub(super) fn optional_address(entry: &YamlNode, key: &str) -> Parsed<Option<IpAddr>> {
    optional(entry, key)
        .map(|node| address(text(node), node.place))
        .transpose()
}

/// Parses an address that is followed by a prefix length or netmask. Returns `None` if `word` has no slash.
pub(super) fn cidr(word: &str, at: SourcePosition) -> Parsed<Option<IpNet>> {
    if let Ok(range) = word.parse::<IpNet>() {
        return Ok(Some(range));
    }
    word.split_once('/')
        .map(|(ip, mask)| with_mask(address(ip, at)?, mask, at))
        .transpose()
}

pub(super) fn with_mask(ip: IpAddr, mask: &str, at: SourcePosition) -> Parsed<IpNet> {
    let length = mask.parse::<u8>().ok();
    let length = length.or_else(|| ipnet::ip_mask_to_prefix(mask.parse().ok()?).ok());
    length
        .and_then(|length| IpNet::new(ip, length).ok())
        .ok_or_else(|| {
            problem(
                at,
                "invalid netmask",
                "write a netmask such as 255.255.255.0, or a prefix length such as 24",
            )
        })
}

/// Returns the destination of the default route in the gateway's address family.
pub(super) fn default_destination(via: Option<IpAddr>) -> IpNet {
    match via {
        Some(IpAddr::V6(_)) => IpNet::new_assert(Ipv6Addr::UNSPECIFIED.into(), 0),
        Some(IpAddr::V4(_)) | None => IpNet::new_assert(Ipv4Addr::UNSPECIFIED.into(), 0),
    }
}

/// Returns a scalar's text without surrounding spaces. A list or mapping has empty text.
pub(super) fn text(node: &YamlNode) -> &str {
    node.text().unwrap_or_default().trim()
}

/// Returns the entries of the list at `key`. Like cloud-init, accepts a single value in place of a list.
pub(super) fn list<'a>(entry: &'a YamlNode, key: &str) -> &'a [YamlNode] {
    match optional(entry, key) {
        Some(YamlNode {
            body: YamlValue::List(entries),
            ..
        }) => entries,
        Some(node) => std::slice::from_ref(node),
        None => &[],
    }
}

/// Returns each key of a mapping, with the key's position and the value.
pub(super) fn entries(node: &YamlNode) -> impl Iterator<Item = (&str, SourcePosition, &YamlNode)> {
    let all: &[(YamlKey, YamlNode)] = match &node.body {
        YamlValue::Map(all) => all,
        _ => &[],
    };
    all.iter()
        .map(|(key, value)| (key.text.as_deref().unwrap_or_default(), key.place, value))
}

/// Returns the value of `key`, unless it is null or empty, as templates write an unset variable.
pub(super) fn optional<'a>(entry: &'a YamlNode, key: &str) -> Option<&'a YamlNode> {
    entry
        .get(key)
        .filter(|node| !node.is_null() && node.text() != Some(""))
}

pub(super) fn required<'a>(entry: &'a YamlNode, key: &str) -> Parsed<&'a YamlNode> {
    optional(entry, key).ok_or_else(|| {
        problem(
            entry.place,
            &format!("the required key {key} is missing from network-config"),
            "add the missing key to this network-config entry",
        )
    })
}

/// Shortens, escapes and quotes text from the file, so that it is safe to print on a console.
pub(super) fn quoted(word: &str) -> String {
    let short: String = word.chars().take(48).collect();
    format!("\"{}\"", short.escape_default())
}

pub(super) fn problem(at: SourcePosition, message: &str, hint: &str) -> ConfigValidationError {
    ConfigValidationError {
        line: at.line,
        column: at.column,
        path: String::new(),
        message: message.to_owned(),
        hint: Some(hint.to_owned()),
        conflicts_with_pod_subnet: false,
    }
}
