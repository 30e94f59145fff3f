//! Handlers for `Reset`, `DeleteNode` and `ListNodes`. All preflight checks run before the reset
//! operation is stored.

use anyhow::anyhow;
use machine_node::ledger::BootstrapState;
use machine_plan::etcd::membership::{EtcdMember, reason_not_to_remove_member};
use machine_plan::health::probe::Probe;
use machine_plan::operation::MachineOperationKind;
use machine_plan::provision::reset::{DiskId, WipeScope, preview_reset};
use machined_proto::v1;
use tonic::Status;

use super::{MachineHandler, power};
use crate::api::audit::AuditRecord;
use crate::api::peer::Peer;

/// The maximum number of disks that one request may name.
const MAX_DISKS: usize = 256;

impl MachineHandler {
    pub(super) async fn handle_reset(
        &self,
        peer: &Peer,
        request: v1::ResetRequest,
    ) -> Result<v1::ResetResponse, Status> {
        let scope = match request.scope() {
            v1::ResetScope::State => WipeScope::State,
            v1::ResetScope::Etcd => WipeScope::Etcd,
            v1::ResetScope::Everything => WipeScope::Everything,
            v1::ResetScope::Unspecified => {
                return Err(Status::invalid_argument(
                    "the reset's wipe scope must be STATE, ETCD or EVERYTHING",
                ));
            }
        };
        if request.disks.len() > MAX_DISKS {
            return Err(Status::invalid_argument(format!(
                "cannot reset: the request names more than {MAX_DISKS} disks"
            )));
        }
        let entry = self.parts.ledger.active_config();
        let entry = entry.ok_or_else(|| {
            Status::failed_precondition("cannot reset: this machine has no config")
        })?;
        let (config, control) = (&entry.bundle.config, &self.parts.control);
        let storage = control.storage(config.clone()).await;
        let mut preview = preview_reset(&storage, scope, &request.disks);
        preview.wipe.quick = request.quick;
        let ids: Vec<_> = preview
            .wipe
            .disks
            .iter()
            .map(DiskId::confirmation_token)
            .collect();
        match &request.confirmed {
            Some(confirmed) => preview.refuse_unconfirmed_disks(&confirmed.ids),
            None if request.dry_run || ids.is_empty() => {}
            None => preview.warnings.push(
                "the reset request has no confirmed list of disks, so the disks that are attached \
                 now will be wiped"
                    .to_owned(),
            ),
        }
        let options = power::DrainOptions {
            drain_seconds: request.drain_seconds,
            budget_seconds: request.budget_seconds,
            max_grace_seconds: request.max_grace_seconds,
            force: request.force,
        };
        let operation =
            power::build_operation(peer, MachineOperationKind::Reset(preview.wipe), options)?;
        let mut response = v1::ResetResponse {
            lost: preview.lost,
            kept: preview.kept,
            refused: preview.refused,
            warnings: preview.warnings,
            disks: Some(v1::DiskList { ids }),
            ..Default::default()
        };
        // The version that the machine might roll back to may not support wiping.
        if control.installed_versions().version_on_trial().is_some() {
            response.refused.push(
                "this OS version has not passed its post-upgrade health checks yet: retry the \
                 reset in a few minutes"
                    .to_owned(),
            );
        }
        if self.staging_lock.try_lock().is_err() {
            response.refused.push(
                "a release is being written to the disk: retry the reset when that has finished"
                    .to_owned(),
            );
        }
        let other = self
            .parts
            .operations
            .current_operation()
            .filter(|open| !request.force && !open.verb.satisfies(&operation.verb));
        response
            .refused
            .extend(other.map(|other| power::in_progress_message(&other.id)));
        let (name, leaves) = (config.hostname(), operation.verb.leaves_etcd_cluster());
        if leaves && config.role().is_kubernetes_node() {
            response.node = name.to_string();
            response.lost.push(format!("node {name}"));
        }
        if config.has_etcd_member() {
            match (leaves, request.force) {
                (true, true) => response.kept.push(format!(
                    "this machine's entry in the etcd member list; if the cluster stays in use, \
                     remove it with machinectl etcd remove-member {name}"
                )),
                (true, false) => response.lost.push(format!("etcd member {name}")),
                (false, _) => {}
            }
            if !request.force {
                response.refused.extend(
                    self.etcd_reset_blockers(leaves)
                        .await
                        .unwrap_or_else(|why| vec![why.to_string()]),
                );
            }
        }
        let record = AuditRecord::new(peer, "Reset");
        match (request.dry_run, response.refused.is_empty()) {
            (true, _) => {}
            (false, true) => response.order = self.submit_operation(record, operation).await?,
            (false, false) => drop(
                self.audit_operation(record, Err(anyhow!(response.refused.join("; "))))
                    .await,
            ),
        }
        Ok(response)
    }

