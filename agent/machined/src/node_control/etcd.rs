//! Queries etcd's members and the maintenance lock, to check that a restart, a reboot or a
//! membership change is safe.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use machine_config::EtcdRunAs;
use machine_node::etcd::LOOPBACK_ADDRESSES;
use machine_node::etcd::cluster::{self, EtcdClient, MembersReport};
use machine_node::etcd::data::EtcdDataDir;
use machine_node::kube::endpoint;
use machine_node::kube::{ClusterAccess, KubeApi};
use machine_node::time::now_ms;
use machine_node::{facts, files};
use machine_plan::etcd::health::ObservedEtcdCluster;
use machine_plan::etcd::maintenance_lock::{
    self, DowntimeRefusal, LockPurpose, LockStatus, MaintenanceLock, ObservedLock,
    check_downtime_allowed,
};
use machine_plan::etcd::membership::{EtcdMember, MemberId};
use machine_plan::etcd::recovery::EtcdRecoveryContext;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::ETCD_UNIT;
use tokio::time::Instant;

use super::RealNodeControl;

/// The timeout for listing the other control planes through the Kubernetes API.
const CONTROL_PLANE_LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a machine that is about to go down retries the maintenance lock while the obstacle may
/// be transient: a leader election, a member that stalls or has just started, or a lock handover.
const STABILITY_TIMEOUT: Duration = Duration::from_secs(8);

/// How long to retry the removal of an etcd member. If it was the leader, requests fail until a new
/// leader is elected, and by then the member may already be removed. `machinectl` waits for 30 s.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(20);

/// The delay between retries while waiting for the maintenance lock, a new etcd leader or etcd's
/// certificates.
pub(super) const ETCD_WAIT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The etcd flag that sets the maximum database size in bytes.
const ETCD_QUOTA_FLAG: &str = "quota-backend-bytes";

impl RealNodeControl {
    /// Returns the IP address and peer URL of this machine's etcd member, or `None` if the config
    /// gives it no member.
    pub(super) fn local_member_ip_and_peer_url(&self) -> Option<(IpAddr, String)> {
        let entry = self.ledger.active_config()?;
        let config = &entry.bundle.config;
        let own = facts::observe_host(config).node_ip;
        config
            .has_etcd_member()
            .then(|| (own, machine_plan::render::etcd_peer_url(own)))
    }

    /// Checks that etcd runs as a systemd unit here, and that the cluster keeps quorum while it
    /// restarts. The restart does not take the maintenance lock, but no other machine may hold the
    /// lock.
    pub(super) async fn check_etcd_restart_allowed(&self) -> anyhow::Result<()> {
        let entry = self.ledger.active_config();
        let unit = entry.is_some_and(|entry| {
            let config = &entry.bundle.config;
            config.has_etcd_member() && config.etcd_run_as() == EtcdRunAs::Unit
        });
        if unit {
            let refusal = match self.query_local_member().await {
                Some((own, members, maintenance_lock)) => {
                    check_downtime_allowed(own, &members, &maintenance_lock).map(drop)
                }
                None => self.check_member_already_down(),
            };
            refusal.map_err(|refusal| {
                anyhow!("cannot restart {ETCD_UNIT}: {}", refusal.into_message())
            })
        } else {
            Err(anyhow!(
                "cannot restart {ETCD_UNIT}: etcd does not run as a systemd unit on this machine"
            ))
        }
    }

    /// Returns the addresses at which to query etcd: this machine, the members stored in the
    /// ledger, and those seen in the last reconcile pass.
    pub(super) fn known_member_addresses(&self) -> anyhow::Result<BTreeSet<IpAddr>> {
        let (own, own_url) = self.local_member_ip_and_peer_url().context(
            "this machine is not configured to run an etcd member: send the request to a machine \
             that is",
        )?;
        let mut addresses = BTreeSet::from([own]);
        if let Ok(Some(membership)) = self.ledger.etcd_membership() {
            addresses.extend(cluster::stored_peer_addresses(&membership, &own_url));
        }
        if let Some(last) = self.board.last_pass()
            && let Probe::Seen(members) = &last.observed.etcd.members
        {
            addresses.extend(members.iter().filter_map(cluster::member_address));
        }
        Ok(addresses)
    }

    // Returns the addresses of the other machines that may run etcd, from the known members, the
    // config and the Kubernetes API.
    pub(super) async fn other_member_addresses(&self) -> anyhow::Result<BTreeSet<IpAddr>> {
        let mut addresses = self.known_member_addresses()?;
        if let Some(entry) = self.ledger.active_config() {
            let config = &entry.bundle.config;
            match config.dedicated_etcd_addresses() {
                Some(configured) => addresses.extend(configured),
                None => {
                    addresses.extend(config.control_plane_addresses());
                    addresses.extend(self.ledger.control_plane_addresses());
                    let (kube, access) = (
                        KubeApi::default(),
                        ClusterAccess::admin_via_cluster_endpoint(config),
                    );
                    let known =
                        kube.other_control_plane_addresses(&access, config.hostname().as_str());
                    if let Ok(Probe::Seen(known)) =
                        tokio::time::timeout(CONTROL_PLANE_LIST_TIMEOUT, known).await
                    {
                        addresses.extend(known);
                    }
                }
            }
        }
        if let Some((own, _)) = self.local_member_ip_and_peer_url() {
            addresses.remove(&own);
        }
        Ok(addresses)
    }

