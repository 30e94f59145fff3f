//! The `host` stage, which applies the host name, sysctls, kernel modules, network links and time
//! servers.

use super::look::{Look, removals, writes};
use crate::action::Action;
use crate::observed::Probe;
use crate::render::{self, links};
use crate::verdict::Verdict;

pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let mut actions = Vec::new();
    if look.observed.host.hostname != look.desired.hostname {
        actions.push(Action::SetHostname {
            name: look.desired.hostname.clone(),
        });
    }
    // Remove files from earlier configs. Otherwise a CA that was removed from the config would stay
    // trusted until the next boot.
    for path in [
        render::TRUSTED,
        render::MODULE_PARAMETERS,
        render::REGISTRIES,
    ] {
        actions.extend(removals(look, path));
    }
    actions.extend(writes(look.observed, &look.desired.names));
    let mut silent = None;
    for unit in &look.desired.host {
        let mut files = removals(look, unit.place);
        files.extend(writes(look.observed, &unit.files));
        let told = super::units::applied(look, unit);
        if files.is_empty() && told {
            continue;
        }
        // The unit's state is unknown. Restarting it in every reconcile pass would be a busy loop.
        if let Some(Probe::Unreadable(why)) = look.observed.host.units.get(unit.name) {
            silent = Some(super::units::silent(unit, why));
            continue;
        }
        // systemd-networkd creates the links in new files, but does not delete the links that old
        // files created.
        let gone = files.iter().filter_map(|action| match action {
            Action::RemoveFile { path } => Some(path),
            Action::WriteFile { file } => Some(&file.path),
            _ => None,
        });
        let there = |path: &&String| {
            let seen = look.observed.host.files.get(*path);
            seen.is_some_and(|seen| seen.seen().is_some())
        };
        let gone = gone.filter(there).filter_map(|path| links::made_by(path));
        let gone = gone.map(|name| Action::RemoveLink {
            name: name.to_owned(),
        });
        actions.extend(gone.collect::<Vec<_>>());
        actions.extend(files);
        let (unit, inputs) = (unit.name.to_owned(), unit.inputs.clone());
        // systemd-networkd keeps its links during a reload. The other units are one-shot or hold no
        // connections, so a restart is harmless.
        actions.push(if unit == "systemd-networkd.service" {
            Action::ReloadUnit { unit, inputs }
        } else {
            Action::RestartUnit { unit, inputs }
        });
    }
    if let Some(why) = silent
        && actions.is_empty()
    {
        return Verdict::wait(why);
    }
    // All later stages need the node's IP address.
    match look.observed.host.node_ip {
        Probe::Seen(_) => Verdict::act(actions),
        _ if !actions.is_empty() => Verdict::act(actions),
        _ => Verdict::blocked(
            "none of this machine's IP addresses can be used as the node address",
            "check the network link and machine.nodeAddress.subnets in the config",
        ),
    }
}

#[cfg(test)]
mod tests;
