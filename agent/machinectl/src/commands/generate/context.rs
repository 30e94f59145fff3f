//! Creates or updates the context for the machines that `gen config` generates configs for.

use std::path::Path;

use machine_config::ClusterSecrets;

use crate::args::GenConfigArgs;
use crate::context::{Context, Contexts};
use crate::failure::Failure;
use crate::target::Node;
use crate::{command, identity, session};

/// The contexts file with the generated cluster's context added, before it is saved.
pub(super) struct NewContext {
    all: Contexts,
    /// The name of the previously current context, if the new context takes its place.
    replaces: Option<String>,
}

impl NewContext {
    pub(super) fn of(
        args: &GenConfigArgs,
        mut known: Vec<Node>,
        secrets: &ClusterSecrets,
    ) -> Result<Self, Failure> {
        let mut all = session::contexts_to_change()?;
        let before = all.find(&args.name).cloned();
        let before = before.filter(|c| c.ca.trim() == secrets.machine_ca.certificate.trim());
        // Keep the machines that are already in the context.
        for node in before.iter().flat_map(|c| &c.nodes) {
            if known.iter().all(|new| new.name != node.name) {
                known.push(node.clone());
            }
        }
        let new = before.is_none() || args.force;
        let context = match before {
            // Adding machines changes neither the client identity nor the current context.
            Some(context) if !new => Context {
                nodes: known,
                ..context
            },
            _ => identity::new_context(&args.name, known, secrets, &identity::Client::admin())?,
        };
        all.add(context, args.force)?;
        let mut replaces = None;
        if new || all.current().is_none() {
            replaces = all.current().map(str::to_owned);
            all.make_current(&args.name)?;
        }
        Ok(Self { all, replaces })
    }

    pub(super) fn save(self, name: &str) -> Result<(), Failure> {
        self.all.save()?;
        crate::tell!("wrote context {name} to {}", self.all.path().display());
        if let Some(before) = self.replaces.filter(|before| before != name) {
            let back = command!("machinectl context use {}", before);
            crate::tell!("the current context is now {name} (was {before}); to switch back: {back}");
        }
        Ok(())
    }
}

/// Prints the command that creates a context, for use with `--no-context`. `secrets_path` is the
/// path of a new cluster's secrets.
pub(super) fn tell_how(args: &GenConfigArgs, known: &[Node], kept: &Path) {
    let at = |node: &Node| format!("{}={}", node.name, node.address);
    let named = match known {
        [] => "NAME=ADDRESS".to_owned(),
        known => known.iter().map(at).collect::<Vec<_>>().join(","),
    };
    let add = command!(
        "machinectl context add {} --secrets {} -n {}",
        args.name,
        args.secrets.as_deref().unwrap_or(kept).display(),
        named
    );
    crate::tell!("to create a context for these machines: {add}");
}
