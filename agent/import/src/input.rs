//! Input values with their origin. The importer takes them out of their documents one by one, so
//! that it can report the rest.

use machine_config::syntax::{
    DocumentPath, SourcePosition, YamlKey, YamlNode, YamlValue, closest_match,
};
use machine_config::{ConfigValidationError, ValueError};

use super::finding::ImportFinding;
use super::misplaced::expected_parent_and_hint;
use super::state::ImportState;

/// Where an imported value came from, for use in findings.
#[derive(Debug, Clone)]
pub(super) enum ValueOrigin {
    /// A position in an input file.
    File {
        file: String,
        kind: &'static str,
        path: DocumentPath,
        place: SourcePosition,
    },
    /// The command line option with this name.
    Flag(&'static str),
    /// A default or derived value that is not in the input. The string is shown in place of a path.
    Implicit(&'static str),
}

impl ValueOrigin {
    pub(super) fn finding_for_error(&self, error: ValueError) -> ImportFinding {
        let (file, path, place) = match self {
            Self::File {
                file,
                kind,
                path,
                place,
            } => {
                let mut shown = (*kind).to_owned();
                let below = path.to_string();
                if !below.is_empty() && !below.starts_with('[') && !kind.is_empty() {
                    shown.push('.');
                }
                (file.clone(), shown + &below, *place)
            }
            Self::Flag(name) | Self::Implicit(name) => {
                let place = SourcePosition { line: 0, column: 0 };
                (String::new(), (*name).to_owned(), place)
            }
        };
        let problem = ConfigValidationError {
            line: place.line,
            column: place.column,
            path,
            message: error.message,
            hint: error.hint,
            conflicts_with_pod_subnet: false,
        };
        ImportFinding { file, problem }
    }

    fn child(&self, step: impl FnOnce(&DocumentPath) -> DocumentPath, at: SourcePosition) -> Self {
        match self {
            Self::File {
                file, kind, path, ..
            } => Self::File {
                file: file.clone(),
                kind,
                path: step(path),
                place: at,
            },
            other => other.clone(),
        }
    }

    /// Returns the origin of another path and position in the same document.
    pub(super) fn with_path(&self, path: &DocumentPath, at: SourcePosition) -> Self {
        self.child(|_| path.clone(), at)
    }

    /// Returns `file:line`, for a message that refers to this origin from another position.
    pub(super) fn location(&self) -> String {
        match self {
            Self::File { file, place, .. } => {
                let (_, line) = super::talos::patches::decode_file_and_line_number(place.line);
                format!("{file}:{line}")
            }
            Self::Flag(name) | Self::Implicit(name) => (*name).to_owned(),
        }
    }
}

/// An input value that has not been imported or skipped yet, with its origin.
#[derive(Debug)]
pub(super) struct InputValue {
    pub(super) origin: ValueOrigin,
    pub(super) node: YamlNode,
}

impl InputValue {
    /// Whether the value is null, an empty list, or a mapping that contains only such values.
    pub(super) fn is_empty(&self) -> bool {
        is_empty_node(&self.node)
    }

    /// Returns a copy whose findings show `kind` as the document kind.
    pub(super) fn with_kind(&self, kind: &'static str) -> InputValue {
        let mut origin = self.origin.clone();
        if let ValueOrigin::File { kind: shown, .. } = &mut origin {
            *shown = kind;
        }
        let node = self.node.clone();
        InputValue { origin, node }
    }

    /// Returns the text of a non-null scalar.
    pub(super) fn text(&self) -> Option<&str> {
        self.node.text().filter(|_| !self.node.is_null())
    }

    /// Splits a mapping into its fields. Returns the value unchanged as `Err` if it is not a
    /// mapping.
    pub(super) fn into_fields(self) -> Result<Vec<(String, InputValue)>, Box<InputValue>> {
        let YamlValue::Map(entries) = self.node.body else {
            return Err(Box::new(self));
        };
        let origin = self.origin;
        let field = |(key, node): (YamlKey, YamlNode)| {
            let name = key.text?;
            let origin = origin.child(|path| path.key(&name), key.place);
            Some((name, InputValue { origin, node }))
        };
        Ok(entries.into_iter().filter_map(field).collect())
    }

    /// Splits a list into its entries. Returns the value unchanged as `Err` if it is not a list.
    pub(super) fn into_list_entries(self) -> Result<Vec<InputValue>, Box<InputValue>> {
        let YamlValue::List(entries) = self.node.body else {
            return Err(Box::new(self));
        };
        let origin = self.origin;
        let entry = |(index, node): (usize, YamlNode)| InputValue {
            origin: origin.child(|path| path.index(index), node.place),
            node,
        };
        Ok(entries.into_iter().enumerate().map(entry).collect())
    }
}

pub(super) fn is_empty_node(node: &YamlNode) -> bool {
    match &node.body {
        YamlValue::Map(entries) => entries.iter().all(|(_, node)| is_empty_node(node)),
        YamlValue::List(entries) => entries.is_empty(),
        _ => node.is_null(),
    }
}

/// An input mapping whose fields the importer takes one by one. Fields that are never taken are
/// reported as skipped.
pub(super) struct InputSection {
    fields: Vec<(String, InputValue)>,
    known_fields: Vec<&'static str>,
}

impl InputSection {
    pub(super) fn new(fields: Vec<(String, InputValue)>) -> Self {
        Self {
            fields,
            known_fields: Vec::new(),
        }
    }

    /// Removes and returns a field. Returns `None` if the field is missing or null.
    pub(super) fn take(&mut self, name: &'static str) -> Option<InputValue> {
        self.known_fields.push(name);
        let index = self.fields.iter().position(|(field, _)| field == name)?;
        let (_, item) = self.fields.remove(index);
        (!item.node.is_null()).then_some(item)
    }

    /// Returns the origin of a field without taking it.
    pub(super) fn origin(&self, name: &str) -> Option<ValueOrigin> {
        let field = self.fields.iter().find(|(field, _)| field == name);
        field.map(|(_, item)| item.origin.clone())
    }

    /// Reports every non-empty field that was not taken as skipped.
    pub(super) fn report_unknown_fields(self, state: &mut ImportState) {
        for (name, item) in self.fields.into_iter().filter(|(_, item)| !item.is_empty()) {
            if let Some((owner, instead)) = expected_parent_and_hint(&item.origin, &name) {
                let why = format!("is a field of {owner}, and kubeadm ignores it at this position");
                state.record_skipped(&item.origin, &why, instead);
                continue;
            }
            // Stop computing suggestions after many findings: they are expensive and would not be
            // read.
            let suggestion = if state.is_skipped_value_limit_reached() {
                None
            } else {
                closest_match(&name, self.known_fields.iter().copied())
            };
            let instead = match suggestion {
                Some(suggestion) => format!("did you mean {suggestion}?"),
                None => "the importer does not know this field; set the equivalent MachineConfig \
                         field manually"
                    .to_owned(),
            };
            state.record_skipped(&item.origin, state.unknown_field_message, instead);
        }
    }
}
