//! Keeps the machines of a context in step with the cluster file that the context was made from.
//!
//! The paths are stored beside the contexts file, because earlier releases refuse a contexts file
//! that has an unknown field.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use machine_cluster::file::ClusterDefinition;
use machine_pki::certificate_fingerprint;
use serde::{Deserialize, Serialize};

use super::Context;
use crate::client::target::{ContextNode, target_of};
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// Names no complete command, whose defaults would give a reader's context the admin role.
const ADD_AGAIN: &str = "add the context again with -f FILE, and the same role and lifetime";

/// The cluster file that lists a context's machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextSource {
    /// An absolute path.
    pub path: PathBuf,
    /// The cluster's name, which shows if the path now leads to another cluster's file.
    cluster: String,
}

/// A source, with the CA and the nodes of its context, which an earlier release may have changed since.
#[derive(Serialize, Deserialize)]
struct StoredSource {
    #[serde(flatten)]
    source: ContextSource,
    /// The CA's fingerprint.
    ca: Option<String>,
    nodes: Vec<ContextNode>,
}

impl ContextSource {
    /// Returns `None` if the file cannot be read again, as with standard input or a pipe.
    pub fn new(path: &Path, cluster: &str) -> Option<Self> {
        let is_stream = ["-", "/dev/stdin", "/dev/fd", "/proc"]
            .iter()
            .any(|start| path.starts_with(start));
        // Symbolic links stay unresolved, because tools such as git-sync move their targets.
        let path = std::path::absolute(shell_directory().unwrap_or_default().join(path)).ok()?;
        let is_usable = !is_stream && path.is_file() && path.to_str().is_some();
        is_usable.then(|| Self {
            path,
            cluster: cluster.to_owned(),
        })
    }

    fn read(&self) -> Result<ClusterDefinition, String> {
        if !self.path.is_file() {
            return Err("the file does not exist".to_owned());
        }
        let bytes =
            files::read_up_to_config_limit(&self.path).map_err(|failure| failure.message)?;
        let has_valid_addresses = |definition: &ClusterDefinition| {
            let mut machines = definition.machines.iter();
            machines.all(|machine| machine.address.is_none() || target_of(machine).is_some())
        };
        let definition = ClusterDefinition::parse_without_includes(&self.path, &bytes).ok();
        let definition = definition.filter(has_valid_addresses).ok_or_else(|| {
            crate::command!(
                "the file is invalid (see machinectl validate {})",
                self.path.display()
            )
        })?;
        if definition.name != self.cluster {
            return Err(format!(
                "the file now describes the cluster {}",
                definition.name
            ));
        }
        Ok(definition)
    }
}

/// Returns the current directory with the symbolic links through which the user has entered it.
fn shell_directory() -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os("PWD")?);
    (directory.canonicalize().ok()? == std::env::current_dir().ok()?).then_some(directory)
}

impl Context {
    /// Takes the nodes from the context's cluster file, if there is one. A machine that has left the
    /// file becomes a former node, unless it is in `named`. If the file is unusable, only warns.
    #[must_use]
    pub fn with_current_nodes(mut self, named: &[String]) -> Self {
        let Some(source) = &self.source else {
            return self;
        };
        match source.read() {
            Ok(definition) => {
                (self.nodes, self.former_nodes) =
                    current_and_former(&definition, &self.nodes, named)
            }
            Err(why) => crate::tell!(
                "warning: context {} may list outdated machines, because it cannot use {}: \
                 {why}\n  next: restore the file, or {ADD_AGAIN}",
                self.name,
                source.path.display()
            ),
        }
        self
    }
}

fn current_and_former(
    definition: &ClusterDefinition,
    saved: &[ContextNode],
    named: &[String],
) -> (Vec<ContextNode>, Vec<ContextNode>) {
    let mut all: Vec<_> = definition
        .machines
        .iter()
        .filter_map(|machine| Some(target_of(machine)?.to_context_node()))
        .collect();
    let in_file: BTreeSet<_> = all.iter().map(|node| node.name.clone()).collect();
    all.extend(
        saved
            .iter()
            .filter(|node| !in_file.contains(&node.name))
            .cloned(),
    );
    let present: BTreeSet<_> = definition
        .present_machines()
        .map(|machine| &machine.name)
        .collect();
    all.into_iter()
        .partition(|node| present.contains(&node.name) || named.contains(&node.name))
}

fn sources_path(contexts_file: &Path) -> PathBuf {
    let path = contexts_file
        .canonicalize()
        .unwrap_or_else(|_| contexts_file.to_owned());
    path.with_added_extension("sources.json")
}

/// Gives the contexts their stored sources. An unreadable list must not lock the user out.
pub(super) fn load(contexts_file: &Path, contexts: &mut [Context]) {
    let path = sources_path(contexts_file);
    if !path.exists() {
        return;
    }
    let stored = files::read_text(&path)
        .ok()
        .and_then(|text| serde_json::from_str::<BTreeMap<String, StoredSource>>(&text).ok());
    let Some(mut stored) = stored else {
        crate::tell!(
            "warning: cannot read {}, so no context follows its cluster file; {ADD_AGAIN}",
            path.display()
        );
        return;
    };
    for context in contexts {
        let Some(own) = stored.remove(&context.name) else {
            continue;
        };
        if own.ca == certificate_fingerprint(&context.ca) && own.nodes == context.nodes {
            context.source = Some(own.source);
        } else {
            crate::tell!(
                "warning: context {} no longer follows {}, because another program has changed \
                 the context; to follow the file again, {ADD_AGAIN}",
                context.name,
                own.source.path.display()
            );
        }
    }
}

pub(super) fn save(contexts_file: &Path, contexts: &[Context]) -> Result<(), Failure> {
    let entry = |context: &Context| {
        let source = context.source.clone()?;
        let ca = certificate_fingerprint(&context.ca);
        let nodes = context.nodes.clone();
        Some((context.name.clone(), StoredSource { source, ca, nodes }))
    };
    let stored: BTreeMap<_, _> = contexts.iter().filter_map(entry).collect();
    let path = sources_path(contexts_file);
    if stored.is_empty() && !path.exists() {
        return Ok(());
    }
    let text = serde_json::to_vec_pretty(&stored).map_err(|error| {
        Failure::failed(format!("cannot serialize {}: {error}", path.display()))
    })?;
    files::write_atomically(&path, &text, FilePermissions::Owner)
}
