//! Finds the Kubernetes Secrets that would become unreadable if an encryption key were removed.

use machine_config::EncryptionKeys;
use machine_node::etcd::cluster::{EtcdClient, secrets_key_prefix};
use machine_node::files;
use machine_plan::health::probe::Probe;

use super::RealNodeControl;

impl RealNodeControl {
    /// Returns the names of the Secrets in etcd that none of `keys` can decrypt. An etcd that is
    /// not part of the cluster is not queried.
    pub(super) async fn undecryptable_secrets(
        &self,
        keys: &EncryptionKeys,
    ) -> anyhow::Result<Vec<String>> {
        let Some(entry) = self.ledger.active_config() else {
            return Ok(Vec::new());
        };
        let config = &entry.bundle.config;
        let (etcd, addresses) = match config.dedicated_etcd_addresses() {
            Some(members) => {
                let addresses = members.iter().copied().collect();
                (EtcdClient::with_api_server_cert(), addresses)
            }
            // etcd has no data yet, so no Secret can be lost.
            None if files::probe_local_etcd_data() == Probe::Absent => return Ok(Vec::new()),
            None => (EtcdClient::default(), self.known_member_addresses()?),
        };
        Ok(etcd
            .undecryptable_secrets(keys, &addresses, &secrets_key_prefix(config))
            .await?)
    }
}
