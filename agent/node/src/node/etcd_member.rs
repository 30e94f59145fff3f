//! This machine's member of etcd as the reconciler sees it: who is asked about the cluster, and what is
//! done to it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_plan::action::Action;
use machine_plan::desired::Desired;
use machine_plan::membership::Member;
use machine_plan::observed::{Probe, Restored};
use machine_plan::order::{EtcdOrder, EtcdVerb};

use crate::etcd::LOOPBACK;
use crate::etcd::cluster::{EtcdPeers, MembersReport, remembered};
use crate::ledger::Entry;
use crate::paths::note;
use crate::time::now_ms;
use crate::{Node, NodeError, facts, files};

/// How long others are asked while this machine's own member does not answer.
const ELSEWHERE: Duration = Duration::from_secs(3);

/// How long those are asked that the config names: what is there answers at once.
const TOLD: Duration = Duration::from_secs(2);

/// For how many milliseconds an order to bootstrap holds without another question: a machine has made its
/// first member by then, or lost its power.
const ORDERED_MS: i64 = 60_000;

/// How long it is asked after that whether another has begun.
const BEGUN: Duration = Duration::from_secs(6);

/// What restores, and where it looks for what to do.
const RESTORE: (&str, &str) = ("machined-etcd-restore.service", "etcd-restore");

impl Node {
    /// Who the members are, and whose turn it is.
    pub(crate) async fn members(
        &self,
        entry: &Entry,
        desired: &Desired,
        own: IpAddr,
        health: &Probe<()>,
    ) -> MembersReport {
        if desired.etcd.start.is_none() {
            return MembersReport::NOBODY;
        }
        let own_url = &desired.etcd.peer_url;
        match self.whom() {
            // It will be no member any more in the middle of it.
            EtcdPeers::Own if self.leaving() => {
                let mut at = self.others(entry, own_url, own).await;
                at.insert(own);
                self.etcd.ask(&at).await
            }
            EtcdPeers::Own => self.own_members(entry, own_url, own, health).await,
            EtcdPeers::Nobody => MembersReport::NOBODY,
            EtcdPeers::Others => match self.others_known(entry, own_url, own).await {
                Some(others) => self.etcd.ask(&others).await,
                None => MembersReport::silence("no API server has answered at the endpoint yet"),
            },
        }
    }

    async fn own_members(
        &self,
        entry: &Entry,
        own_url: &str,
        own: IpAddr,
        health: &Probe<()>,
    ) -> MembersReport {
        let serves = match health {
            Probe::Seen(()) => true,
            Probe::Absent => false,
            // One with an alarm knows everything all the same. It answers at once, or is only starting.
            Probe::Unreadable(_) => {
                let alarmed = tokio::time::timeout(TOLD, self.etcd.is_alarmed(own));
                alarmed.await == Ok(true)
            }
        };
        let asked = if serves {
            self.etcd.ask(&[own].into()).await
        } else {
            // One that is only starting would cost every look its patience.
            MembersReport::silence("this machine's etcd does not serve")
        };
        if let Probe::Seen(_) = asked.members {
            return asked;
        }
        let home = async {
            match health {
                Probe::Seen(()) => self.at_home().await,
                _ => None,
            }
        };
        let elsewhere = self.elsewhere(entry, own_url, own);
        match futures_util::join!(home, elsewhere) {
            (Some(home), _) => home,
            (None, elsewhere) => elsewhere.unwrap_or(asked),
        }
    }

    // One whose address has just changed listens at the last one still, and here.
    async fn at_home(&self) -> Option<MembersReport> {
        let at = LOOPBACK.into();
        let asked = tokio::time::timeout(ELSEWHERE, self.etcd.ask(&at)).await;
        let asked = asked.ok()?;
        let astray = asked.members.seen().is_some();
        astray.then_some(MembersReport { astray, ..asked })
    }

    // What others say by a quorum's word, where this machine's own member cannot: only news if it is not
    // theirs any more, or not where they look for it.
    async fn elsewhere(&self, entry: &Entry, own_url: &str, own: IpAddr) -> Option<MembersReport> {
        let asked = async {
            let others = self.others(entry, own_url, own).await;
            self.etcd.ask(&others).await
        };
        let asked = tokio::time::timeout(ELSEWHERE, asked).await.ok()?;
        let joined = self.ledger.membership().ok().flatten()?;
        let here = |m: &Member| m.peer_urls.iter().any(|url| url == own_url);
        let known = |m: &Member| m.id == joined.id && here(m);
        let known = asked.members.seen()?.iter().any(known);
        (!known).then_some(asked)
    }

