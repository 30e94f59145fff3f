//! A client for the etcd cluster, which connects to the members' client addresses over mutual TLS.
//!
//! A learner serves almost no requests, so all reads and changes go to a voting member.

mod backup;
mod change;
mod connection;
mod disk_latency;
mod leader;
mod maintenance;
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
use machine_plan::etcd::backup::ObservedBackupRecord;
use machine_plan::etcd::health::ObservedMember;
use machine_plan::etcd::maintenance_lock::ObservedLock;
use machine_plan::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use machine_plan::etcd::operation::EtcdOperation;
use machine_plan::health::probe::Probe;
use tonic::Code;

use crate::NodeError;
use crate::etcd::EtcdError;
use crate::kube::host_and_port;
use crate::ledger::Ledger;
use backup::parse_backup_record;
use change::MemberChangeLock;
use connection::{is_already_voter_error, with_timeout};
use maintenance_lock::parse_lock;
pub use peers::MembersToQuery;
pub use report::MembersReport;
pub use secrets::{ScanRange, filter_undecryptable, secrets_key_prefix};

/// Part of etcd's error when the cluster already has a learner.
const ERR_TOO_MANY_LEARNERS: &str = "too many learner members";

/// Part of etcd's error when a voter has been connected for less than 5 s (`HealthInterval`), as is
/// always the case for one that has just joined.
const ERR_UNHEALTHY_CLUSTER: &str = "unhealthy cluster";

/// Part of etcd's error when a new member's ID belongs to a removed member. etcd derives the ID
/// from the peer URL and the current second, so this happens if a member is removed and added
/// within one second.
const ERR_MEMBER_ID_REMOVED: &str = "member not found";
const MEMBER_ID_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Part of etcd's error when a read was waiting for a leader and one has now been elected.
const ERR_LEADER_CHANGED: &str = "leader changed";

/// The prefix of the etcd keys through which machines coordinate.
const MACHINED_KEY_PREFIX: &str = "/machined/v1/";

/// The directory of etcd's CA and client certificates.
pub const ETCD_PKI_DIR: &str = "/etc/kubernetes/pki/etcd";

/// A client for the etcd cluster that authenticates with one of this machine's certificates.
#[derive(Debug, Clone)]
pub struct EtcdClient {
    pki: PathBuf,
    /// The path of the client certificate and key, relative to `pki` and without the extension.
    cert_name: &'static str,
}

/// A connection to a responding voting member, with the member list, maintenance lock and backup
/// record that it returned.
struct Voter {
    ip: IpAddr,
    /// The ID that the member reported. It may be listed under an address other than `ip`.
    id: MemberId,
    client: Box<Client>,
    members: Vec<EtcdMember>,
    maintenance_lock: Probe<ObservedLock>,
    backup: Probe<ObservedBackupRecord>,
}

impl Voter {
    fn new(
        ip: IpAddr,
        list: &MemberListResponse,
        maintenance_lock: Probe<ObservedLock>,
        backup: Probe<ObservedBackupRecord>,
        client: Box<Client>,
    ) -> Self {
        let id = list.header().map_or(0, |header| header.member_id());
        Self {
            ip,
            id: MemberId(id),
            members: convert_members(list.members()),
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
            cert_name: "healthcheck-client",
        }
    }

    /// Creates a client that uses the API server's certificate, for a control plane without a local
    /// etcd member.
    pub fn with_api_server_cert() -> Self {
        Self {
            pki: PathBuf::from(ETCD_PKI_DIR),
            cert_name: "../apiserver-etcd-client",
        }
    }

    /// Lists all members, as reported by the first voter that responds. Returns `Absent` if
    /// `addresses` is empty.
    pub async fn members(&self, addresses: &BTreeSet<IpAddr>) -> Probe<Vec<EtcdMember>> {
        self.query_members_report(addresses).await.members
    }

    /// Queries the members with their status, the alarms, the maintenance lock and the backup
    /// record.
    pub async fn query_members_report(&self, addresses: &BTreeSet<IpAddr>) -> MembersReport {
        if addresses.is_empty() {
            return MembersReport::EMPTY;
        }
        match self.connect_to_voter(addresses).await {
            Ok(voter) => {
                let (maintenance_lock, mut client) =
                    (voter.maintenance_lock.clone(), voter.client.clone());
                let backup = voter.backup.clone();
                let observed = self.observe_members(voter).await;
                // Listing alarms is a write, so do it only if a member's status, which is cheap,
                // mentions an alarm.
                let alarms = if observed.iter().any(maintenance::reports_alarms) {
                    maintenance::list_alarms(&mut client).await
                } else {
                    Vec::new()
                };
                let (alarms, stale_alarms) =
                    maintenance::split_current_and_stale_alarms(&observed, alarms);
                let reported = |observed: &ObservedMember| {
                    Some((observed.member.id, observed.told.seen()?.clone()))
                };
                MembersReport {
                    alarms,
                    stale_alarms,
                    statuses: observed.iter().filter_map(reported).collect(),
                    members: Probe::Seen(
                        observed
                            .into_iter()
                            .map(|observed| observed.member)
                            .collect(),
                    ),
                    maintenance_lock,
                    backup,
                    loopback_only: false,
                }
            }
            Err(why) => MembersReport::unreachable(&why.to_string()),
        }
    }