    /// Returns the reasons why this machine's etcd member may not leave the cluster or, if `leaves`
    /// is false, may not go down.
    async fn etcd_reset_blockers(&self, leaves: bool) -> anyhow::Result<Vec<String>> {
        let control = &self.parts.control;
        let (survey, members) =
            futures_util::join!(control.survey_for_recovery(), control.list_members());
        let survey = survey?;
        let operation = self.parts.ledger.bootstrap_operation().ok().flatten();
        let is_bootstrapping =
            operation.is_some_and(|operation| operation.state == BootstrapState::Ordered);
        let members = match members {
            Ok(members) => members,
            Err(_)
                if !leaves
                    || (survey.own_id.is_none()
                        && survey.data == Probe::Absent
                        && !is_bootstrapping) =>
            {
                return Ok(Vec::new());
            }
            // A member that was already removed can learn that only from the other members.
            Err(why) => control.list_members_via_peer().await.map_err(|_| {
                anyhow!(
                    "cannot leave etcd: {why}; if the cluster no longer exists, use --force to \
                     skip this step"
                )
            })?,
        };
        let is =
            |m: &&EtcdMember| Some(m.id) == survey.own_id || m.peer_urls.contains(&survey.peer_url);
        let Some(own) = members.iter().find(is) else {
            return Ok(Vec::new());
        };
        let quorum = if !leaves {
            machine_plan::etcd::membership::reason_not_to_stop_member(&members, own.id)
        } else if members.len() == 1 {
            Some(
                "this is the last etcd member, so the reset destroys the cluster: save its data \
                 with machinectl etcd snapshot, and reset it with --force"
                    .to_owned(),
            )
        } else {
            reason_not_to_remove_member(&members, own.id)
        };
        // If the lock cannot be read now, the operation waits for it later.
        let lock = control.lock_holder().await.ok().flatten();
        let lock = lock
            .filter(|lock| lock.member != own.id && members.iter().any(|m| m.id == lock.member));
        Ok(quorum
            .into_iter()
            .chain(lock.map(|lock| lock.describe_holder()))
            .collect())
    }

    pub(super) async fn handle_list_nodes(&self) -> Result<v1::ListNodesResponse, Status> {
        let nodes = self.parts.control.list_nodes().await;
        let nodes = nodes.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        let nodes = nodes.into_iter().map(|node| v1::KubernetesNode {
            name: node.name,
            ready: node.ready,
            control_plane: node.control_plane,
            runs_machined: node.runs_machined,
            reset_operation: node.reset_operation.unwrap_or_default(),
        });
        Ok(v1::ListNodesResponse {
            nodes: nodes.collect(),
        })
    }

    pub(super) async fn handle_delete_node(
        &self,
        peer: &Peer,
        request: v1::DeleteNodeRequest,
    ) -> Result<(), Status> {
        let name: machine_config::Hostname = request.name.parse().map_err(|_| {
            Status::invalid_argument("cannot delete the Node: name is not a valid node name")
        })?;
        let record = AuditRecord::new(peer, "DeleteNode").with_object(format!("node {name}"));
        let control = &self.parts.control;
        let deleted = if request.not_ready {
            control.delete_node_if_not_ready(request.name).await
        } else {
            control.delete_node(request.name, request.order).await
        };
        self.write_result_to_audit_log(
            record,
            deleted.map_err(|e| Status::failed_precondition(e.to_string())),
            |()| None,
        )
        .await
    }
}
