//! Preflight checks for `machinectl bootstrap`, which prevent it from creating a second cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{anyhow, bail};
use machine_config::MachineConfig;
use machine_node::etcd::cluster::EtcdClient;
use machine_node::files;
use machine_node::kube::endpoint;
use machine_plan::etcd::operation::EtcdOperationKind;
use machine_plan::health::probe::Probe;

use super::RealNodeControl;
use super::etcd::ETCD_WAIT_RETRY_DELAY;

/// How long to wait for the machine to issue its etcd client certificates. This must be less than
/// the client's 30 s timeout, or the client would report a failure for a bootstrap that starts
/// later.
const ETCD_CERTIFICATES_TIMEOUT: Duration = Duration::from_secs(20);

impl RealNodeControl {
    /// Checks that this machine can bootstrap the cluster: it has no etcd data or membership, and
    /// no other machine has bootstrapped already.
    pub(super) async fn check_bootstrap_allowed(&self) -> anyhow::Result<()> {
        let entry = self.ledger.active_config();
        let config = entry.as_ref().map(|entry| &entry.bundle.config);
        if let Some(takeover) = config.and_then(MachineConfig::takeover) {
            bail!(
                "cannot bootstrap while cluster.takeover is set: this machine joins the existing \
                 {} cluster automatically; see machinectl status",
                takeover.from
            );
        }
        if let Ok(Some(operation)) = self.ledger.etcd_operation()
            && operation.done
            && operation.verb == EtcdOperationKind::Leave
        {
            bail!(
                "this machine left etcd in operation {}, and cannot bootstrap until it is allowed \
                 to join again: run machinectl etcd join, then bootstrap",
                operation.id
            );
        }
        // Repeating a bootstrap request does not create a second cluster.
        if matches!(self.ledger.bootstrap_operation(), Ok(Some(_))) {
            return Ok(());
        }
        if let Ok(Some(membership)) = self.ledger.etcd_membership() {
            bail!(
                "cannot bootstrap a new cluster, because this machine is already etcd member {} \
                 of a cluster: start another member, and this machine will rejoin",
                membership.id
            );
        }
        if config.is_some_and(MachineConfig::uses_remote_etcd) {
            // The cluster uses an external etcd, so any local etcd data is irrelevant.
            return self.check_no_cluster_exists().await;
        }
        let node = config.is_none_or(|config| config.role().is_kubernetes_node());
        match files::probe_local_etcd_data() {
            Probe::Absent if !node => self.check_no_etcd_member_responds().await,
            Probe::Absent => self.check_no_cluster_exists().await,
            Probe::Seen(()) => Err(anyhow!(
                "this machine already has etcd data: it belongs to a cluster, and a bootstrap would create a second cluster"
            )),
            Probe::Unreadable(why) => Err(anyhow!(
                "cannot determine whether this machine has etcd data, so the bootstrap is refused: {why}"
            )),
        }
    }

    // This machine's API server is not running yet, so any response at the endpoint comes from
    // another machine.
    async fn check_no_cluster_exists(&self) -> anyhow::Result<()> {
        let Some(entry) = self.ledger.active_config() else {
            return Ok(());
        };
        let config = &entry.bundle.config;
        let no_api_server = async {
            match &entry.bundle.secrets {
                Some(secrets) if endpoint::is_cluster_reachable(config, secrets).await => {
                    Err(anyhow!(
                        "the cluster is already bootstrapped: its API server responds at {}, and \
                         a bootstrap on this machine would create a second cluster",
                        config.control_plane_endpoint()
                    ))
                }
                _ => Ok(()),
            }
        };
        let named = self.check_no_etcd_on_control_planes(config);
        let (no_cluster, named, virtual_ips_unused) = tokio::join!(
            no_api_server,
            named,
            endpoint::check_virtual_ips_unused(config)
        );
        no_cluster.and(named)?;
        Ok(virtual_ips_unused?)
    }

    /// Checks that none of the configured etcd members responds, with or without quorum. Used on
    /// machines with role `etcd`, which have no API server to query.
    async fn check_no_etcd_member_responds(&self) -> anyhow::Result<()> {
        wait_for_etcd_certificates().await?;
        let observed = EtcdClient::default()
            .observe_members_alarms_and_lock(&self.other_member_addresses().await?)
            .await;
        reject_existing_member(
            observed
                .members
                .first()
                .map(|first| first.member.display_name()),
        )
    }

    /// Checks that etcd is not running on any other control plane listed in the config. A reachable
    /// member blocks the bootstrap even if it has lost quorum; an unreachable control plane does
    /// not.
    async fn check_no_etcd_on_control_planes(&self, config: &MachineConfig) -> anyhow::Result<()> {
        let own = self.local_member_ip_and_peer_url().map(|(own, _)| own);
        let named = config.control_plane_addresses().iter().copied();
        let named: BTreeSet<_> = named.filter(|ip| Some(*ip) != own).collect();
        // An external etcd has its own certificates and runs on its own machines.
        if named.is_empty() || own.is_none() {
            return Ok(());
        }
        wait_for_etcd_certificates().await?;
        reject_existing_member(
            EtcdClient::default()
                .find_running_member(&named)
                .await
                .as_deref(),
        )
    }
}

/// Waits until this machine has etcd client certificates. Without them, every member would wrongly
/// appear unreachable.
async fn wait_for_etcd_certificates() -> anyhow::Result<()> {
    let issued = async {
        while !EtcdClient::default().has_certificates() {
            tokio::time::sleep(ETCD_WAIT_RETRY_DELAY).await;
        }
    };
    let issued = tokio::time::timeout(ETCD_CERTIFICATES_TIMEOUT, issued).await;
    issued.map_err(|_| {
        anyhow!(
            "cannot check whether etcd is already bootstrapped: this machine still has no client \
             certificates to query other etcd members after {} s: see machinectl status",
            ETCD_CERTIFICATES_TIMEOUT.as_secs()
        )
    })
}

fn reject_existing_member(member: Option<&str>) -> anyhow::Result<()> {
    member.map_or(Ok(()), |member| {
        Err(anyhow!(
            "the cluster's etcd is already bootstrapped: {member} is a member, and a bootstrap on \
             this machine would create a second cluster"
        ))
    })
}
