//! Parses the text of a rollout gate (`--wait-for`).

use super::RolloutGate;
use super::error::GateSyntaxError;
use super::predicate::Predicate;

pub(super) const MAX_GATE_EXPRESSION_BYTES: usize = 500;

pub(super) fn parse_gate(text: &str) -> Result<RolloutGate, GateSyntaxError> {
    if text.len() > MAX_GATE_EXPRESSION_BYTES {
        return Err(GateSyntaxError::TooLong);
    }
    // Older agents remove all quotes before they split the text, and gates that they stored must
    // still parse.
    let unquoted = text.replace(['\'', '"'], "");
    let plain: Vec<_> = unquoted.split_whitespace().map(str::to_owned).collect();
    let as_plain = || {
        from_words(
            text.split_whitespace().collect::<Vec<_>>().join(" "),
            &plain,
        )
    };
    let Some(words) = split_words(text).filter(|words| *words != plain) else {
        return as_plain();
    };
    match from_words(text.trim().to_owned(), &words) {
        Ok(gate) => Ok(RolloutGate {
            extended: true,
            ..gate
        }),
        Err(why) => as_plain().map_err(|_| why),
    }
}

/// Splits the text at whitespace outside quotes, and removes all quotes. Returns `None` if a quote
/// is not closed.
fn split_words(text: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for c in text.chars().chain([' ']) {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (_, '\'' | '"') => {}
            (None, _) if c.is_whitespace() => {
                words.extend((!word.is_empty()).then(|| std::mem::take(&mut word)))
            }
            _ => word.push(c),
        }
    }
    quote.is_none().then_some(words)
}

/// The arguments of a gate, before they are validated.
#[derive(Default)]
struct GateArgs<'a> {
    names: Vec<&'a str>,
    namespace: Option<&'a str>,
    selector: Option<&'a str>,
    field_selector: Option<&'a str>,
    filter: Option<&'a str>,
    test: Option<&'a str>,
    none: bool,
}

fn parse_args(words: &[String]) -> Result<GateArgs<'_>, GateSyntaxError> {
    let (mut args, mut words) = (GateArgs::default(), words.iter().map(String::as_str));
    while let Some(word) = words.next() {
        let (flag, given) = match word.split_once('=') {
            Some((flag, value)) if word.starts_with('-') => (flag, Some(value)),
            _ => (word, None),
        };
        let mut value = || {
            given
                .or_else(|| words.next())
                .ok_or_else(|| GateSyntaxError::MissingOptionValue {
                    flag: flag.to_owned(),
                })
        };
        let (slot, value) = match flag {
            "-n" | "--namespace" => (&mut args.namespace, value()?),
            "-l" | "--selector" => (&mut args.selector, value()?),
            "--field-selector" => (&mut args.field_selector, value()?),
            "--where" => (&mut args.filter, value()?),
            "--for" => (&mut args.test, value()?),
            "--none" if given.is_none() => {
                args.none = true;
                continue;
            }
            "-A" | "--all" | "--all-namespaces" => continue,
            _ if word.starts_with('-') => {
                return Err(GateSyntaxError::UnknownOption {
                    word: word.to_owned(),
                });
            }
            _ if word.contains('=') => (&mut args.test, word),
            _ => {
                args.names.extend(word.split('/'));
                continue;
            }
        };
        if slot.replace(value).is_some() {
            return Err(GateSyntaxError::Repeated {
                word: word.to_owned(),
            });
        }
    }
    Ok(args)
}

fn from_words(text: String, words: &[String]) -> Result<RolloutGate, GateSyntaxError> {
    let args = parse_args(words)?;
    let (kind, name) = match args.names[..] {
        [kind] => (kind, None),
        [kind, name] => (kind, Some(name)),
        _ => {
            return Err(GateSyntaxError::ExpectedOneResource);
        }
    };
    let valid = |word: &&str| {
        word.starts_with(char::is_alphanumeric)
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._:".contains(c))
    };
    if let Some(word) = [kind]
        .into_iter()
        .chain(name)
        .chain(args.namespace)
        .find(|word| !valid(word))
    {
        return Err(GateSyntaxError::InvalidName {
            word: word.to_owned(),
        });
    }
    let kind = kind.to_ascii_lowercase();
    let (resource, group) = kind
        .split_once('.')
        .map_or((kind.as_str(), None), |(resource, group)| {
            (resource, Some(group))
        });
    // The rollout's status shows the values that a gate reads, and clients with the reader role can
    // see that status.
    if matches!(resource, "secret" | "secrets") {
        return Err(GateSyntaxError::ReadsSecrets);
    }
    let (none, test) = match args.test {
        Some("delete") => (true, None),
        Some("create") => (args.none, None),
        Some(test) => (args.none, Some(Predicate::parse(test)?)),
        None if args.none => (true, None),
        None => return Err(GateSyntaxError::MissingTest),
    };
    let filter = args.filter.map(Predicate::parse).transpose()?;
    Ok(RolloutGate {
        text,
        resource: resource.to_owned(),
        group: group.map(str::to_owned),
        name: name.map(str::to_owned),
        namespace: args.namespace.map(str::to_owned),
        selector: args.selector.map(str::to_owned),
        field_selector: args.field_selector.map(str::to_owned),
        extended: none
            || filter.is_some()
            || args.field_selector.is_some()
            || test.as_ref().is_none_or(Predicate::uses_extended_syntax),
        filter,
        none,
        test,
    })
}
