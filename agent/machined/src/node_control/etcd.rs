//! What is asked about etcd before something is done to it.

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

/// How long the cluster's API is asked who else is there.
const OTHERS: Duration = Duration::from_secs(5);

/// For how long a machine that is to go down asks again where what keeps it may be over in a moment: an election,
/// a member that stalls or has just started, a turn that changes hands.
const STABILITY_TIMEOUT: Duration = Duration::from_secs(8);

/// For how long a member is taken out again and again: where it led, nobody answers before the others have a new
/// leader, and then it may be out already. `machinectl` waits for 30 s.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// How often all three are looked at.
pub(super) const STABILITY_RETRY: Duration = Duration::from_millis(250);

/// etcd's argument for what its database may grow to, in bytes.
const QUOTA: &str = "quota-backend-bytes";

impl NodeControl {
    /// Where this machine's member of etcd is, if it should have one: its address and peer URL.
    pub(super) fn own_member(&self) -> Option<(IpAddr, String)> {
        let entry = self.ledger.current()?;
        let config = &entry.bundle.config;
        let own = facts::look(config).node_ip;
        config
            .has_etcd_member()
            .then(|| (own, machine_plan::render::etcd_peer_url(own)))
    }

    /// Whether this machine's member is a unit, and the others can do without it for a moment. It takes
    /// no turn for that, but none is another's.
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
                "cannot restart {ETCD}: no member of etcd is a unit here"
            ))
        }
    }

    /// Where members may be asked: here, where this machine remembers some, and where its last look
    /// saw some.
    pub(super) fn voters(&self) -> Result<BTreeSet<IpAddr>, String> {
        let (own, own_url) = self
            .own_member()
            .ok_or("this machine is to have no member of etcd: ask one that has")?;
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

    // The same without this machine, and with those that the config or the cluster's API knows.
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
            Probe::Unreadable(why) => Err(format!("no member of etcd answers: {why}")),
            Probe::Absent => Err("no member of etcd is known".to_owned()),
        }
    }

    /// Every member's own words. What its database may grow to an etcd before 3.6 does not say: it is as it was
    /// told to be.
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

    // Which member this machine's is, and what that says, wherever it listens by now. One that does not
    // answer is missed already; so is one that there is not.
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

    // Only who is silent for longer than a moment is missed already.
    fn has_been_silent(&self) -> Result<(), MustStay> {
        let Some(last) = self.board.intermediates() else {
            return Ok(());
        };
        let joined = self.ledger.membership().ok().flatten();
        let lately = joined.is_some_and(|joined| last.observed.heard_lately(joined.id));
        if lately && last.desired.has_company() {
            // The minute begins with a look that hears nobody.
            self.wake.wake();
            let why = format!("{}: ask again in a minute", maintenance_lock::FALTER);
            Err(MustStay::Unclear(why))
        } else {
            Ok(())
        }
    }

    fn home(&self) -> BTreeSet<IpAddr> {
        let own = self.own_member().map(|(own, _)| own);
        own.into_iter().chain(LOOPBACK).collect()
    }

    /// Takes out a member that may have led until a moment ago.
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

    /// Takes this machine's turn, or says why it may not be away.
    pub(super) async fn may_be_away(&self, purpose: Purpose) -> Result<(), String> {
        let ordered = now_ms();
        let moment = Instant::now() + STABILITY_TIMEOUT;
        loop {
            match self.try_to_be_away(purpose, ordered).await {
                Ok(()) => return Ok(()),
                Err(kept) if kept.may_pass() && Instant::now() < moment => {
                    tokio::time::sleep(STABILITY_RETRY).await;
                }
                // Nobody is told how to end the quorum.
                Err(kept @ MustStay::Needed { .. }) => return Err(kept.why()),
                Err(kept) => return Err(format!("{}; --force does not wait for it", kept.why())),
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
                "cannot take the maintenance lock: other machines take it again and again"
                    .to_owned(),
            )),
            // It may have been taken all the same: then the next try finds it.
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
        // Where nobody is known, somebody may be there all the same; this machine's own API server is
        // nobody.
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
