//! The end of a control plane's part before its machine goes down, by order.

use std::sync::Arc;
use std::time::Duration;

use machine_node::kube::Kube;
use machine_node::ledger::Entry;
use machine_node::{NodeError, kubelet, retire};

use super::NodeControl;

/// Between two looks at whether kubelet runs.
const KUBELET_LOOKS: Duration = Duration::from_secs(1);

impl NodeControl {
    /// See [`api::NodeControl::controllers_end`].
    pub(super) async fn end_of_controllers(&self) -> Result<(), String> {
        let Some(entry) = self.control_plane() else {
            return Ok(());
        };
        let ended = async {
            retire::controllers_end().await?;
            let client = Kube::default().client(&machine_node::access(&entry));
            retire::give_leases_up(client, entry.bundle.config.hostname().as_str()).await
        };
        self.while_kubelet_runs(ended).await
    }

    /// See [`api::NodeControl::api_server_ends`].
    pub(super) async fn end_of_api_server(&self) -> Result<(), String> {
        let Some(entry) = self.control_plane() else {
            return Ok(());
        };
        let (kube, access) = (Kube::default(), machine_node::access(&entry));
        let ended = retire::api_server_ends(&kube, &access);
        self.while_kubelet_runs(ended).await
    }

    /// Nobody else ends a pod whose manifest is gone.
    async fn while_kubelet_runs(
        &self,
        ended: impl Future<Output = Result<(), NodeError>>,
    ) -> Result<(), String> {
        let away = async {
            loop {
                let kubelet = self.systemd.unit(kubelet::UNIT).await;
                if kubelet
                    .seen()
                    .is_some_and(|unit| unit.active_state != "active")
                {
                    return;
                }
                tokio::time::sleep(KUBELET_LOOKS).await;
            }
        };
        let ended = retire::unless_left_alone(ended, away).await;
        ended.map_err(|e| machine_node::error::chain(&e))
    }

    fn control_plane(&self) -> Option<Arc<Entry>> {
        let entry = self.ledger.current()?;
        let is = entry.bundle.config.role().is_control_plane();
        is.then_some(entry)
    }
}
