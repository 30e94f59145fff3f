//! Saves the snapshot before a control plane joins, and deletes the Node that an undo leaves behind.

use std::path::Path;

use http::Method;
use machined_proto::v1::EtcdSnapshotRequest;
use serde_json::json;

use super::observe::parse_node;
use crate::commands::apply::execute::Executor;
use crate::commands::etcd::receive_snapshot;
use crate::failure::Failure;
use crate::files::{self, AtomicFile, FilePermissions};
use crate::live::{self, EtcdClient};
use crate::wait::ProgressPrinter;
use machine_cluster::kube_objects::text;
use machine_cluster::survey::takeover::TakeoverSurvey;

impl Executor<'_> {
    pub(super) fn takeover(&self) -> Result<&TakeoverSurvey, Failure> {
        self.survey.takeover.as_deref().ok_or_else(|| {
            Failure::failed(
                "the plan has a takeover step without a takeover; please report this as a bug",
            )
        })
    }

    /// Saves an etcd snapshot before the named control plane joins.
    pub(in crate::commands::apply) async fn save_snapshot(
        &self,
        name: &str,
    ) -> Result<(), Failure> {
        Box::pin(self.write_snapshot_file(name))
            .await
            .map_err(|failure| {
                let message = format!(
                    "{name} was not enrolled, because no etcd snapshot could be saved: {}",
                    failure.message
                );
                Failure::new(failure.kind, message).with_next_step(
                    "run the command again, or choose another directory with --snapshot-dir",
                )
            })
    }

    async fn write_snapshot_file(&self, name: &str) -> Result<(), Failure> {
        // The cluster file's directory is usually a Git checkout, where Secrets must not end up.
        let folder = match &self.args.snapshot_dir {
            Some(folder) => folder.clone(),
            None => crate::context::contexts_file_path()?.with_file_name("snapshots"),
        };
        files::create_dirs(&folder, FilePermissions::Owner)?;
        let (cluster, now) = (&self.cluster.file.definition.name, jiff::Timestamp::now());
        let path = folder.join(format!(
            "{cluster}-before-{name}-{}.db",
            now.strftime("%Y%m%dT%H%M%S%.3fZ")
        ));
        let (size, digest) = ProgressPrinter::new(name)
            .run_with_still_waiting_messages(
                "the etcd snapshot",
                Box::pin(self.download_snapshot(&path)),
            )
            .await?;
        crate::tell!(
            "saved {} ({size} bytes, sha256 {digest}); the file contains the cluster's Secrets",
            path.display()
        );
        Ok(())
    }

    async fn download_snapshot(&self, path: &Path) -> Result<(u64, String), Failure> {
        if let Some(url) = self.takeover()?.etcd().and_then(|etcd| etcd.url.as_ref()) {
            let client = EtcdClient::from_secrets(&self.cluster.file.secrets)?;
            return Box::pin(client.save_snapshot(url, path)).await;
        }
        let targets = self
            .cluster
            .configured_targets(&self.survey.machines, |machine| {
                self.survey.member(&machine.name).is_some()
            });
        let target = targets
            .first()
            .ok_or_else(|| Failure::unreachable("no etcd member responds"))?;
        let (verb, mut file) = ("etcd snapshot", AtomicFile::create_owner_only(path, false)?);
        let link = self.cluster.connect_configured(target).await?;
        let mut client = link.machine_client();
        let stream = link
            .await_response(verb, client.etcd_snapshot(EtcdSnapshotRequest {}))
            .await?;
        let timeout = self.cluster.session.limits.call;
        let saved = receive_snapshot(timeout, &link, verb, stream, |part| file.write(part)).await?;
        file.commit()?;
        Ok(saved)
    }

    /// Deletes the Node of a new machine that was reset or is gone. After an undo, no agent is left
    /// to delete the Node.
    pub(in crate::commands::apply) async fn delete_node_directly(
        &self,
        name: &str,
    ) -> Result<(), Failure> {
        let kube =
            live::connect_kube(&self.cluster.file, &self.takeover()?.settings.config).await?;
        let path = format!("/api/v1/nodes/{name}");
        let Some(node) = kube.get(&path).await?.as_ref().map(parse_node) else {
            return Ok(());
        };
        if !node.summary.runs_machined
            || (node.summary.ready && node.summary.reset_operation.is_empty())
        {
            return Err(Failure::refused(format!(
                "refusing to delete the Node {name}: it is Ready, or belongs to an old machine"
            )));
        }
        let options = json!({ "preconditions": { "uid": node.uid } });
        match kube.request(Method::DELETE, &path, Some(&options)).await? {
            (200..=299 | 404, _) => Ok(()),
            (status, body) => Err(Failure::failed(format!(
                "cannot delete the Node {name}: HTTP {status}: {}",
                text(&body["message"])
            ))),
        }
    }
}
