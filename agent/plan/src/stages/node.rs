//! The `node`, `network` and `ready` stages, which manage this machine's Node object and its
//! built-in pod network.

use std::collections::BTreeMap;
use std::time::Duration;

use super::bootstrap_subnets;
use super::look::{Look, writes};
use crate::action::Action;
use crate::desired::Desired;
use crate::files::RenderedFile;
use crate::observed::{NodeSeen, Observed, Probe};
use crate::render::{self, ASKS_ROLE, FROM_CONFIG, FromConfig, NO_ROLE, NodeChange};
use crate::verdict::Verdict;

/// How long changed components must stay up before the change counts as applied. The kubelet
/// notices a manifest within 20 s, and restarts a crashing pod three times in the next 70 s.
const STABLE: Duration = Duration::from_secs(90);

pub(super) fn mark(look: &Look<'_>) -> Verdict {
    if !look.desired.role.has_node() {
        return Verdict::Settled;
    }
    let node = match registered(look) {
        Ok(node) => node,
        Err(verdict) => return verdict,
    };
    let desired = look.desired;
    let name = desired.hostname.clone();
    let mut actions = Vec::new();
    let change = change(desired, node);
    if change != NodeChange::default() {
        let name = name.clone();
        actions.push(Action::MarkNode { name, change });
    }
    let left = |key: &&&str| node.taints.iter().any(|(one, ..)| one == **key);
    for key in desired.node.untainted.iter().filter(left) {
        actions.push(Action::UntaintNode {
            name: name.clone(),
            key: (*key).to_owned(),
        });
    }
    // Uncordon only if the agent set the cordon and the machine is no longer about to reboot. An
    // operator's cordon stays.
    if node.cordoned_here && !look.observed.orders.going_down {
        actions.push(Action::UncordonNode { name });
    }
    Verdict::act(actions)
}

/// Returns the changes to the Node's labels, annotations and taints: adds those in the config, and
/// removes those that only an earlier config had.
fn change(desired: &Desired, node: &NodeSeen) -> NodeChange {
    let before = FromConfig::read(&node.annotations);
    let marks = |wanted: &[(String, String)], there: &BTreeMap<String, String>, had: &[String]| {
        let other = wanted
            .iter()
            .filter(|(key, value)| there.get(key) != Some(value));
        let other = other.map(|(key, value)| (key.clone(), Some(value.clone())));
        let gone = had.iter().filter(|key| {
            there.contains_key(*key) && !wanted.iter().any(|(wanted, _)| wanted == *key)
        });
        other
            .chain(gone.map(|key| (key.clone(), None)))
            .collect::<BTreeMap<_, _>>()
    };
    let mut had = before.annotations;
    had.push(FROM_CONFIG.to_owned());
    let mut annotations = marks(&desired.node.annotations, &node.annotations, &had);
    // A node may not remove its own role label, so it asks a control plane to do that.
    if let Some(role @ None) = annotations.get_mut(ASKS_ROLE) {
        *role = Some(NO_ROLE.to_owned());
    }
    // A worker's kubelet sets its taints at registration, and a node may not change its own taints
    // later.
    let taints = if desired.role.is_control_plane() {
        desired.node.taints.as_slice()
    } else {
        &[]
    };
    let missing = taints.iter().any(|taint| !node.taints.contains(taint));
    let is = |(key, _, effect): &(String, String, String), other: &(String, String)| {
        (key, effect) == (&other.0, &other.1)
    };
    let gone = before.taints.into_iter().filter(|had| {
        node.taints.iter().any(|taint| is(taint, had)) && !taints.iter().any(|taint| is(taint, had))
    });
    NodeChange {
        labels: marks(&desired.node.labels, &node.labels, &before.labels),
        annotations,
        taints: if missing { taints.to_vec() } else { Vec::new() },
        untaint: gone.collect(),
    }
}

pub(super) fn network(look: &Look<'_>) -> Verdict {
    if look.desired.cni(&[]).is_none() {
        return Verdict::act(left_network(look));
    }
    let node = match registered(look) {
        Ok(node) => node,
        Err(verdict) => return verdict,
    };
    let given = bootstrap_subnets::gives(look, node);
    let own = given
        .first()
        .filter(|given| given.0 == look.desired.hostname);
    let cidrs = own.map_or(&node.pod_cidrs, |(_, cidrs)| cidrs);
    if !cidrs.is_empty() {
        // Write the CNI file first. The kubelet rechecks the network when it sees its subnet, and
        // otherwise reports Ready a whole period later.
        let mut actions = write_network(look.observed, &look.desired.bridge(cidrs));
        let assign = |(name, cidrs)| Action::AssignPodCidrs { name, cidrs };
        actions.extend(given.into_iter().map(assign));
        return Verdict::act(actions);
    }
    Verdict::wait("the controller manager has not assigned a pod subnet to this node yet")
}

/// Writes the built-in network's CNI file if it is out of date, and keeps any plugins that add-ons
/// have appended.
fn write_network(observed: &Observed, own: &RenderedFile) -> Vec<Action> {
    let current = observed.host.pod_network.as_ref();
    match current.and_then(|current| render::with_chained_plugins(own, current)) {
        Some(chained) if chained.up_to_date => Vec::new(),
        Some(chained) => vec![Action::WriteFile { file: chained.file }],
        None => writes(observed, [own]),
    }
}

/// Removes the built-in network's CNI file after the config has disabled that network. containerd
/// would keep using the file, because its name sorts first. A file of the same name with other
/// content belongs to the new network add-on and is kept.
fn left_network(look: &Look<'_>) -> Vec<Action> {
    let Some(node) = look.observed.kube.node.seen() else {
        return Vec::new();
    };
    let own = look.desired.bridge(&node.pod_cidrs);
    if write_network(look.observed, &own).is_empty() {
        return vec![Action::RemoveFile { path: own.path }];
    }
    Vec::new()
}

pub(super) fn ready(look: &Look<'_>) -> Verdict {
    if !look.desired.role.has_node() {
        return Verdict::Settled;
    }
    match registered(look) {
        // The Ready status may predate the change: a kubelet that crashes on new settings is
        // noticed only after 40 s.
        Ok(node) if node.ready => {
            if look.within(STABLE, look.observed.kube.renewed) {
                Verdict::wait("waiting for the restarted components to stay up")
            } else {
                Verdict::Settled
            }
        }
        // Only an add-on network needs the operator's action; the built-in network is set up
        // automatically.
        Ok(node) if look.desired.cni(&[]).is_none() && node.lacks_network() => Verdict::blocked(
            "the node is not Ready: no pod network is installed yet",
            "install a CNI add-on with kubectl, because cluster.networkAddon leaves that to you; if one is installed but does not start, check kubectl get pods -A",
        ),
        Ok(node) => Verdict::wait(format!("the node is not Ready: {}", node.ready_message)),
        Err(verdict) => verdict,
    }
}

fn registered<'a>(look: &'a Look<'_>) -> Result<&'a NodeSeen, Verdict> {
    let starting =
        look.desired.api_server.is_some() && look.observed.kube.api_server.seen().is_none();
    match &look.observed.kube.node {
        Probe::Seen(node) => Ok(node),
        Probe::Absent => Err(Verdict::wait("the kubelet has not registered the node yet")),
        // Avoid repeating the error: the `api` stage reports the details.
        Probe::Unreadable(_) if starting => {
            Err(Verdict::wait("the local API server is not responding yet"))
        }
        Probe::Unreadable(why) => Err(Verdict::wait(format!("cannot read this machine's Node object: {why}"))),
    }
}

#[cfg(test)]
mod tests;
