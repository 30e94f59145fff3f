//! Arguments whose value is a list: one word that machines do not accept takes the others not with it.

use machine_config::Fault;
use serde_json::Value;

use super::draft::Draft;
use super::validation::place_of;

/// How often a draft is judged for the sake of single words, and how long a list may be for that.
pub(super) const PROBES: usize = 400;
const LONGEST: usize = 60;

/// Lists of names. What another argument holds may be a password, which nobody repeats.
const NAMES: [&str; 7] = [
    "authorization-mode",
    "controllers",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "feature-gates",
    "runtime-config",
    "tls-cipher-suites",
];

/// An argument without the words that are wrong, if any other is left, and what is wrong with each; none where the whole of it
/// is wrong.
pub(super) fn without(
    draft: &Draft,
    index: usize,
    probes: &mut usize,
) -> Option<(Option<Value>, Vec<Fault>)> {
    let entry = draft.0.get(index)?;
    let text = entry.value.get("value")?.as_str()?;
    let named = NAMES.contains(&entry.value.get("name")?.as_str()?);
    let mut words: Vec<&str> = text.split(',').collect();
    if words.len() < 2 || words.len() > LONGEST {
        return None;
    }
    let with = |words: &[&str]| {
        let mut value = entry.value.clone();
        value["value"] = words.join(",").into();
        value
    };
    let mut gone = Vec::new();
    let mut fault = judged(draft, index, with(&words), probes)?;
    while let Some(wrong) = fault {
        if let [last] = words[..] {
            gone.push((last, wrong));
            words.clear();
            break;
        }
        // Taking out another word changes nothing of what is said; or it brings up what was not looked at before.
        let mut order: Vec<_> = (0..words.len()).collect();
        order.sort_by_key(|at| !is_named(words.get(*at).copied().unwrap_or_default(), &wrong));
        let (at, next) = order.into_iter().find_map(|at| {
            let mut rest = words.clone();
            rest.remove(at);
            let next = judged(draft, index, with(&rest), probes)?;
            (next.as_ref() != Some(&wrong)).then_some((at, next))
        })?;
        gone.push((words.remove(at), wrong));
        fault = next;
    }
    let stay = !words.is_empty();
    let faults = gone.into_iter();
    let faults = faults.map(|(word, fault)| told(word.trim(), named, stay, fault));
    Some((stay.then(|| with(&words)), faults.collect()))
}

fn is_named(word: &str, fault: &Fault) -> bool {
    let name = word.split('=').next().unwrap_or_default().trim();
    !name.is_empty() && fault.message.contains(name)
}

/// What is wrong with an entry that has this value. The outer is none when nobody looks any more.
fn judged(draft: &Draft, index: usize, value: Value, probes: &mut usize) -> Option<Option<Fault>> {
    *probes = probes.checked_sub(1)?;
    let (document, places) = draft.with(index, value).document();
    let Err(refused) = machine_config::read(document.as_bytes()) else {
        return Some(None);
    };
    let own = refused
        .into_iter()
        .find(|problem| place_of(&places, &problem.path).is_some_and(|(found, _)| found == index));
    Some(own.map(|problem| Fault {
        message: problem.message,
        hint: problem.hint,
        conflicts_with_pod_subnet: false,
    }))
}

/// Names the word, and says whether others stay.
fn told(word: &str, named: bool, stay: bool, fault: Fault) -> Fault {
    let name = word.split('=').next().unwrap_or(word);
    let message = if named && !fault.message.contains(name) {
        format!("{name} {}", fault.message)
    } else {
        fault.message
    };
    if !stay {
        return Fault { message, ..fault };
    }
    let hint = fault.hint.map(|hint| format!("{hint}; "));
    let hint = hint.unwrap_or_default() + "the list's others stay";
    Fault::new(message).hint(hint)
}
