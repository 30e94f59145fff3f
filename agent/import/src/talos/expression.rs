//! Converts Talos CEL expressions that select a disk or NIC. Only comparisons with literals that
//! are joined by `&&` are supported. An unsupported condition is dropped only if the remaining
//! conditions still select the same device.

use machine_config::ValueError;
use serde_json::{Map, Value};

use super::links::{ANY_ETHERNET_NIC, NicSelection, SUPPORTED_NIC_SELECTORS_HINT};

/// The CEL disk properties that have a disk selector field, as (property, field).
const DISK_PROPERTIES: [(&str, &str); 4] = [
    ("disk.serial", "serial"),
    ("disk.wwid", "wwn"),
    ("disk.model", "model"),
    ("disk.dev_path", "path"),
];

/// Properties that are the same for all disks of one model. Conditions on them can be dropped if
/// the model is specified.
const MODEL_WIDE_PROPERTIES: [&str; 9] = [
    "disk.transport",
    "disk.sub_system",
    "disk.rotational",
    "disk.readonly",
    "disk.cdrom",
    "disk.size",
    "disk.io_size",
    "disk.sector_size",
    "disk.firmware_version",
];

/// The CEL link properties that have an interface selector field, as (property, field).
const LINK_PROPERTIES: [(&str, &str); 3] = [
    ("mac(link.permanent_addr)", "hardwareAddress"),
    ("mac(link.hardware_addr)", "hardwareAddress"),
    ("link.driver", "driver"),
];

/// The fields of a disk selector, and the redundant conditions that were dropped.
pub(super) type ParsedDiskSelector = (Map<String, Value>, Vec<String>);

/// Converts a CEL expression to a disk selector. Returns `None` if the result could select a
/// different disk.
pub(super) fn parse_disk_selector(text: &str) -> Option<ParsedDiskSelector> {
    let (mut fields, mut rest) = (Map::new(), Vec::new());
    for term in split_conjunction(text)? {
        // These conditions always hold: a volume's selector never counts the system disk, and no
        // volume uses a read-only disk or a CD-ROM.
        if matches!(term, "!system_disk" | "!disk.readonly" | "!disk.cdrom") {
            continue;
        }
        let parsed = parse_equality(term, &DISK_PROPERTIES)
            .or_else(|| parse_model_pattern(term))
            .or_else(|| parse_size_comparison(term));
        let Some((field, text)) = parsed else {
            rest.push(term.to_owned());
            continue;
        };
        let text = match field {
            "wwn" => super::install::wwid_to_wwn(&text)?,
            _ => text,
        };
        if fields.insert(field.to_owned(), text.into()).is_some() {
            return None;
        }
    }
    let has = |names: &[&str]| names.iter().any(|name| fields.contains_key(*name));
    let is_model_wide = |term: &String| {
        let term = term.trim_start_matches('!');
        MODEL_WIDE_PROPERTIES
            .iter()
            .any(|kind| term.starts_with(kind))
    };
    let enough = if rest.is_empty() || has(&["serial", "wwn", "path"]) {
        !fields.is_empty()
    } else {
        has(&["model"]) && rest.iter().all(is_model_wide)
    };
    enough.then_some((fields, rest))
}

/// Converts a CEL expression to a NIC selector. Also returns the conditions that were dropped.
pub(super) fn parse_link_selector(text: &str) -> (NicSelection, Vec<String>) {
    let (mut address, mut driver, mut rest) = (None, None, Vec::new());
    let terms = split_conjunction(text);
    if text.trim() == "true" {
        return (Ok(("name", ANY_ETHERNET_NIC.to_owned())), rest);
    }
    for term in terms.iter().flatten() {
        match parse_equality(term, &LINK_PROPERTIES).or_else(|| parse_literal_glob(term)) {
            Some(("driver", text)) if driver.is_none() => driver = Some(text),
            Some(("hardwareAddress", text)) if address.is_none() => address = Some(text),
            _ => rest.push((*term).to_owned()),
        }
    }
    let error = || {
        let error = ValueError::new("refers to a NIC whose selector expression is not supported");
        error.with_hint(SUPPORTED_NIC_SELECTORS_HINT)
    };
    let chosen = match (address, driver) {
        (Some(address), driver) => {
            rest.extend(driver.map(|_| "link.driver".to_owned()));
            Ok(("hardwareAddress", address))
        }
        // A driver is enough only without other conditions, because several NICs may share it.
        (None, Some(driver)) if rest.is_empty() => Ok(("driver", driver)),
        _ => Err(error()),
    };
    (chosen, rest)
}

