//! Generates and checks `docs/refusals.md`, which describes what happens if a component rejects a
//! setting. Every config setting must have a row; the test fails if a new setting has none.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

#[path = "refusals/rows.rs"]
mod rows;
#[path = "refusals/settings.rs"]
mod settings;

use std::fmt::Write;
use std::path::Path;

use rows::{ROWS, Row};
use settings::settings;

/// Returns the index of the row that covers this setting, and the longest matching path prefix.
fn find_row(setting: &str) -> Option<(usize, &'static str)> {
    let fits = |prefix: &str| {
        setting
            .strip_prefix(prefix)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    let all = ROWS.iter().enumerate();
    let all = all.flat_map(|(index, row)| row.settings.iter().map(move |prefix| (index, *prefix)));
    all.filter(|(_, prefix)| fits(prefix))
        .max_by_key(|(_, prefix)| prefix.len())
}

const INTRODUCTION: &str = "\
# Rejected and removed settings

<!-- Generated from agent/config/tests/refusals/rows.rs and checked by a test.
     To regenerate: UPDATE=1 cargo nextest run -p machine-config -->

A config is validated before it is accepted, but some values can be checked only by the component that uses them. This table
shows what happens if that component rejects a setting, immediately and after the next boot. The machine API stays available in
all of these cases. The last column shows what happens when a setting is removed from the config.

| Settings | Component | If rejected: immediately | If rejected: after a reboot | If removed from the config |
|---|---|---|---|---|
";

#[test]
fn rejected_settings_doc_covers_every_setting_and_cites_existing_tests() {
    let mut used = Vec::new();
    for setting in settings() {
        let found = find_row(&setting);
        used.push(
            found
                .unwrap_or_else(|| panic!("{setting} has no row in refusals/rows.rs"))
                .1,
        );
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut page = INTRODUCTION.to_owned();
    for row in ROWS {
        for prefix in row.settings {
            assert!(used.contains(prefix), "{prefix} matches no config setting");
        }
        assert!(
            !row.tests.is_empty(),
            "the row for {} lists no test",
            row.component
        );
        for (file, name) in row.tests {
            let text = std::fs::read_to_string(root.join(file)).unwrap();
            assert!(
                text.contains(&format!("fn {name}(")),
                "{file} has no test named {name}"
            );
        }
        let settings: Vec<_> = row.settings.iter().map(|one| format!("`{one}`")).collect();
        let Row {
            component,
            immediately,
            after_boot,
            when_removed,
            ..
        } = row;
        let _ = writeln!(
            page,
            "| {} | {component} | {immediately} | {after_boot} | {when_removed} |",
            settings.join(", ")
        );
    }
    let path = root.join("docs/refusals.md");
    if std::env::var_os("UPDATE").is_some() {
        #[allow(
            clippy::disallowed_methods,
            reason = "rewrites a generated page on request"
        )]
        std::fs::write(&path, &page).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "docs/refusals.md is out of date; with UPDATE=1 it would become:\n{page}"
    );
}