    /// Who has begun this cluster since this machine was told to, where that is a while ago and nothing is
    /// begun here: the order was refused while anybody had.
    pub(crate) async fn begun_elsewhere(
        &self,
        entry: &Entry,
        own_url: &str,
        own: IpAddr,
    ) -> Option<String> {
        let order = self.ledger.bootstrap_order().ok()??;
        let fresh = (0..ORDERED_MS).contains(&(now_ms() - order.ordered_ms));
        if fresh || self.whom() != EtcdPeers::Nobody {
            return None;
        }
        let named = entry.bundle.config.control_planes().iter().copied();
        let named: BTreeSet<_> = named.filter(|ip| *ip != own).collect();
        let known = async {
            let others = self.others(entry, own_url, own).await;
            self.etcd.begun(&others).await
        };
        let named = tokio::time::timeout(BEGUN, self.etcd.begun(&named));
        let known = tokio::time::timeout(BEGUN, known);
        // Who is not there keeps nobody from beginning.
        let (named, known) = futures_util::join!(named, known);
        named.ok().flatten().or(known.ok().flatten())
    }

    fn leaving(&self) -> bool {
        let order = self.ledger.etcd_order();
        matches!(order, Ok(Some(order)) if !order.done && order.verb == EtcdVerb::Leave)
            || self.orders.open().is_some_and(|order| order.verb.leaves())
    }

    /// Whether it is others that know the cluster, and this machine not yet.
    pub(crate) fn joins(&self) -> bool {
        self.whom() == EtcdPeers::Others
    }

    fn whom(&self) -> EtcdPeers {
        let joined = self.ledger.membership().ok().flatten();
        let begun = files::has_etcd_member() == Probe::Seen(());
        EtcdPeers::of(begun, self.ledger.bootstrapping(), joined.as_ref())
    }

    async fn others(&self, entry: &Entry, own_url: &str, own: IpAddr) -> BTreeSet<IpAddr> {
        let known = self.others_known(entry, own_url, own).await;
        known.unwrap_or_default()
    }

    /// Where other members may be asked: those that this machine remembers, and those that its config
    /// names, or else that the cluster's API knows where its endpoint leads. None where nobody is known, and
    /// the API has not said so yet.
    async fn others_known(
        &self,
        entry: &Entry,
        own_url: &str,
        own: IpAddr,
    ) -> Option<BTreeSet<IpAddr>> {
        let joined = self.ledger.membership().ok().flatten();
        let mut at = joined.map_or_else(BTreeSet::new, |joined| remembered(&joined, own_url));
        let config = &entry.bundle.config;
        // A founder remembers only itself as a member, and the API server that it would ask may be its own.
        if self.leaving() && config.etcd_members().is_none() {
            at.extend(self.ledger.control_planes());
        }
        let known = match config.etcd_members() {
            Some(told) => Some(told.to_vec()),
            None => self.control_planes(config, own).await,
        };
        if known.is_none() && at.is_empty() {
            return None;
        }
        at.extend(known.unwrap_or_default());
        at.remove(&own);
        Some(at)
    }

    /// Control planes where there may be members: some that the config names, if one of them answers, for
    /// in a cluster that only begins the endpoint may lead nowhere for a while. Or else those of the
    /// cluster's nodes, once the API has said which.
    async fn control_planes(&self, config: &MachineConfig, own: IpAddr) -> Option<Vec<IpAddr>> {
        let told = config.control_planes().iter().copied();
        let told: BTreeSet<_> = told.filter(|ip| *ip != own).collect();
        let asked = tokio::time::timeout(TOLD, self.etcd.answers(&told));
        if asked.await == Ok(true) {
            return Some(told.into_iter().collect());
        }
        self.control_planes_known(config).await
    }

    // Whoever has the quorum's word: its own may be down, or at its last address.
    async fn anywhere(&self, entry: &Entry, own_url: &str, own: IpAddr) -> BTreeSet<IpAddr> {
        let mut at = self.others(entry, own_url, own).await;
        at.insert(own);
        at.extend(LOOPBACK);
        at
    }

