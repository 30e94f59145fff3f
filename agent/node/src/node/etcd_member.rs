//! The reconciler's side of this machine's etcd member: chooses which members to query, and
//! executes the etcd actions.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_plan::etcd::membership::EtcdMember;
use machine_plan::etcd::operation::{EtcdOperation, EtcdOperationKind};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::EtcdRestoreProgress;

use crate::etcd::LOOPBACK_ADDRESSES;
use crate::etcd::cluster::{MembersReport, MembersToQuery, stored_peer_addresses};
use crate::ledger::ConfigEntry;
use crate::paths::per_boot_note_path;
use crate::time::now_ms;
use crate::{Node, NodeError, facts, files};

/// The timeout for querying loopback or the other members when the local member does not respond.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for queries that a running member answers immediately, such as those to the control
/// planes in the config.
const QUICK_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// For how many milliseconds a bootstrap request is valid without checking again for an existing
/// cluster. By then the first member exists, unless the machine lost power.
const BOOTSTRAP_FRESH_MS: i64 = 60_000;

/// The timeout for checking whether another machine has bootstrapped the cluster.
const CLUSTER_SEARCH_TIMEOUT: Duration = Duration::from_secs(6);

/// The systemd unit that restores etcd's data, and the name of its environment file.
const RESTORE_UNIT: (&str, &str) = ("machined-etcd-restore.service", "etcd-restore");

impl Node {
    /// Queries the etcd cluster for its members and the maintenance lock.
    pub(crate) async fn query_etcd_members_and_lock(
        &self,
        entry: &ConfigEntry,
        desired: &DesiredState,
        own: IpAddr,
        health: &Probe<()>,
    ) -> MembersReport {
        if desired.etcd.start.is_none() {
            return MembersReport::EMPTY;
        }
        let own_url = &desired.etcd.peer_url;
        match self.members_to_query() {
            // Include the other members, because the local one is removed partway through leaving.
            MembersToQuery::Own if self.is_leaving_etcd() => {
                let mut addresses = self.other_members(entry, own_url, own).await;
                addresses.insert(own);
                self.etcd.query_members_report(&addresses).await
            }
            MembersToQuery::Own => self.query_local_member(entry, own_url, own, health).await,
            MembersToQuery::Nobody => MembersReport::EMPTY,
            MembersToQuery::Others => match self.known_other_members(entry, own_url, own).await {
                Some(others) => self.etcd.query_members_report(&others).await,
                None => MembersReport::unreachable(
                    "the other etcd members are unknown, because no API server has responded at the cluster's endpoint yet",
                ),
            },
        }
    }

