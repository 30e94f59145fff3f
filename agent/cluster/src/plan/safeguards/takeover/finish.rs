//! Checks the last step of a takeover, which removes `cluster.takeover` and replaces the add-ons.

use machine_plan::reconcile::config_change::takeover::{KeptWorker, check_kept_workers};
use machine_plan::render::KEEP_WORKER_LABEL;

use super::{Blocker, BlockerKind, Findings, Survey, TakeoverSurvey, blocker, health};

pub(super) fn check(survey: &Survey, found: &mut Findings) {
    if let Some(blocker) = old_machines_blocker(survey) {
        found.blockers.push(blocker);
        return;
    }
    let finish = &survey.takeover_finish;
    if let Some(conflict) = &finish.kept_worker_conflict {
        let kind = BlockerKind::TakeoverUnfinished;
        found
            .blockers
            .push(blocker(kind, &conflict.message, &conflict.hint));
    }
    found.blockers.extend(core_dns_blocker(survey));
    found
        .blockers
        .extend(finish.dns_conflicts.iter().map(|why| {
        blocker(
            BlockerKind::TakeoverDns,
            format!("cannot replace CoreDNS to finish the takeover: {why}"),
            "to keep your CoreDNS, set cluster.dns.enabled to false; otherwise change that Service",
        )
    }));
    found.warnings.extend(finish.dns_warnings.iter().cloned());
    let kept = survey.nodes.iter().flatten().filter(|node| node.is_kept);
    let kept: Vec<_> = kept.map(|node| node.name.as_str()).collect();
    if !kept.is_empty() {
        found.warnings.push(format!(
            "these workers stay without machined: {}; upgrade their kubelets yourself, and join \
             them again during a CA rotation. The ConfigMap kubelet-config loses your settings, \
             such as maxPods and reservations, so pass them to kubeadm upgrade node with --patches",
            kept.join(", ")
        ));
    }
}

/// Reports during the takeover that the config would block the last step because of a kept worker.
pub(super) fn early_warning(takeover: &TakeoverSurvey) -> Option<String> {
    let kept: Vec<_> = takeover
        .old_nodes()
        .filter(|node| node.summary.is_kept)
        .map(|node| KeptWorker {
            name: node.summary.name.clone(),
            runs_windows: node.runs_windows,
        })
        .collect();
    let conflict = check_kept_workers(&takeover.settings.config, &kept).err()?;
    Some(format!("{}; {}", conflict.message, conflict.hint))
}

/// Refuses the step while an old etcd member exists, or an old Node other than a kept worker.
fn old_machines_blocker(survey: &Survey) -> Option<Blocker> {
    let labels_error = &survey.takeover_finish.labels_error;
    let (nodes, members) = match (&survey.nodes, &survey.members, labels_error) {
        (Ok(nodes), Ok(members), None) => (nodes, members),
        (Err(why), _, _) | (_, Err(why), _) | (_, _, Some(why)) => {
            return Some(blocker(
                BlockerKind::TakeoverUnreachable,
                format!(
                    "cannot finish the takeover, because the Nodes or etcd members are unknown: {why}"
                ),
                "check the control planes with machinectl health; if a config needs a repair first, send it with machinectl apply-config",
            ));
        }
    };
    let nodes = nodes
        .iter()
        .filter(|node| !node.runs_machined && !node.is_kept);
    let members = members
        .iter()
        .filter(|member| !survey.runs_machined(&member.name));
    let old: Vec<_> = nodes
        .map(|node| format!("Node {}", node.name))
        .chain(members.map(health::describe_member))
        .collect();
    if old.is_empty() {
        return None;
    }
    Some(blocker(
        BlockerKind::TakeoverUnfinished,
        format!(
            "cannot finish the takeover while old machines are in the cluster: {}",
            old.join(", ")
        ),
        format!(
            "restore cluster.takeover, and remove each old machine with machinectl takeover \
             retire NAME; to keep a worker, run kubectl label node NAME {KEEP_WORKER_LABEL}=true"
        ),
    ))
}

fn core_dns_blocker(survey: &Survey) -> Option<Blocker> {
    match &survey.core_dns_losses {
        Ok(losses) if losses.is_empty() => None,
        Ok(losses) => Some(blocker(
            BlockerKind::TakeoverDns,
            format!(
                "finishing the takeover replaces CoreDNS, which would lose {}",
                losses.join(", ")
            ),
            "to keep your CoreDNS, set cluster.dns.enabled to false; otherwise remove these \
             additions from the Corefile and from the Deployment kube-system/coredns",
        )),
        Err(why) => Some(blocker(
            BlockerKind::TakeoverUnreachable,
            format!(
                "cannot finish the takeover, because the old CoreDNS cannot be examined: {why}"
            ),
            "check that this workstation can reach the Kubernetes API",
        )),
    }
}
