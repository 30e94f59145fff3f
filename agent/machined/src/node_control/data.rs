//! Implements the API's actions on etcd's data: snapshots, backups, recovery checks and bootstrap.

use anyhow::anyhow;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_config::EncryptionKeys;
use machine_node::etcd::SnapshotStream;
use machine_node::etcd::backup::folder::{BackupDirectory, BackupMetadata};
use machine_node::etcd::cluster::EtcdClient;
use machine_node::etcd::data::EtcdDataDir;
use machine_node::files;
use machine_plan::etcd::recovery::EtcdRecoveryContext;
use machine_plan::etcd::snapshot::EncryptedValue;
use machine_plan::health::probe::Probe;

use super::RealNodeControl;
use crate::api::control::EtcdDataControl;

impl EtcdDataControl for RealNodeControl {
    fn snapshot(&self) -> BoxFuture<'_, anyhow::Result<SnapshotStream>> {
        async {
            let own = self.local_member_ip_and_peer_url().map(|(_, url)| url);
            let own = own.as_deref();
            EtcdClient::default()
                .stream_snapshot(&self.known_member_addresses()?, own)
                .await
                .map_err(Into::into)
        }
        .boxed()
    }

    fn list_backups(&self) -> BoxFuture<'_, anyhow::Result<Vec<BackupMetadata>>> {
        async {
            BackupDirectory::default()
                .list_complete_backups()
                .map_err(Into::into)
        }
        .boxed()
    }

    fn open_backup(&self, name: String) -> BoxFuture<'_, anyhow::Result<Option<SnapshotStream>>> {
        async move {
            let read = BackupDirectory::default().open_snapshot_stream(&name).await;
            read.map_err(Into::into)
        }
        .boxed()
    }

    fn survey_for_recovery(&self) -> BoxFuture<'_, anyhow::Result<EtcdRecoveryContext>> {
        self.gather_recovery_preflight().boxed()
    }

    fn set_aside_encrypted_secrets(
        &self,
        operation_id: String,
    ) -> BoxFuture<'_, anyhow::Result<Vec<EncryptedValue>>> {
        async move {
            let read = tokio::task::spawn_blocking(move || {
                EtcdDataDir::default().sample_secrets_from_old_data_dir(&operation_id)
            });
            Ok(read.await??)
        }
        .boxed()
    }

    fn secrets_unreadable_with(
        &self,
        keys: EncryptionKeys,
    ) -> BoxFuture<'_, anyhow::Result<Vec<String>>> {
        async move { self.undecryptable_secrets(&keys).await }.boxed()
    }

    fn cancel_bootstrap(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        async {
            match files::probe_local_etcd_data() {
                Probe::Absent => self
                    .ledger
                    .cancel_bootstrap()
                    .map_err(|e| anyhow!(machine_node::error::format_error_chain(&e))),
                // The bootstrap has already created etcd data, or that cannot be determined.
                _ => Ok(()),
            }
        }
        .boxed()
    }

    fn check_can_bootstrap(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        self.check_bootstrap_allowed().boxed()
    }
}
