//! Prints command results as tables, JSON or YAML, and quotes values for suggested shell commands.

use clap::{Args, ValueEnum};
use comfy_table::{ContentArrangement, Table, TableStyle};
use serde_json::Value;

use crate::failure::Failure;
use crate::files;

/// The number of bytes in a mebibyte.
pub const MIB: u64 = 1 << 20;

/// Formats a count with a noun whose plural ends in "s", such as "1 node" or "3 nodes".
pub fn pluralize(count: usize, noun: &str) -> String {
    let suffix = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{suffix}")
}

/// Formats the result of a health check that found no problem, such as "all 3 nodes are healthy".
pub fn format_all_healthy(count: usize, noun: &str) -> String {
    if count == 1 {
        format!("the {noun} is healthy\n")
    } else {
        format!("all {count} {noun}s are healthy\n")
    }
}

/// Formats a borderless table that wraps to the terminal's width.
pub fn format_table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    render_table(ContentArrangement::Dynamic, header, rows)
}

/// Formats a borderless table without wrapping, for output to a file.
pub fn format_unwrapped_table(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    render_table(ContentArrangement::Disabled, header, rows)
}

fn render_table(
    arrangement: ContentArrangement,
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut table = Table::new();
    table
        .load_style(TableStyle::new())
        .set_content_arrangement(arrangement);
    table.set_header(header.iter().map(|name| (*name).to_owned()));
    for row in rows {
        table.add_row(row);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let mut text = String::new();
    for line in table.lines() {
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Returns the cause and the next step of a problem. Some agents also append the next step to the
/// message; it is split off and returned only once.
pub fn split_cause_and_next_step(message: &str, next: &str) -> (String, String) {
    let Some((cause, embedded_next)) = message.split_once("next: ") else {
        return (message.to_owned(), next.to_owned());
    };
    let cause = cause.trim_end_matches(|c: char| c == ';' || c.is_whitespace());
    let next = if next.is_empty() || embedded_next.contains(next) {
        embedded_next.to_owned()
    } else {
        format!("{embedded_next}; {next}")
    };
    (cause.to_owned(), next)
}

/// Serializes a value as JSON or YAML. `OutputFormat::Table` produces YAML, because tables are built
/// separately.
pub fn to_json_or_yaml(value: &Value, format: OutputFormat) -> Result<String, Failure> {
    let to_failure =
        |error: String| Failure::failed(format!("cannot serialize the result: {error}"));
    match format {
        OutputFormat::Json => {
            let mut text = serde_json::to_string_pretty(value)
                .map_err(|error| to_failure(error.to_string()))?;
            text.push('\n');
            Ok(text)
        }
        OutputFormat::Yaml | OutputFormat::Table => {
            serde_saphyr::to_string(value).map_err(|error| to_failure(error.to_string()))
        }
    }
}

/// Prints `value` as JSON or YAML, or prints the text returned by `table` for table output.
pub fn print_result(
    format: OutputFormat,
    value: &Value,
    table: impl FnOnce() -> String,
) -> Result<(), Failure> {
    match format {
        OutputFormat::Table => files::print_to_stdout(&table()),
        OutputFormat::Json | OutputFormat::Yaml => {
            files::print_to_stdout(&to_json_or_yaml(value, format)?)
        }
    }
}

/// Returns the `error` object of a command's JSON output.
pub fn failure_to_json(failure: &Failure) -> Value {
    serde_json::json!({ "code": failure.kind as u8, "message": failure.message, "next": failure.next })
}

/// Prints an object that has only the field `error`, if the format is JSON or YAML.
pub fn print_failure(format: OutputFormat, failure: &Failure) {
    let value = serde_json::json!({ "error": failure_to_json(failure) });
    // The caller returns the original failure, which a write error must not replace.
    if let Err(error) = print_result(format, &value, String::new) {
        crate::tell!("warning: {error}");
    }
}

/// Formats a boolean as `yes` or `no` for a table cell.
pub fn yes_or_no(value: bool) -> String {
    if value { "yes".into() } else { "no".into() }
}

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable text.
    #[default]
    Table,
    /// JSON.
    Json,
    /// YAML.
    Yaml,
}

/// The `--output` option of commands that print results.
#[derive(Clone, Copy, Debug, Args)]
pub struct OutputArgs {
    /// Output format.
    #[arg(
        short = 'o',
        long = "output",
        value_name = "FORMAT",
        default_value = "table"
    )]
    pub format: OutputFormat,
}

/// Prompts the user to confirm a destructive change by typing `expected`.
pub(crate) fn confirm_by_typing(expected: &str) -> bool {
    crate::tell!("This cannot be undone. To continue, type {expected}");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).is_ok() && line.trim() == expected
}

/// Formats a byte count in MiB with one decimal place, such as `1.5 MiB`.
pub(crate) fn format_mebibytes(bytes: u64) -> String {
    format!("{}.{} MiB", bytes / MIB, bytes % MIB * 10 / MIB)
}

#[cfg(test)]
mod tests {
    use machine_cluster::shell::shell_quote;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_table_has_no_frame_and_no_trailing_space() {
        let text = format_table(&["NODE", "READY"], [vec!["cp1".into(), "yes".into()]]);
        assert_eq!(text, "NODE  READY\ncp1   yes\n");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn quoted_values_survive_shell_parsing_as_single_arguments(
            texts in proptest::collection::vec("[^\\x00]{0,12}|[ '\"$`\\\\~*#&;|<>(){}!\n\t-]{1,8}|/home/ann/[a-zäß ]{1,9}", 3)
        ) {
            let command = crate::command!("set -- {} {} {}; printf '%s\\0' \"$@\"", texts[0], texts[1], texts[2]);
            let read = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
            let words: Vec<_> = read.stdout.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
            prop_assert_eq!(&words[..3], &texts[..], "{}", command);
        }
    }

    #[test]
    fn shell_arguments_are_quoted_only_when_necessary() {
        for plain in [
            "cp1=[fd00::1]:50000",
            "cp1=192.0.2.7:50000,w1",
            "/home/ann/demo/cp1.yaml",
        ] {
            assert_eq!(
                shell_quote(plain).contains('\''),
                plain.contains('['),
                "{plain}"
            );
        }
        assert_eq!(
            (shell_quote(""), shell_quote("my cluster")),
            ("''".to_owned(), "'my cluster'".to_owned())
        );
    }

    #[test]
    fn yaml_output_preserves_strings_that_look_like_other_types() {
        let value = serde_json::json!({"a": "no", "b": "1", "c": "line\nline\n", "d": "null"});
        let text = to_json_or_yaml(&value, OutputFormat::Yaml).unwrap();
        assert_eq!(serde_saphyr::from_str::<Value>(&text).unwrap(), value);
    }
}
