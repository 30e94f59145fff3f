//! Groups the warnings about the machines' configs, so that each warning is shown once.

use std::collections::BTreeMap;

/// The most machine names that one warning lists.
const MAX_LISTED_NAMES: usize = 5;

#[derive(Default)]
pub(super) struct MachineWarnings {
    names_by_warning: BTreeMap<String, Vec<String>>,
}

impl MachineWarnings {
    /// Replaces a machine's warnings.
    pub(super) fn set(&mut self, name: &str, warnings: Vec<String>) {
        self.names_by_warning.retain(|warning, names| {
            if !warnings.contains(warning) {
                names.retain(|other| other != name);
            }
            !names.is_empty()
        });
        for warning in warnings {
            let names = self.names_by_warning.entry(warning).or_default();
            if !names.iter().any(|other| other == name) {
                names.push(name.to_owned());
            }
        }
    }

    pub(super) fn contains(&self, warning: &str) -> bool {
        self.names_by_warning.contains_key(warning)
    }

    /// Returns each warning, preceded by the names of its machines.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        self.names_by_warning
            .iter()
            .map(|(warning, names)| format!("{}: {warning}", list_names(names)))
    }
}

fn list_names(names: &[String]) -> String {
    match names.split_at_checked(MAX_LISTED_NAMES) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
