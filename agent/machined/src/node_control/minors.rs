//! Implements the preflight checks for a Kubernetes or etcd minor version upgrade, based on the
//! last reconcile pass.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_plan::minor_versions::VersionedComponent;

use super::NodeControl;
use crate::api::control::MinorUpgradeControl;

impl MinorUpgradeControl for NodeControl {
    fn running_minor(&self, component: VersionedComponent) -> BoxFuture<'_, Option<u16>> {
        async move {
            let (entry, last) = (self.ledger.current()?, self.board.last_pass()?);
            self.node
                .running_minor(&entry, component, &last.desired, &last.observed)
                .await
        }
        .boxed()
    }

    fn cluster_minor(&self) -> BoxFuture<'_, Option<u16>> {
        async { self.node.cluster_minor(&*self.ledger.current()?).await }.boxed()
    }

    fn minor_upgrade_blockers(
        &self,
        from: u16,
        to: u16,
    ) -> BoxFuture<'_, Result<Vec<String>, String>> {
        async move {
            let entry = self.ledger.current().ok_or(
                "cannot run the Kubernetes upgrade's preflight checks: this machine has no config",
            )?;
            self.node.upgrade_blockers(&entry, from, to).await
        }
        .boxed()
    }

    fn ensure_fresh_backup(&self) -> BoxFuture<'_, Result<Result<bool, String>, String>> {
        async {
            let (entry, last) = self
                .ledger
                .current()
                .zip(self.board.last_pass())
                .ok_or("cannot take the pre-upgrade etcd backup: this machine has no config or has not finished a reconcile pass yet")?;
            let own = last
                .observed
                .etcd
                .own_member_id(&last.desired.etcd.peer_url);
            let own = own.ok_or("cannot take the pre-upgrade etcd backup: this machine is not an etcd member yet")?;
            Ok(self.node.ensure_fresh_backup(&entry, own).await)
        }
        .boxed()
    }
}
