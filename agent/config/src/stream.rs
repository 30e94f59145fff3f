//! Splits a multi-document YAML input by `kind`, and checks that each kind is known and occurs only
//! once.

use crate::document::{API_VERSION, CLUSTER_SECRETS, MACHINE_CONFIG};
use crate::foreign_files;
use crate::path::quote;
use crate::problem::{Fault, Problem, Problems};
use crate::report::Report;
use crate::suggest::nearest;
use crate::yaml::{self, Body, Node};

/// The YAML documents of one input, indexed by `kind`.
pub(crate) struct Stream {
    documents: Vec<(&'static str, Node)>,
    /// The problems found in the input so far.
    pub(crate) problems: Vec<Problem>,
    left_out: usize,
}

impl Stream {
    pub(crate) fn parse(text: &str) -> Self {
        let mut stream = Self {
            documents: Vec::new(),
            problems: Vec::new(),
            left_out: 0,
        };
        for node in yaml::parse(text, &mut stream.problems) {
            // Skip empty documents between two `---` markers.
            if !node.is_nothing() {
                stream.sort(node);
            }
        }
        stream
    }

    fn sort(&mut self, node: Node) {
        if !matches!(node.body, Body::Map(_)) {
            let message = format!(
                "a YAML document must be a mapping, but this one is {}",
                node.describe()
            );
            let hint = format!("start the document with apiVersion: {API_VERSION}");
            return self.problem(&node, Fault::new(message).hint(hint));
        }
        if let Some(fault) = foreign_files::of(&node) {
            // If several documents belong to the same other tool, report only the first.
            let known = self.problems.iter().any(|one| one.message == fault.message);
            if !known {
                self.problem(&node, fault);
            }
            return;
        }
        let version = node
            .get("apiVersion")
            .and_then(Node::text)
            .unwrap_or_default();
        let kind = node
            .get("kind")
            .filter(|kind| !kind.is_nothing())
            .and_then(Node::text)
            .unwrap_or_default()
            .to_owned();
        let kinds = [MACHINE_CONFIG, CLUSTER_SECRETS];
        let known = kinds.into_iter().find(|known| *known == kind);
        // A document that only lacks `apiVersion` is still validated, and the schema walk reports
        // the missing key. A document with another `apiVersion` follows other rules and is skipped.
        if version != API_VERSION && !(version.is_empty() && known.is_some()) {
            let fault = if version.is_empty() {
                Fault::new("the document has no apiVersion")
            } else {
                Fault::new(format!("unsupported apiVersion {}", quote(version)))
            };
            let at = node.get("apiVersion").unwrap_or(&node);
            self.at(
                at,
                "apiVersion",
                fault.hint(format!("the supported apiVersion is {API_VERSION}")),
            );
            if !version.is_empty() {
                return;
            }
        }
        let Some(known) = known else {
            let fault = match kind.as_str() {
                "" => Fault::new("the document has no kind").hint(format!("set kind to one of {}", kinds.join(", "))),
                kind => Fault::new(format!("unknown document kind {}", quote(kind))).hint(
                    match nearest(kind, kinds.into_iter()) {
                        Some(near) => format!("did you mean {near}?"),
                        None => format!("set kind to one of {}", kinds.join(", ")),
                    },
                ),
            };
            let at = node.get("kind").unwrap_or(&node);
            return self.at(at, "kind", fault);
        };
        if let Some((_, first)) = self.documents.iter().find(|(kind, _)| *kind == known) {
            let message = format!(
                "duplicate {known} document; the first one is on line {}",
                first.place.line
            );
            return self.problem(&node, Fault::new(message).hint("keep only one document of each kind"));
        }
        self.documents.push((known, node));
    }

    pub(crate) fn take(&mut self, kind: &str) -> Option<Node> {
        let index = self
            .documents
            .iter()
            .position(|(found, _)| *found == kind)?;
        Some(self.documents.remove(index).1)
    }

    /// Records problems that make a document unusable. Returns `true` if there are none.
    pub(crate) fn accepts(&mut self, problems: Vec<Problem>) -> bool {
        let none = problems.is_empty();
        self.problems.extend(problems);
        none
    }

    pub(crate) fn absorb(&mut self, report: Report<'_>) {
        let (problems, left_out) = report.finish();
        self.problems.extend(problems);
        self.left_out += left_out;
    }

    pub(crate) fn problem(&mut self, node: &Node, fault: Fault) {
        self.at(node, "", fault);
    }

    fn at(&mut self, node: &Node, path: &str, fault: Fault) {
        self.problems.push(Problem {
            line: node.place.line,
            column: node.place.column,
            path: path.to_owned(),
            message: fault.message,
            hint: fault.hint,
            conflicts_with_pod_subnet: false,
        });
    }

    pub(crate) fn finish(&mut self) -> Result<(), Problems> {
        if self.problems.is_empty() {
            return Ok(());
        }
        Err(Problems::new(
            std::mem::take(&mut self.problems),
            self.left_out,
        ))
    }
}
