//! Implements the API's actions on etcd's data: snapshots, backups, recovery checks and bootstrap.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_config::EncryptionKeys;
use machine_node::etcd::Snapshot;
use machine_node::etcd::backup::folder::{Folder, Kept};
use machine_node::etcd::cluster::EtcdClient;
use machine_node::etcd::data::Data;
use machine_node::files;
use machine_plan::observed::Probe;
use machine_plan::recovery::Survey;
use machine_plan::snapshot::Encrypted;

use super::NodeControl;
use crate::api::control::EtcdData;

impl EtcdData for NodeControl {
    fn snapshot(&self) -> BoxFuture<'_, Result<Snapshot, String>> {
        async {
            let own = self.own_member().map(|(_, url)| url);
            let own = own.as_deref();
            EtcdClient::default().snapshot(&self.voters()?, own).await
        }
        .boxed()
    }

    fn backups(&self) -> BoxFuture<'_, Result<Vec<Kept>, String>> {
        async { Folder::default().list().map_err(|e| e.to_string()) }.boxed()
    }

    fn backup(&self, name: String) -> BoxFuture<'_, Result<Option<Snapshot>, String>> {
        async move {
            let read = Folder::default().read(&name).await;
            read.map_err(|e| e.to_string())
        }
        .boxed()
    }

    fn survey(&self) -> BoxFuture<'_, Result<Survey, String>> {
        self.looked_over().boxed()
    }

    fn encrypted_aside(&self, order: String) -> BoxFuture<'_, Result<Vec<Encrypted>, String>> {
        async move {
            let read = tokio::task::spawn_blocking(move || Data::default().encrypted(&order));
            read.await.map_err(|e| e.to_string())?
        }
        .boxed()
    }

    fn secrets_unread_by(
        &self,
        keys: EncryptionKeys,
    ) -> BoxFuture<'_, Result<Vec<String>, String>> {
        async move { self.unread(&keys).await }.boxed()
    }

    fn call_off_bootstrap(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            match files::has_etcd_member() {
                Probe::Absent => self
                    .ledger
                    .forget_bootstrap()
                    .map_err(|e| machine_node::error::chain(&e)),
                // The bootstrap has already created etcd data, or that cannot be determined.
                _ => Ok(()),
            }
        }
        .boxed()
    }

    fn may_bootstrap(&self) -> BoxFuture<'_, Result<(), String>> {
        self.may_begin().boxed()
    }
}
