//! Finds the Kubernetes Secrets that would become unreadable if an encryption key were removed.

use machine_config::EncryptionKeys;
use machine_node::etcd::cluster::{EtcdClient, ScanRange, secrets_key_prefix};
use machine_node::files;
use machine_plan::health::probe::Probe;

use super::RealNodeControl;

impl RealNodeControl {
    /// Returns the names of the Secrets in etcd that none of `keys` can decrypt. An external etcd
    /// is queried only if the config has `importedEncryption`.
    pub(super) async fn undecryptable_secrets(
        &self,
        keys: &EncryptionKeys,
    ) -> anyhow::Result<Vec<String>> {
        let Some(entry) = self.ledger.active_config() else {
            return Ok(Vec::new());
        };
        let config = &entry.bundle.config;
        let current = entry
            .bundle
            .secrets
            .as_ref()
            .map_or(keys, |secrets| &secrets.encryption);
        let prefix = secrets_key_prefix(config);
        let range = ScanRange::new(&prefix, current);
        if let Some(endpoints) = config.external_etcd_endpoints()
            && current.imported.is_some()
        {
            let etcd = EtcdClient::with_api_server_cert();
            return Ok(etcd
                .undecryptable_external_secrets(keys, endpoints, range)
                .await?);
        }
        let (etcd, addresses) = match config.dedicated_etcd_addresses() {
            Some(members) => {
                let addresses = members.iter().copied().collect();
                (EtcdClient::with_api_server_cert(), addresses)
            }
            // etcd has no data yet, so no Secret can be lost.
            None if files::probe_local_etcd_data() == Probe::Absent => return Ok(Vec::new()),
            None => (EtcdClient::default(), self.known_member_addresses()?),
        };
        Ok(etcd.undecryptable_secrets(keys, &addresses, range).await?)
    }
}
