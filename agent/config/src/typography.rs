//! Characters that programs put into what people type: they look right, and are none of the value.

use crate::problem::Fault;

/// What word processors and chats make of quotes.
const QUOTES: &str = "“”„‟«»‘’‚‛";

/// Blanks that are none to a program, and characters that nobody sees.
const UNSEEN: [std::ops::RangeInclusive<char>; 9] = [
    '\u{a0}'..='\u{a0}',
    '\u{ad}'..='\u{ad}',
    '\u{2000}'..='\u{200f}',
    '\u{2028}'..='\u{202f}',
    '\u{205f}'..='\u{206f}',
    '\u{3000}'..='\u{3000}',
    '\u{feff}'..='\u{feff}',
    '\u{fff9}'..='\u{fffb}',
    '\u{1680}'..='\u{1680}',
];

/// What is wrong with a word that somebody typed elsewhere. Texts of several lines, and objects on one, are not asked: they are
/// whole files, where people may write what they like.
pub(crate) fn fault(text: &str) -> Option<Fault> {
    if text.is_ascii() || text.contains(['\n', '{']) {
        return None;
    }
    let quote = |c: char| QUOTES.contains(c);
    if text.starts_with(quote) && text.ends_with(quote) {
        let fault = Fault::new("is in typographic quotes, which would be part of it");
        return Some(fault.hint("write straight ones: \" or '"));
    }
    let unseen = |c: &char| UNSEEN.iter().any(|range| range.contains(c));
    let (index, found) = text.chars().enumerate().find(|(_, c)| unseen(c))?;
    let what = match found {
        '\u{a0}' => "a no-break space",
        _ => "an invisible character",
    };
    let number = u32::from(found);
    let fault = Fault::new(format!(
        "has {what} (U+{number:04X}) at position {}",
        index + 1
    ));
    Some(fault.hint("type it anew"))
}

#[cfg(test)]
mod tests {
    use super::fault;

    #[test]
    fn what_nobody_typed_is_named() {
        for (text, part) in [
            ("“65535”", "typographic quotes"),
            ("‘a’", "typographic quotes"),
            ("«a»", "typographic quotes"),
            ("10.0.0.1\u{200b}", "(U+200B) at position 9"),
            ("\u{a0}\u{a0}role", "no-break space"),
            ("\u{feff}kind", "U+FEFF"),
        ] {
            let said = fault(text).map(|fault| fault.message).unwrap_or_default();
            assert!(said.contains(part), "{text:?}: {said}");
        }
        for text in [
            "\"a\"",
            "Köln",
            "it’s",
            "\u{a0}\n",
            "データ",
            "",
            "{\"a\": \"\u{200d}\"}",
        ] {
            assert_eq!(fault(text), None, "{text:?}");
        }
    }
}
