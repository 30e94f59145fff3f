//! Keeps the machines of a context in step with the cluster file that the context was made from.
//!
//! The paths are stored beside the contexts file, because earlier releases refuse a contexts file
//! that has an unknown field.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use machine_cluster::file::{ClusterDefinition, MachineState};
use machine_pki::certificate_fingerprint;
use serde::{Deserialize, Serialize};

use super::Context;
use crate::client::target::{ContextNode, target_of};
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// The cluster file that lists a context's machines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextSource {
    /// An absolute path.
    pub path: PathBuf,
    /// The cluster's name, which shows if the path now leads to another cluster's file.
    cluster: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSource {
    #[serde(flatten)]
    source: ContextSource,
    /// The fingerprint of the context's CA. An earlier release may have given the context's name to
    /// another cluster.
    ca: Option<String>,
}

impl ContextSource {
    /// Returns `None` if the file cannot be read again, as with standard input or a pipe.
    pub fn new(path: &Path, cluster: &str) -> Option<Self> {
        let is_stream = path == Path::new("-")
            || path.starts_with("/dev/fd")
            || path == Path::new("/dev/stdin");
        // Symbolic links stay unresolved, because tools such as git-sync move their targets.
        let path = std::path::absolute(path).ok()?;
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
        let definition =
            ClusterDefinition::parse_without_includes(&self.path, &bytes).map_err(|_| {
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

impl Context {
    /// Takes the nodes from the context's cluster file, if there is one. A machine that has left the
    /// file is kept only if it is in `named`. If the file is unusable, warns and changes nothing.
    #[must_use]
    pub fn with_current_nodes(mut self, named: &[String]) -> Self {
        let Some(source) = &self.source else {
            return self;
        };
        match source.read() {
            Ok(definition) => self.nodes = current_nodes(&definition, &self.nodes, named),
            Err(why) => crate::tell!(
                "warning: context {} may list outdated machines, because it cannot use {}: {why}\n  next: {}",
                self.name,
                source.path.display(),
                crate::command!(
                    "restore the file, or run machinectl context add {} -f FILE",
                    self.name
                )
            ),
        }
        self
    }
}

fn current_nodes(
    definition: &ClusterDefinition,
    saved: &[ContextNode],
    named: &[String],
) -> Vec<ContextNode> {
    let machines = definition.machines.iter();
    let mut nodes: Vec<_> = machines
        .filter(|machine| machine.state == MachineState::Present || named.contains(&machine.name))
        .filter_map(|machine| Some(target_of(machine)?.to_context_node()))
        .collect();
    for node in saved.iter().filter(|node| named.contains(&node.name)) {
        if nodes.iter().all(|other| other.name != node.name) {
            nodes.push(node.clone());
        }
    }
    nodes
}

fn sources_path(contexts_file: &Path) -> PathBuf {
    contexts_file.with_extension("sources.json")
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
            "warning: cannot read {}, so no context follows its cluster file; run machinectl context add NAME -f FILE again",
            path.display()
        );
        return;
    };
    for context in contexts {
        let own = stored
            .remove(&context.name)
            .filter(|own| own.ca == certificate_fingerprint(&context.ca));
        context.source = own.map(|own| own.source);
    }
}

pub(super) fn save(contexts_file: &Path, contexts: &[Context]) -> Result<(), Failure> {
    let entry = |context: &Context| {
        let source = context.source.clone()?;
        let ca = certificate_fingerprint(&context.ca);
        Some((context.name.clone(), StoredSource { source, ca }))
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
