//! Detects the placeholder serial numbers and UUIDs that firmware reports if the vendor set none.
//! Many machines share these values.

/// Common placeholder texts, in lower case and without spaces or punctuation.
const PLACEHOLDER_TEXTS: [&str; 22] = [
    "chassisserialnumber",
    "default",
    "defaultstring",
    "empty",
    "filledbyoem",
    "invalid",
    "na",
    "none",
    "notapplicable",
    "notavailable",
    "notspecified",
    "null",
    "oem",
    "serial",
    "serialnumber",
    "string",
    "systemserial",
    "systemserialnumber",
    "tobefilled",
    "tobefilledbyoem",
    "undefined",
    "unknown",
];

/// UUIDs that whole motherboard series share, each also with its first three groups byte-swapped.
const PLACEHOLDER_UUIDS: [&str; 4] = [
    "03000200040005000006000700080009",
    "00020003000400050006000700080009",
    "123456781234567890abcddeefaabbcc",
    "785634123412785690abcddeefaabbcc",
];

/// Counting sequences that vendors use as filler.
const FILLER_SEQUENCES: [&str; 3] = [
    "0123456789abcdef0123456789abcdef",
    "12345678901234567890123456789012",
    "abcdefghijklmnopqrstuvwxyz",
];

/// The minimum length of a filler sequence. A shorter one may be a real serial number.
const MIN_FILLER_LENGTH: usize = 5;

/// Whether a serial number, UUID or MAC address is a placeholder that does not identify a machine.
#[must_use]
pub fn is_placeholder_id(name: &str) -> bool {
    let kept = name.chars().filter(|c| c.is_alphanumeric());
    let normalized: String = kept.flat_map(char::to_lowercase).collect();
    let digits = normalized.strip_prefix("0x").unwrap_or(&normalized);
    let mut each = digits.chars();
    let first = each.next();
    let all_same = each.all(|c| Some(c) == first);
    let is_sequence = digits.len() >= MIN_FILLER_LENGTH
        && FILLER_SEQUENCES.iter().any(|all| all.contains(digits));
    all_same
        || is_sequence
        || PLACEHOLDER_TEXTS.contains(&normalized.as_str())
        || PLACEHOLDER_UUIDS.contains(&normalized.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_vendor_placeholder_serial_numbers_and_uuids() {
        for name in [
            "To Be Filled By O.E.M.",
            "  to be filled by  o.e.m. ",
            "Default string",
            "DEFAULT STRING",
            "System Serial Number",
            "Not Specified",
            "N/A",
            "0123456789",
            "123456789",
            "1234567890",
            "0x00000000",
            "00000000-0000-0000-0000-000000000000",
            "FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF",
            "03000200-0400-0500-0006-000700080009",
            "00020003-0004-0005-0006-000700080009",
            "ff:ff:ff:ff:ff:ff",
            "........",
            "XXXXXXXX",
            "0",
            "",
        ] {
            assert!(is_placeholder_id(name), "{name:?}");
        }
        for name in [
            "S4DNE1234",
            "CZJ2340987",
            "s-1",
            "1234",
            "52:54:00:12:34:56",
            "4c4c4544-0030-3010-8043-b4c04f4e4d32",
            "M80-D8010500123",
        ] {
            assert!(!is_placeholder_id(name), "{name:?}");
        }
    }
}
