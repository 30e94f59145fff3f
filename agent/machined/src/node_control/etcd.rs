//! Queries etcd's members and the maintenance lock, to check that a restart, a reboot or a
//! membership change is safe.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use machine_config::EtcdRunAs;
use machine_node::etcd::LOOPBACK;
use machine_node::etcd::cluster::{self, EtcdClient, MembersReport};
use machine_node::etcd::data::Data;
use machine_node::kube::endpoint;
use machine_node::kube::{ClusterAccess, Kube};
use machine_node::time::now_ms;
use machine_node::{facts, files};
use machine_plan::desired::ETCD;
use machine_plan::etcd_health::EtcdSeen;
use machine_plan::maintenance_lock::{
    self, LockSeen, MaintenanceLock, MustStay, Purpose, Stand, may_be_missed,
};
use machine_plan::membership::{Member, MemberId};
use machine_plan::observed::Probe;
use machine_plan::recovery::Survey;
use tokio::time::Instant;

use super::NodeControl;

/// The timeout for listing the other control planes through the Kubernetes API.
const OTHERS: Duration = Duration::from_secs(5);

/// How long a machine that is about to go down retries the maintenance lock while the obstacle may
/// be transient: a leader election, a member that stalls or has just started, or a lock handover.
const STABILITY_TIMEOUT: Duration = Duration::from_secs(8);

/// How long to retry the removal of an etcd member. If it was the leader, requests fail until a new
/// leader is elected, and by then the member may already be removed. `machinectl` waits for 30 s.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// The delay between retries while waiting for the maintenance lock, a new etcd leader or etcd's
/// certificates.
pub(super) const STABILITY_RETRY: Duration = Duration::from_millis(250);

/// The etcd flag that sets the maximum database size in bytes.
const QUOTA: &str = "quota-backend-bytes";

impl NodeControl {
    /// Returns the IP address and peer URL of this machine's etcd member, or `None` if the config
    /// gives it no member.
    pub(super) fn own_member(&self) -> Option<(IpAddr, String)> {
        let entry = self.ledger.current()?;
        let config = &entry.bundle.config;
        let own = facts::look(config).node_ip;
        config
            .has_etcd_member()
            .then(|| (own, machine_plan::render::etcd_peer_url(own)))
    }

    /// Checks that etcd runs as a systemd unit here, and that the cluster keeps quorum while it
    /// restarts. The restart does not take the maintenance lock, but no other machine may hold the
    /// lock.
    pub(super) async fn may_restart_etcd(&self) -> Result<(), String> {
        let entry = self.ledger.current();
        let unit = entry.is_some_and(|entry| {
            let config = &entry.bundle.config;
            config.has_etcd_member() && config.etcd_run_as() == EtcdRunAs::Unit
        });
        if unit {
            let kept = match self.own_word().await {
                Some((own, members, maintenance_lock)) => {
                    may_be_missed(own, &members, &maintenance_lock).map(drop)
                }
                None => self.has_been_silent(),
            };
            kept.map_err(|kept| format!("cannot restart {ETCD}: {}", kept.why()))
        } else {
            Err(format!(
                "cannot restart {ETCD}: etcd does not run as a systemd unit on this machine"
            ))
        }
    }

    /// Returns the addresses at which to query etcd: this machine, the members stored in the
    /// ledger, and those seen in the last reconcile pass.
    pub(super) fn voters(&self) -> Result<BTreeSet<IpAddr>, String> {
        let (own, own_url) = self
            .own_member()
            .ok_or("this machine is not configured to run an etcd member: send the request to a machine that is")?;
        let mut at = BTreeSet::from([own]);
        if let Ok(Some(joined)) = self.ledger.membership() {
            at.extend(cluster::remembered(&joined, &own_url));
        }
        if let Some(last) = self.board.intermediates()
            && let Probe::Seen(members) = &last.observed.etcd.members
        {
            at.extend(members.iter().filter_map(cluster::address));
        }
        Ok(at)
    }

