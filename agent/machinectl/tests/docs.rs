//! Checks the documentation: its machinectl commands parse, its links resolve, and the tests that
//! it cites exist. Also checks that commands in messages are shell-quoted.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

#[path = "docs/cli_reference.rs"]
mod cli_reference;

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use machinectl::args::Cli;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn pages_in(folder: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join(folder)).unwrap();
    let mut pages: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    pages.retain(|path| path.extension().is_some_and(|kind| kind == "md"));
    pages.sort();
    pages
}

/// Returns every page of the documentation.
fn pages() -> Vec<PathBuf> {
    let folders = [
        "",
        "docs",
        "docs/architecture",
        "docs/clouds",
        "docs/operations",
        "docs/decisions",
        "image",
    ];
    folders.into_iter().flat_map(pages_in).collect()
}

/// Returns the machinectl commands in a page's shell blocks and inline code.
fn commands(page: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut block = None;
    for line in page.lines() {
        if let Some(kind) = line.strip_prefix("```") {
            block = match block {
                None => Some(kind.to_owned()),
                Some(_) => None,
            };
        } else if block.as_deref() == Some("sh") {
            found.push(line.trim().to_owned());
        } else if block.is_none() {
            found.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    found.retain(|command| command.starts_with("machinectl "));
    found
}

fn parse_error(command: &str) -> Option<String> {
    use clap::error::ErrorKind as E;
    // Ignore a shell redirection.
    let words = command.split(" > ").next().unwrap().split_whitespace();
    match Cli::command().try_get_matches_from(words) {
        Ok(_) => None,
        // Prose may mention a command without its required arguments.
        Err(e)
            if matches!(
                e.kind(),
                E::DisplayHelp
                    | E::MissingRequiredArgument
                    | E::DisplayHelpOnMissingArgumentOrSubcommand
            ) =>
        {
            None
        }
        Err(e) => Some(e.to_string()),
    }
}

#[test]
fn every_machinectl_command_in_the_docs_parses() {
    let mut count = 0;
    let mut wrong = Vec::new();
    for page in pages() {
        for command in commands(&std::fs::read_to_string(&page).unwrap()) {
            count += 1;
            if let Some(why) = parse_error(&command) {
                wrong.push(format!("{}: {command}\n{why}", page.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(count > 40, "only {count} commands were found");
}

/// Returns the messages that interpolate a value into a command without `command!`, which quotes
/// values for the shell.
fn unquoted(source: &str) -> Vec<String> {
    let commands: Vec<_> = Cli::command()
        .get_subcommands()
        .map(|c| c.get_name().to_owned())
        .collect();
    let call = regex::Regex::new(r#"(?s)(\w+)!\(\s*"((?:[^"\\]|\\.)*)""#).unwrap();
    let named = regex::Regex::new(&format!(
        r"(?s)machinectl (?:{})\b[^;]*\{{",
        commands.join("|")
    ))
    .unwrap();
    let calls = call
        .captures_iter(source)
        .filter(|call| &call[1] != "command" && named.is_match(&call[2]));
    calls.map(|call| call[2].to_owned()).collect()
}

#[test]
fn source_interpolates_values_into_suggested_commands_only_with_the_quoting_macro() {
    let mut folders = ["agent/machinectl/src", "agent/cluster/src/plan"]
        .map(|folder| root().join(folder))
        .to_vec();
    let (mut count, mut wrong) = (0, Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let source = std::fs::read_to_string(&path).unwrap();
            let source = source.split("#[cfg(test)]").next().unwrap();
            count += source.matches("command!(").count();
            wrong.extend(
                unquoted(source)
                    .into_iter()
                    .map(|text| format!("{}: {text}", path.display())),
            );
        }
    }
    assert!(
        wrong.is_empty(),
        "build these messages with command!:\n{}",
        wrong.join("\n")
    );
    assert!(count > 20, "only {count} commands were found");
    let bad = "Failure::usage(x).next(format!(\n  \"see \\\"it\\\": machinectl logs {} -n {node}\", unit))";
    assert_eq!(unquoted(bad).len(), 1);
    assert!(unquoted(&bad.replace("format!", "command!")).is_empty());
}

#[test]
fn docs_check_rejects_unknown_commands_and_flags() {
    assert!(parse_error("machinectl status -n cp1").is_none());
    for wrong in ["machinectl stats", "machinectl status --no-such-thing"] {
        assert!(parse_error(wrong).is_some(), "{wrong}");
    }
}

/// Returns the link anchor that Git forges generate for a heading.
fn anchor(heading: &str) -> String {
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let words: String = heading.trim().chars().filter(kept).collect();
    words.to_lowercase().replace(' ', "-")
}

/// Returns an error message if `link` on `page` points to a missing file or heading.
fn broken(page: &Path, link: &str) -> Option<String> {
    if link.starts_with("http") {
        return None;
    }
    let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
    let file = match file {
        "" => page.to_owned(),
        file => page.parent().unwrap().join(file),
    };
    if !file.exists() {
        return Some(format!("{}: no file {link}", page.display()));
    }
    if wanted.is_empty() {
        return None;
    }
    let text = std::fs::read_to_string(&file).unwrap();
    let mut headings = text.lines().filter_map(|line| {
        let heading = line.trim_start_matches('#');
        (heading.len() < line.len()).then(|| anchor(heading))
    });
    (!headings.any(|there| there == wanted))
        .then(|| format!("{}: no heading {link}", page.display()))
}

#[test]
fn links_between_doc_pages_resolve() {
    let mut wrong = Vec::new();
    for page in pages() {
        let text = std::fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1);
        wrong
            .extend(links.filter_map(|rest| broken(&page, rest.split([')', ' ']).next().unwrap())));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    let readme = root().join("README.md");
    for there in ["#limits", "docs/operations/etcd.md", "LICENSE"] {
        assert_eq!(broken(&readme, there), None);
    }
    for missing in [
        "#no-such-heading",
        "docs/none.md",
        "docs/operations/etcd.md#none",
    ] {
        assert!(broken(&readme, missing).is_some(), "{missing}");
    }
}

#[test]
fn index_and_site_navigation_list_every_page() {
    let index = std::fs::read_to_string(root().join("docs/README.md")).unwrap();
    let navigation = std::fs::read_to_string(root().join("mkdocs.yml")).unwrap();
    for folder in ["", "operations/", "architecture/", "clouds/"] {
        for page in pages_in(&format!("docs/{folder}")) {
            let name = format!("{folder}{}", page.file_name().unwrap().display());
            if name != "README.md" {
                assert!(index.contains(&format!("]({name})")), "index: {name}");
                assert!(
                    navigation.contains(&format!(
                        "- {name}
"
                    )),
                    "site: {name}"
                );
            }
        }
    }
}