    /// Adds this machine as a learner, unless a member already has its peer URL, and stores the
    /// membership in the ledger.
    pub async fn join_as_learner(
        &self,
        addresses: &BTreeSet<IpAddr>,
        name: &str,
        peer_url: &str,
        ledger: &Ledger,
    ) -> Result<(), NodeError> {
        let fail = |why| etcd_error("add", format!("etcd member {name}"), why);
        // If the membership cannot be stored, the learner would be removed and added again forever.
        if let Some(failure) = ledger.recheck_write_failure() {
            let why = failure.message;
            return Err(fail(format!(
                "this machine's etcd membership cannot be stored, because the ledger is not writable: {why}"
            )));
        }
        let Voter {
            mut client,
            mut members,
            ..
        } = self
            .connect_to_voter(addresses)
            .await
            .map_err(|e| fail(e.to_string()))?;
        let has_peer_url =
            |member: &&EtcdMember| member.peer_urls.iter().any(|url| url == peer_url);
        if !members.iter().any(|member| has_peer_url(&member)) {
            let change = MemberChangeLock::acquire(&mut client, peer_url)
                .await
                .map_err(|e| fail(e.to_string()))?;
            let mut add = async || {
                let options = MemberAddOptions::new().with_is_learner();
                let urls = vec![peer_url.to_owned()];
                let added = with_timeout(client.member_add(urls, Some(options))).await;
                added.map_err(EtcdError::from)
            };
            let mut added = add().await;
            if added
                .as_ref()
                .is_err_and(|why| why.to_string().contains(ERR_MEMBER_ID_REMOVED))
            {
                tokio::time::sleep(MEMBER_ID_RETRY_DELAY).await;
                added = add().await;
            }
            change.release(&mut client).await;
            match added {
                Ok(added) => members = convert_members(added.member_list()),
                // Another machine added a learner first. The next reconcile pass reports which one
                // this machine waits for.
                Err(why) if why.to_string().contains(ERR_TOO_MANY_LEARNERS) => return Ok(()),
                Err(why) if why.to_string().contains(ERR_UNHEALTHY_CLUSTER) => {
                    let when = "etcd accepts a new member only after all voters have been connected for 5 s";
                    return Err(fail(format!("{when}: {why}")));
                }
                Err(why) => return Err(fail(why.to_string())),
            }
        }
        let own = members.iter().find(has_peer_url);
        let own = own
            .ok_or_else(|| fail("the new member is missing from etcd's member list".to_owned()))?;
        let boot = crate::boot::boot_id();
        let membership = EtcdMembershipRecord::from_member_list(&members, own.id, name, false)
            .with_boot_id_when_added(&boot);
        Ok(ledger.store_etcd_membership(&membership)?)
    }

    /// Promotes a learner to a voting member. Succeeds if the member already votes.
    pub async fn promote_learner(
        &self,
        addresses: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| etcd_error("promote", format!("etcd member {name} ({id})"), why);
        let Voter {
            mut client,
            members,
            ..
        } = self
            .connect_to_voter(addresses)
            .await
            .map_err(|e| fail(e.to_string()))?;
        if members.iter().any(|m| m.id == id && !m.learner) {
            return Ok(());
        }
        let change = MemberChangeLock::acquire(&mut client, &id.to_string()).await;
        let change = change.map_err(|e| fail(e.to_string()))?;
        let promoted = with_timeout(client.member_promote(id.0))
            .await
            .map_err(EtcdError::from);
        change.release(&mut client).await;
        match promoted {
            // Another machine promoted the learner first.
            Err(why) if is_already_voter_error(&why.to_string()) => Ok(()),
            promoted => promoted.map(drop).map_err(|e| fail(e.to_string())),
        }
    }

    /// Changes a member's peer URL in the cluster, unless it is already correct. Refuses to update
    /// a learner, because etcd up to 3.6.11 would then treat it as a voter.
    pub async fn update_peer_url(
        &self,
        addresses: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
        peer_url: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| {
            etcd_error(
                "update the peer URL of",
                format!("etcd member {name} ({id})"),
                why,
            )
        };
        let Voter {
            mut client,
            members,
            ..
        } = self
            .connect_to_voter(addresses)
            .await
            .map_err(|e| fail(e.to_string()))?;
        match members.iter().find(|m| m.id == id) {
            None => Err(fail("the member is not in the cluster".to_owned())),
            Some(own) if own.peer_urls == [peer_url] => Ok(()),
            Some(own) if own.learner => Err(fail(
                "the member is still a learner, and only a voting etcd member's peer URL can be \
                 changed"
                    .to_owned(),
            )),
            Some(_) => {
                let updated = with_timeout(client.member_update(id.0, [peer_url.to_owned()])).await;
                updated
                    .map(drop)
                    .map_err(|e| fail(EtcdError::from(e).to_string()))
            }
        }
    }

