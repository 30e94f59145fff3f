//! Validates the draft with the config parser. Invalid optional values are skipped, and all other
//! problems are reported at their position in the input.

use std::collections::BTreeSet;

use machine_config::{ConfigValidationError, KubernetesVersion, ValueError};
use serde_json::Value;

use super::draft::{ConfigDraft, DraftEntry, InvalidEntryPolicy, field_path};
use super::finding::ImportFinding;
use super::input::ValueOrigin;
use super::list_args;
use super::subnets::POD_SUBNET_PATH;

/// The required fields of one input format, and the command line options that can override its
/// values.
pub(super) struct RequiredFieldsAndOverrideFlags {
    /// Required config fields that the input may lack, as (config path, error message, hint).
    pub(super) required_fields: &'static [(&'static str, &'static str, &'static str)],
    /// The command line options that override values in the input.
    pub(super) flags: &'static [&'static str],
}

/// The command line options that supply or override values of a kubeadm config.
pub const KUBEADM_IMPORT_OVERRIDE_FLAGS: [&str; 6] = [
    "--hostname",
    "--name",
    "--endpoint",
    "--kubernetes-version",
    "--image",
    "--pod-subnet",
];

/// The required fields and override options of a kubeadm import.
pub(super) const KUBEADM_REQUIREMENTS: RequiredFieldsAndOverrideFlags =
    RequiredFieldsAndOverrideFlags {
        flags: &KUBEADM_IMPORT_OVERRIDE_FLAGS,
        required_fields: &[
            (
                "machine.role",
                "the kubeadm config does not determine the machine's role",
                "pass --role, or add an InitConfiguration or JoinConfiguration",
            ),
            (
                "machine.hostname",
                "the machine's hostname is not set",
                "pass --hostname, or set nodeRegistration.name",
            ),
            (
                "cluster.controlPlaneEndpoint",
                "the kubeadm config does not set the control plane endpoint",
                "pass --endpoint, or set controlPlaneEndpoint in the ClusterConfiguration",
            ),
            (
                "cluster.kubernetesVersion",
                "the kubeadm config does not set the Kubernetes version",
                "pass --kubernetes-version, or set kubernetesVersion in the ClusterConfiguration",
            ),
        ],
    };

/// The change that fixes an invalid draft entry.
enum EntryFix {
    /// The entry is removed.
    Remove,
    /// The entry's value is replaced with this one.
    Replace(Value),
}

impl ConfigDraft {
    /// Validates the draft repeatedly, and removes invalid optional values until it passes. Returns
    /// the YAML text, or `None` if errors remain. Removed values are added to `skipped`, and errors
    /// to `problems`.
    pub(super) fn drop_invalid_and_render(
        &mut self,
        requirements: &RequiredFieldsAndOverrideFlags,
        skipped: &mut Vec<ImportFinding>,
        problems: &mut Vec<ImportFinding>,
    ) -> Option<String> {
        self.sort();
        let mut probes = list_args::MAX_TRIAL_VALIDATIONS_PER_IMPORT;
        loop {
            let (document, entry_paths) = self.render();
            let errors = match machine_config::parse_and_validate(document.as_bytes()) {
                Ok(_) => return Some(document),
                Err(errors) => errors,
            };
            let mut fixes = Vec::new();
            let mut fixed_entries = BTreeSet::new();
            let mut unfixable = Vec::new();
            for problem in errors {
                let found = draft_entry_index_for_path(&entry_paths, &problem.path);
                let found =
                    found.and_then(|(index, below)| Some((index, self.0.get(index)?, below)));
                let Some((index, entry, below)) = found else {
                    unfixable.push(missing_value_finding(requirements, problem));
                    continue;
                };
                match self.fix_entry(index, entry, below.as_deref(), &problem, &mut probes) {
                    Some((fix, reported)) => {
                        if fixed_entries.insert(index) {
                            skipped.extend(reported);
                            fixes.push((index, fix));
                        }
                    }
                    None => {
                        // The pod subnet cannot be changed if it comes from an option or from an
                        // existing cluster.
                        let moves =
                            !matches!(self.origin(&POD_SUBNET_PATH), Some(ValueOrigin::Flag(_)))
                                && self.origin(&POD_SUBNET_PATH[..2]).is_none();
                        let mut fault =
                            suggest_option(requirements, moves, entry, problem_to_fault(problem));
                        if matches!(entry.on_invalid, InvalidEntryPolicy::FailTakeover) {
                            fault = super::takeover::explain_required_setting(fault);
                        }
                        let mut reported = entry.origin.finding_for_error(fault);
                        // The fields of a list entry have the same names in the input.
                        if entry.appends && entry.value.is_object() && !reported.file.is_empty() {
                            reported.problem.path += &below.unwrap_or_default();
                        }
                        unfixable.push(reported);
                    }
                }
            }
            if fixes.is_empty() {
                problems.extend(unfixable);
                return None;
            }
            let mut removed = BTreeSet::new();
            for (index, fix) in fixes {
                match (fix, self.0.get_mut(index)) {
                    (EntryFix::Replace(value), Some(entry)) => entry.value = value,
                    _ => drop(removed.insert(index)),
                }
            }
            let mut index = 0;
            self.0.retain(|_| {
                index += 1;
                !removed.contains(&(index - 1))
            });
        }
    }

