//! The `serving` stage, in which a control plane does what kubelets may not do themselves: approve
//! their serving certificates and set a worker's role label.

use std::time::Duration;

use machine_config::WORKER_ROLE_LABEL;

use super::context::StageContext;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::observed::ObservedPeerNode;
use crate::reconcile::serving::CsrValidationContext;
use crate::reconcile::verdict::Verdict;
use crate::render::{NodePatch, REMOVE_WORKER_ROLE_SENTINEL};

/// The maximum number of approvals, and of role labels, in one reconcile pass. The next pass
/// follows immediately.
const MAX_ACTIONS_PER_PASS: usize = 16;

/// The maximum number of distinct rejection reasons reported for one requester, until it has no
/// pending requests left.
const MAX_REPORTS_PER_REQUESTER: usize = 8;

/// How long a rejection that may be temporary goes unreported. A kubelet can send its request
/// before its Node, or the Node's new address, is visible.
const UNKNOWN_NODE_GRACE: Duration = Duration::from_secs(60);

/// Approves valid kubelet serving CSRs and sets the role labels and taints that workers request; any control
/// plane may do so. Invalid CSRs stay pending for an operator to decide, and never block this
/// stage.
pub(super) fn plan_csr_approvals_and_role_labels(ctx: &StageContext<'_>) -> Verdict {
    let observed = ctx.observed;
    let Probe::Seen(peers) = &observed.kube.peers else {
        return Verdict::Settled;
    };
    if !ctx.desired.role.is_control_plane() {
        return Verdict::Settled;
    }
    let mut actions = csr_actions(ctx, peers);
    actions.extend(role_label_actions(peers));
    let taints = peers.iter().filter_map(|peer| {
        let is_wanted = peer.requests_extension_taint?;
        Some(super::node::missing_extension_taint_action(
            &peer.name, is_wanted,
        ))
    });
    actions.extend(taints.take(MAX_ACTIONS_PER_PASS));
    Verdict::from_actions(actions)
}

/// Sets or removes the worker role label that each worker requests. Only this label is granted,
/// because other labels could attract pods to the machine.
fn role_label_actions(peers: &[ObservedPeerNode]) -> impl Iterator<Item = Action> {
    let requested = |peer: &ObservedPeerNode| {
        let requested = peer.asks_role.clone().filter(|_| !peer.control_plane)?;
        let value = Some(requested).filter(|value| value != REMOVE_WORKER_ROLE_SENTINEL);
        Some(Action::MarkNode {
            name: peer.name.clone(),
            change: NodePatch {
                labels: [(WORKER_ROLE_LABEL.to_owned(), value)].into(),
                ..NodePatch::default()
            },
        })
    };
    peers
        .iter()
        .filter_map(requested)
        .take(MAX_ACTIONS_PER_PASS)
}

fn csr_actions(ctx: &StageContext<'_>, peers: &[ObservedPeerNode]) -> Vec<Action> {
    let observed = ctx.observed;
    let Probe::Seen(requests) = &observed.kube.serving else {
        return Vec::new();
    };
    if requests.is_empty() {
        return Vec::new();
    }
    // This machine's own Node is unreadable, and it may be the requester.
    if matches!(observed.kube.node, Probe::Unreadable(_)) {
        return Vec::new();
    }
    let cluster = CsrValidationContext::new(ctx.desired, observed.kube.node.seen(), peers);
    let mut reported = observed.kube.serving_reported.clone();
    let (mut approvals, mut reports) = (Vec::new(), Vec::new());
    for request in requests.iter() {
        let name = request.name.clone();
        match request.validate_serving_csr(&cluster) {
            Ok(node) => approvals.push(Action::ApproveServing {
                name,
                uid: request.uid.clone(),
                node: node.to_owned(),
            }),
            Err(rejection)
                if rejection.permanent || ctx.elapsed_since(request.made) >= UNKNOWN_NODE_GRACE =>
            {
                let (requester, why) = (request.display_requester(), rejection.why);
                let reported = reported.entry(requester.clone()).or_default();
                if reported.len() < MAX_REPORTS_PER_REQUESTER && reported.insert(why.clone()) {
                    reports.push(Action::TellServing {
                        name,
                        whom: requester,
                        why,
                    });
                }
            }
            Err(_) => {}
        }
    }
    approvals.truncate(MAX_ACTIONS_PER_PASS);
    approvals.extend(reports);
    approvals
}
