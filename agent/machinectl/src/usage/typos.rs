//! Suggests a corrected command line for common typing mistakes: a machine name without `-n`, a
//! file without `-f`, swapped words, and typographic quotes or dashes pasted from a word processor.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use machine_cluster::shell::shell_quote;

use crate::args::examples;
use crate::failure::Failure;
use crate::name;

/// Typographic quotes, which shells do not treat as quotes. `TYPOGRAPHIC_DASHES` likewise do not
/// start an option.
const TYPOGRAPHIC_QUOTES: &[char] = &['„', '“', '”', '«', '»', '‚', '‘'];
const TYPOGRAPHIC_DASHES: &[char] = &['–', '—', '−', '‑'];

/// The limit on correction attempts for one command line. More mistakes than this are not typos.
const MAX_CORRECTIONS: usize = 8;

/// Returns a failure that suggests the corrected command line, if one can be found. `words` is the
/// whole command line, starting with the program name.
#[must_use]
pub fn suggest_correction(
    error: &clap::Error,
    words: &[String],
    is_node: impl Fn(&str) -> bool,
) -> Option<Failure> {
    use ErrorKind as E;
    if matches!(error.kind(), E::DisplayHelp | E::DisplayVersion) {
        return None;
    }
    check_typographic_chars(words).or_else(|| repair_command_line(words, is_node))
}

/// Detects typographic quotes and dashes in the command line, and suggests the same command without
/// them.
#[must_use]
pub fn check_typographic_chars(words: &[String]) -> Option<Failure> {
    let is_pasted =
        |text: &&String| text.starts_with(TYPOGRAPHIC_DASHES) || text.contains(TYPOGRAPHIC_QUOTES);
    let pasted = words.iter().skip(1).find(is_pasted)?;
    let what = if pasted.starts_with(TYPOGRAPHIC_DASHES) {
        "starts with a typographic dash instead of a hyphen"
    } else {
        "contains typographic quotes, which a shell does not treat as quotes"
    };
    let plain = words.iter().map(|text| {
        let bare = text.trim_start_matches(TYPOGRAPHIC_DASHES);
        // Word processors turn two hyphens into one dash.
        let hyphens = match (bare.len() == text.len(), bare.chars().count()) {
            (true, _) => "",
            (false, 1) => "-",
            (false, _) => "--",
        };
        shell_quote(&format!(
            "{hyphens}{}",
            bare.replace(TYPOGRAPHIC_QUOTES, "")
        ))
    });
    let plain: Vec<_> = plain.collect();
    Some(Failure::usage(format!("`{pasted}` {what}")).with_next_step(plain.join(" ")))
}

/// Tries to make the command line valid by swapping words or adding a missing `-f` or `-n`.
fn repair_command_line(words: &[String], is_node: impl Fn(&str) -> bool) -> Option<Failure> {
    let (mut words, mut nodes, mut why) = (words.to_vec(), Vec::new(), None);
    for _ in 0..MAX_CORRECTIONS {
        let Err(error) = examples::parse_command_line(words.iter().map(Into::into)) else {
            let mut line: Vec<_> = words.iter().map(|text| shell_quote(text)).collect();
            if !nodes.is_empty() {
                line.extend(["-n".to_owned(), shell_quote(&nodes.join(","))]);
            }
            return Some(Failure::usage(why?).with_next_step(line.join(" ")));
        };
        let rejected = rejected_word(&error)?;
        let index = words.iter().skip(1).position(|text| *text == rejected)? + 1;
        let message = match error.kind() {
            ErrorKind::InvalidSubcommand if index + 1 < words.len() => {
                words.swap(index, index + 1);
                format!("unknown command {rejected}")
            }
            ErrorKind::InvalidSubcommand => return None,
            _ if rejected.ends_with(".yaml") || rejected.ends_with(".yml") => {
                let file = words.remove(index);
                words.extend(["-f".to_owned(), file]);
                format!("unexpected argument `{rejected}`: specify config files with -f")
            }
            kind => {
                // In `logs cp1 kubelet`, the parser rejects the unit, but the misplaced word is the
                // machine name.
                let index = (1..words.len()).find(|index| {
                    let named = ["-n", "--node", "-c", "--context"].contains(&&*words[index - 1]);
                    !named && is_node(&words[*index])
                });
                let index = index.or_else(|| {
                    let at = rejected.contains(['.', ':']) && kind == ErrorKind::UnknownArgument;
                    words.iter().position(|text| at && *text == rejected)
                })?;
                if !contacts_machines(&words) {
                    return None;
                }
                nodes.push(words.remove(index));
                format!("unexpected argument `{rejected}`: specify machines with -n")
            }
        };
        why.get_or_insert(message);
    }
    None
}

