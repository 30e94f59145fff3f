//! Splits a multi-document YAML input by `kind`, and checks that each kind is known and occurs only
//! once.

use crate::document::{API_VERSION, CLUSTER_SECRETS_KIND, MACHINE_CONFIG_KIND};
use crate::foreign_files;
use crate::path::quote_and_truncate;
use crate::problem::{ConfigValidationError, ConfigValidationErrors, ValueError};
use crate::report::ProblemReport;
use crate::suggest::closest_match;
use crate::yaml::{self, YamlNode, YamlValue};

/// The YAML documents of one input, indexed by `kind`.
pub struct DocumentStream {
    documents: Vec<(&'static str, YamlNode)>,
    /// The problems found in the input so far.
    pub(crate) problems: Vec<ConfigValidationError>,
    omitted_problems: usize,
}

impl DocumentStream {
    pub fn parse(text: &str) -> Self {
        let mut stream = Self {
            documents: Vec::new(),
            problems: Vec::new(),
            omitted_problems: 0,
        };
        for node in yaml::parse(text, &mut stream.problems) {
            // Skip empty documents between two `---` markers.
            if !node.is_null() {
                stream.add_document(node);
            }
        }
        stream
    }

    fn add_document(&mut self, node: YamlNode) {
        if !matches!(node.body, YamlValue::Map(_)) {
            let message = format!(
                "a YAML document must be a mapping, but this one is {}",
                node.describe_type()
            );
            let hint = format!("start the document with apiVersion: {API_VERSION}");
            return self.add_problem(&node, ValueError::new(message).with_hint(hint));
        }
        if let Some(error) = foreign_files::foreign_document_error(&node) {
            // If several documents belong to the same other tool, report only the first.
            let known = self.problems.iter().any(|one| one.message == error.message);
            if !known {
                self.add_problem(&node, error);
            }
            return;
        }
        let version = node
            .get("apiVersion")
            .and_then(YamlNode::text)
            .unwrap_or_default();
        let kind = node
            .get("kind")
            .filter(|kind| !kind.is_null())
            .and_then(YamlNode::text)
            .unwrap_or_default()
            .to_owned();
        let kinds = [MACHINE_CONFIG_KIND, CLUSTER_SECRETS_KIND];
        let known = kinds.into_iter().find(|known| *known == kind);
        // A document that only lacks `apiVersion` is still validated, and the schema walk reports
        // the missing key. A document with another `apiVersion` follows other rules and is skipped.
        if version != API_VERSION && !(version.is_empty() && known.is_some()) {
            let error = if version.is_empty() {
                ValueError::new("the YAML document has no apiVersion")
            } else {
                ValueError::new(format!(
                    "unsupported apiVersion {}",
                    quote_and_truncate(version)
                ))
            };
            let at = node.get("apiVersion").unwrap_or(&node);
            self.add_problem_at(
                at,
                "apiVersion",
                error.with_hint(format!("the supported apiVersion is {API_VERSION}")),
            );
            if !version.is_empty() {
                return;
            }
        }
        let Some(known) = known else {
            let error = match kind.as_str() {
                "" => ValueError::new("the YAML document has no kind").with_hint(format!(
                    "set the YAML document's kind to one of {}",
                    kinds.join(", ")
                )),
                kind => ValueError::new(format!(
                    "unknown document kind {}",
                    quote_and_truncate(kind)
                ))
                .with_hint(match closest_match(kind, kinds.into_iter()) {
                    Some(near) => format!("did you mean {near}?"),
                    None => format!(
                        "set the YAML document's kind to one of {}",
                        kinds.join(", ")
                    ),
                }),
            };
            let at = node.get("kind").unwrap_or(&node);
            return self.add_problem_at(at, "kind", error);
        };
        if let Some((_, first)) = self.documents.iter().find(|(kind, _)| *kind == known) {
            let message = format!(
                "duplicate {known} document; the first one is on line {}",
                first.place.line
            );
            return self.add_problem(
                &node,
                ValueError::new(message).with_hint("keep only one document of each kind"),
            );
        }
        self.documents.push((known, node));
    }

    pub fn take_document_of_kind(&mut self, kind: &str) -> Option<YamlNode> {
        let index = self
            .documents
            .iter()
            .position(|(found, _)| *found == kind)?;
        Some(self.documents.remove(index).1)
    }

    /// Records problems that make a document unusable. Returns `true` if there are none.
    pub(crate) fn record_problems_and_return_is_valid(
        &mut self,
        problems: Vec<ConfigValidationError>,
    ) -> bool {
        let none = problems.is_empty();
        self.problems.extend(problems);
        none
    }

    pub(crate) fn add_problems_from_report(&mut self, report: ProblemReport<'_>) {
        let (problems, omitted) = report.into_problems_and_omitted_count();
        self.problems.extend(problems);
        self.omitted_problems += omitted;
    }

    pub(crate) fn add_problem(&mut self, node: &YamlNode, error: ValueError) {
        self.add_problem_at(node, "", error);
    }

    fn add_problem_at(&mut self, node: &YamlNode, path: &str, error: ValueError) {
        self.problems.push(ConfigValidationError {
            line: node.place.line,
            column: node.place.column,
            path: path.to_owned(),
            message: error.message,
            hint: error.hint,
            conflicts_with_pod_subnet: false,
        });
    }

    pub(crate) fn fail_if_any_problems(&mut self) -> Result<(), ConfigValidationErrors> {
        if self.problems.is_empty() {
            return Ok(());
        }
        Err(ConfigValidationErrors::new(
            std::mem::take(&mut self.problems),
            self.omitted_problems,
        ))
    }
}
