//! Removes invalid elements from arguments with comma-separated values, so that the valid elements
//! are still imported.

use machine_config::ValueError;
use serde_json::Value;

use super::draft::ConfigDraft;
use super::validation::draft_entry_index_for_path;

/// The maximum number of extra draft validations that one import may run to find invalid list
/// elements.
pub(super) const MAX_TRIAL_VALIDATIONS_PER_IMPORT: usize = 400;
const MAX_LIST_LENGTH: usize = 60;

/// Arguments whose elements may be quoted in findings. Other arguments could contain a password.
const NON_SECRET_LIST_ARGS: [&str; 7] = [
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
pub(super) fn remove_invalid_elements(
    draft: &ConfigDraft,
    index: usize,
    probes: &mut usize,
) -> Option<(Option<Value>, Vec<ValueError>)> {
    let entry = draft.0.get(index)?;
    let text = entry.value.get("value")?.as_str()?;
    let may_quote = NON_SECRET_LIST_ARGS.contains(&entry.value.get("name")?.as_str()?);
    let mut elements: Vec<&str> = text.split(',').collect();
    if elements.len() < 2 || elements.len() > MAX_LIST_LENGTH {
        return None;
    }
    let with = |elements: &[&str]| {
        let mut value = entry.value.clone();
        value["value"] = elements.join(",").into();
        value
    };
    let mut removed = Vec::new();
    let mut error = validate_with_value(draft, index, with(&elements), probes)?;
    while let Some(current_error) = error {
        if let [last] = elements[..] {
            removed.push((last, current_error));
            elements.clear();
            break;
        }
        // Find the element whose removal changes the error. Removing any other element leaves the
        // error the same.
        let mut order: Vec<_> = (0..elements.len()).collect();
        order.sort_by_key(|at| {
            !is_mentioned_in(
                elements.get(*at).copied().unwrap_or_default(),
                &current_error,
            )
        });
        let (at, next) = order.into_iter().find_map(|at| {
            let mut rest = elements.clone();
            rest.remove(at);
            let next = validate_with_value(draft, index, with(&rest), probes)?;
            (next.as_ref() != Some(&current_error)).then_some((at, next))
        })?;
        removed.push((elements.remove(at), current_error));
        error = next;
    }
    let others_kept = !elements.is_empty();
    let errors = removed.into_iter();
    let errors =
        errors.map(|(element, error)| element_error(element.trim(), may_quote, others_kept, error));
    Some((others_kept.then(|| with(&elements)), errors.collect()))
}

fn is_mentioned_in(element: &str, error: &ValueError) -> bool {
    let name = element.split('=').next().unwrap_or_default().trim();
    !name.is_empty() && error.message.contains(name)
}

/// Validates the draft with `value` in the entry at `index`, and returns that entry's error, if
/// any. The outer `None` means that the probe limit is reached.
fn validate_with_value(
    draft: &ConfigDraft,
    index: usize,
    value: Value,
    probes: &mut usize,
) -> Option<Option<ValueError>> {
    *probes = probes.checked_sub(1)?;
    let (document, entry_paths) = draft.with_entry_replaced(index, value).render();
    let Err(refused) = machine_config::parse_and_validate(document.as_bytes()) else {
        return Some(None);
    };
    let own = refused.into_iter().find(|problem| {
        draft_entry_index_for_path(&entry_paths, &problem.path)
            .is_some_and(|(found, _)| found == index)
    });
    Some(own.map(|problem| ValueError {
        message: problem.message,
        hint: problem.hint,
        conflicts_with_pod_subnet: false,
    }))
}

/// Adds the element's name to the error, and a hint if the other elements are kept.
fn element_error(
    element: &str,
    may_quote: bool,
    others_kept: bool,
    error: ValueError,
) -> ValueError {
    let name = element.split('=').next().unwrap_or(element);
    let message = if may_quote && !error.message.contains(name) {
        format!("{name} {}", error.message)
    } else {
        error.message
    };
    if !others_kept {
        return ValueError { message, ..error };
    }
    let hint = error.hint.map(|hint| format!("{hint}; "));
    let hint = hint.unwrap_or_default() + "the other values in the list are imported";
    ValueError::new(message).with_hint(hint)
}
