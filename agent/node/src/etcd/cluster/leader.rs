//! Who leads.

use std::net::IpAddr;

use machine_plan::membership::Member;
use machine_plan::observed::Probe;

use super::EtcdClient;
use super::change::MemberChange;
use super::link::{at_member, limited};

impl EtcdClient {
    /// Has the member here, if it leads, hand over to the voter that has come furthest. Returns the
    /// new leader's name; none where there was nothing to hand over, or nobody to. Where it `goes` anyway, a
    /// change of members that is under way does not keep it.
    pub async fn forfeit(
        &self,
        own: IpAddr,
        own_url: &str,
        goes: bool,
    ) -> Result<Option<String>, String> {
        // Who does not answer does not lead for long.
        let Probe::Seen(members) = self.members(&[own].into()).await else {
            return Ok(None);
        };
        let here = |m: &&Member| m.peer_urls.iter().any(|url| url == own_url);
        if !members.iter().any(|m| here(&m) && m.leader) {
            return Ok(None);
        }
        let others = members.iter().filter(|m| !here(m) && !m.learner);
        let applied = |m: &&Member| m.applied.seen().copied();
        let Some(next) = others.filter(|m| m.answers()).max_by_key(applied) else {
            return Ok(None);
        };
        // Only the leader itself takes this call.
        let mut client = self.connect(own).await?;
        // A change of members in these milliseconds would be dropped without a word.
        let change = match MemberChange::begin(&mut client, "the leader").await {
            Ok(change) => Some(change),
            Err(_) if goes => None,
            Err(why) => return Err(why),
        };
        let moved = limited(client.move_leader(next.id.0)).await;
        if let Some(change) = change {
            change.end(&mut client).await;
        }
        moved.map_err(|e| at_member(own, e))?;
        Ok(Some(next.shown().to_owned()))
    }
}
