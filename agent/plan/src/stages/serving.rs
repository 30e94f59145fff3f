//! The `serving` stage, in which a control plane does what kubelets may not do themselves: approve
//! their serving certificates and set a worker's role label.

use std::time::Duration;

use machine_config::WORKER_ROLE;

use super::look::Look;
use crate::action::Action;
use crate::observed::{PeerSeen, Probe};
use crate::render::{NO_ROLE, NodeChange};
use crate::serving::KnownCluster;
use crate::verdict::Verdict;

/// The maximum number of approvals, and of role labels, in one reconcile pass. The next pass
/// follows immediately.
const AT_ONCE: usize = 16;

/// The maximum number of distinct rejection reasons reported for one requester, until it has no
/// pending requests left.
const MOST_TOLD: usize = 8;

/// How long a rejection that may be temporary goes unreported. A kubelet can send its request
/// before its Node, or the Node's new address, is visible.
const UNKNOWN_NODE_GRACE: Duration = Duration::from_secs(60);

/// Approves valid kubelet serving CSRs; any control plane may do so. Invalid CSRs stay pending for
/// an operator to decide, and never block this stage.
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

/// Sets or removes the worker role label that each worker requests. Only this label is granted,
/// because other labels could attract pods to the machine.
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
    // This machine's own Node is unreadable, and it may be the requester.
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