/// Splits an expression at `&&`. Returns `None` if it contains `||`.
fn split_conjunction(text: &str) -> Option<Vec<&str>> {
    let terms = text.split("&&").map(|term| {
        let term = term.trim();
        let inner = term
            .strip_prefix('(')
            .and_then(|term| term.strip_suffix(')'));
        let inner = inner.filter(|inner| !inner.contains(['(', ')']));
        inner.map_or(term, str::trim)
    });
    (!text.contains("||")).then(|| terms.collect())
}

/// Parses `property == "value"`, in either order, for one of the `known` properties. Returns the
/// selector field and the value.
fn parse_equality(term: &str, known: &[(&str, &'static str)]) -> Option<(&'static str, String)> {
    let (left, right) = term.split_once("==")?;
    let (left, right) = (left.trim(), right.trim());
    let (left, right) = match (unquote(left), unquote(right)) {
        (None, Some(word)) => (left, word),
        (Some(word), None) => (right, word),
        _ => return None,
    };
    let (_, field) = known.iter().find(|(known, _)| *known == left)?;
    Some((field, right.to_owned()))
}

/// Converts `glob("WD*", disk.model)`, `startsWith`, `endsWith` or `contains` to a wildcard pattern
/// for the model.
fn parse_model_pattern(term: &str) -> Option<(&'static str, String)> {
    let inner = |head: &str| term.strip_prefix(head)?.strip_suffix(')');
    let plain = |text: &&str| !text.contains(['*', '?', '[', '{', '\\']);
    let text = if let Some(inner) = inner("glob(") {
        let (pattern, of) = inner.rsplit_once(',')?;
        let pattern = unquote(pattern.trim()).filter(|text| !text.contains(['[', '{', '\\']))?;
        (of.trim() == "disk.model").then(|| pattern.to_owned())?
    } else if let Some(inner) = inner("disk.model.startsWith(") {
        format!("{}*", unquote(inner.trim()).filter(plain)?)
    } else if let Some(inner) = inner("disk.model.endsWith(") {
        format!("*{}", unquote(inner.trim()).filter(plain)?)
    } else {
        let inner = inner("disk.model.contains(")?;
        format!("*{}*", unquote(inner.trim()).filter(plain)?)
    };
    Some(("model", text))
}

/// Parses a `glob` without wildcards, such as `glob("00:1a:2b:3c:4d:5e",
/// mac(link.permanent_addr))`, which config generators emit.
fn parse_literal_glob(term: &str) -> Option<(&'static str, String)> {
    let (pattern, of) = term
        .strip_prefix("glob(")?
        .strip_suffix(')')?
        .split_once(',')?;
    let pattern =
        unquote(pattern.trim()).filter(|text| !text.contains(['*', '?', '[', '{', '\\']))?;
    let (_, field) = LINK_PROPERTIES
        .iter()
        .find(|(known, _)| *known == of.trim())?;
    Some((field, pattern.to_owned()))
}

/// Parses a size comparison such as `disk.size > 100u * GB`.
fn parse_size_comparison(term: &str) -> Option<(&'static str, String)> {
    let rest = term.strip_prefix("disk.size")?.trim();
    let operator = rest.find(|c: char| !matches!(c, '<' | '>' | '='))?;
    let (operator, rest) = rest.split_at(operator);
    let (number, unit) = rest.split_once('*')?;
    let number = number.trim().trim_end_matches('u');
    let whole = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    let known = ["GB", "TB", "MB", "GiB", "TiB", "MiB"].contains(&unit.trim());
    let is_comparison = ["<", ">", "<=", ">="].contains(&operator);
    (whole && known && is_comparison)
        .then(|| ("size", format!("{operator} {number}{}", unit.trim())))
}

/// Returns the content of a non-empty string literal in single or double quotes.
fn unquote(text: &str) -> Option<&str> {
    let marks = ['"', '\''];
    let mut found = marks
        .iter()
        .filter_map(|mark| text.strip_prefix(*mark)?.strip_suffix(*mark));
    let inner = found.next()?;
    (!inner.is_empty() && !inner.contains(marks)).then_some(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_cel_selectors_only_if_they_identify_the_same_disk_or_nic() {
        let disk = |text| {
            parse_disk_selector(text)
                .map(|(fields, rest)| format!("{} {rest:?}", Value::from(fields)))
        };
        for (text, expected) in [
            (
                r#"disk.dev_path == "/dev/vda""#,
                r#"{"path":"/dev/vda"} []"#,
            ),
            (
                r#"!system_disk && "S1" == disk.serial"#,
                r#"{"serial":"S1"} []"#,
            ),
            (
                r#"(disk.wwid == "naa.5000c500a1b2c3d4")"#,
                r#"{"wwn":"0x5000c500a1b2c3d4"} []"#,
            ),
            (
                r#"disk.transport == "nvme" && disk.model == "WD 2TB""#,
                r#"{"model":"WD 2TB"} ["disk.transport == \"nvme\""]"#,
            ),
            ("disk.size > 1u * TB", r#"{"size":"> 1TB"} []"#),
            (r#"glob("WD*", disk.model)"#, r#"{"model":"WD*"} []"#),
            (r#"disk.model.contains('870')"#, r#"{"model":"*870*"} []"#),
        ] {
            assert_eq!(disk(text).as_deref(), Some(expected), "{text}");
        }
        for text in [
            r#"disk.transport == "nvme""#,
            r#"disk.transport == "nvme" && disk.size > 1u * TB"#,
            "disk.size > 1u * TB && disk.size < 2u * TB",
            r#"disk.model == "a" && disk.bus_path == "/pci0000:00/0000:00:17.0""#,
            r#"disk.serial == "a" || disk.serial == "b""#,
            r#"disk.serial == "a" && disk.serial == "b""#,
            r#"glob("WD[12]*", disk.model)"#,
            "!system_disk",
            "",
            "==",
            r#"disk.serial == ""#,
        ] {
            assert_eq!(disk(text), None, "{text}");
        }
        let address = r#"mac(link.permanent_addr) == "00:1a:2b:3c:4d:5e""#;
        let chosen = |text: &str| parse_link_selector(text).0.ok();
        let whole = Some(("hardwareAddress", "00:1a:2b:3c:4d:5e".to_owned()));
        assert_eq!(chosen(address), whole);
        assert_eq!(
            chosen(&format!(r#"link.driver == "igc" && {address}"#)),
            whole
        );
        let glob = r#"glob("00:1a:2b:3c:4d:5e", mac(link.permanent_addr))"#;
        assert_eq!(chosen(glob), whole);
        assert_eq!(chosen("true"), Some(("name", "e*".to_owned())));
        assert_eq!(
            chosen(r#"link.driver == "igc""#),
            Some(("driver", "igc".to_owned()))
        );
        for text in [
            r#"glob("00:1a:*", mac(link.permanent_addr))"#,
            r#"link.driver == "igc" && mac(link.permanent_addr).startsWith("58:47:ca:")"#,
            r#"link.driver == "igc" && link.bus_path == "0000:02:00.0""#,
            r#"link.driver == "igc" && link.driver == "e1000""#,
            r#"link.driver == "igc" || link.driver == "e1000""#,
        ] {
            assert_eq!(chosen(text), None, "{text}");
        }
    }
}
