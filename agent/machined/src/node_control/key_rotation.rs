//! Checks the machine's components for rotated keys, based on the last reconcile pass.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::RealNodeControl;
use crate::api::control::KeyRotationControl;

impl KeyRotationControl for RealNodeControl {
    fn component_with_outdated_keys(&self) -> BoxFuture<'_, Option<String>> {
        async {
            let Some((entry, last)) = self.ledger.active_config().zip(self.board.last_pass())
            else {
                return Some("the agent has not finished a reconcile pass yet".to_owned());
            };
            self.node
                .component_with_outdated_keys(&entry, &last.desired, &last.plan)
                .await
        }
        .boxed()
    }
}