    pub(crate) async fn execute_on_etcd(
        &self,
        entry: &Entry,
        action: &Action,
    ) -> Result<(), NodeError> {
        let config = &entry.bundle.config;
        let own = facts::look(config).node_ip;
        let peer_url = machine_plan::render::etcd_peer_url(own);
        let at = match self.whom() {
            EtcdPeers::Own if !self.leaving() => [own].into(),
            EtcdPeers::Own => {
                let mut at = self.others(entry, &peer_url, own).await;
                at.insert(own);
                at
            }
            EtcdPeers::Nobody | EtcdPeers::Others => self.others(entry, &peer_url, own).await,
        };
        match action {
            Action::JoinEtcd { name, peer_url } => {
                self.etcd
                    .join(&at, name.as_str(), peer_url.as_str(), &self.ledger)
                    .await
            }
            Action::PromoteMember { id, name } => self.etcd.promote(&at, *id, name).await,
            Action::UpdateMember { id, name, peer_url } => {
                let at = self.anywhere(entry, peer_url, own).await;
                self.etcd.update(&at, *id, name, peer_url).await
            }
            Action::RemoveMember { id, name, .. } => self.etcd.remove(&at, *id, name).await,
            Action::AcquireLock {
                maintenance_lock,
                over,
            } => {
                let at = self.anywhere(entry, &peer_url, own).await;
                self.etcd
                    .acquire_lock(&at, maintenance_lock, over.as_ref())
                    .await
            }
            Action::ReleaseLock { seen } => self.etcd.release_lock(&at, seen).await,
            Action::DisarmAlarm { id, alarm, .. } => {
                let disarmed = self.etcd.disarm(&at, *id, alarm).await;
                disarmed.map_err(|why| NodeError::Etcd {
                    operation: "disarm",
                    object: format!("alarm {alarm} of {id}"),
                    why,
                })
            }
            Action::DefragmentEtcd { id, name, ip, full } => {
                self.etcd_memory.defragmented.note(*id);
                let done = self.etcd.give_back((own, &peer_url), *ip, *full).await;
                done.map_err(|why| NodeError::Etcd {
                    operation: "defragment",
                    object: format!("etcd member {name} ({id})"),
                    why,
                })
            }
            Action::ForfeitLeadership { id, name, .. } => {
                // Whatever comes of it, it is not tried again at every look.
                self.etcd_memory.virtual_ip.note();
                self.etcd_memory.slow_disk.note();
                let forfeited = self.etcd.forfeit(own, &peer_url, false).await;
                forfeited.map(drop).map_err(|why| NodeError::Etcd {
                    operation: "move the leadership of",
                    object: format!("etcd member {name} ({id})"),
                    why,
                })
            }
            Action::LeaveEtcd { .. } if !self.leaving() => Err(NodeError::CalledOff),
            Action::LeaveEtcd { id, name } => {
                // Best effort: the others elect somebody anyway.
                let _ = self.etcd.forfeit(own, &peer_url, true).await;
                self.etcd.remove(&at, *id, name).await
            }
            _ => Ok(()),
        }
    }

    /// The last order about etcd, how far its new data is, and whether an etcd still runs.
    pub(crate) fn etcd_order(&self) -> (Probe<EtcdOrder>, Restored, Probe<()>) {
        match self.ledger.etcd_order() {
            Ok(None) => (Probe::Absent, Restored::Nothing, Probe::Absent),
            Ok(Some(order)) if order.done => (Probe::Seen(order), Restored::Nothing, Probe::Absent),
            Ok(Some(order)) => {
                let (restored, runs) = (self.data.restored(&order.id), self.data.runs());
                (Probe::Seen(order), restored, runs)
            }
            Err(error) => {
                let why = crate::error::chain(&error);
                (Probe::Unreadable(why), Restored::Nothing, Probe::Absent)
            }
        }
    }

    pub(crate) async fn execute_order(
        &self,
        entry: &Entry,
        action: &Action,
    ) -> Result<(), NodeError> {
        if let Action::RestoreEtcd { order, .. } | Action::PlaceEtcd { order } = action {
            let own = facts::look(&entry.bundle.config).node_ip;
            let own_url = machine_plan::render::etcd_peer_url(own);
            let mut at = self.others(entry, &own_url, own).await;
            // A founder remembers only itself as a member, and no API server may be there to ask.
            if entry.bundle.config.etcd_members().is_none() {
                at.extend(self.ledger.control_planes());
                at.remove(&own);
            }
            self.etcd.may_recover(&at, order, &self.ledger).await?;
        }
        match action {
            Action::RestoreEtcd {
                order,
                from,
                name,
                peer_url,
            } => {
                let (unit, variables) = RESTORE;
                // One that an earlier run of this agent has asked for must not lose what it makes.
                if let Probe::Seen(seen) = self.systemd.unit(unit).await
                    && seen.active_state == "activating"
                {
                    self.systemd.start(unit).await?;
                    return self.data.settle(order);
                }
                let told = self.data.prepare(
                    order,
                    from,
                    name.as_str(),
                    peer_url.as_str(),
                    &self.ledger,
                )?;
                let told = told + &machine_plan::render::etcd_path(&entry.bundle.config);
                files::set_note(&note(variables), &told)?;
                self.systemd.start(unit).await?;
                self.data.settle(order)
            }
            Action::PlaceEtcd { order } => self.data.place(order, &self.ledger),
            Action::SetEtcdAside { order } => self.data.set_aside(order, &self.ledger),
            Action::FinishEtcdOrder { order } => Ok(self.data.finish(order, &self.ledger)?),
            _ => self.execute_on_etcd(entry, action).await,
        }
    }
}
