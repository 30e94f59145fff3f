//! A client for the etcd cluster, which connects to the members' client addresses over mutual TLS.
//!
//! A learner serves almost no requests, so all reads and changes go to a voting member.

mod backup;
mod care;
mod change;
mod leader;
mod link;
mod maintenance_lock;
mod peers;
mod report;
pub mod scratch;
mod secrets;
mod snapshot;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use etcd_client::{Client, GetOptions, MemberAddOptions, MemberListResponse};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use machine_plan::backup::RecordSeen;
use machine_plan::etcd_health::MemberSeen;
use machine_plan::maintenance_lock::LockSeen;
use machine_plan::membership::{Member, MemberId, Membership};
use machine_plan::observed::Probe;
use machine_plan::order::EtcdOrder;
use tonic::Code;

use crate::NodeError;
use crate::host::journal::clipped;
use crate::kube::host_and_port;
use crate::ledger::Ledger;
use backup::recorded;
use change::MemberChange;
use link::{Failed, at_member, has_vote, limited, said};
use maintenance_lock::held;
pub use peers::EtcdPeers;
pub use report::MembersReport;
pub use secrets::{secrets_below, unread_of};

/// Part of etcd's error when the cluster already has a learner.
const FULL: &str = "too many learner members";

/// Part of etcd's error when a voter has been connected for less than 5 s (`HealthInterval`), as is
/// always the case for one that has just joined.
const UNHEALTHY: &str = "unhealthy cluster";

/// Part of etcd's error when a new member's ID belongs to a removed member. etcd derives the ID
/// from the peer URL and the current second, so this happens if a member is removed and added
/// within one second.
const REMOVED: &str = "member not found";
const ID_LASTS: Duration = Duration::from_secs(1);

/// Part of etcd's error when a read was waiting for a leader and one has now been elected.
const VOTED: &str = "leader changed";

/// The prefix of the etcd keys through which machines coordinate.
const OURS: &str = "/machined/v1/";

/// The directory of etcd's CA and client certificates.
pub const PKI: &str = "/etc/kubernetes/pki/etcd";

/// A client for the etcd cluster that authenticates with one of this machine's certificates.
#[derive(Debug, Clone)]
pub struct EtcdClient {
    pki: PathBuf,
    /// The path of the client certificate and key, relative to `pki` and without the extension.
    name: &'static str,
}

/// A connection to a responding voting member, with the member list, maintenance lock and backup
/// record that it returned.
struct Voter {
    ip: IpAddr,
    /// The ID that the member reported. It may be listed under an address other than `ip`.
    id: MemberId,
    client: Box<Client>,
    members: Vec<Member>,
    maintenance_lock: Probe<LockSeen>,
    backup: Probe<RecordSeen>,
}

impl Voter {
    fn of(
        ip: IpAddr,
        list: &MemberListResponse,
        maintenance_lock: Probe<LockSeen>,
        backup: Probe<RecordSeen>,
        client: Box<Client>,
    ) -> Self {
        let id = list.header().map_or(0, |header| header.member_id());
        Self {
            ip,
            id: MemberId(id),
            members: listed(list.members()),
            maintenance_lock,
            backup,
            client,
        }
    }
}

impl EtcdClient {
    /// Creates a client that uses the CA and the health check client certificate in `pki`.
    pub fn new(pki: impl Into<PathBuf>) -> Self {
        Self {
            pki: pki.into(),
            name: "healthcheck-client",
        }
    }

    /// Creates a client that uses the API server's certificate, for a control plane without a local
    /// etcd member.
    pub fn of_api_server() -> Self {
        Self {
            pki: PathBuf::from(PKI),
            name: "../apiserver-etcd-client",
        }
    }

    /// Lists all members, as reported by the first voter that responds. Returns `Absent` if
    /// `addresses` is empty.
    pub async fn members(&self, at: &BTreeSet<IpAddr>) -> Probe<Vec<Member>> {
        self.ask(at).await.members
    }

