//! Whether a cluster may begin on this machine: never a second one.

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

/// How long a machine may take to make its certificates: less than a client waits for its answer (30 s), which
/// would take a bootstrap that happens later for one that was refused.
const CERTIFICATES: Duration = Duration::from_secs(20);

impl NodeControl {
    /// See [`crate::api::NodeControl::may_bootstrap`].
    pub(super) async fn may_begin(&self) -> Result<(), String> {
        if let Ok(Some(order)) = self.ledger.etcd_order()
            && order.done
            && order.verb == EtcdVerb::Leave
        {
            return Err(format!(
                "this machine left etcd by order ({}), and begins nothing until it may join again: \
                 machinectl etcd join, then bootstrap",
                order.id
            ));
        }
        // The same order again is no second one.
        if matches!(self.ledger.bootstrap_order(), Ok(Some(_))) {
            return Ok(());
        }
        if let Ok(Some(kept)) = self.ledger.membership() {
            return Err(format!(
                "this machine is member {} of a cluster's etcd: bring another member up, and it \
                 joins again",
                kept.id
            ));
        }
        let entry = self.ledger.current();
        let config = entry.as_ref().map(|entry| &entry.bundle.config);
        if config.is_some_and(MachineConfig::etcd_is_elsewhere) {
            // What is in its own folder is not its cluster's.
            return self.nobody_has_begun().await;
        }
        let node = config.is_none_or(|config| config.role().has_node());
        match files::has_etcd_member() {
            Probe::Absent if !node => self.no_member_has_begun().await,
            Probe::Absent => self.nobody_has_begun().await,
            Probe::Seen(()) => Err("this machine's etcd has data already: \
                it belongs to a cluster, and a bootstrap would make a second one"
                .to_owned()),
            Probe::Unreadable(why) => Err(format!(
                "cannot tell whether this machine's etcd has data: {why}"
            )),
        }
    }

    // No API server of this machine runs yet: who answers at the endpoint is a peer.
    async fn nobody_has_begun(&self) -> Result<(), String> {
        let Some(entry) = self.ledger.current() else {
            return Ok(());
        };
        let config = &entry.bundle.config;
        let nobody_serves = async {
            match &entry.bundle.secrets {
                Some(secrets) if endpoint::answers(config, secrets).await => Err(format!(
                    "this cluster has begun already: its API server answers at {}, \
                     and a bootstrap here would make a second one",
                    config.control_plane_endpoint()
                )),
                _ => Ok(()),
            }
        };
        let named = self.nobody_named_has_begun(config);
        let (serves, named, shared) = tokio::join!(nobody_serves, named, endpoint::is_free(config));
        serves.and(named).and(shared)
    }

    /// Of a machine of role `etcd`, which has no API server to ask: none of the members that it is told of
    /// answers, with or without a quorum.
    async fn no_member_has_begun(&self) -> Result<(), String> {
        may_ask().await?;
        let seen = EtcdClient::default().look(&self.others().await?).await;
        none_begun(seen.members.first().map(|first| first.member.shown()))
    }

    /// The same of a control plane, of those that its config names. Whoever is reached has begun, also one that
    /// has lost its quorum and cannot say anything else; whoever is not there keeps nobody from beginning.
    async fn nobody_named_has_begun(&self, config: &MachineConfig) -> Result<(), String> {
        let own = self.own_member().map(|(own, _)| own);
        let named = config.control_planes().iter().copied();
        let named: BTreeSet<_> = named.filter(|ip| Some(*ip) != own).collect();
        // An etcd that is elsewhere has certificates of its own, and its own machines.
        if named.is_empty() || own.is_none() {
            return Ok(());
        }
        may_ask().await?;
        none_begun(EtcdClient::default().begun(&named).await.as_deref())
    }
}

/// Without certificates nobody can be asked, and nobody's silence would be heard.
async fn may_ask() -> Result<(), String> {
    let made = async {
        while !EtcdClient::default().may_ask() {
            tokio::time::sleep(STABILITY_RETRY).await;
        }
    };
    let made = tokio::time::timeout(CERTIFICATES, made).await;
    made.map_err(|_| {
        format!(
            "this machine has no certificates to ask other members with, after {} s: see machinectl status",
            CERTIFICATES.as_secs()
        )
    })
}

fn none_begun(member: Option<&str>) -> Result<(), String> {
    member.map_or(Ok(()), |member| {
        Err(format!(
            "this cluster's etcd has begun already: {member} is a member of it, and a bootstrap here would \
             make a second one"
        ))
    })
}