    // Returns the addresses of the other machines that may run etcd, from the known members, the
    // config and the Kubernetes API.
    pub(super) async fn others(&self) -> Result<BTreeSet<IpAddr>, String> {
        let mut at = self.voters()?;
        if let Some(entry) = self.ledger.current() {
            let config = &entry.bundle.config;
            match config.etcd_members() {
                Some(told) => at.extend(told),
                None => {
                    at.extend(config.control_planes());
                    at.extend(self.ledger.control_planes());
                    let (kube, access) = (Kube::default(), ClusterAccess::elsewhere(config));
                    let known = kube.control_planes(&access, config.hostname().as_str());
                    if let Ok(Probe::Seen(known)) = tokio::time::timeout(OTHERS, known).await {
                        at.extend(known);
                    }
                }
            }
        }
        if let Some((own, _)) = self.own_member() {
            at.remove(&own);
        }
        Ok(at)
    }

    pub(super) async fn listed(&self, at: BTreeSet<IpAddr>) -> Result<Vec<Member>, String> {
        match EtcdClient::default().members(&at).await {
            Probe::Seen(members) => Ok(members),
            Probe::Unreadable(why) => Err(format!("no etcd member responds: {why}")),
            Probe::Absent => Err("no etcd member is known".to_owned()),
        }
    }

    /// Queries the status of every etcd member. etcd before 3.6 does not report its database quota,
    /// so the configured value is filled in.
    pub(super) async fn etcd_seen(&self) -> Result<EtcdSeen, String> {
        let mut etcd = EtcdClient::default().look(&self.voters()?).await;
        let entry = self.ledger.current();
        let quota = entry.and_then(|entry| {
            let mut args = entry.bundle.config.etcd().extra_args.iter().rev();
            args.find(|arg| arg.name == QUOTA)?.value.parse().ok()
        });
        for seen in &mut etcd.members {
            if let (Probe::Seen(told), Some(quota)) = (&mut seen.told, quota)
                && told.quota_bytes == 0
            {
                told.quota_bytes = quota;
            }
        }
        Ok(etcd)
    }

    pub(super) async fn read_lock(&self) -> Result<Option<MaintenanceLock>, String> {
        match EtcdClient::default()
            .ask(&self.voters()?)
            .await
            .maintenance_lock
        {
            Probe::Seen(seen) => Ok(Some(seen.maintenance_lock)),
            Probe::Absent => Ok(None),
            Probe::Unreadable(why) => Err(format!("cannot read the maintenance lock: {why}")),
        }
    }

    pub(super) async fn listed_elsewhere(&self) -> Result<Vec<Member>, String> {
        self.listed(self.others().await?).await
    }

    // Queries the local etcd member, on the node IP and on loopback, for its ID, the member list
    // and the maintenance lock. Returns `None` if it does not respond or does not exist; the
    // cluster then already runs without it.
    async fn own_word(&self) -> Option<(MemberId, Vec<Member>, Probe<LockSeen>)> {
        let (_, own_url) = self.own_member()?;
        let MembersReport {
            members,
            maintenance_lock,
            ..
        } = EtcdClient::default().ask(&self.home()).await;
        let Probe::Seen(members) = members else {
            return None;
        };
        let joined = self.ledger.membership().ok().flatten();
        let here = |m: &&Member| match &joined {
            Some(joined) => m.id == joined.id,
            None => m.peer_urls.contains(&own_url),
        };
        let own = members.iter().find(here)?.id;
        Some((own, members, maintenance_lock))
    }

    // A member counts as already down only if it has been unreachable for more than a moment.
    fn has_been_silent(&self) -> Result<(), MustStay> {
        let Some(last) = self.board.intermediates() else {
            return Ok(());
        };
        let joined = self.ledger.membership().ok().flatten();
        let lately = joined.is_some_and(|joined| last.observed.heard_lately(joined.id));
        if lately && last.desired.has_company() {
            // The one-minute wait starts with a reconcile pass in which no member responds.
            self.wake.wake();
            let why = format!("{}: try again in a minute", maintenance_lock::FALTER);
            Err(MustStay::Unclear(why))
        } else {
            Ok(())
        }
    }

    fn home(&self) -> BTreeSet<IpAddr> {
        let own = self.own_member().map(|(own, _)| own);
        own.into_iter().chain(LOOPBACK).collect()
    }

