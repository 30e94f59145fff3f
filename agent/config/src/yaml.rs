//! Text to trees that know where every value was written.
//!
//! A tree keeps scalars as they are written: which type a scalar has is decided by the field it
//! is for, never by how it looks. So `no` is the text "no" in a text field and an error in a
//! true-or-false field, and neither is ever turned into something else.

mod anchors;
mod node;

use std::ops::ControlFlow;

use anchors::Anchors;
use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Span};
pub use node::{Body, Key, Node, Place};

use crate::path::Path;
use crate::problem::Problem;
use crate::typography;

/// How deep a document may be nested. Real ones stay below 12.
pub(crate) const DEEPEST: usize = 64;

/// How many values a document may have: what bounds the memory that a megabyte of `[a,a,a,…`
/// takes. Real ones stay below a few thousand.
const MOST_VALUES: usize = 100_000;

/// After this many problems the text is not worth reading on.
const MOST_PROBLEMS: usize = 500;

/// What a file is that a tool has not filled in yet.
const TEMPLATE: &str = "is a template, and no YAML yet";
const FILLED: &str =
    "let its tool fill it in first (Ansible, Helm, minijinja), and take what comes out";

const UNREAD: &str = "what follows was not read";

/// The documents of a stream, as far as the text can be understood; what cannot is reported.
pub(crate) fn parse(text: &str, problems: &mut Vec<Problem>) -> Vec<Node> {
    read(text, None, problems)
}

/// The same with aliases and merge keys written out.
pub fn parse_resolved(text: &str, problems: &mut Vec<Problem>) -> Vec<Node> {
    read(text, Some(Anchors::default()), problems)
}

fn read(text: &str, anchors: Option<Anchors>, problems: &mut Vec<Problem>) -> Vec<Node> {
    let options = granit_parser::options! {
        emit_comments: false,
        emit_unresolved_aliases: true,
        disallow_directives: true,
    };
    let mut builder = Builder {
        text,
        stack: Vec::new(),
        roots: Vec::new(),
        values: 0,
        anchors,
        problems,
    };
    for event in Parser::new_from_str_with_options(text, options) {
        match event {
            Ok((event, span)) => {
                if builder.take(event, span).is_break() {
                    break;
                }
            }
            Err(error) => {
                builder.syntax(&error);
                break;
            }
        }
    }
    builder.roots
}

enum Frame {
    List {
        place: Place,
        anchor: usize,
        entries: Vec<Node>,
    },
    Map {
        place: Place,
        anchor: usize,
        entries: Vec<(Key, Node)>,
        key: Option<Key>,
    },
}

struct Builder<'a> {
    text: &'a str,
    stack: Vec<Frame>,
    roots: Vec<Node>,
    values: usize,
    /// None where they are refused.
    anchors: Option<Anchors>,
    problems: &'a mut Vec<Problem>,
}