    /// Removes a member from the cluster. Succeeds if the member is already gone.
    pub async fn remove_member(
        &self,
        addresses: &BTreeSet<IpAddr>,
        id: MemberId,
        name: &str,
    ) -> Result<(), NodeError> {
        let fail = |why| etcd_error("remove", format!("etcd member {name} ({id})"), why);
        let Voter {
            mut client,
            members,
            ..
        } = self
            .connect_to_voter(addresses)
            .await
            .map_err(|e| fail(e.to_string()))?;
        if !members.iter().any(|m| m.id == id) {
            return Ok(());
        }
        match with_timeout(client.member_remove(id.0)).await {
            Err(etcd_client::Error::GRpcStatus(status)) if status.code() == Code::NotFound => {
                Ok(())
            }
            removed => removed
                .map(drop)
                .map_err(|e| fail(EtcdError::from(e).to_string())),
        }
    }

    /// Fails if another etcd member responds, unless the recovery was forced.
    ///
    /// The recovery request was only accepted while no other member responded, but a power cut can
    /// delay its steps by days. By then the old cluster may be running again, or may need only one
    /// more member, and recovering would create a second cluster.
    pub async fn check_recovery_is_safe(
        &self,
        others: &BTreeSet<IpAddr>,
        operation_id: &str,
        ledger: &Ledger,
    ) -> Result<(), NodeError> {
        let forced = |observed: &EtcdOperation| observed.id == operation_id && observed.force;
        if ledger.etcd_operation()?.as_ref().is_some_and(forced) {
            return Ok(());
        }
        match self.find_running_member(others).await {
            None => Ok(()),
            Some(member) => Err(etcd_error(
                "run etcd recovery",
                operation_id.to_owned(),
                format!(
                    "{member} is responding again, so recovery would create a second cluster; \
                     next: machinectl etcd join to cancel the recovery, or repeat the machinectl \
                     etcd recover command with --force to continue"
                ),
            )),
        }
    }

    // Connects to the first member that completes a linearizable read and then lists the members.
    // The read proves quorum: a member list alone may be stale if it comes from a learner or a
    // partitioned member.
    async fn connect_to_voter(&self, addresses: &BTreeSet<IpAddr>) -> Result<Voter, EtcdError> {
        let requests = addresses.iter().map(|ip| async move {
            let mut client = self.connect(*ip).await?;
            let response = async {
                let keys = GetOptions::new().with_prefix();
                let mut read =
                    with_timeout(client.get(MACHINED_KEY_PREFIX, Some(keys.clone()))).await;
                // A leader was just elected, so a retry can succeed.
                if matches!(&read, Err(why) if why.to_string().contains(ERR_LEADER_CHANGED)) {
                    read = with_timeout(client.get(MACHINED_KEY_PREFIX, Some(keys))).await;
                }
                let keys = read?;
                Ok::<_, etcd_client::Error>((keys, with_timeout(client.member_list()).await?))
            };
            let (keys, list) = response.await.map_err(|e| EtcdError::at_member(*ip, e))?;
            let (lock, backup) = (parse_lock(keys.kvs()), parse_backup_record(keys.kvs()));
            Ok::<_, EtcdError>(Voter::new(*ip, &list, lock, backup, client))
        });
        let mut requests: FuturesUnordered<_> = requests.collect();
        if requests.is_empty() {
            return Err(EtcdError::NoKnownMember);
        }
        let mut errors = Vec::new();
        while let Some(response) = requests.next().await {
            match response {
                Ok(found) => return Ok(found),
                Err(why) => errors.push(why),
            }
        }
        Err(EtcdError::AllMembersFailed(errors))
    }
}

impl Default for EtcdClient {
    fn default() -> Self {
        Self::new(Path::new(ETCD_PKI_DIR))
    }
}

/// Returns the addresses of the other members in the stored membership.
pub fn stored_peer_addresses(membership: &EtcdMembershipRecord, own_url: &str) -> BTreeSet<IpAddr> {
    let others = membership.initial_cluster.iter();
    let others = others.filter(|(_, url)| url != own_url);
    others.filter_map(|(_, url)| ip_of_url(url)).collect()
}

/// Returns the IP address in a member's peer URL.
pub fn member_address(member: &EtcdMember) -> Option<IpAddr> {
    member.peer_urls.iter().find_map(|url| ip_of_url(url))
}

fn ip_of_url(url: &str) -> Option<IpAddr> {
    host_and_port(url)?.0.parse().ok()
}

fn convert_members(members: &[etcd_client::Member]) -> Vec<EtcdMember> {
    let member = |m: &etcd_client::Member| EtcdMember {
        id: MemberId(m.id()),
        name: m.name().to_owned(),
        peer_urls: m.peer_urls().to_vec(),
        learner: m.is_learner(),
        leader: false,
        applied: Probe::Absent,
    };
    members.iter().map(member).collect()
}

fn etcd_error(operation: &'static str, object: String, why: String) -> NodeError {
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