    /// Queries the members with their status, the alarms, the maintenance lock and the backup
    /// record.
    pub async fn ask(&self, at: &BTreeSet<IpAddr>) -> MembersReport {
        if at.is_empty() {
            return MembersReport::NOBODY;
        }
        match self.voter(at).await {
            Ok(voter) => {
                let (maintenance_lock, mut client) =
                    (voter.maintenance_lock.clone(), voter.client.clone());
                let backup = voter.backup.clone();
                let seen = self.seen(voter).await;
                // Listing alarms is a write, so do it only if a member's status, which is cheap,
                // mentions an alarm.
                let alarms = if seen.iter().any(care::tells_of_alarms) {
                    care::raised(&mut client).await
                } else {
                    Vec::new()
                };
                let (alarms, alarms_left) = care::sorted(&seen, alarms);
                let told = |seen: &MemberSeen| Some((seen.member.id, seen.told.seen()?.clone()));
                MembersReport {
                    alarms,
                    alarms_left,
                    told: seen.iter().filter_map(told).collect(),
                    members: Probe::Seen(seen.into_iter().map(|seen| seen.member).collect()),
                    maintenance_lock,
                    backup,
                    astray: false,
                }
            }
            Err(why) => MembersReport::silence(&why),
        }
    }

    /// Adds this machine as a learner, unless a member already has its peer URL, and stores the
    /// membership in the ledger.
    pub async fn join(
        &self,
        at: &BTreeSet<IpAddr>,
        name: &str,
        peer_url: &str,
        ledger: &Ledger,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("add", format!("etcd member {name}"), why);
        // If the membership cannot be stored, the learner would be removed and added again forever.
        if let Some(failure) = ledger.unwritable() {
            let why = failure.message;
            return Err(fail(format!("its membership could not be stored in the ledger: {why}")));
        }
        let Voter {
            mut client,
            mut members,
            ..
        } = self.voter(at).await.map_err(fail)?;
        let here = |member: &&Member| member.peer_urls.iter().any(|url| url == peer_url);
        if !members.iter().any(|member| here(&member)) {
            let change = MemberChange::begin(&mut client, peer_url)
                .await
                .map_err(fail)?;
            let mut add = async || {
                let options = MemberAddOptions::new().with_is_learner();
                let urls = vec![peer_url.to_owned()];
                let added = limited(client.member_add(urls, Some(options))).await;
                added.map_err(said)
            };
            let mut added = add().await;
            if added.as_ref().is_err_and(|why| why.contains(REMOVED)) {
                tokio::time::sleep(ID_LASTS).await;
                added = add().await;
            }
            change.end(&mut client).await;
            match added {
                Ok(added) => members = listed(added.member_list()),
                // Another machine added a learner first. The next reconcile pass reports which one
                // this machine waits for.
                Err(why) if why.contains(FULL) => return Ok(()),
                Err(why) if why.contains(UNHEALTHY) => {
                    let when = "etcd accepts a new member only after all voters have been connected for 5 s";
                    return Err(fail(format!("{when}: {why}")));
                }
                Err(why) => return Err(fail(why)),
            }
        }
        let own = members.iter().find(here);
        let own = own.ok_or_else(|| fail("the new member is missing from etcd's member list".to_owned()))?;
        let boot = crate::boot::boot_id();
        let membership = Membership::of(&members, own.id, name, false).added_in(&boot);
        Ok(ledger.keep_membership(&membership)?)
    }

    /// Promotes a learner to a voting member. Succeeds if the member already votes.
    pub async fn promote(
        &self,
        at: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("promote", format!("etcd member {name} ({id})"), why);
        let Voter {
            mut client,
            members,
            ..
        } = self.voter(at).await.map_err(fail)?;
        if members.iter().any(|m| m.id == id && !m.learner) {
            return Ok(());
        }
        let change = MemberChange::begin(&mut client, &id.to_string()).await;
        let change = change.map_err(fail)?;
        let promoted = limited(client.member_promote(id.0)).await.map_err(said);
        change.end(&mut client).await;
        match promoted {
            // Another machine promoted the learner first.
            Err(why) if has_vote(&why) => Ok(()),
            promoted => promoted.map(drop).map_err(fail),
        }
    }

    /// Changes a member's peer URL in the cluster, unless it is already correct. Refuses to update
    /// a learner, because etcd up to 3.6.11 would then treat it as a voter.
    pub async fn update(
        &self,
        at: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
        peer_url: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("update the peer URL of", format!("etcd member {name} ({id})"), why);
        let Voter {
            mut client,
            members,
            ..
        } = self.voter(at).await.map_err(fail)?;
        match members.iter().find(|m| m.id == id) {
            None => Err(fail("the member is not in the cluster".to_owned())),
            Some(own) if own.peer_urls == [peer_url] => Ok(()),
            Some(own) if own.learner => Err(fail("the member is still a learner".to_owned())),
            Some(_) => {
                let told = limited(client.member_update(id.0, [peer_url.to_owned()])).await;
                told.map(drop).map_err(|e| fail(said(e)))
            }
        }
    }

