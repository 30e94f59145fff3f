//! Implements the API's actions on etcd's data: snapshots, backups, recovery checks and bootstrap.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_config::EncryptionKeys;
use machine_node::etcd::SnapshotStream;
use machine_node::etcd::backup::folder::{BackupDirectory, BackupMetadata};
use machine_node::etcd::cluster::EtcdClient;
use machine_node::etcd::data::EtcdDataDir;
use machine_node::files;
use machine_plan::observed::Probe;
use machine_plan::recovery::RecoveryPreflight;
use machine_plan::snapshot::EncryptedValue;

use super::RealNodeControl;
use crate::api::control::EtcdDataControl;

impl EtcdDataControl for RealNodeControl {
    fn snapshot(&self) -> BoxFuture<'_, Result<SnapshotStream, String>> {
        async {
            let own = self.local_member_ip_and_peer_url().map(|(_, url)| url);
            let own = own.as_deref();
            EtcdClient::default()
                .stream_snapshot(&self.known_member_addresses()?, own)
                .await
        }
        .boxed()
    }

    fn list_backups(&self) -> BoxFuture<'_, Result<Vec<BackupMetadata>, String>> {
        async {
            BackupDirectory::default()
                .list_complete_backups()
                .map_err(|e| e.to_string())
        }
        .boxed()
    }

    fn open_backup(&self, name: String) -> BoxFuture<'_, Result<Option<SnapshotStream>, String>> {
        async move {
            let read = BackupDirectory::default().open_snapshot_stream(&name).await;
            read.map_err(|e| e.to_string())
        }
        .boxed()
    }

    fn survey_for_recovery(&self) -> BoxFuture<'_, Result<RecoveryPreflight, String>> {
        self.gather_recovery_preflight().boxed()
    }

    fn set_aside_encrypted_secrets(
        &self,
        operation_id: String,
    ) -> BoxFuture<'_, Result<Vec<EncryptedValue>, String>> {
        async move {
            let read = tokio::task::spawn_blocking(move || {
                EtcdDataDir::default().sample_set_aside_secrets(&operation_id)
            });
            read.await.map_err(|e| e.to_string())?
        }
        .boxed()
    }

    fn secrets_unreadable_with(
        &self,
        keys: EncryptionKeys,
    ) -> BoxFuture<'_, Result<Vec<String>, String>> {
        async move { self.undecryptable_secrets(&keys).await }.boxed()
    }

    fn cancel_bootstrap(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            match files::probe_local_etcd_data() {
                Probe::Absent => self
                    .ledger
                    .cancel_bootstrap()
                    .map_err(|e| machine_node::error::format_error_chain(&e)),
                // The bootstrap has already created etcd data, or that cannot be determined.
                _ => Ok(()),
            }
        }
        .boxed()
    }

    fn check_can_bootstrap(&self) -> BoxFuture<'_, Result<(), String>> {
        self.check_bootstrap_allowed().boxed()
    }
}
