//! Removes invalid elements from arguments with comma-separated values, so that the valid elements
//! are still imported.

use machine_config::Fault;
use serde_json::Value;

use super::draft::Draft;
use super::validation::place_of;

/// The maximum number of extra draft validations that one import may run to find invalid list
/// elements.
pub(super) const PROBES: usize = 400;
const LONGEST: usize = 60;

/// Arguments whose elements may be quoted in findings. Other arguments could contain a password.
const NAMES: [&str; 7] = [
    "authorization-mode",
    "controllers",
    "disable-admission-plugins",
    "enable-admission-plugins",
    "feature-gates",
    "runtime-config",
    "tls-cipher-suites",
];

/// Removes the invalid elements from the list argument at `index`. Returns the remaining argument,
/// if any elements are left, and an error for each removed element. Returns `None` if the problem
/// cannot be traced to single elements.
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
        // Find the element whose removal changes the error. Removing any other element leaves the
        // error the same.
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

/// Validates the draft with `value` in the entry at `index`, and returns that entry's error, if
/// any. The outer `None` means that the probe limit is reached.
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

/// Adds the element's name to the error, and a hint if the other elements are kept.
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
    let hint = hint.unwrap_or_default() + "the other values in the list are imported";
    Fault::new(message).hint(hint)
}
