//! This machine's node, and the pod network that depends on it.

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

/// For how many seconds what is new has to stay up until it is in effect: kubelet hears of a manifest within 20, and
/// what ends at once has been started three times more 70 after that.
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
    // Only what this machine did itself, once it is not on its way down any more: a person's cordon stays.
    if node.cordoned_here && !look.observed.orders.going_down {
        actions.push(Action::UncordonNode { name });
    }
    Verdict::act(actions)
}

/// What the config says, and what an earlier one said and this one does not.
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
    // It may not take its role's label away itself.
    if let Some(role @ None) = annotations.get_mut(ASKS_ROLE) {
        *role = Some(NO_ROLE.to_owned());
    }
    // A worker's kubelet registers it with its taints, and no node may change its own later.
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
        // The file first: kubelet looks at the network once more when it sees its subnet, and
        // calls the node Ready then, or a period later.
        let mut actions = write_network(look.observed, &look.desired.bridge(cidrs));
        let assign = |(name, cidrs)| Action::AssignPodCidrs { name, cidrs };
        actions.extend(given.into_iter().map(assign));
        return Verdict::act(actions);
    }
    Verdict::wait("the controller manager has not given this node a pod subnet yet")
}

/// Writes the built-in network's file if it is out of date, and keeps the plugins that add-ons have appended.
fn write_network(observed: &Observed, own: &RenderedFile) -> Vec<Action> {
    let current = observed.host.pod_network.as_ref();
    match current.and_then(|current| render::with_chained_plugins(own, current)) {
        Some(chained) if chained.up_to_date => Vec::new(),
        Some(chained) => vec![Action::WriteFile { file: chained.file }],
        None => writes(observed, [own]),
    }
}

/// The built-in network's file of an earlier document: containerd would go on using it, by its name before others.
/// Whoever brings a network now may have a file of that name, which is theirs.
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
        // What answers may be of before, and so may the node's word: a kubelet that ends at once with what is new
        // is missed after 40 s only.
        Ok(node) if node.ready => {
            if look.within(STABLE, look.observed.kube.renewed) {
                Verdict::wait("what is new has just been started")
            } else {
                Verdict::Settled
            }
        }
        // The built-in one comes by itself.
        Ok(node) if look.desired.cni(&[]).is_none() && node.lacks_network() => Verdict::blocked(
            "the node is not Ready: it has no pod network yet",
            "install one with kubectl, as its makers say: cluster.networkAddon leaves it to you; kubectl get pods -A \
             tells of one that is installed and does not start",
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
        Probe::Absent => Err(Verdict::wait("kubelet has not registered the node yet")),
        // One reason, said once: the stage of the API server gives the details.
        Probe::Unreadable(_) if starting => {
            Err(Verdict::wait("the local API server does not answer yet"))
        }
        Probe::Unreadable(why) => Err(Verdict::wait(format!("cannot read the node: {why}"))),
    }
}

#[cfg(test)]
mod tests;
