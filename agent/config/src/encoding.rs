//! The text encodings in which config files are accepted, by `machinectl` and by machines alike.

/// Converts UTF-16 with a byte order mark, as PowerShell's `>` writes it, to UTF-8, and removes
/// UTF-8's byte order mark. Other input is returned unchanged.
#[must_use]
pub fn decode_to_utf8(bytes: Vec<u8>) -> Vec<u8> {
    let unit: fn([u8; 2]) -> u16 = match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, text @ ..] => return text.to_vec(),
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return bytes,
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().skip(1).map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    match text {
        Ok(text) if rest.is_empty() => text.into_bytes(),
        _ => bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf16_input_that_has_a_byte_order_mark() {
        let text = "kind: é\n";
        let little = std::iter::once(0xfeff).chain(text.encode_utf16());
        let little: Vec<u8> = little.flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = little
            .chunks(2)
            .flat_map(|pair| [pair[1], pair[0]])
            .collect();
        for bytes in [little, big] {
            assert_eq!(decode_to_utf8(bytes), text.as_bytes());
        }
        assert_eq!(
            decode_to_utf8(format!("\u{feff}{text}").into_bytes()),
            text.as_bytes()
        );
        for bytes in [
            b"a".to_vec(),
            vec![0xff, 0xfe, 0x00],
            vec![0xff, 0xfe, 0x00, 0xd8],
        ] {
            assert_eq!(decode_to_utf8(bytes.clone()), bytes);
        }
    }
}
