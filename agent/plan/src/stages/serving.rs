//! What kubelets of the cluster may not do for themselves: approve what they serve with, and name a worker's role.

use std::time::Duration;

use machine_config::WORKER_ROLE;

use super::look::Look;
use crate::action::Action;
use crate::observed::{PeerSeen, Probe};
use crate::render::{NO_ROLE, NodeChange};
use crate::serving::KnownCluster;
use crate::verdict::Verdict;

/// As many are approved in one look. The next one is at once.
const AT_ONCE: usize = 16;

/// So many things are said of what one node asks for, until none of it is left.
const MOST_TOLD: usize = 8;

/// A kubelet asks before its node is known, or known by a new address: that is no news for so many
/// seconds.
const UNKNOWN_NODE_GRACE: Duration = Duration::from_secs(60);

/// What is right is approved, by whichever control plane sees it first. What is not stays as it is, for
/// people to decide on: it is no fault of this machine, and nothing of it waits for that.
pub(super) fn plan(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    let Probe::Seen(peers) = &observed.kube.peers else {
        return Verdict::Settled;
    };
    if !look.desired.role.is_control_plane() {
        return Verdict::Settled;
    }
    let mut actions = certificates(look, peers);
    actions.extend(roles(peers));
    Verdict::act(actions)
}

/// Labels that workers ask for. What could draw pods to a machine is not among them: that it is a worker is so.
fn roles(peers: &[PeerSeen]) -> impl Iterator<Item = Action> {
    let asked = |peer: &PeerSeen| {
        let asked = peer.asks_role.clone().filter(|_| !peer.control_plane)?;
        let value = Some(asked).filter(|value| value != NO_ROLE);
        Some(Action::MarkNode {
            name: peer.name.clone(),
            change: NodeChange {
                labels: [(WORKER_ROLE.to_owned(), value)].into(),
                ..NodeChange::default()
            },
        })
    };
    peers.iter().filter_map(asked).take(AT_ONCE)
}

fn certificates(look: &Look<'_>, peers: &[PeerSeen]) -> Vec<Action> {
    let observed = look.observed;
    let Probe::Seen(requests) = &observed.kube.serving else {
        return Vec::new();
    };
    // Of a node that cannot be read nothing is known: it may be the one that asks.
    if matches!(observed.kube.node, Probe::Unreadable(_)) {
        return Vec::new();
    }
    let cluster = KnownCluster::new(look.desired, observed.kube.node.seen(), peers);
    let mut told = observed.kube.serving_reported.clone();
    let (mut right, mut others) = (Vec::new(), Vec::new());
    for request in requests.iter() {
        let name = request.name.clone();
        match request.judged(&cluster) {
            Ok(node) => right.push(Action::ApproveServing {
                name,
                uid: request.uid.clone(),
                node: node.to_owned(),
            }),
            Err(left) if left.for_good || look.since(request.made) >= UNKNOWN_NODE_GRACE => {
                let (whom, why) = (request.whom(), left.why);
                let told = told.entry(whom.clone()).or_default();
                if told.len() < MOST_TOLD && told.insert(why.clone()) {
                    others.push(Action::TellServing { name, whom, why });
                }
            }
            Err(_) => {}
        }
    }
    right.truncate(AT_ONCE);
    right.extend(others);
    right
}