    pub(super) async fn list_members_at(
        &self,
        addresses: BTreeSet<IpAddr>,
    ) -> anyhow::Result<Vec<EtcdMember>> {
        match EtcdClient::default().members(&addresses).await {
            Probe::Seen(members) => Ok(members),
            Probe::Unreadable(why) => Err(anyhow!("no etcd member responds: {why}")),
            Probe::Absent => Err(anyhow!(
                "cannot list the etcd members: no etcd member is known"
            )),
        }
    }

    /// Queries the status of every etcd member. etcd before 3.6 does not report its database quota,
    /// so the configured value is filled in.
    pub(super) async fn observe_etcd(&self) -> anyhow::Result<ObservedEtcdCluster> {
        let mut etcd = EtcdClient::default()
            .observe_members_alarms_and_lock(&self.known_member_addresses()?)
            .await;
        let entry = self.ledger.active_config();
        let quota = entry.and_then(|entry| {
            let mut args = entry.bundle.config.etcd().extra_args.iter().rev();
            args.find(|arg| arg.name == ETCD_QUOTA_FLAG)?
                .value
                .parse()
                .ok()
        });
        for seen in &mut etcd.members {
            if let (Probe::Seen(configured), Some(quota)) = (&mut seen.told, quota)
                && configured.quota_bytes == 0
            {
                configured.quota_bytes = quota;
            }
        }
        Ok(etcd)
    }

    pub(super) async fn read_maintenance_lock(&self) -> anyhow::Result<Option<MaintenanceLock>> {
        match EtcdClient::default()
            .query_members_report(&self.known_member_addresses()?)
            .await
            .maintenance_lock
        {
            Probe::Seen(seen) => Ok(Some(seen.maintenance_lock)),
            Probe::Absent => Ok(None),
            Probe::Unreadable(why) => Err(anyhow!("cannot read the maintenance lock: {why}")),
        }
    }

    pub(super) async fn list_members_via_others(&self) -> anyhow::Result<Vec<EtcdMember>> {
        self.list_members_at(self.other_member_addresses().await?)
            .await
    }

    // Queries the local etcd member, on the node IP and on loopback, for its ID, the member list
    // and the maintenance lock. Returns `None` if it does not respond or does not exist; the
    // cluster then already runs without it.
    async fn query_local_member(&self) -> Option<(MemberId, Vec<EtcdMember>, Probe<ObservedLock>)> {
        let (_, own_url) = self.local_member_ip_and_peer_url()?;
        let MembersReport {
            members,
            maintenance_lock,
            ..
        } = EtcdClient::default()
            .query_members_report(&self.local_addresses())
            .await;
        let Probe::Seen(members) = members else {
            return None;
        };
        let membership = self.ledger.etcd_membership().ok().flatten();
        let local_member = |m: &&EtcdMember| match &membership {
            Some(membership) => m.id == membership.id,
            None => m.peer_urls.contains(&own_url),
        };
        let own = members.iter().find(local_member)?.id;
        Some((own, members, maintenance_lock))
    }

    // A member counts as already down only if it has been unreachable for more than a moment.
    fn check_member_already_down(&self) -> Result<(), DowntimeRefusal> {
        let Some(last) = self.board.last_pass() else {
            return Ok(());
        };
        let membership = self.ledger.etcd_membership().ok().flatten();
        let responded_recently = membership
            .is_some_and(|membership| last.observed.was_voter_recently_active(membership.id));
        if responded_recently && last.desired.has_etcd_peers() {
            // The one-minute wait starts with a reconcile pass in which no member responds.
            self.wake.wake();
            let why = format!(
                "{}: try again in a minute",
                maintenance_lock::ETCD_BRIEFLY_UNREACHABLE_REASON
            );
            Err(DowntimeRefusal::LockUnreadable(why))
        } else {
            Ok(())
        }
    }

    fn local_addresses(&self) -> BTreeSet<IpAddr> {
        let own = self.local_member_ip_and_peer_url().map(|(own, _)| own);
        own.into_iter().chain(LOOPBACK_ADDRESSES).collect()
    }

    /// Removes an etcd member. Retries for a while, because the member may just have been the
    /// leader.
    pub(super) async fn remove_member_with_retry(
        &self,
        member: (MemberId, &str),
    ) -> anyhow::Result<()> {
        let end = Instant::now() + NEW_LEADER_TIMEOUT;
        loop {
            let removed = EtcdClient::default()
                .remove_member(&self.known_member_addresses()?, member.0, member.1)
                .await;
            match removed {
                Err(_) if Instant::now() < end => tokio::time::sleep(ETCD_WAIT_RETRY_DELAY).await,
                removed => {
                    return removed
                        .map_err(|e| anyhow!(machine_node::error::format_error_chain(&e)));
                }
            }
        }
    }

