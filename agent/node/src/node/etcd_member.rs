//! The reconciler's side of this machine's etcd member: chooses which members to query, and
//! executes the etcd actions.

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

/// The timeout for querying loopback or the other members when the local member does not respond.
const ELSEWHERE: Duration = Duration::from_secs(3);

/// The timeout for queries that a running member answers immediately, such as those to the control
/// planes in the config.
const TOLD: Duration = Duration::from_secs(2);

/// For how many milliseconds a bootstrap request is valid without checking again for an existing
/// cluster. By then the first member exists, unless the machine lost power.
const ORDERED_MS: i64 = 60_000;

/// The timeout for checking whether another machine has bootstrapped the cluster.
const BEGUN: Duration = Duration::from_secs(6);

/// The systemd unit that restores etcd's data, and the name of its environment file.
const RESTORE: (&str, &str) = ("machined-etcd-restore.service", "etcd-restore");

impl Node {
    /// Queries the etcd cluster for its members and the maintenance lock.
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
            // Include the other members, because the local one is removed partway through leaving.
            EtcdPeers::Own if self.leaving() => {
                let mut at = self.others(entry, own_url, own).await;
                at.insert(own);
                self.etcd.ask(&at).await
            }
            EtcdPeers::Own => self.own_members(entry, own_url, own, health).await,
            EtcdPeers::Nobody => MembersReport::NOBODY,
            EtcdPeers::Others => match self.others_known(entry, own_url, own).await {
                Some(others) => self.etcd.ask(&others).await,
                None => MembersReport::silence("no API server has responded at the cluster's endpoint yet"),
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
            // A member with an alarm fails its health check but still serves reads. If it does not
            // respond at once, it is still starting.
            Probe::Unreadable(_) => {
                let alarmed = tokio::time::timeout(TOLD, self.etcd.is_alarmed(own));
                alarmed.await == Ok(true)
            }
        };
        let asked = if serves {
            self.etcd.ask(&[own].into()).await
        } else {
            // Do not query a starting member: every reconcile pass would wait for the timeout.
            MembersReport::silence("this machine's etcd member is not serving")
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

    // Queries the local member on loopback. After an address change, it still listens only there
    // and on its old address.
    async fn at_home(&self) -> Option<MembersReport> {
        let at = LOOPBACK.into();
        let asked = tokio::time::timeout(ELSEWHERE, self.etcd.ask(&at)).await;
        let asked = asked.ok()?;
        let astray = asked.members.seen().is_some();
        astray.then_some(MembersReport { astray, ..asked })
    }

    // Queries the other members when the local one cannot answer. Returns their report only if it
    // omits this member or lists it at another address.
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

    /// Returns a member that has bootstrapped this cluster since this machine was asked to. It
    /// checks only if the request is old and etcd has no data here; the request itself would have
    /// been rejected had a cluster existed.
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
        // An unreachable machine does not block the bootstrap.
        let (named, known) = futures_util::join!(named, known);
        named.ok().flatten().or(known.ok().flatten())
    }

    fn leaving(&self) -> bool {
        let order = self.ledger.etcd_order();
        matches!(order, Ok(Some(order)) if !order.done && order.verb == EtcdVerb::Leave)
            || self.orders.open().is_some_and(|order| order.verb.leaves())
    }

    /// Whether this machine is still joining etcd, and so must query other members about the
    /// cluster.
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

    /// Returns the addresses of the other members: the stored ones, and those from the config or
    /// else from the Kubernetes API. Returns `None` if none is known and the API has not responded
    /// yet.
    async fn others_known(
        &self,
        entry: &Entry,
        own_url: &str,
        own: IpAddr,
    ) -> Option<BTreeSet<IpAddr>> {
        let joined = self.ledger.membership().ok().flatten();
        let mut at = joined.map_or_else(BTreeSet::new, |joined| remembered(&joined, own_url));
        let config = &entry.bundle.config;
        // The bootstrap node stores only itself as a member, and the API server at the endpoint may
        // be its own.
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

    /// Returns the control planes that may run etcd members. Prefers those in the config if one of
    /// them responds, because a new cluster's endpoint may not work yet. Otherwise uses the
    /// Kubernetes API, and returns `None` until it responds.
    async fn control_planes(&self, config: &MachineConfig, own: IpAddr) -> Option<Vec<IpAddr>> {
        let told = config.control_planes().iter().copied();
        let told: BTreeSet<_> = told.filter(|ip| *ip != own).collect();
        let asked = tokio::time::timeout(TOLD, self.etcd.answers(&told));
        if asked.await == Ok(true) {
            return Some(told.into_iter().collect());
        }
        self.control_planes_known(config).await
    }

    // Includes every address that may reach a voter, because the local member may be down or at its
    // old address.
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
                    object: format!("alarm {alarm} of etcd member {id}"),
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
                // Back off whether or not the transfer succeeds, so that it is not retried in every
                // pass.
                self.etcd_memory.virtual_ip.note();
                self.etcd_memory.slow_disk.note();
                let forfeited = self.etcd.forfeit(own, &peer_url, false).await;
                forfeited.map(drop).map_err(|why| NodeError::Etcd {
                    operation: "transfer leadership from",
                    object: format!("etcd member {name} ({id})"),
                    why,
                })
            }
            Action::LeaveEtcd { .. } if !self.leaving() => Err(NodeError::CalledOff),
            Action::LeaveEtcd { id, name } => {
                // Ignore a failure: the other members elect a new leader anyway.
                let _ = self.etcd.forfeit(own, &peer_url, true).await;
                self.etcd.remove(&at, *id, name).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the most recent etcd operation, the progress of its restore, and whether etcd is
    /// still running.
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
            // The bootstrap node stores only itself as a member, and there may be no API server to
            // query.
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
                // Stop a restore that an earlier run of the agent started, before its output
                // directory is removed.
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
