//! Input values with their origin. The importer takes them out of their documents one by one, so
//! that it can report the rest.

use machine_config::syntax::{Body, Key, Node, Path, Place, nearest};
use machine_config::{Fault, Problem};

use super::account::Account;
use super::finding::Finding;
use super::misplaced::belongs;

/// Where an imported value came from, for use in findings.
#[derive(Debug, Clone)]
pub(super) enum Origin {
    /// A position in an input file.
    Written {
        file: String,
        kind: &'static str,
        path: Path,
        place: Place,
    },
    /// The command line option with this name.
    Flag(&'static str),
    /// A default or derived value that is not in the input. The string is shown in place of a path.
    Nowhere(&'static str),
}

impl Origin {
    pub(super) fn finding(&self, fault: Fault) -> Finding {
        let (file, path, place) = match self {
            Self::Written {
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
            Self::Flag(name) | Self::Nowhere(name) => {
                let place = Place { line: 0, column: 0 };
                (String::new(), (*name).to_owned(), place)
            }
        };
        let problem = Problem {
            line: place.line,
            column: place.column,
            path,
            message: fault.message,
            hint: fault.hint,
            conflicts_with_pod_subnet: false,
        };
        Finding { file, problem }
    }

    fn below(&self, step: impl FnOnce(&Path) -> Path, at: Place) -> Self {
        match self {
            Self::Written {
                file, kind, path, ..
            } => Self::Written {
                file: file.clone(),
                kind,
                path: step(path),
                place: at,
            },
            other => other.clone(),
        }
    }

    /// Returns the origin of another path and position in the same document.
    pub(super) fn elsewhere(&self, path: &Path, at: Place) -> Self {
        self.below(|_| path.clone(), at)
    }

    /// Returns `file:line`, for a message that refers to this origin from another position.
    pub(super) fn spot(&self) -> String {
        match self {
            Self::Written { file, place, .. } => {
                let (_, line) = super::talos::patches::unmarked(place.line);
                format!("{file}:{line}")
            }
            Self::Flag(name) | Self::Nowhere(name) => (*name).to_owned(),
        }
    }
}

/// An input value that has not been imported or skipped yet, with its origin.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) origin: Origin,
    pub(super) node: Node,
}

impl Item {
    /// Whether the value is null, an empty list, or a mapping that contains only such values.
    pub(super) fn is_empty(&self) -> bool {
        says_nothing(&self.node)
    }

    /// Returns a copy whose findings show `kind` as the document kind.
    pub(super) fn of(&self, kind: &'static str) -> Item {
        let mut origin = self.origin.clone();
        if let Origin::Written { kind: shown, .. } = &mut origin {
            *shown = kind;
        }
        let node = self.node.clone();
        Item { origin, node }
    }

    /// Returns the text of a non-null scalar.
    pub(super) fn text(&self) -> Option<&str> {
        self.node.text().filter(|_| !self.node.is_nothing())
    }

    /// Splits a mapping into its fields. Returns the value unchanged as `Err` if it is not a
    /// mapping.
    pub(super) fn into_fields(self) -> Result<Vec<(String, Item)>, Box<Item>> {
        let Body::Map(entries) = self.node.body else {
            return Err(Box::new(self));
        };
        let origin = self.origin;
        let field = |(key, node): (Key, Node)| {
            let name = key.text?;
            let origin = origin.below(|path| path.key(&name), key.place);
            Some((name, Item { origin, node }))
        };
        Ok(entries.into_iter().filter_map(field).collect())
    }

    /// Splits a list into its entries. Returns the value unchanged as `Err` if it is not a list.
    pub(super) fn into_entries(self) -> Result<Vec<Item>, Box<Item>> {
        let Body::List(entries) = self.node.body else {
            return Err(Box::new(self));
        };
        let origin = self.origin;
        let entry = |(index, node): (usize, Node)| Item {
            origin: origin.below(|path| path.index(index), node.place),
            node,
        };
        Ok(entries.into_iter().enumerate().map(entry).collect())
    }
}

pub(super) fn says_nothing(node: &Node) -> bool {
    match &node.body {
        Body::Map(entries) => entries.iter().all(|(_, node)| says_nothing(node)),
        Body::List(entries) => entries.is_empty(),
        _ => node.is_nothing(),
    }
}

/// An input mapping whose fields the importer takes one by one. Fields that are never taken are
/// reported as skipped.
pub(super) struct Section {
    fields: Vec<(String, Item)>,
    asked: Vec<&'static str>,
}

impl Section {
    pub(super) fn new(fields: Vec<(String, Item)>) -> Self {
        Self {
            fields,
            asked: Vec::new(),
        }
    }

    /// Removes and returns a field. Returns `None` if the field is missing or null.
    pub(super) fn take(&mut self, name: &'static str) -> Option<Item> {
        self.asked.push(name);
        let index = self.fields.iter().position(|(field, _)| field == name)?;
        let (_, item) = self.fields.remove(index);
        (!item.node.is_nothing()).then_some(item)
    }

    /// Returns the origin of a field without taking it.
    pub(super) fn origin(&self, name: &str) -> Option<Origin> {
        let field = self.fields.iter().find(|(field, _)| field == name);
        field.map(|(_, item)| item.origin.clone())
    }

    /// Reports every non-empty field that was not taken as skipped.
    pub(super) fn close(self, account: &mut Account) {
        for (name, item) in self.fields.into_iter().filter(|(_, item)| !item.is_empty()) {
            if let Some((owner, instead)) = belongs(&item.origin, &name) {
                let why = format!("is a field of {owner}, and kubeadm ignores it at this position");
                account.leave(&item.origin, &why, instead);
                continue;
            }
            // Stop computing suggestions after many findings: they are expensive and would not be
            // read.
            let near = if account.is_long() {
                None
            } else {
                nearest(&name, self.asked.iter().copied())
            };
            let instead = match near {
                Some(near) => format!("did you mean {near}?"),
                None => "the importer does not know this field; set the equivalent MachineConfig field manually".to_owned(),
            };
            account.leave(&item.origin, account.unknown, instead);
        }
    }
}
