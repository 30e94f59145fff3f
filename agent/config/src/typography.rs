//! Detects typographic quotes and invisible characters, which get into a config when text is pasted
//! from word processors or chat tools.

use crate::problem::ValueError;

/// The typographic quotes that word processors and chat tools substitute for straight quotes.
const TYPOGRAPHIC_QUOTES: &str = "“”„‟«»‘’‚‛";

/// Unicode spaces that parsers do not treat as whitespace, and invisible characters.
const INVISIBLE_CHARS: [std::ops::RangeInclusive<char>; 9] = [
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

/// Returns an error if `text` is enclosed in typographic quotes or contains an invisible character.
/// Multi-line text and one-line objects are not checked, because they are embedded files that may
/// contain anything.
pub fn check_curly_quotes_and_invisibles(text: &str) -> Option<ValueError> {
    if text.is_ascii() || text.contains(['\n', '{']) {
        return None;
    }
    let quote = |c: char| TYPOGRAPHIC_QUOTES.contains(c);
    if text.starts_with(quote) && text.ends_with(quote) {
        let error = ValueError::new(
            "is enclosed in typographic quotes, which YAML treats as part of the value",
        );
        return Some(error.with_hint("use straight quotes: \" or '"));
    }
    let is_invisible = |c: &char| INVISIBLE_CHARS.iter().any(|range| range.contains(c));
    let (index, found) = text.chars().enumerate().find(|(_, c)| is_invisible(c))?;
    let what = match found {
        '\u{a0}' => "a no-break space",
        _ => "an invisible character",
    };
    let number = u32::from(found);
    let error = ValueError::new(format!(
        "contains {what} (U+{number:04X}) at position {}",
        index + 1
    ));
    Some(
        error.with_hint("retype the text instead of pasting it, to remove the invisible character"),
    )
}

#[cfg(test)]
mod tests {
    use super::check_curly_quotes_and_invisibles;

    #[test]
    fn reports_typographic_quotes_and_invisible_characters() {
        for (text, part) in [
            ("“65535”", "typographic quotes"),
            ("‘a’", "typographic quotes"),
            ("«a»", "typographic quotes"),
            ("10.0.0.1\u{200b}", "(U+200B) at position 9"),
            ("\u{a0}\u{a0}role", "no-break space"),
            ("\u{feff}kind", "U+FEFF"),
        ] {
            let message = check_curly_quotes_and_invisibles(text)
                .map(|fault| fault.message)
                .unwrap_or_default();
            assert!(message.contains(part), "{text:?}: {message}");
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
            assert_eq!(check_curly_quotes_and_invisibles(text), None, "{text:?}");
        }
    }
}
