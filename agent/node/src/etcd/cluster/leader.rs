//! Transfers etcd leadership away from this machine's member.

use std::net::IpAddr;

use machine_plan::etcd::membership::EtcdMember;
use machine_plan::health::probe::Probe;

use super::EtcdClient;
use super::change::MemberChangeLock;
use super::connection::with_timeout;
use crate::etcd::EtcdError;

impl EtcdClient {
    /// If the local member is the leader, transfers leadership to the voter with the highest
    /// applied index and returns that voter's name. Returns `None` if the local member is not the
    /// leader or no other voter responds. With `force`, a membership change in progress does not
    /// prevent the transfer.
    pub async fn transfer_leadership(
        &self,
        own: IpAddr,
        own_url: &str,
        force: bool,
    ) -> Result<Option<String>, EtcdError> {
        // A member that does not respond soon loses leadership anyway.
        let Probe::Seen(members) = self.members(&[own].into()).await else {
            return Ok(None);
        };
        let is_local = |m: &&EtcdMember| m.peer_urls.iter().any(|url| url == own_url);
        if !members.iter().any(|m| is_local(&m) && m.leader) {
            return Ok(None);
        }
        let others = members.iter().filter(|m| !is_local(m) && !m.learner);
        let applied = |m: &&EtcdMember| m.applied.seen().copied();
        let Some(next) = others.filter(|m| m.is_responding()).max_by_key(applied) else {
            return Ok(None);
        };
        // Only the leader accepts this request.
        let mut client = self.connect(own).await?;
        // etcd would silently drop a membership change that arrives during the transfer.
        let change = match MemberChangeLock::acquire(&mut client, "the leader").await {
            Ok(change) => Some(change),
            Err(_) if force => None,
            Err(why) => return Err(why),
        };
        let moved = with_timeout(client.move_leader(next.id.0)).await;
        if let Some(change) = change {
            change.release(&mut client).await;
        }
        moved.map_err(|e| EtcdError::at_member(own, e))?;
        Ok(Some(next.display_name().to_owned()))
    }
}