    async fn query_local_member(
        &self,
        entry: &ConfigEntry,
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
                let alarmed = tokio::time::timeout(
                    QUICK_QUERY_TIMEOUT,
                    self.etcd.has_leader_and_active_alarm(own),
                );
                alarmed.await == Ok(true)
            }
        };
        let query = if serves {
            self.etcd.query_members_report(&[own].into()).await
        } else {
            // Do not query a starting member: every reconcile pass would wait for the timeout.
            MembersReport::unreachable("this machine's etcd member is not serving")
        };
        if let Probe::Seen(_) = query.members {
            return query;
        }
        let on_loopback = async {
            match health {
                Probe::Seen(()) => self.query_on_loopback().await,
                _ => None,
            }
        };
        let from_others = self.query_other_members(entry, own_url, own);
        match futures_util::join!(on_loopback, from_others) {
            (Some(on_loopback), _) => on_loopback,
            (None, from_others) => from_others.unwrap_or(query),
        }
    }

    // Queries the local member on loopback. After an address change, it still listens only there
    // and on its old address.
    async fn query_on_loopback(&self) -> Option<MembersReport> {
        let addresses = LOOPBACK_ADDRESSES.into();
        let query =
            tokio::time::timeout(FALLBACK_TIMEOUT, self.etcd.query_members_report(&addresses))
                .await;
        let query = query.ok()?;
        let loopback_only = query.members.seen().is_some();
        loopback_only.then_some(MembersReport {
            loopback_only,
            ..query
        })
    }

    // Queries the other members when the local one cannot answer. Returns their report only if it
    // omits this member or lists it at another address.
    async fn query_other_members(
        &self,
        entry: &ConfigEntry,
        own_url: &str,
        own: IpAddr,
    ) -> Option<MembersReport> {
        let query = async {
            let others = self.other_members(entry, own_url, own).await;
            self.etcd.query_members_report(&others).await
        };
        let query = tokio::time::timeout(FALLBACK_TIMEOUT, query).await.ok()?;
        let joined = self.ledger.etcd_membership().ok().flatten()?;
        let has_own_url = |m: &EtcdMember| m.peer_urls.iter().any(|url| url == own_url);
        let known = |m: &EtcdMember| m.id == joined.id && has_own_url(m);
        let known = query.members.seen()?.iter().any(known);
        (!known).then_some(query)
    }

    /// Returns a member that has bootstrapped this cluster since this machine was asked to. It
    /// checks only if the request is old and etcd has no data here; the request itself would have
    /// been rejected had a cluster existed.
    pub(crate) async fn find_existing_cluster(
        &self,
        entry: &ConfigEntry,
        own_url: &str,
        own: IpAddr,
    ) -> Option<String> {
        let operation = self.ledger.bootstrap_operation().ok()??;
        let fresh = (0..BOOTSTRAP_FRESH_MS).contains(&(now_ms() - operation.ordered_ms));
        if fresh || self.members_to_query() != MembersToQuery::Nobody {
            return None;
        }
        let configured = entry
            .bundle
            .config
            .control_plane_addresses()
            .iter()
            .copied();
        let configured: BTreeSet<_> = configured.filter(|ip| *ip != own).collect();
        let known = async {
            let others = self.other_members(entry, own_url, own).await;
            self.etcd.find_running_member(&others).await
        };
        let configured = tokio::time::timeout(
            CLUSTER_SEARCH_TIMEOUT,
            self.etcd.find_running_member(&configured),
        );
        let known = tokio::time::timeout(CLUSTER_SEARCH_TIMEOUT, known);
        // An unreachable machine does not block the bootstrap.
        let (configured, known) = futures_util::join!(configured, known);
        configured.ok().flatten().or(known.ok().flatten())
    }

    fn is_leaving_etcd(&self) -> bool {
        let operation = self.ledger.etcd_operation();
        matches!(operation, Ok(Some(operation)) if !operation.done && operation.verb == EtcdOperationKind::Leave)
            || self
                .operations
                .current_operation()
                .is_some_and(|operation| operation.verb.leaves_etcd_cluster())
    }

    /// Whether this machine is still joining etcd, and so must query other members about the
    /// cluster.
    pub(crate) fn is_joining_etcd(&self) -> bool {
        self.members_to_query() == MembersToQuery::Others
    }

    fn members_to_query(&self) -> MembersToQuery {
        let joined = self.ledger.etcd_membership().ok().flatten();
        let has_data = files::probe_local_etcd_data() == Probe::Seen(());
        MembersToQuery::choose(has_data, self.ledger.is_bootstrapping(), joined.as_ref())
    }

    async fn other_members(
        &self,
        entry: &ConfigEntry,
        own_url: &str,
        own: IpAddr,
    ) -> BTreeSet<IpAddr> {
        let known = self.known_other_members(entry, own_url, own).await;
        known.unwrap_or_default()
    }

    /// Returns the addresses of the other members: the stored ones, and those from the config or
    /// else from the Kubernetes API. Returns `None` if none is known and the API has not responded
    /// yet.
    async fn known_other_members(
        &self,
        entry: &ConfigEntry,
        own_url: &str,
        own: IpAddr,
    ) -> Option<BTreeSet<IpAddr>> {
        let joined = self.ledger.etcd_membership().ok().flatten();
        let mut addresses = joined.map_or_else(BTreeSet::new, |joined| {
            stored_peer_addresses(&joined, own_url)
        });
        let config = &entry.bundle.config;
        // The bootstrap node stores only itself as a member, and the API server at the endpoint may
        // be its own.
        if self.is_leaving_etcd() && config.dedicated_etcd_addresses().is_none() {
            addresses.extend(self.ledger.control_plane_addresses());
        }
        let known = match config.dedicated_etcd_addresses() {
            Some(configured) => Some(configured.to_vec()),
            None => self.candidate_control_planes(config, own).await,
        };
        if known.is_none() && addresses.is_empty() {
            return None;
        }
        addresses.extend(known.unwrap_or_default());
        addresses.remove(&own);
        Some(addresses)
    }

    /// Returns the control planes that may run etcd members. Prefers those in the config if one of
    /// them responds, because a new cluster's endpoint may not work yet. Otherwise uses the
    /// Kubernetes API, and returns `None` until it responds.
    async fn candidate_control_planes(
        &self,
        config: &MachineConfig,
        own: IpAddr,
    ) -> Option<Vec<IpAddr>> {
        let old = config
            .takeover()
            .into_iter()
            .flat_map(|takeover| takeover.control_planes());
        let configured = config
            .control_plane_addresses()
            .iter()
            .copied()
            .chain(old.map(|machine| machine.address));
        let configured: BTreeSet<_> = configured.filter(|ip| *ip != own).collect();
        let query = tokio::time::timeout(QUICK_QUERY_TIMEOUT, self.etcd.has_quorum(&configured));
        if query.await == Ok(true) {
            return Some(configured.into_iter().collect());
        }
        self.fetch_control_plane_addresses(config).await
    }

    // Includes every address that may reach a voter, because the local member may be down or at its
    // old address.
    async fn all_member_addresses(
        &self,
        entry: &ConfigEntry,
        own_url: &str,
        own: IpAddr,
    ) -> BTreeSet<IpAddr> {
        let mut addresses = self.other_members(entry, own_url, own).await;
        addresses.insert(own);
        addresses.extend(LOOPBACK_ADDRESSES);
        addresses
    }

    pub(crate) async fn execute_etcd_cluster_action(
        &self,
        entry: &ConfigEntry,
        action: &Action,
    ) -> Result<(), NodeError> {
        let config = &entry.bundle.config;
        let own = facts::observe_host(config).node_ip;
        let peer_url = machine_plan::render::etcd_peer_url(own);
        let addresses = match self.members_to_query() {
            MembersToQuery::Own if !self.is_leaving_etcd() => [own].into(),
            MembersToQuery::Own => {
                let mut addresses = self.other_members(entry, &peer_url, own).await;
                addresses.insert(own);
                addresses
            }
            MembersToQuery::Nobody | MembersToQuery::Others => {
                self.other_members(entry, &peer_url, own).await
            }
        };
        match action {
            Action::JoinEtcd { name, peer_url } => {
                self.etcd
                    .join_as_learner(&addresses, name.as_str(), peer_url.as_str(), &self.ledger)
                    .await
            }
            Action::PromoteMember { id, name } => {
                self.etcd.promote_learner(&addresses, *id, name).await
            }
            Action::UpdateMember { id, name, peer_url } => {
                let addresses = self.all_member_addresses(entry, peer_url, own).await;
                self.etcd
                    .update_peer_url(&addresses, *id, name, peer_url)
                    .await
            }
            Action::RemoveMember { id, name, .. } => {
                self.etcd.remove_member(&addresses, *id, name).await
            }
            Action::AcquireLock {
                maintenance_lock,
                over: expected,
            } => {
                let addresses = self.all_member_addresses(entry, &peer_url, own).await;
                self.etcd
                    .try_acquire_or_renew_lock(&addresses, maintenance_lock, expected.as_ref())
                    .await
            }
            Action::ReleaseLock { seen: observed } => {
                self.etcd.release_lock(&addresses, observed).await
            }
            Action::DisarmAlarm { id, alarm, .. } => {
                let disarmed = self.etcd.disarm_alarm(&addresses, *id, alarm).await;
                disarmed.map_err(|why| NodeError::Etcd {
                    operation: "disarm",
                    object: format!("alarm {alarm} of etcd member {id}"),
                    why: why.to_string(),
                })
            }
            Action::DefragmentEtcd { id, name, ip, full } => {
                self.etcd_history.defragmented.record_defrag_attempt(*id);
                let done = self
                    .etcd
                    .prepare_and_defragment((own, &peer_url), *ip, *full)
                    .await;
                done.map_err(|why| NodeError::Etcd {
                    operation: "defragment",
                    object: format!("etcd member {name} ({id})"),
                    why: why.to_string(),
                })
            }
            Action::ForfeitLeadership { id, name, .. } => {
                // Back off whether or not the transfer succeeds, so that it is not retried in every
                // pass.
                self.etcd_history.virtual_ip.record_attempt();
                self.etcd_history.slow_disk.record_attempt();
                let transferred = self.etcd.transfer_leadership(own, &peer_url, false).await;
                transferred.map(drop).map_err(|why| NodeError::Etcd {
                    operation: "transfer leadership from",
                    object: format!("etcd member {name} ({id})"),
                    why: why.to_string(),
                })
            }
            Action::LeaveEtcd { .. } if !self.is_leaving_etcd() => Err(NodeError::Cancelled),
            Action::LeaveEtcd { id, name } => {
                // Ignore a failure: the other members elect a new leader anyway.
                let _ = self.etcd.transfer_leadership(own, &peer_url, true).await;
                self.etcd.remove_member(&addresses, *id, name).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the most recent etcd operation, the progress of its restore, and whether etcd is
    /// still running.
    pub(crate) fn observe_etcd_operation(
        &self,
    ) -> (Probe<EtcdOperation>, EtcdRestoreProgress, Probe<()>) {
        match self.ledger.etcd_operation() {
            Ok(None) => (Probe::Absent, EtcdRestoreProgress::Nothing, Probe::Absent),
            Ok(Some(operation)) if operation.done => (
                Probe::Seen(operation),
                EtcdRestoreProgress::Nothing,
                Probe::Absent,
            ),
            Ok(Some(operation)) => {
                let (restored, etcd_in_use) = (
                    self.etcd_data.restore_progress(&operation.id),
                    self.etcd_data.probe_database_file_lock(),
                );
                (Probe::Seen(operation), restored, etcd_in_use)
            }
            Err(error) => {
                let why = crate::error::format_error_chain(&error);
                (
                    Probe::Unreadable(why),
                    EtcdRestoreProgress::Nothing,
                    Probe::Absent,
                )
            }
        }
    }

    pub(crate) async fn execute_etcd_action(
        &self,
        entry: &ConfigEntry,
        action: &Action,
    ) -> Result<(), NodeError> {
        if let Action::RestoreEtcd {
            order: operation, ..
        }
        | Action::PlaceEtcd { order: operation } = action
        {
            let own = facts::observe_host(&entry.bundle.config).node_ip;
            let own_url = machine_plan::render::etcd_peer_url(own);
            let mut addresses = self.other_members(entry, &own_url, own).await;
            // The bootstrap node stores only itself as a member, and there may be no API server to
            // query.
            if entry.bundle.config.dedicated_etcd_addresses().is_none() {
                addresses.extend(self.ledger.control_plane_addresses());
                addresses.remove(&own);
            }
            self.etcd
                .check_recovery_is_safe(&addresses, operation, &self.ledger)
                .await?;
        }
        match action {
            Action::RestoreEtcd {
                order: operation,
                from,
                name,
                peer_url,
            } => {
                let (unit, env_file) = RESTORE_UNIT;
                // If a restore that an earlier run of the agent started is still running, wait for
                // it and use its result instead of removing its output directory.
                if let Probe::Seen(observed) = self.systemd.unit_state(unit).await
                    && observed.active_state == "activating"
                {
                    self.systemd.start(unit).await?;
                    return self.etcd_data.sync_and_mark_restore_complete(operation);
                }
                let environment = self.etcd_data.prepare_restore_env_file(
                    operation,
                    from,
                    name.as_str(),
                    peer_url.as_str(),
                    &self.ledger,
                )?;
                let environment =
                    environment + &machine_plan::render::etcd_path_env_line(&entry.bundle.config);
                files::write_per_boot_note(&per_boot_note_path(env_file), &environment)?;
                self.systemd.start(unit).await?;
                self.etcd_data.sync_and_mark_restore_complete(operation)
            }
            Action::PlaceEtcd { order: operation } => {
                self.etcd_data.install_restored(operation, &self.ledger)
            }
            Action::SetEtcdAside { order: operation } => self
                .etcd_data
                .move_current_data_aside(operation, &self.ledger),
            Action::FinishEtcdOrder { order: operation } => Ok(self
                .etcd_data
                .finish_operation_and_clean_up(operation, &self.ledger)?),
            _ => self.execute_etcd_cluster_action(entry, action).await,
        }
    }
}
