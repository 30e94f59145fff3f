//! Parses YAML into trees that record the source position of every value.
//!
//! Scalars are kept as written. The field decides a scalar's type, never the scalar's appearance.
//! For example, `no` is the string "no" in a string field and an error in a boolean field.

mod anchors;
mod node;
mod size;

use std::ops::ControlFlow;

use anchors::Anchors;
use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Span};
pub use node::{SourcePosition, YamlKey, YamlNode, YamlValue};
pub use size::TreeSize;

use crate::path::DocumentPath;
use crate::problem::ConfigValidationError;
use crate::typography;
use crate::variables::VARIABLE_HINT;

/// The maximum nesting depth of a YAML document. Real configs have fewer than 12 levels.
pub const MAX_NESTING_DEPTH: usize = 64;

/// The maximum number of values in a YAML input. This limits the memory used by input such as a
/// megabyte of `[a,a,a,…`. Real configs have a few thousand values at most.
const MAX_VALUES: usize = 100_000;

/// The maximum memory for the copies that the anchors and aliases of one input need.
const MAX_COPIED_BYTES: usize = 32 * 1024 * 1024;

/// Parsing stops after this many problems.
const MAX_PROBLEMS: usize = 500;

/// The error message for a file that still contains template syntax.
const TEMPLATE_MESSAGE: &str = "is an unrendered template, not valid YAML";
const TEMPLATE_HINT: &str =
    "render the template first (with Ansible, Helm or minijinja) and use the output";

const NOT_PARSED_HINT: &str = "the rest of the YAML file was not parsed";

/// Parses all documents in `text`, up to the first syntax error, and appends errors to `problems`.
/// Anchors and aliases are rejected.
pub fn parse(text: &str, problems: &mut Vec<ConfigValidationError>) -> Vec<YamlNode> {
    read(text, None, false, problems)
}

/// Parses all YAML documents in `text`, expanding aliases and merge keys. Appends errors to
/// `problems`.
pub fn parse_expanding_aliases(
    text: &str,
    problems: &mut Vec<ConfigValidationError>,
) -> Vec<YamlNode> {
    parse_embedded_file(text, false, problems)
}

/// Like [`parse_expanding_aliases`], for a file inside a config. A stored config is exempt from the
/// limits on the size and depth of aliases, which earlier releases did not have.
pub(crate) fn parse_embedded_file(
    text: &str,
    is_stored: bool,
    problems: &mut Vec<ConfigValidationError>,
) -> Vec<YamlNode> {
    read(text, Some(Anchors::default()), is_stored, problems)
}

fn read(
    text: &str,
    anchors: Option<Anchors>,
    is_stored: bool,
    problems: &mut Vec<ConfigValidationError>,
) -> Vec<YamlNode> {
    let options = granit_parser::options! {
        emit_comments: false,
        emit_unresolved_aliases: true,
        disallow_directives: true,
    };
    let mut builder = TreeBuilder {
        text,
        stack: Vec::new(),
        roots: Vec::new(),
        values: 0,
        copied_bytes: 0,
        is_stored,
        anchors,
        problems,
    };
    for event in Parser::new_from_str_with_options(text, options) {
        match event {
            Ok((event, span)) => {
                if builder.handle_event(event, span).is_break() {
                    break;
                }
            }
            Err(error) => {
                builder.report_syntax_error(&error);
                break;
            }
        }
    }
    builder.roots
}

enum Frame {
    List {
        place: SourcePosition,
        anchor: usize,
        entries: Vec<YamlNode>,
    },
    Map {
        place: SourcePosition,
        anchor: usize,
        entries: Vec<(YamlKey, YamlNode)>,
        key: Option<YamlKey>,
    },
}

struct TreeBuilder<'a> {
    text: &'a str,
    stack: Vec<Frame>,
    roots: Vec<YamlNode>,
    values: usize,
    copied_bytes: usize,
    is_stored: bool,
    /// The anchors seen so far. `None` if anchors and aliases are rejected.
    anchors: Option<Anchors>,
    problems: &'a mut Vec<ConfigValidationError>,
}

