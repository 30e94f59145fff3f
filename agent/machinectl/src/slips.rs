//! Suggests a corrected command line for common typing mistakes: a machine name without `-n`, a
//! file without `-f`, swapped words, and typographic quotes or dashes pasted from a word processor.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::args::examples;
use crate::failure::Failure;
use crate::name;
use crate::output::word;

/// Typographic quotes, which shells do not treat as quotes. `TYPOGRAPHIC_DASHES` likewise do not
/// start an option.
const QUOTES: &[char] = &['„', '“', '”', '«', '»', '‚', '‘'];
const DASHES: &[char] = &['–', '—', '−', '‑'];

/// The limit on correction attempts for one command line. More mistakes than this are not typos.
const SLIPS: usize = 8;

/// Returns a failure that suggests the corrected command line, if one can be found. `words` is the
/// whole command line, starting with the program name.
#[must_use]
pub fn known(
    error: &clap::Error,
    words: &[String],
    is_node: impl Fn(&str) -> bool,
) -> Option<Failure> {
    use ErrorKind as E;
    if matches!(error.kind(), E::DisplayHelp | E::DisplayVersion) {
        return None;
    }
    signs(words).or_else(|| meant(words, is_node))
}

/// Detects typographic quotes and dashes in the command line, and suggests the same command without
/// them.
#[must_use]
pub fn signs(words: &[String]) -> Option<Failure> {
    let is_pasted = |text: &&String| text.starts_with(DASHES) || text.contains(QUOTES);
    let pasted = words.iter().skip(1).find(is_pasted)?;
    let what = if pasted.starts_with(DASHES) {
        "starts with a typographic dash instead of a hyphen"
    } else {
        "contains typographic quotes, which a shell does not treat as quotes"
    };
    let plain = words.iter().map(|text| {
        let bare = text.trim_start_matches(DASHES);
        // Word processors turn two hyphens into one dash.
        let hyphens = match (bare.len() == text.len(), bare.chars().count()) {
            (true, _) => "",
            (false, 1) => "-",
            (false, _) => "--",
        };
        word(&format!("{hyphens}{}", bare.replace(QUOTES, "")))
    });
    let plain: Vec<_> = plain.collect();
    Some(Failure::usage(format!("`{pasted}` {what}")).next(plain.join(" ")))
}

/// Tries to make the command line valid by swapping words or adding a missing `-f` or `-n`.
fn meant(words: &[String], is_node: impl Fn(&str) -> bool) -> Option<Failure> {
    let (mut words, mut nodes, mut why) = (words.to_vec(), Vec::new(), None);
    for _ in 0..SLIPS {
        let Err(error) = examples::parsed(words.iter().map(Into::into)) else {
            let mut line: Vec<_> = words.iter().map(|text| word(text)).collect();
            if !nodes.is_empty() {
                line.extend(["-n".to_owned(), word(&nodes.join(","))]);
            }
            return Some(Failure::usage(why?).next(line.join(" ")));
        };
        let slip = slip(&error)?;
        let place = words.iter().skip(1).position(|text| *text == slip)? + 1;
        let told = match error.kind() {
            ErrorKind::InvalidSubcommand if place + 1 < words.len() => {
                words.swap(place, place + 1);
                format!("unknown command {slip}")
            }
            ErrorKind::InvalidSubcommand => return None,
            _ if slip.ends_with(".yaml") || slip.ends_with(".yml") => {
                let file = words.remove(place);
                words.extend(["-f".to_owned(), file]);
                format!("unexpected argument `{slip}`: specify config files with -f")
            }
            kind => {
                // In `logs cp1 kubelet`, the parser rejects the unit, but the misplaced word is the
                // machine name.
                let place = (1..words.len()).find(|place| {
                    let named = ["-n", "--node", "-c", "--context"].contains(&&*words[place - 1]);
                    !named && is_node(&words[*place])
                });
                let place = place.or_else(|| {
                    let at = slip.contains(['.', ':']) && kind == ErrorKind::UnknownArgument;
                    words.iter().position(|text| at && *text == slip)
                })?;
                if !speaks(&words) {
                    return None;
                }
                nodes.push(words.remove(place));
                format!("unexpected argument `{slip}`: specify machines with -n")
            }
        };
        why.get_or_insert(told);
    }
    None
}

/// Whether the command line runs a command that contacts machines.
fn speaks(words: &[String]) -> bool {
    let ours = examples::command();
    let mut words = words.iter().skip(1);
    let command = words.find(|text| ours.find_subcommand(text).is_some());
    command.is_some_and(|command| name::speaks(command))
}

/// Returns the word that the parser rejected, unless it is an option.
fn slip(error: &clap::Error) -> Option<String> {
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

    fn next(line: &str) -> Option<String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let error = examples::parsed(words.iter().map(Into::into)).err()?;
        known(&error, &words, |text| ["cp1", "cp2"].contains(&text))?.next
    }

    #[test]
    fn a_machine_without_its_option_is_given_one() {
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
                "machinectl services kubelet restart",
                "machinectl services restart kubelet",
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
            assert_eq!(next(typed).as_deref(), Some(meant), "{typed}");
        }
        for typed in [
            "machinectl status --no-such",
            "machinectl frob cp1",
            "machinectl status --help",
            "machinectl logs -n cp1 kubelet 50",
            "machinectl gen schema cp1",
            "machinectl config rollback cp1",
        ] {
            assert_eq!(next(typed), None, "{typed}");
        }
    }

    #[test]
    fn pasted_signs_are_typed_as_a_shell_knows_them() {
        for (typed, meant) in [
            ("machinectl status –wait", "machinectl status --wait"),
            ("machinectl status –n cp1", "machinectl status -n cp1"),
            ("machinectl frob „cp1“", "machinectl frob cp1"),
        ] {
            assert_eq!(next(typed).as_deref(), Some(meant), "{typed}");
        }
    }
}
