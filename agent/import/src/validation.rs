//! Validates the draft with the config parser. Invalid optional values are skipped, and all other
//! problems are reported at their position in the input.

use std::collections::BTreeSet;

use machine_config::{Fault, KubernetesVersion, Problem};
use serde_json::Value;

use super::draft::{Draft, Entry, Fate, at};
use super::finding::Finding;
use super::input::Origin;
use super::lists;
use super::ranges::PODS;

/// The required fields of one input format, and the command line options that can override its
/// values.
pub(super) struct Asked {
    /// Required config fields that the input may lack, as (config path, error message, hint).
    pub(super) needed: &'static [(&'static str, &'static str, &'static str)],
    /// The command line options that override values in the input.
    pub(super) flags: &'static [&'static str],
}

/// The command line options that supply or override values of a kubeadm config.
pub const KUBEADM_FLAGS: [&str; 6] = [
    "--hostname",
    "--name",
    "--endpoint",
    "--kubernetes-version",
    "--image",
    "--pod-subnet",
];

/// The required fields and override options of a kubeadm import.
pub(super) const KUBEADM: Asked = Asked {
    flags: &KUBEADM_FLAGS,
    needed: &[
        (
            "machine.role",
            "the machine's role is not set",
            "pass --role, or add an InitConfiguration or JoinConfiguration",
        ),
        (
            "machine.hostname",
            "the machine's hostname is not set",
            "pass --hostname, or set nodeRegistration.name",
        ),
        (
            "cluster.controlPlaneEndpoint",
            "the control plane endpoint is not set",
            "pass --endpoint, or set controlPlaneEndpoint in the ClusterConfiguration",
        ),
        (
            "cluster.kubernetesVersion",
            "the Kubernetes version is not set",
            "pass --kubernetes-version, or set kubernetesVersion in the ClusterConfiguration",
        ),
    ],
};

/// How an invalid draft entry is fixed.
enum Mended {
    /// The entry is removed.
    Gone,
    /// The entry's value is replaced with this one.
    Changed(Value),
}

impl Draft {
    /// Validates the draft repeatedly, and removes invalid optional values until it passes. Returns
    /// the YAML text, or `None` if errors remain. Removed values are added to `skipped`, and errors
    /// to `problems`.
    pub(super) fn settle(
        &mut self,
        asked: &Asked,
        left: &mut Vec<Finding>,
        problems: &mut Vec<Finding>,
    ) -> Option<String> {
        self.sort();
        let mut probes = lists::PROBES;
        loop {
            let (document, places) = self.document();
            let refused = match machine_config::read(document.as_bytes()) {
                Ok(_) => return Some(document),
                Err(refused) => refused,
            };
            let mut mended = Vec::new();
            let mut seen = BTreeSet::new();
            let mut kept = Vec::new();
            for problem in refused {
                let found = place_of(&places, &problem.path);
                let found =
                    found.and_then(|(index, below)| Some((index, self.0.get(index)?, below)));
                let Some((index, entry, below)) = found else {
                    kept.push(unsaid(asked, problem));
                    continue;
                };
                match self.mend(index, entry, below.as_deref(), &problem, &mut probes) {
                    Some((how, told)) => {
                        if seen.insert(index) {
                            left.extend(told);
                            mended.push((index, how));
                        }
                    }
                    None => {
                        // The pod subnet cannot be changed if it comes from an option or from an
                        // existing cluster.
                        let moves = !matches!(self.origin(&PODS), Some(Origin::Flag(_)))
                            && self.origin(&PODS[..2]).is_none();
                        let fault = with_flag(asked, moves, entry, fault(problem));
                        let mut told = entry.origin.finding(fault);
                        // The fields of a list entry have the same names in the input.
                        if entry.adds && entry.value.is_object() && !told.file.is_empty() {
                            told.problem.path += &below.unwrap_or_default();
                        }
                        kept.push(told);
                    }
                }
            }
            if mended.is_empty() {
                problems.extend(kept);
                return None;
            }
            let mut gone = BTreeSet::new();
            for (index, how) in mended {
                match (how, self.0.get_mut(index)) {
                    (Mended::Changed(value), Some(entry)) => entry.value = value,
                    _ => drop(gone.insert(index)),
                }
            }
            let mut index = 0;
            self.0.retain(|_| {
                index += 1;
                !gone.contains(&(index - 1))
            });
        }
    }

    /// Returns the fix for an invalid entry and the findings to report, or `None` if the problem
    /// must fail the import.
    fn mend(
        &self,
        index: usize,
        entry: &Entry,
        below: Option<&str>,
        problem: &Problem,
        probes: &mut usize,
    ) -> Option<(Mended, Vec<Finding>)> {
        let below = below?;
        let whole = || vec![entry.origin.finding(fault(problem.clone()))];
        match entry.fate {
            Fate::Stays => None,
            Fate::MayGo if below == ".value" => {
                let found = lists::without(self, index, probes);
                Some(found.map_or_else(
                    || (Mended::Gone, whole()),
                    |(value, words)| {
                        let told = words.into_iter().map(|fault| entry.origin.finding(fault));
                        (value.map_or(Mended::Gone, Mended::Changed), told.collect())
                    },
                ))
            }
            Fate::MayGo => Some((Mended::Gone, whole())),
            Fate::Without(fields) => {
                let inside = |field: &str| {
                    let rest = below.strip_prefix('.');
                    let rest = rest.and_then(|rest| rest.strip_prefix(field));
                    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
                };
                let field = fields.iter().find(|field| inside(field))?;
                let mut value = entry.value.clone();
                let pointer = format!("/{}", field.replace('.', "/"));
                let (parent, name) = pointer.rsplit_once('/')?;
                value.pointer_mut(parent)?.as_object_mut()?.remove(name)?;
                Some((Mended::Changed(value), whole()))
            }
        }
    }
}

