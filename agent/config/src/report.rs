//! Collects the validation problems of one document, and finds the source position of each config
//! path.

use std::collections::HashSet;
use std::str::FromStr;

use crate::path::{DocumentPath, DocumentPathSegment};
use crate::problem::{ConfigValidationError, ValueError};
use crate::yaml::{SourcePosition, YamlNode, YamlValue};

/// The validation problems that have been found in one document so far.
pub(crate) struct ProblemReport<'a> {
    root: &'a YamlNode,
    /// Whether a machine has already accepted and stored this document.
    stored: bool,
    problems: Vec<ConfigValidationError>,
    omitted: usize,
    /// Paths whose value was reported and replaced by a placeholder. Later rules skip them, to
    /// avoid errors about the placeholder.
    invalid: HashSet<DocumentPath>,
    /// The paths in `invalid`, and all of their ancestors.
    invalid_ancestors: HashSet<DocumentPath>,
}

/// Problems beyond this number are only counted. Finding positions and suggestions for a megabyte
/// of garbage would take seconds.
const MAX_RECORDED: usize = 1000;

impl<'a> ProblemReport<'a> {
    pub(crate) fn new(root: &'a YamlNode, stored: bool) -> Self {
        Self {
            root,
            stored,
            problems: Vec::new(),
            omitted: 0,
            invalid: HashSet::new(),
            invalid_ancestors: HashSet::new(),
        }
    }

    /// Whether a machine has already accepted and stored the config.
    pub(crate) fn is_stored_config(&self) -> bool {
        self.stored
    }

    /// Returns the recorded problems, and the number of further problems that were only counted.
    pub(crate) fn into_problems_and_omitted_count(self) -> (Vec<ConfigValidationError>, usize) {
        (self.problems, self.omitted)
    }

    /// Whether the limit is reached, so that further problems are only counted.
    pub(crate) fn is_problem_limit_reached(&self) -> bool {
        self.problems.len() >= MAX_RECORDED
    }

    /// Reports an error at the position of the path's value, unless the path is already marked
    /// invalid.
    pub(crate) fn reject_value(&mut self, path: &DocumentPath, error: ValueError) {
        if self.is_path_valid(path) {
            let position = self.position_of(path);
            self.push_problem(position, path, error);
        }
    }

    /// Reports an error for a rule that earlier releases did not have. Stored configs are exempt,
    /// so that a new rule never invalidates the config of a running machine.
    pub(crate) fn reject_unless_stored_config(&mut self, path: &DocumentPath, error: ValueError) {
        if !self.stored {
            self.reject_subtree(path, error);
        }
    }

    /// Reports an error at the position of the path's last key, unless the path is already marked
    /// invalid.
    pub(crate) fn reject_key(&mut self, path: &DocumentPath, error: ValueError) {
        if self.is_path_valid(path) {
            let position = if self.is_problem_limit_reached() {
                self.root.place
            } else {
                self.locate(path).0
            };
            self.push_problem(position, path, error);
        }
    }

    /// Reports an error at the given position, and suppresses further errors at or below the path.
    pub(crate) fn reject_subtree_at(
        &mut self,
        position: SourcePosition,
        path: &DocumentPath,
        error: ValueError,
    ) {
        self.push_problem(position, path, error);
        self.mark_invalid(path);
    }

    /// Reports an error for a value, and marks the path invalid so that cross-field rules skip it.
    pub(crate) fn reject_subtree(&mut self, path: &DocumentPath, error: ValueError) {
        self.reject_value(path, error);
        self.mark_invalid(path);
    }

    /// Marks a path invalid without reporting an error, because the error is reported elsewhere.
    pub(crate) fn mark_invalid(&mut self, path: &DocumentPath) {
        if self.invalid.insert(path.clone()) {
            self.invalid_ancestors.extend(path.ancestors_and_self());
        }
    }

    pub(crate) fn push_problem(
        &mut self,
        position: SourcePosition,
        path: &DocumentPath,
        error: ValueError,
    ) {
        if self.is_problem_limit_reached() {
            self.omitted += 1;
            return;
        }
        self.problems.push(ConfigValidationError {
            line: position.line,
            column: position.column,
            path: path.to_string(),
            message: error.message,
            hint: error.hint,
            conflicts_with_pod_subnet: error.conflicts_with_pod_subnet,
        });
    }

    /// Returns the source position to show for the value at a path.
    pub(crate) fn position_of(&self, path: &DocumentPath) -> SourcePosition {
        if self.is_problem_limit_reached() {
            self.root.place
        } else {
            self.locate(path).1
        }
    }

    /// Whether neither the path nor any of its ancestors is marked invalid.
    pub(crate) fn is_path_valid(&self, path: &DocumentPath) -> bool {
        self.invalid.is_empty()
            || !path
                .ancestors_and_self()
                .any(|prefix| self.invalid.contains(&prefix))
    }

    /// Whether the path, its ancestors and everything below it are valid. Cross-field rules check
    /// this first.
    pub(crate) fn is_subtree_valid(&self, path: &DocumentPath) -> bool {
        self.is_path_valid(path) && !self.invalid_ancestors.contains(path)
    }

    /// Parses the text of the value at a path. On failure, reports the error and returns `None`.
    pub(crate) fn parse_or_report<T: FromStr<Err = ValueError>>(
        &mut self,
        path: &DocumentPath,
        text: &str,
    ) -> Option<T> {
        match text.parse() {
            Ok(value) => Some(value),
            Err(error) => {
                self.reject_value(path, error);
                None
            }
        }
    }

    /// Parses each entry of a list. Invalid entries are reported and omitted from the result.
    pub(crate) fn parse_each_or_report<T: FromStr<Err = ValueError>>(
        &mut self,
        path: &DocumentPath,
        texts: &[String],
    ) -> Vec<T> {
        let each = texts.iter().enumerate();
        each.filter_map(|(index, text)| self.parse_or_report(&path.index(index), text))
            .collect()
    }

    /// Returns the source positions of the key and the value at a path. For a missing field,
    /// returns the position of its closest ancestor.
    fn locate(&self, path: &DocumentPath) -> (SourcePosition, SourcePosition) {
        let mut node = self.root;
        let mut found = (node.place, node.place);
        for (number, step) in path.segments().iter().enumerate() {
            match (&node.body, step) {
                (YamlValue::Map(entries), DocumentPathSegment::Key(key)) => {
                    let Some((key, next)) =
                        entries.iter().find(|(k, _)| k.text.as_ref() == Some(key))
                    else {
                        return (found.0, found.0);
                    };
                    // For a mapping or list, point at its key. Its own position is that of its
                    // first entry, or after the key if it is empty.
                    let value = match &next.body {
                        YamlValue::Map(_) | YamlValue::List(_) => key.place,
                        _ => next.place,
                    };
                    found = (key.place, value);
                    node = next;
                }
                (YamlValue::List(entries), DocumentPathSegment::Index(index)) => {
                    let Some(next) = entries.get(*index) else {
                        return (found.0, found.0);
                    };
                    found = (next.place, next.place);
                    node = next;
                }
                // A list that was written as a mapping of names to values.
                (YamlValue::Map(entries), DocumentPathSegment::Index(index)) => {
                    let Some((key, next)) = entries.get(*index) else {
                        return (found.0, found.0);
                    };
                    let value = path.segments().get(number + 1)
                        == Some(&DocumentPathSegment::Key("value".to_owned()));
                    let position = if value { next.place } else { key.place };
                    return (position, position);
                }
                _ => return (found.0, found.0),
            }
        }
        found
    }
}