    /// Removes an etcd member. Retries for a while, because the member may just have been the
    /// leader.
    pub(super) async fn take_out(&self, member: (MemberId, &str)) -> Result<(), String> {
        let end = Instant::now() + NEW_LEADER_TIMEOUT;
        loop {
            let removed = EtcdClient::default()
                .remove(&self.voters()?, member.0, member.1)
                .await;
            match removed {
                Err(_) if Instant::now() < end => tokio::time::sleep(STABILITY_RETRY).await,
                removed => return removed.map_err(|e| machine_node::error::chain(&e)),
            }
        }
    }

    /// Takes the maintenance lock for this machine, or returns the reason why the machine must not
    /// go down now.
    pub(super) async fn may_be_away(&self, purpose: Purpose) -> Result<(), String> {
        let ordered = now_ms();
        let moment = Instant::now() + STABILITY_TIMEOUT;
        loop {
            match self.try_to_be_away(purpose, ordered).await {
                Ok(()) => return Ok(()),
                Err(kept) if kept.may_pass() && Instant::now() < moment => {
                    tokio::time::sleep(STABILITY_RETRY).await;
                }
                // Do not suggest `--force` here: it would cost etcd its quorum.
                Err(kept @ MustStay::Needed { .. }) => return Err(kept.why()),
                Err(kept) => return Err(format!("{}; use --force to proceed without waiting", kept.why())),
            }
        }
    }

    async fn try_to_be_away(&self, purpose: Purpose, ordered: i64) -> Result<(), MustStay> {
        let Some((own, members, maintenance_lock)) = self.own_word().await else {
            return self.has_been_silent();
        };
        let over = match may_be_missed(own, &members, &maintenance_lock)? {
            Stand::Ours(seen) => Some(seen),
            Stand::Free(left) => left,
            _ => return Ok(()),
        };
        let here = members.iter().find(|m| m.id == own);
        let wanted = MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: here.map_or("", Member::shown).to_owned(),
            member: own,
            purpose: maintenance_lock::purpose(purpose, own, over),
            boot: machine_node::boot::boot_id(),
            since: ordered / 1000,
            order: Some(format!("{}-{ordered}", purpose.word())),
        };
        let taken = EtcdClient::default()
            .try_lock(&self.home(), &wanted, over)
            .await;
        match taken {
            Ok(true) => Ok(()),
            Ok(false) => Err(MustStay::Unclear(
                "cannot take the maintenance lock: other machines keep taking it first"
                    .to_owned(),
            )),
            // The write may have succeeded despite the error. If so, the next attempt finds the
            // lock.
            Err(error) => Err(MustStay::Unclear(machine_node::error::chain(&error))),
        }
    }

    pub(super) async fn looked_over(&self) -> Result<Survey, String> {
        let mut at = self.voters()?;
        at.extend(self.others().await?);
        let (_, peer_url) = self.own_member().ok_or("this machine has no config")?;
        let entry = self.ledger.current().ok_or("this machine has no config")?;
        let config = &entry.bundle.config;
        let etcd = EtcdClient::default().look(&at).await;
        // Even if no member is known, a cluster may exist behind the endpoint. This machine's own
        // API server does not count.
        let endpoint_answers = match &entry.bundle.secrets {
            Some(secrets) if etcd.members.is_empty() && config.role().has_node() => {
                let own = Kube::default()
                    .ready(&machine_node::kube::access::access(&entry))
                    .await;
                own == Probe::Absent && endpoint::answers(config, secrets).await
            }
            _ => false,
        };
        let joined = self.ledger.membership().ok().flatten();
        let secrets = entry.bundle.secrets.as_ref();
        let authority = secrets.and_then(|secrets| secrets.kubernetes_ca.as_ref());
        let authority = authority.and_then(|pair| machine_pki::inspect(&pair.certificate).ok());
        Ok(Survey {
            name: config.hostname().to_string(),
            peer_url,
            own: joined.map(|joined| joined.id),
            etcd,
            data: files::has_etcd_member(),
            aside: Data::default().aside(),
            endpoint_answers,
            api_elsewhere: !config.role().has_node(),
            bootstrapping: self.ledger.bootstrapping(),
            authority: authority.map(|facts| facts.spki_sha256),
        })
    }
}
