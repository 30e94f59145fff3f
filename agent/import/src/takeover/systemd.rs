//! Parses the variables and the command line in a systemd service or environment file.

use machine_config::syntax::{DocumentPath, SourcePosition};

use crate::documents::file_origin;
use crate::input::ValueOrigin;

/// A `NAME=VALUE` line, or an environment variable.
#[derive(Clone)]
pub(super) struct Assignment {
    pub(super) name: String,
    pub(super) value: String,
    pub(super) origin: ValueOrigin,
}

impl Assignment {
    /// Parses `NAME=VALUE`. `origin` supplies the position.
    fn parse(text: &str, origin: &ValueOrigin) -> Option<Self> {
        let (name, value) = text.split_once('=')?;
        let name = name.trim();
        let is_name = name.chars().all(is_name_char);
        (is_name && !name.is_empty()).then(|| Self {
            name: name.to_owned(),
            value: value.trim().to_owned(),
            origin: relabel(origin, name),
        })
    }
}

/// Returns the same position, which findings show with `label`.
pub(super) fn relabel(origin: &ValueOrigin, label: &str) -> ValueOrigin {
    match origin {
        ValueOrigin::File { place, .. } => {
            origin.with_path(&DocumentPath::root().key(label), *place)
        }
        other => other.clone(),
    }
}

/// The settings of a service that determine how its process starts.
#[derive(Default)]
pub(super) struct Service {
    pub(super) variables: Vec<Assignment>,
    /// The `EnvironmentFile=` lines, whose variables override `variables`.
    pub(super) environment_files: Vec<Assignment>,
    pub(super) command: Option<Assignment>,
}

impl Service {
    /// Parses a unit, which may be followed by its drop-ins. Returns `None` for any other file.
    pub(super) fn parse(file: &str, text: &str) -> Option<Self> {
        text.lines().find(|line| line.trim() == "[Service]")?;
        let mut service = Self::default();
        for mut line in parse_lines(file, text) {
            line.value = expand_specifiers(&line.value);
            // An empty value resets the setting.
            match (line.name.as_str(), line.value.is_empty()) {
                ("Environment", true) => service.variables.clear(),
                ("Environment", false) => {
                    let words = split_words(&line.value);
                    let parse = |word: &String| Assignment::parse(word, &line.origin);
                    service.variables.extend(words.iter().filter_map(parse));
                }
                ("EnvironmentFile", true) => service.environment_files.clear(),
                ("EnvironmentFile", false) => service.environment_files.push(line),
                ("ExecStart", true) => service.command = None,
                ("ExecStart", false) => service.command = Some(line),
                _ => {}
            }
        }
        Some(service)
    }
}

/// Returns the variables of an environment file, in order.
pub(super) fn parse_environment_file(file: &str, text: &str) -> Vec<Assignment> {
    let mut variables = parse_lines(file, text);
    for variable in &mut variables {
        if variable.value.starts_with(['"', '\'']) {
            variable.value = split_words(&variable.value).concat();
        }
    }
    variables
}

/// Replaces the specifiers for the unit's name, which is assumed to be `etcd.service`.
fn expand_specifiers(value: &str) -> String {
    let expand = |part: &str| {
        part.replace("%n", "etcd.service")
            .replace("%N", "etcd")
            .replace("%p", "etcd")
    };
    value.split("%%").map(expand).collect::<Vec<_>>().join("%")
}

/// Splits a command line into words, and replaces `${NAME}` and `$NAME` with the variables' values.
/// If the command is `sh -c SCRIPT`, returns the script's words.
pub(super) fn expand_command(command: &str, variables: &[Assignment]) -> Vec<String> {
    let words = split_words(command);
    if let [shell, option, script, ..] = words.as_slice()
        && shell.ends_with("sh")
        && option == "-c"
    {
        // systemd passes `$$` to the shell as `$`.
        return split_words(&substitute(&script.replace("$$", "$"), variables));
    }
    let mut expanded = Vec::new();
    for word in &words {
        let text = substitute(word, variables);
        if word.starts_with('$') && !word.starts_with("${") {
            expanded.extend(split_words(&text));
        } else {
            expanded.push(text);
        }
    }
    expanded
}

/// Replaces `${NAME}` and `$NAME` with the variable's last value, or with nothing if it is unset.
fn substitute(text: &str, variables: &[Assignment]) -> String {
    let mut parts = text.split('$');
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}').unwrap_or((braced, "")),
            None => part.split_at(part.find(|c| !is_name_char(c)).unwrap_or(part.len())),
        };
        let last = variables.iter().rfind(|variable| variable.name == name);
        let value = last.map_or("", |variable| variable.value.as_str());
        result.extend([if name.is_empty() { "$" } else { value }, rest]);
    }
    result
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the `NAME=VALUE` lines, after joining each line that ends with `\` with the next line.
fn parse_lines(file: &str, text: &str) -> Vec<Assignment> {
    let mut lines = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.starts_with(['#', ';']));
    let mut assignments = Vec::new();
    while let Some((line, first)) = lines.next() {
        let mut joined = first.trim_start_matches("export ").to_owned();
        while joined.ends_with('\\') {
            joined.pop();
            // systemd adds a space only in a unit.
            if joined.starts_with("Exec") || joined.starts_with("Environment") {
                joined.push(' ');
            }
            joined.extend(lines.next().map(|(_, next)| next));
        }
        let place = SourcePosition { line, column: 1 };
        let origin = file_origin(file, "", DocumentPath::root(), place);
        assignments.extend(Assignment::parse(&joined, &origin));
    }
    assignments
}

/// Splits at whitespace outside quotes, and removes the quotes and escaping backslashes.
pub(super) fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (_, None) if c.is_whitespace() => words.extend(word.take()),
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (_, Some(open)) if c == open => quote = None,
            ('\\', _) => word.get_or_insert_default().extend(chars.next()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}
