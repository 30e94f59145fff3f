//! Generates `docs/cli-reference.md` from the command-line definition. `UPDATE=1` rewrites it.

use std::fmt::Write;

use clap::{Arg, ArgAction, Command};
use machinectl::args::examples;

const INTRODUCTION: &str = "\
# CLI reference

<!-- Generated from agent/machinectl/src/args.rs, and checked by a test.
     To regenerate: UPDATE=1 cargo nextest run -p machinectl -->

This page lists every `machinectl` command with its options and examples. `--help` prints the same
text. The options in the first table are accepted by every command. See also [Exit codes](exit-codes.md).
";

/// Escapes help text for a Markdown paragraph or table cell.
fn markdown(text: &impl ToString) -> String {
    let text = text.to_string().replace('\n', " ");
    let parts = text.trim_end_matches('.').split('`').enumerate();
    let parts = parts.map(|(index, part)| match index % 2 {
        0 => part
            .replace('<', "&lt;")
            .replace('*', "\\*")
            .replace('[', "\\["),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`").replace('|', "\\|") + "."
}

fn argument_row(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let short = argument.get_short().map(|short| format!("-{short},"));
    let long = argument.get_long().map(|long| format!("--{long}"));
    let value = takes_value.then(|| match argument.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    });
    let name: Vec<_> = [short, long, value].into_iter().flatten().collect();

    let help = argument.get_long_help().or(argument.get_help());
    let mut text = markdown(help.unwrap_or_else(|| panic!("{name:?} has no help")));
    if takes_value {
        for value in argument.get_possible_values() {
            let help = value.get_help().map(markdown).unwrap_or_default();
            if !value.is_hide_set() {
                write!(text, "<br>`{}` {help}", value.get_name()).unwrap();
            }
        }
        for default in argument.get_default_values() {
            write!(text, "<br>Default: `{}`.", default.display()).unwrap();
        }
    }
    if let Some(variable) = argument.get_env() {
        write!(text, "<br>Environment: `{}`.", variable.display()).unwrap();
    }
    format!("| {} | {text} |\n", code_in_table(&name.join(" ")))
}

/// Formats code for a table cell. Between backticks, GitHub ends the cell at `|` and MkDocs shows
/// the backslash of `\|`, so code with that character is written as HTML.
fn code_in_table(code: &str) -> String {
    if code.contains('|') {
        format!("<code>{}</code>", code.replace('|', "&#124;"))
    } else {
        format!("`{code}`")
    }
}

/// Appends the section of the command at `path`, such as `config get`, and of its subcommands.
fn write_command(page: &mut String, command: &Command, path: &str) {
    if !path.is_empty() {
        let level = if path.contains(' ') { "###" } else { "##" };
        let about = command.get_long_about().or(command.get_about()).unwrap();
        write!(page, "\n{level} machinectl {path}\n\n{}\n", markdown(about)).unwrap();
    }
    let is_listed = |argument: &&Arg| {
        let is_global =
            argument.is_global_set() || matches!(argument.get_action(), ArgAction::Version);
        let is_inherited = is_global && !path.is_empty();
        !argument.is_hide_set() && !is_inherited && argument.get_id() != "help"
    };
    let rows: String = command
        .get_arguments()
        .filter(is_listed)
        .map(argument_row)
        .collect();
    if !rows.is_empty() {
        write!(page, "\n| Argument | Description |\n|---|---|\n{rows}").unwrap();
    }
    let examples = examples::examples_for_command(path).join("\n");
    write!(page, "\n```sh\n{examples}\n```\n").unwrap();
    for inner in command.get_subcommands() {
        if !inner.is_hide_set() && inner.get_name() != "help" {
            let path = format!("{path} {}", inner.get_name());
            write_command(page, inner, path.trim_start());
        }
    }
}

#[test]
#[allow(
    clippy::disallowed_methods,
    reason = "the next run regenerates a partially written file"
)]
fn cli_reference_matches_the_command_line_definition() {
    let mut command = examples::command_with_examples();
    command.build();
    let mut page = INTRODUCTION.to_owned();
    write_command(&mut page, &command, "");
    let path = super::root().join("docs/cli-reference.md");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap_or_default() == page,
        "docs/cli-reference.md is out of date; run this test with UPDATE=1"
    );
}