impl Builder<'_> {
    fn take(&mut self, event: Event<'_>, span: Span) -> ControlFlow<()> {
        let place = place(&span);
        self.values += 1;
        if self.values > MOST_VALUES {
            let message = format!("has more than {MOST_VALUES} values");
            self.problem(place, &message, UNREAD);
            return ControlFlow::Break(());
        }
        if self.problems.len() >= MOST_PROBLEMS {
            return ControlFlow::Break(());
        }
        let bytes = span.byte_range().unwrap_or(0..0);
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                let plain = style == ScalarStyle::Plain;
                let refused = self.decorated(place, anchor, tag.is_some());
                let body = if refused {
                    Body::Refused
                } else {
                    Body::Scalar {
                        text: text.into_owned(),
                        plain,
                    }
                };
                self.done(anchor, Node { place, bytes, body });
            }
            Event::Alias(anchor) if self.anchors.is_some() => return self.expand(anchor, place),
            Event::Alias(_) | Event::UnresolvedAlias(_) => {
                self.problem(place, "is an alias", "write the value out instead");
                self.put(Node {
                    place,
                    bytes,
                    body: Body::Refused,
                });
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.decorated(place, anchor, tag.is_some());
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
                self.decorated(place, anchor, tag.is_some());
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
                    }) => (place, anchor, Body::List(entries)),
                    Some(Frame::Map {
                        place,
                        anchor,
                        entries,
                        ..
                    }) => {
                        let entries = match self.anchors {
                            Some(_) => anchors::merged(entries),
                            None => entries,
                        };
                        (place, anchor, Body::Map(entries))
                    }
                    None => return ControlFlow::Continue(()),
                };
                let bytes = 0..0;
                self.done(anchor, Node { place, bytes, body });
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn open(&mut self, place: Place, frame: Frame) -> ControlFlow<()> {
        if self.stack.len() >= DEEPEST {
            let message = format!("is nested more than {DEEPEST} levels deep");
            self.problem(place, &message, UNREAD);
            return ControlFlow::Break(());
        }
        self.stack.push(frame);
        ControlFlow::Continue(())
    }

    /// Puts a complete value into its place, and remembers it where it has an anchor.
    fn done(&mut self, anchor: usize, node: Node) {
        if let Some(anchors) = &mut self.anchors {
            anchors.keep(anchor, &node);
        }
        self.put(node);
    }

    /// A few lines of aliases can stand for more values than there is memory.
    fn expand(&mut self, anchor: usize, place: Place) -> ControlFlow<()> {
        let size = self.anchors.as_ref().and_then(|known| known.size(anchor));
        self.values += size.unwrap_or(0);
        if self.values > MOST_VALUES {
            let message = format!("stands for more than {MOST_VALUES} values");
            self.problem(place, &message, UNREAD);
            return ControlFlow::Break(());
        }
        let node = self
            .anchors
            .as_ref()
            .and_then(|known| known.at(anchor, place));
        if node.is_none() {
            self.problem(
                place,
                "is an alias of what it is part of",
                "write the value out instead",
            );
        }
        self.put(node.unwrap_or(Node {
            place,
            bytes: 0..0,
            body: Body::Refused,
        }));
        ControlFlow::Continue(())
    }

    fn put(&mut self, node: Node) {
        match self.stack.last_mut() {
            None => self.roots.push(node),
            Some(Frame::List { entries, .. }) => entries.push(node),
            Some(Frame::Map { entries, key, .. }) => match key.take() {
                Some(key) => entries.push((key, node)),
                None => {
                    let place = node.place;
                    let (text, several) = match node.body {
                        Body::Scalar { text, .. } => (Some(text), false),
                        Body::Refused => (None, false),
                        Body::List(_) | Body::Map(_) => (None, true),
                    };
                    *key = Some(Key { text, place });
                    if several {
                        // Braces in braces are a mapping for YAML.
                        let line = self.text.lines().nth(place.line - 1);
                        let told = self.problems.iter().any(|one| one.message == TEMPLATE);
                        match line.is_some_and(is_template) {
                            true if told => {}
                            true => self.problem(place, TEMPLATE, FILLED),
                            false => {
                                self.problem(place, "is a key made of several values", "use a word")
                            }
                        }
                    }
                }
            },
        }
    }

    /// Anchors and tags change what a reader sees into something else somewhere else; a machine
    /// config should be readable from top to bottom.
    fn decorated(&mut self, place: Place, anchor: usize, tag: bool) -> bool {
        if anchor != 0 && self.anchors.is_none() {
            self.problem(
                place,
                "has an anchor (&)",
                "write values out where they are used",
            );
        }
        if tag {
            self.problem(place, "has a tag (!)", "quote the value if it is text");
        }
        tag
    }

    fn syntax(&mut self, error: &ScanError) {
        let marker = error.marker();
        let place = Place {
            line: marker.line().max(1),
            column: marker.col() + 1,
        };
        // The parser's messages name at most one character of the text, so nothing leaks here.
        let message = match error.kind() {
            // The parser looks ahead, so its own limit can be met before the one above.
            ErrorKind::RecursionLimitExceeded => {
                format!("is nested more than {DEEPEST} levels deep")
            }
            kind => format!("is not YAML: {kind}"),
        };
        let numbered = |number: usize| self.text.lines().nth(number).unwrap_or_default();
        let line = numbered(place.line - 1);
        let mut blank = line.chars().take_while(|c| c.is_whitespace());
        let said = |which: &str, line| {
            typography::fault(line).map(|fault| format!("the line {which}{}", fault.message))
        };
        // A key whose colon is none goes on in the next line.
        let above = || said("above ", numbered(place.line.checked_sub(2)?));
        let typed = said("", line).or_else(above);
        let template = [line, numbered(place.line.saturating_sub(2))];
        let template = template.iter().any(|line| is_template(line));
        let hint = match typed {
            _ if template => {
                return self.problem(place, TEMPLATE, FILLED);
            }
            Some(typed) => typed,
            None if blank.any(|c| c == '\t') => "indent with spaces, not tabs".to_owned(),
            None if line.starts_with("```") => "remove the line: it is Markdown's".to_owned(),
            None => UNREAD.to_owned(),
        };
        self.problem(place, &message, &hint);
    }

    fn problem(&mut self, place: Place, message: &str, hint: &str) {
        self.problems.push(Problem {
            line: place.line,
            column: place.column,
            path: self.path(),
            message: message.to_owned(),
            hint: Some(hint.to_owned()),
            conflicts_with_pod_subnet: false,
        });
    }

    fn path(&self) -> String {
        let mut path = Path::root();
        for frame in &self.stack {
            match frame {
                Frame::List { entries, .. } => path = path.index(entries.len()),
                Frame::Map { key: Some(key), .. } => {
                    path = path.key(key.text.as_deref().unwrap_or("?"))
                }
                Frame::Map { key: None, .. } => {}
            }
        }
        // A path this deep says nothing to a reader, and keys of 60 characters add up.
        if path.steps().len() > 12 {
            String::new()
        } else {
            path.to_string()
        }
    }
}

/// Whether a line has what Jinja, Go's templates or ERB fill in.
fn is_template(line: &str) -> bool {
    let marks = [("{{", "}}"), ("{%", "%}"), ("<%", "%>")];
    let mut marks = marks.iter();
    marks.any(|(begin, end)| {
        line.split_once(begin)
            .is_some_and(|(_, rest)| rest.contains(end))
    })
}

fn place(span: &Span) -> Place {
    Place {
        line: span.start.line().max(1),
        column: span.start.col() + 1,
    }
}
