//! Helpers for any entry of etcd's member list, local or remote.

use crate::action::Action;
use crate::membership::{Member, MemberId, in_sync};
use crate::verdict::Verdict;

/// Promotes an etcd learner to a voter. Returns `None` if the learner has not caught up yet.
pub(super) fn promotion(members: &[Member], learner: &Member) -> Option<Verdict> {
    in_sync(members, learner.id).then(|| {
        Verdict::act(vec![Action::PromoteMember {
            id: learner.id,
            name: learner.shown().to_owned(),
        }])
    })
}

/// Returns the etcd member with this ID.
pub(super) fn find(members: &[Member], id: MemberId) -> Option<&Member> {
    members.iter().find(|member| member.id == id)
}
