//! Watches and approves the kubelets' requests for serving certificates.

use futures_util::Stream;
use machine_plan::reconcile::action::Action;

use crate::kube::KubeError;
use crate::ledger::ConfigEntry;
use crate::{Node, NodeError};

impl Node {
    /// Yields an item for each change of the kubelets' serving CSRs, until the API server ends the
    /// watch. Runs on control planes.
    pub async fn watch_serving_csrs(
        &self,
        entry: &ConfigEntry,
    ) -> Result<impl Stream<Item = ()> + use<>, KubeError> {
        self.kube
            .watch_serving_csrs(&self.default_cluster_access(entry))
            .await
    }

    pub(crate) async fn execute_serving_csr_decision(
        &self,
        entry: &ConfigEntry,
        action: &Action,
    ) -> Result<(), NodeError> {
        self.kube
            .apply_csr_decision(&self.default_cluster_access(entry), action)
            .await
    }
}
