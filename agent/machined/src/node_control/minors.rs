//! Implements the preflight checks for a Kubernetes or etcd minor version upgrade, based on the
//! last reconcile pass.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_plan::minors::Part;

use super::NodeControl;
use crate::api::control::Raises;

impl Raises for NodeControl {
    fn answers(&self, part: Part) -> BoxFuture<'_, Option<u16>> {
        async move {
            let (entry, last) = (self.ledger.current()?, self.board.intermediates()?);
            self.node
                .answers(&entry, part, &last.desired, &last.observed)
                .await
        }
        .boxed()
    }

    fn cluster_minor(&self) -> BoxFuture<'_, Option<u16>> {
        async { self.node.cluster_minor(&*self.ledger.current()?).await }.boxed()
    }

    fn objections(&self, from: u16, to: u16) -> BoxFuture<'_, Result<Vec<String>, String>> {
        async move {
            let entry = self.ledger.current().ok_or("this machine has no config")?;
            self.node.objections(&entry, from, to).await
        }
        .boxed()
    }

    fn has_fresh_copy(&self) -> BoxFuture<'_, Result<Result<bool, String>, String>> {
        async {
            let (entry, last) = self
                .ledger
                .current()
                .zip(self.board.intermediates())
                .ok_or("this machine has no config")?;
            let own = last.observed.etcd.own_id(&last.desired.etcd.peer_url);
            let own = own.ok_or("this machine is not an etcd member yet")?;
            Ok(self.node.has_fresh_copy(&entry, own).await)
        }
        .boxed()
    }
}
