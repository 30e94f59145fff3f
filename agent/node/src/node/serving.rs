//! Watches and approves the kubelets' requests for serving certificates.

use futures_util::Stream;
use machine_plan::action::Action;

use crate::ledger::Entry;
use crate::{Node, NodeError};

impl Node {
    /// Yields an item for each change of the kubelets' serving CSRs, until the API server ends the
    /// watch. Runs on control planes.
    pub async fn serving(&self, entry: &Entry) -> Result<impl Stream<Item = ()> + use<>, String> {
        self.kube.serving_changes(&self.access(entry)).await
    }

    pub(crate) async fn execute_serving(
        &self,
        entry: &Entry,
        action: &Action,
    ) -> Result<(), NodeError> {
        self.kube.decide(&self.access(entry), action).await
    }
}
