//! Implements the preflight checks for a Kubernetes or etcd minor version upgrade, based on the
//! last reconcile pass.

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::NodeError;
use machine_plan::upgrade::minor_versions::VersionedComponent;

use super::RealNodeControl;
use crate::api::control::MinorUpgradePreflight;

impl MinorUpgradePreflight for RealNodeControl {
    fn running_minor(&self, component: VersionedComponent) -> BoxFuture<'_, Option<u16>> {
        async move {
            let (entry, last) = (self.ledger.active_config()?, self.board.last_pass()?);
            self.node
                .running_component_minor(&entry, component, &last.desired, &last.observed)
                .await
        }
        .boxed()
    }

    fn cluster_minor(&self) -> BoxFuture<'_, Option<u16>> {
        async {
            self.node
                .endpoint_api_server_minor(&*self.ledger.active_config()?)
                .await
        }
        .boxed()
    }

    fn minor_upgrade_blockers(
        &self,
        from: u16,
        to: u16,
    ) -> BoxFuture<'_, anyhow::Result<Vec<String>>> {
        async move {
            let entry = self.ledger.active_config().context(
                "cannot run the Kubernetes upgrade's preflight checks: this machine has no config",
            )?;
            self.node
                .api_server_upgrade_blockers(&entry, from, to)
                .await
        }
        .boxed()
    }

    fn ensure_fresh_backup(&self) -> BoxFuture<'_, anyhow::Result<Result<bool, NodeError>>> {
        async {
            let (entry, last) = self
                .ledger
                .active_config()
                .zip(self.board.last_pass())
                .context(
                    "cannot take the pre-upgrade etcd backup: this machine has no config or has \
                     not finished a reconcile pass yet",
                )?;
            let own = last
                .observed
                .etcd
                .own_member_id(&last.desired.etcd.peer_url);
            let own = own.context(
                "cannot take the pre-upgrade etcd backup: this machine is not an etcd member yet",
            )?;
            Ok(self.node.ensure_fresh_backup(&entry, own).await)
        }
        .boxed()
    }
}