impl TreeBuilder<'_> {
    fn handle_event(&mut self, event: Event<'_>, span: Span) -> ControlFlow<()> {
        let place = position_of(&span);
        self.values += 1;
        if self.values > MAX_VALUES {
            let message = format!("has more than {MAX_VALUES} YAML values");
            self.problem(place, &message, NOT_PARSED_HINT);
            return ControlFlow::Break(());
        }
        if self.problems.len() >= MAX_PROBLEMS {
            return ControlFlow::Break(());
        }
        let bytes = span.byte_range().unwrap_or(0..0);
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let plain = style == ScalarStyle::Plain;
                let refused = self.reject_anchor_or_tag(place, anchor, tag.is_some());
                let body = if refused {
                    YamlValue::Unsupported
                } else {
                    YamlValue::Scalar {
                        text: text.into_owned(),
                        plain,
                    }
                };
                return self.complete_node(anchor, YamlNode { place, bytes, body });
            }
            Event::Alias(anchor) if self.anchors.is_some() => {
                return self.expand_alias(anchor, place);
            }
            Event::Alias(_) | Event::UnresolvedAlias(_) => {
                self.problem(
                    place,
                    "is a YAML alias (*), which is not supported",
                    "replace the YAML alias with the value itself",
                );
                self.add_to_parent(YamlNode {
                    place,
                    bytes,
                    body: YamlValue::Unsupported,
                });
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.reject_anchor_or_tag(place, anchor, tag.is_some());
                return self.open(
                    place,
                    Frame::List {
                        place,
                        anchor,
                        entries: Vec::new(),
                    },
                );
            }
            Event::MappingStart(_, anchor, tag) => {
                self.reject_anchor_or_tag(place, anchor, tag.is_some());
                return self.open(
                    place,
                    Frame::Map {
                        place,
                        anchor,
                        entries: Vec::new(),
                        key: None,
                    },
                );
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let (place, anchor, body) = match self.stack.pop() {
                    Some(Frame::List {
                        place,
                        anchor,
                        entries,
                    }) => (place, anchor, YamlValue::List(entries)),
                    Some(Frame::Map {
                        place,
                        anchor,
                        entries,
                        ..
                    }) => {
                        let entries = match self.anchors {
                            Some(_) => anchors::expand_merge_keys(entries),
                            None => entries,
                        };
                        (place, anchor, YamlValue::Map(entries))
                    }
                    None => return ControlFlow::Continue(()),
                };
                let bytes = 0..0;
                return self.complete_node(anchor, YamlNode { place, bytes, body });
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn open(&mut self, place: SourcePosition, frame: Frame) -> ControlFlow<()> {
        if self.stack.len() >= MAX_NESTING_DEPTH {
            let message = format!("has YAML nested more than {MAX_NESTING_DEPTH} levels deep");
            self.problem(place, &message, NOT_PARSED_HINT);
            return ControlFlow::Break(());
        }
        self.stack.push(frame);
        ControlFlow::Continue(())
    }

    /// Adds a complete value to its parent, and stores it if it has an anchor.
    fn complete_node(&mut self, anchor: usize, node: YamlNode) -> ControlFlow<()> {
        if anchor != 0 && self.anchors.is_some() {
            self.count_copy(TreeSize::of(&node), node.place)?;
        }
        if let Some(anchors) = &mut self.anchors {
            anchors.store(anchor, &node);
        }
        self.add_to_parent(node);
        ControlFlow::Continue(())
    }

    fn count_copy(&mut self, size: TreeSize, place: SourcePosition) -> ControlFlow<()> {
        self.copied_bytes += size.bytes;
        if self.copied_bytes > MAX_COPIED_BYTES && !self.is_stored {
            let message = "has YAML anchors and aliases that expand to more than 32 MiB";
            self.problem(place, message, "use fewer aliases of large values");
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Expands an alias. The copy counts toward all limits, because a few lines of aliases could
    /// otherwise exhaust memory.
    fn expand_alias(&mut self, anchor: usize, place: SourcePosition) -> ControlFlow<()> {
        let size = self
            .anchors
            .as_ref()
            .and_then(|anchors| anchors.anchored_size(anchor))
            .unwrap_or_default();
        self.values += size.values;
        if self.values > MAX_VALUES {
            let message = format!("is a YAML alias that expands to more than {MAX_VALUES} values");
            self.problem(place, &message, NOT_PARSED_HINT);
            return ControlFlow::Break(());
        }
        if self.stack.len() + size.depth > MAX_NESTING_DEPTH && !self.is_stored {
            let message =
                format!("is a YAML alias that nests more than {MAX_NESTING_DEPTH} levels deep");
            self.problem(place, &message, NOT_PARSED_HINT);
            return ControlFlow::Break(());
        }
        self.count_copy(size, place)?;
        let node = self
            .anchors
            .as_ref()
            .and_then(|anchors| anchors.copy_for_alias(anchor, place));
        if node.is_none() {
            self.problem(
                place,
                "is a YAML alias that refers to a value containing the alias itself",
                "replace the YAML alias with the value itself",
            );
        }
        self.add_to_parent(node.unwrap_or(YamlNode {
            place,
            bytes: 0..0,
            body: YamlValue::Unsupported,
        }));
        ControlFlow::Continue(())
    }

    fn add_to_parent(&mut self, node: YamlNode) {
        match self.stack.last_mut() {
            None => self.roots.push(node),
            Some(Frame::List { entries, .. }) => entries.push(node),
            Some(Frame::Map { entries, key, .. }) => match key.take() {
                Some(key) => entries.push((key, node)),
                None => {
                    let place = node.place;
                    let plain = matches!(node.body, YamlValue::Scalar { plain: true, .. });
                    let (text, is_collection) = match node.body {
                        YamlValue::Scalar { text, .. } => (Some(text), false),
                        YamlValue::Unsupported => (None, false),
                        YamlValue::List(_) | YamlValue::Map(_) => (None, true),
                    };
                    *key = Some(YamlKey {
                        plain,
                        ..YamlKey::new(text, place)
                    });
                    if is_collection {
                        // YAML parses a template expression such as `{{ name }}` as a mapping whose
                        // key is a mapping.
                        let line = self.text.lines().nth(place.line - 1);
                        let already_reported = self
                            .problems
                            .iter()
                            .any(|one| one.message == TEMPLATE_MESSAGE);
                        if !line.is_some_and(is_template) {
                            self.problem(
                                place,
                                "uses a list or mapping as a key, which is not supported",
                                "use a string as the YAML key",
                            );
                        } else if !already_reported {
                            self.problem(place, TEMPLATE_MESSAGE, TEMPLATE_HINT);
                        }
                    }
                }
            },
        }
    }

    /// Reports tags and, unless they are allowed, anchors. Returns whether there is a tag. Both
    /// change the meaning of what is written, and a machine config should be readable from top to
    /// bottom.
    fn reject_anchor_or_tag(&mut self, place: SourcePosition, anchor: usize, tag: bool) -> bool {
        if anchor != 0 && self.anchors.is_none() {
            self.problem(
                place,
                "has a YAML anchor (&), which is not supported",
                "remove the YAML anchor and repeat the value wherever it is used",
            );
        }
        if tag {
            self.problem(
                place,
                "has a YAML tag (!), which is not supported",
                "remove the YAML tag, or put the value in quotes if it is a string",
            );
        }
        tag
    }

    fn report_syntax_error(&mut self, error: &ScanError) {
        let marker = error.marker();
        let place = SourcePosition {
            line: marker.line().max(1),
            column: marker.col() + 1,
        };
        // The parser's messages quote at most one character of the input, so they cannot leak a
        // secret.
        let message = match error.kind() {
            // The parser looks ahead, so it can reach its own depth limit before `open` checks
            // ours.
            ErrorKind::RecursionLimitExceeded => {
                format!("has YAML nested more than {MAX_NESTING_DEPTH} levels deep")
            }
            kind => format!("is not valid YAML: {kind}"),
        };
        let numbered = |number: usize| self.text.lines().nth(number).unwrap_or_default();
        let line = numbered(place.line - 1);
        let mut blank = line.chars().take_while(|c| c.is_whitespace());
        let describe_bad_char = |which: &str, line| {
            typography::check_curly_quotes_and_invisibles(line)
                .map(|fault| format!("the line {which}{}", fault.message))
        };
        // If a bad character breaks a key's colon, the parser reports the error on the next line.
        let above = || describe_bad_char("above ", numbered(place.line.checked_sub(2)?));
        let bad_char_hint = describe_bad_char("", line).or_else(above);
        let template = [line, numbered(place.line.saturating_sub(2))];
        let template = template.iter().any(|line| is_template(line));
        let hint = match bad_char_hint {
            _ if template => {
                return self.problem(place, TEMPLATE_MESSAGE, TEMPLATE_HINT);
            }
            Some(bad_char_hint) => bad_char_hint,
            None if blank.any(|c| c == '\t') => "indent with spaces, not tabs".to_owned(),
            None if line.starts_with("```") => "remove the Markdown code fence (```)".to_owned(),
            None if line.contains("${") => VARIABLE_HINT.to_owned(),
            None => NOT_PARSED_HINT.to_owned(),
        };
        self.problem(place, &message, &hint);
    }

    fn problem(&mut self, place: SourcePosition, message: &str, hint: &str) {
        self.problems.push(ConfigValidationError {
            line: place.line,
            column: place.column,
            path: self.path(),
            message: message.to_owned(),
            hint: Some(hint.to_owned()),
            conflicts_with_pod_subnet: false,
        });
    }

    fn path(&self) -> String {
        let mut path = DocumentPath::root();
        for frame in &self.stack {
            match frame {
                Frame::List { entries, .. } => path = path.index(entries.len()),
                Frame::Map { key: Some(key), .. } => {
                    path = path.key(key.text.as_deref().unwrap_or("?"))
                }
                Frame::Map { key: None, .. } => {}
            }
        }
        // Omit very deep paths: they do not help the reader and can get very long.
        if path.segments().len() > 12 {
            String::new()
        } else {
            path.to_string()
        }
    }
}

/// Whether a line contains Jinja, Go template or ERB syntax.
fn is_template(line: &str) -> bool {
    let marks = [("{{", "}}"), ("{%", "%}"), ("<%", "%>")];
    let mut marks = marks.iter();
    marks.any(|(begin, end)| {
        line.split_once(begin)
            .is_some_and(|(_, rest)| rest.contains(end))
    })
}

fn position_of(span: &Span) -> SourcePosition {
    SourcePosition {
        line: span.start.line().max(1),
        column: span.start.col() + 1,
    }
}
