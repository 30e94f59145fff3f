//! Drops the blockers that only follow from another blocker, or whose advice another blocker makes wrong.

use super::Review;
use crate::plan::{Blocker, BlockerKind};

/// Drops the blockers for unknown facts, if an earlier blocker explains why the facts are unknown.
pub(super) fn drop_consequences(blockers: Vec<Blocker>) -> Vec<Blocker> {
    let mut kept: Vec<Blocker> = Vec::new();
    let mut concerns_cluster = false;
    for blocker in blockers {
        let is_consequence = match blocker.kind {
            BlockerKind::Unreachable => blocker.machine.is_none() && !kept.is_empty(),
            BlockerKind::NamesUnknown => concerns_cluster,
            _ => false,
        };
        if !is_consequence {
            concerns_cluster |= blocker.machine.is_none();
            kept.push(blocker);
        }
    }
    kept
}

/// Withdraws the advice to pass `--replace` or `--bootstrap`, if that would erase an installation.
pub(super) fn prefer_installations(review: &Review<'_>, blockers: &mut Vec<Blocker>) {
    let installed: Vec<_> = blockers
        .iter()
        .filter(|blocker| blocker.kind == BlockerKind::AlreadyInstalled)
        .filter_map(|blocker| review.inputs.survey.machine(blocker.machine.as_ref()?))
        .collect();
    blockers.retain(|other| match other.kind {
        BlockerKind::ClusterLost | BlockerKind::NeedsBootstrap => !installed
            .iter()
            .any(|machine| review.may_have_cluster(machine)),
        BlockerKind::NameTaken | BlockerKind::NamesUnknown => !installed
            .iter()
            .any(|machine| other.machine.as_ref() == Some(&machine.name)),
        _ => true,
    });
}

/// Puts a takeover's blockers first, and withdraws the advice that is wrong for an old machine.
pub(super) fn prefer_takeover(takeover: Vec<Blocker>, blockers: &mut Vec<Blocker>) {
    blockers.retain(|other| {
        !takeover.iter().any(|own| match own.kind {
            BlockerKind::TakeoverNotRetired => own.machine == other.machine,
            _ => other.kind == BlockerKind::NamesUnknown,
        })
    });
    blockers.splice(..0, takeover);
}
