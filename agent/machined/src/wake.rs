//! The signal that makes the reconciler start its next pass early.

use std::sync::Arc;

use tokio::sync::Notify;

/// A handle for waking the reconciler. Several wake-ups before a pass count as one.
#[derive(Clone, Default)]
pub struct WakeSignal(Arc<Notify>);

impl WakeSignal {
    /// Requests a reconcile pass as soon as possible.
    pub fn wake(&self) {
        self.0.notify_one();
    }

    /// Waits until [`Self::wake`] is called.
    pub async fn wait_for_wake(&self) {
        self.0.notified().await;
    }
}
