//! Finds the config field that a component's error message is about.

use machine_config::{Arg, COMPONENT_FILES_DIR, config_file_field};
use serde::{Deserialize, Serialize};

use super::SettingsCheck;

/// What a word tells about a field, from the most to the least reliable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ClueKind {
    /// A flag with its dashes.
    Flag,
    /// The name of a flag, a key or a file.
    Name,
    /// A file's subject, as in "invalid authorization config".
    Subject,
    /// A flag's value, one item of a list, or a key inside a field.
    Value,
    /// A flag's first word, as in "any oidc-* flags".
    Family,
    /// The field to report if nothing else matches. The word is empty.
    Default,
}

/// A word that identifies a field in error messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FieldClue {
    kind: ClueKind,
    field: String,
    /// In lower case.
    word: String,
}

pub(super) fn first_word(flag: &str) -> &str {
    flag.split('-').next().unwrap_or(flag)
}

impl SettingsCheck {
    pub(super) fn add_clue(&mut self, kind: ClueKind, field: &str, word: &str) {
        self.clues.push(FieldClue {
            kind,
            field: format!("{}.{field}", self.section),
            word: word.to_ascii_lowercase(),
        });
    }

    pub(super) fn add_flag_clues(&mut self, flags: &[Arg]) {
        for Arg { name, value } in flags {
            let own_file = *value == format!("{COMPONENT_FILES_DIR}/{name}.yaml");
            if own_file && config_file_field(name).is_some() {
                continue;
            }
            let field = format!("extraArgs.{name}");
            self.add_clue(ClueKind::Flag, &field, &format!("--{name}"));
            // Some messages write a flag without its dashes. A short name, such as `v`, would be ambiguous.
            if name.contains('-') {
                self.add_clue(ClueKind::Name, &field, name);
                self.add_clue(ClueKind::Family, &field, &format!("{}-*", first_word(name)));
            }
            let is_distinctive = |item: &&str| item.len() > 2 && item.parse::<bool>().is_err();
            for item in value.split([',', '=']).filter(is_distinctive) {
                self.add_clue(ClueKind::Value, &field, item);
            }
        }
    }

    pub(super) fn add_extra_config_clues(
        &mut self,
        fields: &serde_json::Map<String, serde_json::Value>,
    ) {
        for (name, value) in fields {
            let field = format!("extraConfig.{name}");
            self.add_clue(ClueKind::Name, &field, name);
            for (key, _) in value.as_object().into_iter().flatten() {
                self.add_clue(ClueKind::Value, &field, key);
            }
        }
    }

    /// Returns the field with the most reliable clue in `error`, or else the component's only field,
    /// or else the component's section.
    pub(super) fn field_named_in(&self, error: &str) -> &str {
        let error = error.to_ascii_lowercase();
        let found = self.clues.iter().filter_map(|clue| {
            let position = find_word(&error, &clue.word)?;
            Some((clue.kind, position, &clue.field))
        });
        let first = self.clues.first().map(|clue| &clue.field);
        let only = first.filter(|first| self.clues.iter().all(|clue| clue.field == **first));
        let field = found.min().map(|(.., field)| field).or(only);
        field.unwrap_or(&self.section)
    }
}

fn find_word(text: &str, word: &str) -> Option<usize> {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let mut positions = text.match_indices(word).map(|(at, _)| at);
    positions.find(|at| {
        word.is_empty()
            || !text[..*at].ends_with(is_in_name)
                && !text[at + word.len()..].starts_with(is_in_name)
    })
}