/// For each config field, the command line option that can fix an invalid value.
const FLAGS: [(&[&str], &str); 7] = [
    (&["machine", "hostname"], "--hostname"),
    (&["machine", "kubelet", "nodeIP"], "--pod-subnet"),
    (&["cluster", "name"], "--name"),
    (&["cluster", "controlPlaneEndpoint"], "--endpoint"),
    (&["cluster", "kubernetesVersion"], "--kubernetes-version"),
    (&["cluster", "image"], "--image"),
    (&PODS, "--pod-subnet"),
];

/// Substrings that mark an unfilled template placeholder.
const PLACEHOLDERS: [&str; 6] = ["${", "$(", "{{", "<", "%", "__"];
/// The prefixes of kubeadm version labels, such as `stable-1.21`, that do not name a fixed version.
const MOVING: [&str; 4] = ["stable", "latest", "ci/", "k8s-"];

/// Extends an error's hint with the option that overrides the invalid value, because published
/// example files are rarely complete. `moves` is whether the pod subnet can still be changed.
fn with_flag(asked: &Asked, moves: bool, entry: &Entry, fault: Fault) -> Fault {
    let mut flags = FLAGS.iter().filter(|(_, flag)| asked.flags.contains(flag));
    let flag = flags.find(|(path, _)| at(path) == entry.at);
    // A different pod subnet helps only if the value conflicts with the pod subnet.
    let own = entry.at == at(&PODS);
    let room = moves && !own && fault.conflicts_with_pod_subnet;
    let flag = match flag {
        Some(_) if room => "--pod-subnet",
        Some((_, flag)) if *flag != "--pod-subnet" || own => flag,
        _ => return unfilled(entry).unwrap_or(fault),
    };
    let chosen = own && matches!(entry.origin, Origin::Nowhere(_));
    if !room && !chosen && !matches!(entry.origin, Origin::Written { .. }) {
        return fault;
    }
    let text = entry.value.as_str().unwrap_or_default();
    let moves = flag == "--kubernetes-version" && MOVING.iter().any(|word| text.starts_with(word));
    let message = if is_placeholder(text) {
        "looks like an unfilled template placeholder".to_owned()
    } else if moves {
        "is a floating version label, but a machine needs a specific Kubernetes version".to_owned()
    } else {
        fault.message
    };
    let hint = if moves {
        format!("pass {flag} {}", KubernetesVersion::NEWEST)
    } else {
        or_say(fault.hint, flag)
    };
    Fault::new(message).hint(hint)
}

/// Returns an error if the entry's value contains an unexpanded shell or template variable.
fn unfilled(entry: &Entry) -> Option<Fault> {
    let text = entry.value.as_str()?;
    let marked = text.contains("${") || text.contains("{{");
    marked.then(|| {
        Fault::new("looks like an unfilled template placeholder")
            .hint("render the file first, with its template tool or envsubst")
    })
}

fn or_say(hint: Option<String>, flag: &str) -> String {
    match hint {
        Some(hint) => format!("{hint}; or pass {flag}"),
        None => format!("pass {flag}"),
    }
}

pub(super) fn is_placeholder(text: &str) -> bool {
    PLACEHOLDERS.iter().any(|mark| text.contains(mark))
}

fn fault(problem: Problem) -> Fault {
    Fault {
        message: problem.message,
        hint: problem.hint,
        conflicts_with_pod_subnet: problem.conflicts_with_pod_subnet,
    }
}

/// Returns the index of the draft entry that a config path belongs to, and the rest of the path.
/// The rest is `None` if the path covers several entries.
pub(super) fn place_of(places: &[(String, usize)], path: &str) -> Option<(usize, Option<String>)> {
    let inside = |(place, index): &(String, usize)| {
        let rest = path.strip_prefix(place.as_str())?;
        let whole = rest.is_empty() || rest.starts_with(['.', '[']);
        whole.then(|| (*index, Some(rest.to_owned()), place.len()))
    };
    let found = places.iter().filter_map(inside);
    let found = found.max_by_key(|(.., length)| *length);
    // A problem with a whole mapping or list is reported at its first entry.
    let around = || {
        let parts = places.iter().find(|(place, _)| {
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
fn unsaid(asked: &Asked, problem: Problem) -> Finding {
    let needed = asked.needed.iter().find(|(path, ..)| *path == problem.path);
    match needed {
        Some((_, message, hint)) => Origin::Nowhere("").finding(Fault::new(*message).hint(*hint)),
        None => {
            let pods = problem.path == at(&PODS).to_string();
            let hint = if pods && asked.flags.contains(&"--pod-subnet") {
                Some(or_say(problem.hint, "--pod-subnet"))
            } else {
                problem.hint
            };
            Finding {
                file: String::new(),
                problem: Problem {
                    line: 0,
                    column: 0,
                    hint,
                    ..problem
                },
            }
        }
    }
}