    /// Returns the fix for an invalid entry and the findings to report, or `None` if the problem
    /// must fail the import.
    fn fix_entry(
        &self,
        index: usize,
        entry: &DraftEntry,
        below: Option<&str>,
        problem: &ConfigValidationError,
        probes: &mut usize,
    ) -> Option<(EntryFix, Vec<ImportFinding>)> {
        let below = below?;
        let whole = || {
            vec![
                entry
                    .origin
                    .finding_for_error(problem_to_fault(problem.clone())),
            ]
        };
        match entry.on_invalid {
            InvalidEntryPolicy::Fail | InvalidEntryPolicy::FailTakeover => None,
            InvalidEntryPolicy::Skip if below == ".value" => {
                let found = list_args::remove_invalid_elements(self, index, probes);
                Some(found.map_or_else(
                    || (EntryFix::Remove, whole()),
                    |(value, faults)| {
                        let reported = faults
                            .into_iter()
                            .map(|fault| entry.origin.finding_for_error(fault));
                        (
                            value.map_or(EntryFix::Remove, EntryFix::Replace),
                            reported.collect(),
                        )
                    },
                ))
            }
            InvalidEntryPolicy::Skip => Some((EntryFix::Remove, whole())),
            InvalidEntryPolicy::SkipFields(fields) => {
                let is_inside = |field: &str| {
                    let rest = below.strip_prefix('.');
                    let rest = rest.and_then(|rest| rest.strip_prefix(field));
                    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
                };
                let field = fields.iter().find(|field| is_inside(field))?;
                let mut value = entry.value.clone();
                let pointer = format!("/{}", field.replace('.', "/"));
                let (parent, name) = pointer.rsplit_once('/')?;
                value.pointer_mut(parent)?.as_object_mut()?.remove(name)?;
                Some((EntryFix::Replace(value), whole()))
            }
        }
    }
}

/// For each config field, the command line option that can fix an invalid value.
const FIELD_OPTIONS: [(&[&str], &str); 7] = [
    (&["machine", "hostname"], "--hostname"),
    (&["machine", "kubelet", "nodeIP"], "--pod-subnet"),
    (&["cluster", "name"], "--name"),
    (&["cluster", "controlPlaneEndpoint"], "--endpoint"),
    (&["cluster", "kubernetesVersion"], "--kubernetes-version"),
    (&["cluster", "image"], "--image"),
    (&POD_SUBNET_PATH, "--pod-subnet"),
];

/// Substrings that mark an unfilled template placeholder.
const PLACEHOLDER_MARKERS: [&str; 6] = ["${", "$(", "{{", "<", "%", "__"];
/// The prefixes of kubeadm version labels, such as `stable-1.21`, that do not name a fixed version.
const FLOATING_VERSION_PREFIXES: [&str; 4] = ["stable", "latest", "ci/", "k8s-"];

