//! Documents as this system's image runs them.

use std::sync::{Arc, PoisonError};

use machine_config::KubernetesVersion;

use super::Ledger;

impl Ledger {
    /// Every document is read as one for an image with this Kubernetes, where that is known.
    pub fn on_image(mut self, has: Option<KubernetesVersion>) -> Self {
        self.image = has;
        let inner = self.inner.get_mut();
        for entry in &mut inner.unwrap_or_else(PoisonError::into_inner).entries {
            Arc::make_mut(entry).run_on(has);
        }
        self
    }
}