    /// Removes a member from the cluster. Succeeds if the member is already gone.
    pub async fn remove(
        &self,
        at: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("remove", format!("etcd member {name} ({id})"), why);
        let Voter {
            mut client,
            members,
            ..
        } = self.voter(at).await.map_err(fail)?;
        if !members.iter().any(|m| m.id == id) {
            return Ok(());
        }
        match limited(client.member_remove(id.0)).await {
            Err(etcd_client::Error::GRpcStatus(status)) if status.code() == Code::NotFound => {
                Ok(())
            }
            removed => removed.map(drop).map_err(|e| fail(said(e))),
        }
    }

    /// Fails if another etcd member responds, unless the recovery was forced.
    ///
    /// The recovery request was only accepted while no other member responded, but a power cut can
    /// delay its steps by days. By then the old cluster may be running again, or may need only one
    /// more member, and recovering would create a second cluster.
    pub async fn may_recover(
        &self,
        others: &BTreeSet<IpAddr>,
        order: &str,
        ledger: &Ledger,
    ) -> Result<(), NodeError> {
        let forced = |seen: &EtcdOrder| seen.id == order && seen.force;
        if ledger.etcd_order()?.as_ref().is_some_and(forced) {
            return Ok(());
        }
        match self.begun(others).await {
            None => Ok(()),
            Some(member) => Err(failed(
                "run etcd recovery",
                order.to_owned(),
                format!(
                    "{member} is responding again, so recovery would create a second cluster; \
                     next: machinectl etcd join to cancel the recovery, or machinectl etcd \
                     recover --force to continue"
                ),
            )),
        }
    }

    // Connects to the first member that completes a linearizable read and then lists the members.
    // The read proves quorum: a member list alone may be stale if it comes from a learner or a
    // partitioned member.
    async fn voter(&self, at: &BTreeSet<IpAddr>) -> Result<Voter, Failed> {
        let asked = at.iter().map(|ip| async move {
            let mut client = self.connect(*ip).await?;
            let answer = async {
                let ours = GetOptions::new().with_prefix();
                let mut read = limited(client.get(OURS, Some(ours.clone()))).await;
                // A leader was just elected, so a retry can succeed.
                if matches!(&read, Err(why) if why.to_string().contains(VOTED)) {
                    read = limited(client.get(OURS, Some(ours))).await;
                }
                let ours = read?;
                Ok::<_, etcd_client::Error>((ours, limited(client.member_list()).await?))
            };
            let (ours, list) = answer.await.map_err(|e| at_member(*ip, e))?;
            let (lock, backup) = (held(ours.kvs()), recorded(ours.kvs()));
            Ok::<_, Failed>(Voter::of(*ip, &list, lock, backup, client))
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        if asked.is_empty() {
            return Err("no other etcd member is known".to_owned());
        }
        let mut whys = Vec::new();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(found) => return Ok(found),
                Err(why) => whys.push(why),
            }
        }
        Err(clipped(&whys.join("; "), 300))
    }
}

impl Default for EtcdClient {
    fn default() -> Self {
        Self::new(Path::new(PKI))
    }
}

/// Returns the addresses of the other members in the stored membership.
pub fn remembered(membership: &Membership, own_url: &str) -> BTreeSet<IpAddr> {
    let others = membership.initial_cluster.iter();
    let others = others.filter(|(_, url)| url != own_url);
    others.filter_map(|(_, url)| host(url)).collect()
}

/// Returns the IP address in a member's peer URL.
pub fn address(member: &Member) -> Option<IpAddr> {
    member.peer_urls.iter().find_map(|url| host(url))
}

fn host(url: &str) -> Option<IpAddr> {
    host_and_port(url)?.0.parse().ok()
}

fn listed(members: &[etcd_client::Member]) -> Vec<Member> {
    let member = |m: &etcd_client::Member| Member {
        id: MemberId(m.id()),
        name: m.name().to_owned(),
        peer_urls: m.peer_urls().to_vec(),
        learner: m.is_learner(),
        leader: false,
        applied: Probe::Absent,
    };
    members.iter().map(member).collect()
}

fn failed(operation: &'static str, object: String, why: String) -> NodeError {
    NodeError::Etcd {
        operation,
        object,
        why,
    }
}

#[cfg(test)]
mod real;

#[cfg(test)]
mod tests;