    /// Takes the maintenance lock for this machine, or returns the reason why the machine must not
    /// go down now.
    pub(super) async fn acquire_maintenance_lock(
        &self,
        purpose: LockPurpose,
    ) -> anyhow::Result<()> {
        let requested_ms = now_ms();
        let deadline = Instant::now() + STABILITY_TIMEOUT;
        loop {
            match self
                .try_acquire_maintenance_lock(purpose, requested_ms)
                .await
            {
                Ok(()) => return Ok(()),
                Err(refusal) if refusal.may_be_transient() && Instant::now() < deadline => {
                    tokio::time::sleep(ETCD_WAIT_RETRY_DELAY).await;
                }
                // Do not suggest `--force` here: it would cost etcd its quorum.
                Err(refusal @ DowntimeRefusal::QuorumAtRisk { .. }) => {
                    bail!(refusal.into_message());
                }
                Err(refusal) => {
                    bail!(
                        "{}; use --force to proceed without waiting for the maintenance lock",
                        refusal.into_message()
                    );
                }
            }
        }
    }

    async fn try_acquire_maintenance_lock(
        &self,
        purpose: LockPurpose,
        requested_ms: i64,
    ) -> Result<(), DowntimeRefusal> {
        let Some((own, members, maintenance_lock)) = self.query_local_member().await else {
            return self.check_member_already_down();
        };
        let previous_lock = match check_downtime_allowed(own, &members, &maintenance_lock)? {
            LockStatus::Ours(seen) => Some(seen),
            LockStatus::Free(left) => left,
            _ => return Ok(()),
        };
        let local_member = members.iter().find(|m| m.id == own);
        let wanted = MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: local_member.map_or("", EtcdMember::display_name).to_owned(),
            member: own,
            purpose: maintenance_lock::lock_purpose_to_store(purpose, own, previous_lock),
            boot: machine_node::boot::boot_id(),
            since: requested_ms / 1000,
            order: Some(format!("{}-{requested_ms}", purpose.as_str())),
        };
        let taken = EtcdClient::default()
            .compare_and_swap_lock(&self.local_addresses(), &wanted, previous_lock)
            .await;
        match taken {
            Ok(true) => Ok(()),
            Ok(false) => Err(DowntimeRefusal::LockUnreadable(
                "cannot acquire the maintenance lock: other machines keep taking it first"
                    .to_owned(),
            )),
            // The write may have succeeded despite the error. If so, the next attempt finds the
            // lock.
            Err(error) => Err(DowntimeRefusal::LockUnreadable(
                machine_node::error::format_error_chain(&error),
            )),
        }
    }

    pub(super) async fn gather_recovery_preflight(&self) -> anyhow::Result<EtcdRecoveryContext> {
        let mut addresses = self.known_member_addresses()?;
        addresses.extend(self.other_member_addresses().await?);
        let (_, peer_url) = self.local_member_ip_and_peer_url().context(
            "cannot run the etcd recovery's preflight checks: this machine has no config",
        )?;
        let entry = self.ledger.active_config().context(
            "cannot run the etcd recovery's preflight checks: this machine has no config",
        )?;
        let config = &entry.bundle.config;
        let etcd = EtcdClient::default()
            .observe_members_alarms_and_lock(&addresses)
            .await;
        // Even if no member is known, a cluster may exist behind the endpoint. This machine's own
        // API server does not count.
        let endpoint_responds = match &entry.bundle.secrets {
            Some(secrets) if etcd.members.is_empty() && config.role().is_kubernetes_node() => {
                let own = KubeApi::default()
                    .probe_api_server_readiness(&machine_node::kube::access::cluster_access(&entry))
                    .await;
                own == Probe::Absent && endpoint::is_cluster_reachable(config, secrets).await
            }
            _ => false,
        };
        let membership = self.ledger.etcd_membership().ok().flatten();
        let secrets = entry.bundle.secrets.as_ref();
        let ca = secrets.and_then(|secrets| secrets.kubernetes_ca.as_ref());
        Ok(EtcdRecoveryContext {
            name: config.hostname().to_string(),
            peer_url,
            own_id: membership.map(|membership| membership.id),
            etcd,
            data: files::probe_local_etcd_data(),
            set_aside: EtcdDataDir::default().list_operations_that_moved_data_aside(),
            endpoint_responds,
            has_remote_api_servers: !config.role().is_kubernetes_node(),
            bootstrapping: self.ledger.is_bootstrapping(),
            ca_key_digest: ca
                .and_then(|ca| machine_pki::certificate_fingerprint(&ca.issuing_certificate)),
            retired_ca_key_digests: ca.map(|ca| ca.history.retired.clone()).unwrap_or_default(),
        })
    }
}
