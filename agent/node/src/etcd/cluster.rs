//! etcd's cluster, asked over mutual TLS at its members' client addresses.
//!
//! A learner answers next to nothing, so what is known of the cluster comes
//! from a member with a vote, and what is asked of the cluster goes to one.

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

/// etcd's words where there is a learner already.
const FULL: &str = "too many learner members";

/// Its words where a voter has not been connected for 5 s (`HealthInterval`), as its newest never is.
const UNHEALTHY: &str = "unhealthy cluster";

/// Its words where the number that it makes of the peer's URL and the second was somebody's who was
/// taken out in that second.
const REMOVED: &str = "member not found";
const ID_LASTS: Duration = Duration::from_secs(1);

/// Its words where a read had to wait for a leader, and there is one now.
const VOTED: &str = "leader changed";

/// What the keys begin with that machines keep for each other.
const OURS: &str = "/machined/v1/";

/// Where the certificates are that members want to see.
pub const PKI: &str = "/etc/kubernetes/pki/etcd";

/// The cluster, as this machine may ask it.
#[derive(Debug, Clone)]
pub struct EtcdClient {
    pki: PathBuf,
    /// Its certificate and key there, without their endings.
    name: &'static str,
}

/// A member with a vote that answers, and who is a member and whose turn it is by its word.
struct Voter {
    ip: IpAddr,
    /// Which of them it is: its address may be another than the listed one.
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
    /// With the authority and client certificate in this folder.
    pub fn new(pki: impl Into<PathBuf>) -> Self {
        Self {
            pki: pki.into(),
            name: "healthcheck-client",
        }
    }

    /// As the API server, on a control plane that has no member of its own.
    pub fn of_api_server() -> Self {
        Self {
            pki: PathBuf::from(PKI),
            name: "../apiserver-etcd-client",
        }
    }

    /// All members, from the first of these addresses whose member has a vote.
    /// `Absent`: there is nobody to ask.
    pub async fn members(&self, at: &BTreeSet<IpAddr>) -> Probe<Vec<Member>> {
        self.ask(at).await.members
    }

    /// The same, and whose turn it is.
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
                // Each tells of all alarms at no cost; to ask for them is a write.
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

    /// Adds a learner, unless its address is one of a member already, and
    /// keeps the membership.
    pub async fn join(
        &self,
        at: &BTreeSet<IpAddr>,
        name: &str,
        peer_url: &str,
        ledger: &Ledger,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("add", format!("etcd member {name}"), why);
        // One that nobody could remember to be would be taken out again, and added, without end.
        if let Some(failure) = ledger.unwritable() {
            let why = failure.message;
            return Err(fail(format!("who it is could not be remembered: {why}")));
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
                // Somebody else was quicker: the next look says behind whom this machine waits.
                Err(why) if why.contains(FULL) => return Ok(()),
                Err(why) if why.contains(UNHEALTHY) => {
                    let when = "etcd takes one once all that vote have been connected for 5 s";
                    return Err(fail(format!("{when}: it says {why}")));
                }
                Err(why) => return Err(fail(why)),
            }
        }
        let own = members.iter().find(here);
        let own = own.ok_or_else(|| fail("the cluster does not list it".to_owned()))?;
        let boot = crate::boot::boot_id();
        let membership = Membership::of(&members, own.id, name, false).added_in(&boot);
        Ok(ledger.keep_membership(&membership)?)
    }

    /// Gives a learner its vote. One that has it is promoted.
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
            // Somebody else was quicker.
            Err(why) if has_vote(&why) => Ok(()),
            promoted => promoted.map(drop).map_err(fail),
        }
    }

    /// Tells the others where a member is from now on. One that is listed there needs nothing; one
    /// without a vote is never told of: etcd up to 3.6.11 would take it for a voter.
    pub async fn update(
        &self,
        at: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
        peer_url: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| failed("list anew", format!("etcd member {name} ({id})"), why);
        let Voter {
            mut client,
            members,
            ..
        } = self.voter(at).await.map_err(fail)?;
        match members.iter().find(|m| m.id == id) {
            None => Err(fail("the cluster does not have it".to_owned())),
            Some(own) if own.peer_urls == [peer_url] => Ok(()),
            Some(own) if own.learner => Err(fail("it has no vote yet".to_owned())),
            Some(_) => {
                let told = limited(client.member_update(id.0, [peer_url.to_owned()])).await;
                told.map(drop).map_err(|e| fail(said(e)))
            }
        }
    }

    /// Takes a member out. One that is not there is out.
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

    /// Whether a step of an order to recover may be taken. Between the order and its steps there may be a power cut,
    /// and days: a cluster that lives again, or may as soon as another member is back, is not to get a second beside
    /// it. The order itself was refused while any other member answered.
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
                "recover etcd by order",
                order.to_owned(),
                format!(
                    "{member} answers again, and this machine would make a second cluster; next: machinectl \
                     etcd join calls the order off, etcd recover --force goes on"
                ),
            )),
        }
    }

    // The first to list the members after it has read something by the quorum's word, whose turn it
    // is: a list alone may be old, and a learner or one that is cut off knows no better.
    async fn voter(&self, at: &BTreeSet<IpAddr>) -> Result<Voter, Failed> {
        let asked = at.iter().map(|ip| async move {
            let mut client = self.connect(*ip).await?;
            let answer = async {
                let ours = GetOptions::new().with_prefix();
                let mut read = limited(client.get(OURS, Some(ours.clone()))).await;
                // Who has just voted can answer now.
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
            return Err("no other member is known".to_owned());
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

/// The addresses of those a machine remembers as members, its own left out.
pub fn remembered(membership: &Membership, own_url: &str) -> BTreeSet<IpAddr> {
    let others = membership.initial_cluster.iter();
    let others = others.filter(|(_, url)| url != own_url);
    others.filter_map(|(_, url)| host(url)).collect()
}

/// Where a member is asked.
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
