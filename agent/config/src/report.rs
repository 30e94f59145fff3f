//! Collects the validation problems of one document, and finds the source position of each config
//! path.

use std::collections::HashSet;
use std::str::FromStr;

use crate::path::{Path, Step};
use crate::problem::{Fault, Problem};
use crate::yaml::{Body, Node, Place};

/// The validation problems that have been found in one document so far.
pub(crate) struct Report<'a> {
    root: &'a Node,
    /// Whether a machine has already accepted and stored this document.
    stored: bool,
    problems: Vec<Problem>,
    left_out: usize,
    /// Paths whose value was reported and replaced by a placeholder. Later rules skip them, to
    /// avoid errors about the placeholder.
    broken: HashSet<Path>,
    /// The paths in `invalid`, and all of their ancestors.
    around_broken: HashSet<Path>,
}

/// Problems beyond this number are only counted. Finding positions and suggestions for a megabyte
/// of garbage would take seconds.
const KEPT: usize = 1000;

impl<'a> Report<'a> {
    pub(crate) fn new(root: &'a Node, stored: bool) -> Self {
        Self {
            root,
            stored,
            problems: Vec::new(),
            left_out: 0,
            broken: HashSet::new(),
            around_broken: HashSet::new(),
        }
    }

    /// Returns the recorded problems, and the number of further problems that were only counted.
    pub(crate) fn finish(self) -> (Vec<Problem>, usize) {
        (self.problems, self.left_out)
    }

    /// Whether the limit is reached, so that further problems are only counted.
    pub(crate) fn is_full(&self) -> bool {
        self.problems.len() >= KEPT
    }

    /// Reports an error at the position of the path's value, unless the path is already marked
    /// invalid.
    pub(crate) fn value(&mut self, path: &Path, fault: Fault) {
        if self.sound(path) {
            let place = self.place(path);
            self.push(place, path, fault);
        }
    }

    /// Reports an error for a rule that earlier releases did not have. Stored configs are exempt,
    /// so that a new rule never invalidates the config of a running machine.
    pub(crate) fn later(&mut self, path: &Path, fault: Fault) {
        if !self.stored {
            self.wrong(path, fault);
        }
    }

    /// Reports an error at the position of the path's last key, unless the path is already marked
    /// invalid.
    pub(crate) fn key(&mut self, path: &Path, fault: Fault) {
        if self.sound(path) {
            let place = if self.is_full() {
                self.root.place
            } else {
                self.locate(path).0
            };
            self.push(place, path, fault);
        }
    }

    /// Reports an error at the given position, and suppresses further errors at or below the path.
    pub(crate) fn broken(&mut self, place: Place, path: &Path, fault: Fault) {
        self.push(place, path, fault);
        self.silence(path);
    }

    /// Reports an error for a value, and marks the path invalid so that cross-field rules skip it.
    pub(crate) fn wrong(&mut self, path: &Path, fault: Fault) {
        self.value(path, fault);
        self.silence(path);
    }

    /// Marks a path invalid without reporting an error, because the error is reported elsewhere.
    pub(crate) fn silence(&mut self, path: &Path) {
        if self.broken.insert(path.clone()) {
            self.around_broken.extend(path.prefixes());
        }
    }

    pub(crate) fn push(&mut self, place: Place, path: &Path, fault: Fault) {
        if self.is_full() {
            self.left_out += 1;
            return;
        }
        self.problems.push(Problem {
            line: place.line,
            column: place.column,
            path: path.to_string(),
            message: fault.message,
            hint: fault.hint,
            conflicts_with_pod_subnet: fault.conflicts_with_pod_subnet,
        });
    }

    /// Returns the source position to show for the value at a path.
    pub(crate) fn place(&self, path: &Path) -> Place {
        if self.is_full() {
            self.root.place
        } else {
            self.locate(path).1
        }
    }

    /// Whether neither the path nor any of its ancestors is marked invalid.
    pub(crate) fn sound(&self, path: &Path) -> bool {
        self.broken.is_empty() || !path.prefixes().any(|prefix| self.broken.contains(&prefix))
    }

    /// Whether the path, its ancestors and everything below it are valid. Cross-field rules check
    /// this first.
    pub(crate) fn whole(&self, path: &Path) -> bool {
        self.sound(path) && !self.around_broken.contains(path)
    }

    /// Parses the text of the value at a path. On failure, reports the error and returns `None`.
    pub(crate) fn parse<T: FromStr<Err = Fault>>(&mut self, path: &Path, text: &str) -> Option<T> {
        match text.parse() {
            Ok(value) => Some(value),
            Err(fault) => {
                self.value(path, fault);
                None
            }
        }
    }

    /// Parses each entry of a list. Invalid entries are reported and omitted from the result.
    pub(crate) fn parse_all<T: FromStr<Err = Fault>>(
        &mut self,
        path: &Path,
        texts: &[String],
    ) -> Vec<T> {
        let each = texts.iter().enumerate();
        each.filter_map(|(index, text)| self.parse(&path.index(index), text))
            .collect()
    }

    /// Returns the source positions of the key and the value at a path. For a missing field,
    /// returns the position of its closest ancestor.
    fn locate(&self, path: &Path) -> (Place, Place) {
        let mut node = self.root;
        let mut found = (node.place, node.place);
        for (number, step) in path.steps().iter().enumerate() {
            match (&node.body, step) {
                (Body::Map(entries), Step::Key(key)) => {
                    let Some((key, next)) =
                        entries.iter().find(|(k, _)| k.text.as_ref() == Some(key))
                    else {
                        return (found.0, found.0);
                    };
                    // For a mapping or list, point at its key. Its own position is that of its
                    // first entry, or after the key if it is empty.
                    let value = match &next.body {
                        Body::Map(_) | Body::List(_) => key.place,
                        _ => next.place,
                    };
                    found = (key.place, value);
                    node = next;
                }
                (Body::List(entries), Step::Index(index)) => {
                    let Some(next) = entries.get(*index) else {
                        return (found.0, found.0);
                    };
                    found = (next.place, next.place);
                    node = next;
                }
                // A list that was written as a mapping of names to values.
                (Body::Map(entries), Step::Index(index)) => {
                    let Some((key, next)) = entries.get(*index) else {
                        return (found.0, found.0);
                    };
                    let value =
                        path.steps().get(number + 1) == Some(&Step::Key("value".to_owned()));
                    let place = if value { next.place } else { key.place };
                    return (place, place);
                }
                _ => return (found.0, found.0),
            }
        }
        found
    }
}
