//! Saves the snapshot before a control plane joins, and deletes the Node that an undo leaves behind.

use std::path::Path;

use http::Method;
use machine_cluster::kube_objects::text;
use machine_cluster::survey::takeover::TakeoverSurvey;
use machined_proto::v1::EtcdSnapshotRequest;
use serde_json::json;

use super::live::{self, EtcdClient};
use super::survey::observe::parse_node;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::files::{self, AtomicFile, FilePermissions};
use crate::operations::etcd_snapshot::receive_snapshot;
use crate::wait::ProgressPrinter;

/// Carries out the steps of `apply` that exist only in a takeover.
pub(crate) struct TakeoverSteps<'a> {
    pub(crate) file: &'a ClusterFile,
    pub(crate) takeover: &'a TakeoverSurvey,
    pub(crate) session: &'a Session,
    /// The new machines that run an etcd member.
    pub(crate) etcd_machines: Vec<Target>,
}

impl TakeoverSteps<'_> {
    /// Saves an etcd snapshot before the named control plane joins.
    pub(crate) async fn save_snapshot(
        &self,
        name: &str,
        folder: Option<&Path>,
    ) -> Result<(), Failure> {
        Box::pin(self.write_snapshot_file(name, folder))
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

    async fn write_snapshot_file(&self, name: &str, folder: Option<&Path>) -> Result<(), Failure> {
        // The cluster file's directory is usually a Git checkout, where Secrets must not end up.
        let folder = match folder {
            Some(folder) => folder.to_owned(),
            None => crate::client::context::contexts_file_path()?.with_file_name("snapshots"),
        };
        files::create_dirs(&folder, FilePermissions::Owner)?;
        let (cluster, now) = (&self.file.definition.name, jiff::Timestamp::now());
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
        if let Some(url) = self.takeover.etcd().and_then(|etcd| etcd.url.as_ref()) {
            let client = EtcdClient::from_secrets(&self.file.secrets)?;
            return Box::pin(client.save_snapshot(url, path)).await;
        }
        let target = self
            .etcd_machines
            .first()
            .ok_or_else(|| Failure::unreachable("no etcd member responds"))?;
        let (verb, mut file) = ("etcd snapshot", AtomicFile::create_owner_only(path, false)?);
        let link = self.session.connect_configured(target).await?;
        let mut client = link.machine_client();
        let stream = link
            .await_response(verb, client.etcd_snapshot(EtcdSnapshotRequest {}))
            .await?;
        let timeout = self.session.limits.call;
        let saved = receive_snapshot(timeout, &link, verb, stream, |part| file.write(part)).await?;
        file.commit()?;
        Ok(saved)
    }

    /// Deletes the Node of a new machine that was reset or is gone. After an undo, no agent is left
    /// to delete the Node.
    pub(crate) async fn delete_node_directly(&self, name: &str) -> Result<(), Failure> {
        let kube = live::connect_kube(self.file, &self.takeover.settings.config).await?;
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