/// Extends an error's hint with the option that overrides the invalid value, because published
/// example files are rarely complete. `moves` is whether the pod subnet can still be changed.
fn suggest_option(
    requirements: &RequiredFieldsAndOverrideFlags,
    moves: bool,
    entry: &DraftEntry,
    fault: ValueError,
) -> ValueError {
    let mut flags = FIELD_OPTIONS
        .iter()
        .filter(|(_, flag)| requirements.flags.contains(flag));
    let flag = flags.find(|(path, _)| field_path(path) == entry.path);
    // A different pod subnet helps only if the value conflicts with the pod subnet.
    let own = entry.path == field_path(&POD_SUBNET_PATH);
    let pod_subnet_can_fix = moves && !own && fault.conflicts_with_pod_subnet;
    let flag = match flag {
        Some(_) if pod_subnet_can_fix => "--pod-subnet",
        Some((_, flag)) if *flag != "--pod-subnet" || own => flag,
        _ => return placeholder_error(entry).unwrap_or(fault),
    };
    let is_default_subnet = own && matches!(entry.origin, ValueOrigin::Implicit(_));
    if !pod_subnet_can_fix
        && !is_default_subnet
        && !matches!(entry.origin, ValueOrigin::File { .. })
    {
        return fault;
    }
    let text = entry.value.as_str().unwrap_or_default();
    let moves = flag == "--kubernetes-version"
        && FLOATING_VERSION_PREFIXES
            .iter()
            .any(|word| text.starts_with(word));
    let message = if has_template_placeholder(text) {
        "looks like an unfilled template placeholder".to_owned()
    } else if moves {
        "is a floating version label, but a machine needs a specific Kubernetes version".to_owned()
    } else {
        fault.message
    };
    let hint = if moves {
        format!("pass {flag} {}", KubernetesVersion::NEWEST)
    } else {
        append_option_hint(fault.hint, flag)
    };
    ValueError::new(message).with_hint(hint)
}

/// Returns an error if the entry's value contains an unexpanded shell or template variable.
fn placeholder_error(entry: &DraftEntry) -> Option<ValueError> {
    let text = entry.value.as_str()?;
    let marked = text.contains("${") || text.contains("{{");
    marked.then(|| {
        ValueError::new("looks like an unfilled template placeholder").with_hint(
            "fill in the file's placeholders before importing it, with its template tool or \
             envsubst",
        )
    })
}

fn append_option_hint(hint: Option<String>, flag: &str) -> String {
    match hint {
        Some(hint) => format!("{hint}; or pass {flag}"),
        None => format!("pass {flag}"),
    }
}

pub(super) fn has_template_placeholder(text: &str) -> bool {
    PLACEHOLDER_MARKERS.iter().any(|mark| text.contains(mark))
}

fn problem_to_fault(problem: ConfigValidationError) -> ValueError {
    ValueError {
        message: problem.message,
        hint: problem.hint,
        conflicts_with_pod_subnet: problem.conflicts_with_pod_subnet,
    }
}

/// Returns the index of the draft entry that a config path belongs to, and the rest of the path.
/// The rest is `None` if the path covers several entries.
pub(super) fn draft_entry_index_for_path(
    entry_paths: &[(String, usize)],
    path: &str,
) -> Option<(usize, Option<String>)> {
    let is_inside = |(place, index): &(String, usize)| {
        let rest = path.strip_prefix(place.as_str())?;
        let whole = rest.is_empty() || rest.starts_with(['.', '[']);
        whole.then(|| (*index, Some(rest.to_owned()), place.len()))
    };
    let found = entry_paths.iter().filter_map(is_inside);
    let found = found.max_by_key(|(.., length)| *length);
    // A problem with a whole mapping or list is reported at its first entry.
    let around = || {
        let parts = entry_paths.iter().find(|(place, _)| {
            place
                .strip_prefix(path)
                .is_some_and(|rest| rest.starts_with(['.', '[']))
        });
        parts.filter(|_| path.matches('.').count() > 1)
    };
    match found {
        Some((index, rest, _)) => Some((index, rest)),
        None => around().map(|(_, index)| (*index, None)),
    }
}

/// Converts a problem that matches no draft entry, usually a missing required field, to a finding.
fn missing_value_finding(
    requirements: &RequiredFieldsAndOverrideFlags,
    problem: ConfigValidationError,
) -> ImportFinding {
    let needed = requirements
        .required_fields
        .iter()
        .find(|(path, ..)| *path == problem.path);
    match needed {
        Some((_, message, hint)) => {
            ValueOrigin::Implicit("").finding_for_error(ValueError::new(*message).with_hint(*hint))
        }
        None => {
            let pods = problem.path == field_path(&POD_SUBNET_PATH).to_string();
            let hint = if pods && requirements.flags.contains(&"--pod-subnet") {
                Some(append_option_hint(problem.hint, "--pod-subnet"))
            } else {
                problem.hint
            };
            ImportFinding {
                file: String::new(),
                problem: ConfigValidationError {
                    line: 0,
                    column: 0,
                    hint,
                    ..problem
                },
            }
        }
    }
}
