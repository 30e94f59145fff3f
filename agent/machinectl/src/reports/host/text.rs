//! Formats the tables and numbers of the `host` commands.

use crate::output::format_unwrapped_table;

/// Escapes control characters and the characters that change the direction of text. A workload
/// chooses the names of its processes and files, and could otherwise forge table rows.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Formats a table with escaped cells. Rows do not wrap, so that names can be copied.
pub(super) fn table<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let cell = |text: String| {
        if text.is_empty() {
            "-".to_owned()
        } else {
            escape(&text)
        }
    };
    format_unwrapped_table(&header, rows.map(|row| row.map(cell).to_vec()))
}

pub(super) fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats the share of `total` that is not free. Returns an empty string if the total is unknown.
pub(super) fn used_percent(total: u64, free: u64) -> String {
    match total {
        0 => String::new(),
        _ => format!(
            "{:.0}%",
            total.saturating_sub(free) as f64 * 100.0 / total as f64
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cell_cannot_add_a_row_or_control_the_terminal() {
        let row = ["a\n1 \u{1b}[2J\u{9b}\u{202e}ä".to_owned()];
        assert_eq!(
            table(["NAME"], [row].into_iter()),
            "NAME\na\\n1 \\u{1b}[2J\\u{9b}\\u{202e}ä\n"
        );
    }

    #[test]
    fn sizes_use_the_largest_binary_unit() {
        assert_eq!(
            [0, 1023, 1536, 5 << 40].map(size),
            ["0 B", "1023 B", "1.5 KiB", "5.0 TiB"]
        );
    }
}
