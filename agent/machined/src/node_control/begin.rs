//! Preflight checks for `machinectl bootstrap`, which prevent it from creating a second cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_node::etcd::cluster::EtcdClient;
use machine_node::files;
use machine_node::kube::endpoint;
use machine_plan::observed::Probe;
use machine_plan::order::EtcdVerb;

use super::NodeControl;
use super::etcd::STABILITY_RETRY;

/// How long to wait for the machine to issue its etcd client certificates. This must be less than
/// the client's 30 s timeout, or the client would take a late bootstrap for a refused one.
const CERTIFICATES: Duration = Duration::from_secs(20);

impl NodeControl {
    /// Checks that this machine can bootstrap the cluster: it has no etcd data or membership, and
    /// no other machine has bootstrapped already.
    pub(super) async fn may_begin(&self) -> Result<(), String> {
        if let Ok(Some(order)) = self.ledger.etcd_order()
            && order.done
            && order.verb == EtcdVerb::Leave
        {
            return Err(format!(
                "this machine left etcd in operation {}, and cannot bootstrap until it is allowed to join again: run machinectl etcd join, then bootstrap",
                order.id
            ));
        }
        // Repeating a bootstrap request does not create a second cluster.
        if matches!(self.ledger.bootstrap_order(), Ok(Some(_))) {
            return Ok(());
        }
        if let Ok(Some(kept)) = self.ledger.membership() {
            return Err(format!(
                "this machine is already etcd member {} of a cluster: start another member, and this machine will rejoin",
                kept.id
            ));
        }
        let entry = self.ledger.current();
        let config = entry.as_ref().map(|entry| &entry.bundle.config);
        if config.is_some_and(MachineConfig::etcd_is_elsewhere) {
            // The cluster uses an external etcd, so any local etcd data is irrelevant.
            return self.nobody_has_begun().await;
        }
        let node = config.is_none_or(|config| config.role().has_node());
        match files::has_etcd_member() {
            Probe::Absent if !node => self.no_member_has_begun().await,
            Probe::Absent => self.nobody_has_begun().await,
            Probe::Seen(()) => Err("this machine already has etcd data: it belongs to a cluster, and a bootstrap would create a second cluster"
                .to_owned()),
            Probe::Unreadable(why) => Err(format!(
                "cannot determine whether this machine has etcd data: {why}"
            )),
        }
    }

    // This machine's API server is not running yet, so any response at the endpoint comes from
    // another machine.
    async fn nobody_has_begun(&self) -> Result<(), String> {
        let Some(entry) = self.ledger.current() else {
            return Ok(());
        };
        let config = &entry.bundle.config;
        let nobody_serves = async {
            match &entry.bundle.secrets {
                Some(secrets) if endpoint::answers(config, secrets).await => Err(format!(
                    "the cluster is already bootstrapped: its API server responds at {}, and a bootstrap on this machine would create a second cluster",
                    config.control_plane_endpoint()
                )),
                _ => Ok(()),
            }
        };
        let named = self.nobody_named_has_begun(config);
        let (serves, named, shared) = tokio::join!(nobody_serves, named, endpoint::is_free(config));
        serves.and(named).and(shared)
    }

    /// Checks that none of the configured etcd members responds, with or without quorum. Used on
    /// machines with role `etcd`, which have no API server to query.
    async fn no_member_has_begun(&self) -> Result<(), String> {
        may_ask().await?;
        let seen = EtcdClient::default().look(&self.others().await?).await;
        none_begun(seen.members.first().map(|first| first.member.shown()))
    }

    /// Checks that etcd is not running on any other control plane listed in the config. A reachable
    /// member blocks the bootstrap even if it has lost quorum; an unreachable control plane does
    /// not.
    async fn nobody_named_has_begun(&self, config: &MachineConfig) -> Result<(), String> {
        let own = self.own_member().map(|(own, _)| own);
        let named = config.control_planes().iter().copied();
        let named: BTreeSet<_> = named.filter(|ip| Some(*ip) != own).collect();
        // An external etcd has its own certificates and runs on its own machines.
        if named.is_empty() || own.is_none() {
            return Ok(());
        }
        may_ask().await?;
        none_begun(EtcdClient::default().begun(&named).await.as_deref())
    }
}

/// Waits until this machine has etcd client certificates. Without them, every member would wrongly
/// appear unreachable.
async fn may_ask() -> Result<(), String> {
    let made = async {
        while !EtcdClient::default().may_ask() {
            tokio::time::sleep(STABILITY_RETRY).await;
        }
    };
    let made = tokio::time::timeout(CERTIFICATES, made).await;
    made.map_err(|_| {
        format!(
            "this machine still has no client certificates to query other etcd members after {} s: see machinectl status",
            CERTIFICATES.as_secs()
        )
    })
}

fn none_begun(member: Option<&str>) -> Result<(), String> {
    member.map_or(Ok(()), |member| {
        Err(format!(
            "the cluster's etcd is already bootstrapped: {member} is a member, and a bootstrap on this machine would create a second cluster"
        ))
    })
}
