//! Creates or updates the context for the machines that `gen config` generates configs for.

use std::path::Path;

use machine_config::ClusterSecrets;

use crate::args::GenConfigArgs;
use crate::client::context::{Context, Contexts};
use crate::client::target::ContextNode;
use crate::client::{identity, session};
use crate::command;
use crate::failure::Failure;

/// The contexts file with the generated cluster's context added, before it is saved.
pub(super) struct UnsavedContexts {
    contexts: Contexts,
    /// The name of the previously current context, if the new context takes its place.
    previous_current: Option<String>,
}

impl UnsavedContexts {
    pub(super) fn load_and_add_cluster_context(
        args: &GenConfigArgs,
        mut nodes: Vec<ContextNode>,
        secrets: &ClusterSecrets,
    ) -> Result<Self, Failure> {
        let mut all = session::load_contexts_for_update()?;
        let previous = all.find(&args.name).cloned();
        let previous =
            previous.filter(|c| c.ca.trim() == secrets.machine_ca.issuing_certificate.trim());
        let previous = previous.map(|context| context.with_current_nodes(&[]));
        if let Some(source) = previous
            .as_ref()
            .and_then(|context| context.source.as_ref())
        {
            crate::tell!(
                "warning: context {} gets a fixed list of machines, and no longer follows {}",
                args.name,
                source.path.display()
            );
        }
        // Keep the machines that are already in the context.
        for node in previous.iter().flat_map(|c| &c.nodes) {
            if nodes.iter().all(|new| new.name != node.name) {
                nodes.push(node.clone());
            }
        }
        let new = previous.is_none() || args.force;
        let context = match previous {
            // Adding machines changes neither the client identity nor the current context.
            Some(context) if !new => Context {
                nodes,
                source: None,
                ..context
            },
            _ => identity::new_context_with_client_cert(
                &args.name,
                nodes,
                secrets,
                &identity::ClientCertSpec::admin(),
            )?,
        };
        all.add_or_replace(context, args.force)?;
        let mut replaces = None;
        if new || all.current_name().is_none() {
            replaces = all.current_name().map(str::to_owned);
            all.make_current(&args.name)?;
        }
        Ok(Self {
            contexts: all,
            previous_current: replaces,
        })
    }

    pub(super) fn save(self, name: &str) -> Result<(), Failure> {
        self.contexts.save()?;
        crate::tell!("wrote context {name} to {}", self.contexts.path().display());
        if let Some(previous) = self.previous_current.filter(|previous| previous != name) {
            let switch_back = command!("machinectl context use {}", previous);
            crate::tell!(
                "the current context is now {name} (was {previous}); to switch back: {switch_back}"
            );
        }
        Ok(())
    }
}

/// Prints the command that creates a context, for use with `--no-context`. `secrets_path` is the
/// path of a new cluster's secrets.
pub(super) fn print_add_context_hint(
    args: &GenConfigArgs,
    nodes: &[ContextNode],
    secrets_path: &Path,
) {
    let at = |node: &ContextNode| format!("{}={}", node.name, node.address);
    let named = match nodes {
        [] => "NAME=ADDRESS".to_owned(),
        nodes => nodes.iter().map(at).collect::<Vec<_>>().join(","),
    };
    let add = command!(
        "machinectl context add {} --secrets {} -n {}",
        args.name,
        args.secrets.as_deref().unwrap_or(secrets_path).display(),
        named
    );
    crate::tell!("to create a context for these machines: {add}");
}
