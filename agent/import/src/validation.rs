//! The draft against what machines accept: what may go is left, and what else is wrong is told in the words of the input.

use std::collections::BTreeSet;

use machine_config::{Fault, KubernetesVersion, Problem};
use serde_json::Value;

use super::draft::{Draft, Entry, Fate, at};
use super::finding::Finding;
use super::input::Origin;
use super::lists;
use super::ranges::PODS;

/// What is asked of whoever imports.
pub(super) struct Asked {
    /// What a config needs and the input may leave out: the field, what it is, and where it can be said.
    pub(super) needed: &'static [(&'static str, &'static str, &'static str)],
    /// Words of the command line that go before what is written.
    pub(super) flags: &'static [&'static str],
}

/// The flags that say what kubeadm's documents may lack.
pub const KUBEADM_FLAGS: [&str; 6] = [
    "--hostname",
    "--name",
    "--endpoint",
    "--kubernetes-version",
    "--image",
    "--pod-subnet",
];

/// The same of kubeadm's documents.
pub(super) const KUBEADM: Asked = Asked {
    flags: &KUBEADM_FLAGS,
    needed: &[
        (
            "machine.role",
            "what the machine is for is not said",
            "--role, or an InitConfiguration or JoinConfiguration",
        ),
        (
            "machine.hostname",
            "the machine's name is not said",
            "--hostname, or nodeRegistration.name",
        ),
        (
            "cluster.controlPlaneEndpoint",
            "where the Kubernetes API is reached is not said",
            "--endpoint, or ClusterConfiguration's controlPlaneEndpoint",
        ),
        (
            "cluster.kubernetesVersion",
            "the Kubernetes version is not said",
            "--kubernetes-version, or ClusterConfiguration's kubernetesVersion",
        ),
    ],
};

/// What became of an entry that machines do not accept as it is.
enum Mended {
    /// It goes.
    Gone,
    /// It has another value.
    Changed(Value),
}

impl Draft {
    /// The document, once machines accept it. What may go goes to `left`; what else is wrong goes to
    /// `problems`.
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
                        // All machines of a cluster that is there have its ranges.
                        let moves = !matches!(self.origin(&PODS), Some(Origin::Flag(_)))
                            && self.origin(&PODS[..2]).is_none();
                        let fault = with_flag(asked, moves, entry, fault(problem));
                        let mut told = entry.origin.finding(fault);
                        // A part of a list's entry has the same name in the input.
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

    /// What becomes of an entry with a problem, and what is to be said of it; none where the import is refused for it.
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

/// Fields that a word of the command line says as well.
const FLAGS: [(&[&str], &str); 7] = [
    (&["machine", "hostname"], "--hostname"),
    (&["machine", "kubelet", "nodeIP"], "--pod-subnet"),
    (&["cluster", "name"], "--name"),
    (&["cluster", "controlPlaneEndpoint"], "--endpoint"),
    (&["cluster", "kubernetesVersion"], "--kubernetes-version"),
    (&["cluster", "image"], "--image"),
    (&PODS, "--pod-subnet"),
];

/// How templates write what is filled in later, and names of versions that change by themselves.
const PLACEHOLDERS: [&str; 6] = ["${", "$(", "{{", "<", "%", "__"];
const MOVING: [&str; 4] = ["stable", "latest", "ci/", "k8s-"];

/// A published file is seldom complete: whoever imports it is told the word that goes before what is written.
/// `moves`: whether the pods' range is still to be said.
fn with_flag(asked: &Asked, moves: bool, entry: &Entry, fault: Fault) -> Fault {
    let mut flags = FLAGS.iter().filter(|(_, flag)| asked.flags.contains(flag));
    let flag = flags.find(|(path, _)| at(path) == entry.at);
    // An address is right by itself, or it is not; ranges can make room for it.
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
        "looks like a placeholder that nobody filled in".to_owned()
    } else if moves {
        "names whichever version is newest, and a machine needs one".to_owned()
    } else {
        fault.message
    };
    let hint = if moves {
        format!("say {flag} {}", KubernetesVersion::NEWEST)
    } else {
        or_say(fault.hint, flag)
    };
    Fault::new(message).hint(hint)
}

/// What is wrong with a value that a shell or a template was to fill in.
fn unfilled(entry: &Entry) -> Option<Fault> {
    let text = entry.value.as_str()?;
    let marked = text.contains("${") || text.contains("{{");
    marked.then(|| {
        Fault::new("looks like a placeholder that nobody filled in")
            .hint("let the tool that the file is for fill it in, or envsubst")
    })
}

fn or_say(hint: Option<String>, flag: &str) -> String {
    match hint {
        Some(hint) => format!("{hint}; or say {flag}"),
        None => format!("say {flag}"),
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

/// The entry that a path of the document is of, and the rest of the path; none where the problem is
/// one of several entries together.
pub(super) fn place_of(places: &[(String, usize)], path: &str) -> Option<(usize, Option<String>)> {
    let inside = |(place, index): &(String, usize)| {
        let rest = path.strip_prefix(place.as_str())?;
        let whole = rest.is_empty() || rest.starts_with(['.', '[']);
        whole.then(|| (*index, Some(rest.to_owned()), place.len()))
    };
    let found = places.iter().filter_map(inside);
    let found = found.max_by_key(|(.., length)| *length);
    // What is wrong with a whole mapping or list is told at its first entry.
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

/// What nobody said.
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