/// Whether the command line runs a command that contacts machines.
fn contacts_machines(words: &[String]) -> bool {
    let cli = examples::command_with_examples();
    let mut words = words.iter().skip(1);
    let command = words.find(|text| cli.find_subcommand(text).is_some());
    command.is_some_and(|command| name::command_contacts_machines(command))
}

/// Returns the word that the parser rejected, unless it is an option.
fn rejected_word(error: &clap::Error) -> Option<String> {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::ValueValidation => ContextKind::InvalidValue,
        _ => return None,
    };
    match error.get(kind) {
        Some(ContextValue::String(text)) if !text.starts_with('-') => Some(text.clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suggestion(line: &str) -> Option<String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let error = examples::parse_command_line(words.iter().map(Into::into)).err()?;
        suggest_correction(&error, &words, |text| ["cp1", "cp2"].contains(&text))?.next
    }

    #[test]
    fn misplaced_arguments_get_a_corrected_command_suggestion() {
        for (typed, meant) in [
            ("machinectl status cp1", "machinectl status -n cp1"),
            (
                "machinectl status 192.0.2.7",
                "machinectl status -n 192.0.2.7",
            ),
            (
                "machinectl reboot --wait cp1 cp2",
                "machinectl reboot --wait -n cp1,cp2",
            ),
            (
                "machinectl logs cp1 kubelet",
                "machinectl logs kubelet -n cp1",
            ),
            (
                "machinectl config get cp1 -o json",
                "machinectl config get -o json -n cp1",
            ),
            (
                "machinectl reboot -n cp1 cp2",
                "machinectl reboot -n cp1 -n cp2",
            ),
            (
                "machinectl config diff cp1 3 4",
                "machinectl config diff 3 4 -n cp1",
            ),
            ("machinectl cp1 status", "machinectl status -n cp1"),
            (
                "machinectl service kubelet restart",
                "machinectl service restart kubelet",
            ),
            (
                "machinectl kubelet logs cp1",
                "machinectl logs kubelet -n cp1",
            ),
            (
                "machinectl apply-config cp1.yaml -n cp1",
                "machinectl apply-config -n cp1 -f cp1.yaml",
            ),
        ] {
            assert_eq!(suggestion(typed).as_deref(), Some(meant), "{typed}");
        }
        for typed in [
            "machinectl status --no-such",
            "machinectl frob cp1",
            "machinectl status --help",
            "machinectl logs -n cp1 kubelet 50",
            "machinectl gen schema cp1",
            "machinectl config rollback cp1",
        ] {
            assert_eq!(suggestion(typed), None, "{typed}");
        }
    }

    #[test]
    fn typographic_dashes_and_quotes_get_an_ascii_suggestion() {
        for (typed, meant) in [
            ("machinectl status –wait", "machinectl status --wait"),
            ("machinectl status –n cp1", "machinectl status -n cp1"),
            ("machinectl frob „cp1“", "machinectl frob cp1"),
        ] {
            assert_eq!(suggestion(typed).as_deref(), Some(meant), "{typed}");
        }
    }
}
