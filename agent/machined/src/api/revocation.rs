//! Refuses the client certificates that the active config lists in `cluster.revokedClients`.

use std::sync::Arc;
use std::time::Duration;

use machine_node::ledger::Ledger;
use tonic::Status;

use super::peer::Peer;

/// How often the client certificate of an open connection is checked against the revocation list.
/// A log or event stream sends no further request, so the connection is closed to end the stream.
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The source of the revoked clients. The default value, for a machine without a config, revokes nobody.
#[derive(Clone, Default)]
pub struct ClientRevocations(Option<Arc<Ledger>>);

impl ClientRevocations {
    pub fn from_active_config(ledger: Arc<Ledger>) -> Self {
        Self(Some(ledger))
    }

    /// Fails if the peer's certificate is revoked. A machine's own certificate has no role, and is never
    /// affected by a user of the same name.
    pub fn check(&self, peer: Option<&Peer>) -> Result<(), Status> {
        let find = || {
            let client = peer?
                .identity()
                .filter(|identity| identity.role.is_some())?;
            let active = self.0.as_ref()?.active_config()?;
            let mut entries = active.bundle.config.revoked_clients().iter();
            entries
                .find(|entry| entry.revokes(&client.name, client.not_before))
                .cloned()
        };
        match find() {
            None => Ok(()),
            Some(entry) => Err(Status::permission_denied(format!(
                "the client certificate has been revoked: cluster.revokedClients lists {entry}; \
                 ask whoever has the cluster's secrets for a new context"
            ))),
        }
    }

    /// Returns once the peer's certificate is revoked, but not before a new connection has had time to
    /// receive the reason.
    pub async fn wait_until_revoked(self, peer: Peer) {
        loop {
            tokio::time::sleep(CONNECTION_CHECK_INTERVAL).await;
            if self.check(Some(&peer)).is_err() {
                return;
            }
        }
    }
}
