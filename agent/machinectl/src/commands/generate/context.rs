//! The context by which the machines of `gen config` are reached.

use std::path::Path;

use machine_config::ClusterSecrets;

use crate::args::GenConfigArgs;
use crate::context::{Context, Contexts};
use crate::failure::Failure;
use crate::target::Node;
use crate::{command, identity, session};

/// All contexts with it, not written yet.
pub(super) struct NewContext {
    all: Contexts,
    /// The current one before it.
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
        // Machines that the context knows already stay in it.
        for node in before.iter().flat_map(|c| &c.nodes) {
            if known.iter().all(|new| new.name != node.name) {
                known.push(node.clone());
            }
        }
        let new = before.is_none() || args.force;
        let context = match before {
            // More machines are no reason to become somebody else, nor to look elsewhere.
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
            crate::tell!("{name} is the current context now; it was {before}: {back}");
        }
        Ok(())
    }
}

/// Says the command that makes one, where none was made. `kept`: where a new cluster's secrets are.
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
    crate::tell!("to reach the machines: {add}");
}
