//! Helpers for any entry of etcd's member list, local or remote.

use super::context::StageContext;
use super::takeover;
use crate::etcd::membership::{EtcdMember, MemberId, is_learner_caught_up};
use crate::reconcile::action::Action;
use crate::reconcile::verdict::Verdict;

/// Promotes an etcd learner to a voter. Returns `None` if the learner has not caught up yet.
pub(super) fn promote_if_caught_up(
    ctx: &StageContext<'_>,
    members: &[EtcdMember],
    learner: &EtcdMember,
) -> Option<Verdict> {
    if let Some(blocked) = takeover::check_etcd_versions(ctx, members) {
        return Some(blocked);
    }
    is_learner_caught_up(members, learner.id).then(|| {
        Verdict::from_actions(vec![Action::PromoteMember {
            id: learner.id,
            name: learner.display_name().to_owned(),
        }])
    })
}

/// Returns the etcd member with this ID.
pub(super) fn find_member_by_id(members: &[EtcdMember], id: MemberId) -> Option<&EtcdMember> {
    members.iter().find(|member| member.id == id)
}
