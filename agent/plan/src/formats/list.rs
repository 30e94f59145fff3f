//! Lists of names in messages.

use std::fmt::Display;

/// Joins the first five names with commas, and counts the others.
#[must_use]
pub fn short_list(names: &[impl Display]) -> String {
    const SHOWN: usize = 5;
    let shown: Vec<_> = names.iter().take(SHOWN).map(ToString::to_string).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
