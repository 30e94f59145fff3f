//! Validates, stores and cancels the operations that take a machine down: reboot, shutdown, upgrade
//! and reset. The reconciler carries them out.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use machine_node::time::now_ms;
use machine_plan::operation::{MachineOperation, MachineOperationKind};
use machine_plan::provision::reset::ExtraWipeTargets;
use tonic::Status;

use super::MachineHandler;
use crate::api::audit::AuditRecord;
use crate::api::peer::Peer;

/// How long a forced operation tries to take the maintenance lock.
const FORCED_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The default and the maximum drain timeout, in seconds.
const DRAIN_SECONDS: (u32, u32) = (60, 3600);

/// The upper limit of `budget_seconds` and `max_grace_seconds`.
const MAX_WAIT_SECONDS: u32 = 86_400;

/// The fields that all requests to take a machine down have in common.
#[derive(Clone, Copy)]
pub(super) struct DrainOptions {
    pub(super) drain_seconds: u32,
    pub(super) budget_seconds: u32,
    pub(super) max_grace_seconds: u32,
    pub(super) force: bool,
}

/// Validates a request and returns its operation record.
pub(super) fn build_operation(
    peer: &Peer,
    verb: MachineOperationKind,
    options: DrainOptions,
) -> Result<MachineOperation, Status> {
    let DrainOptions {
        drain_seconds: drain,
        budget_seconds,
        max_grace_seconds,
        force,
    } = options;
    for (field, seconds, limit) in [
        ("drain", drain, DRAIN_SECONDS.1),
        ("budget", budget_seconds, MAX_WAIT_SECONDS),
        ("max_grace", max_grace_seconds, MAX_WAIT_SECONDS),
    ] {
        if seconds > limit {
            let why = format!("{field}_seconds is {seconds}, but the maximum is {limit}");
            return Err(Status::invalid_argument(why));
        }
    }
    let ordered_ms = now_ms();
    Ok(MachineOperation {
        id: format!("{}-{ordered_ms}", verb.as_str()),
        by: peer.audit_name(),
        ordered_ms,
        verb,
        force,
        drain_seconds: if drain == 0 { DRAIN_SECONDS.0 } else { drain },
        budget_seconds,
        max_grace_seconds,
        strict_drain: false,
    })
}

/// Returns the error message for a request that is refused because the operation `id` is in
/// progress.
pub(super) fn in_progress_message(id: &str) -> String {
    let force = if id.starts_with(MachineOperationKind::Reset(ExtraWipeTargets::default()).as_str())
    {
        "A forced reboot or shutdown only delays a reset until the next boot"
    } else {
        "--force replaces the reboot, shutdown or upgrade that is in progress"
    };
    format!("operation {id} is in progress; cancel it with machinectl cancel. {force}")
}

impl MachineHandler {
    /// Stores an operation and returns its ID. Fails if the machine may not go down or another
    /// operation is in progress.
    pub(super) async fn submit_operation(
        &self,
        record: AuditRecord,
        operation: MachineOperation,
    ) -> Result<String, Status> {
        let (parts, force, purpose) = (&self.parts, operation.force, operation.verb.lock_purpose());
        let stored = async {
            let _request_guard = parts.operations.pending_request_guard();
            let boots_again = matches!(
                operation.verb,
                MachineOperationKind::Reboot | MachineOperationKind::Upgrade { .. }
            );
            let key_failure = match parts.control.disk_key_failure() {
                _ if !boots_again || force => None,
                None => parts.control.tang_outage().await,
                known => known,
            };
            if let Some(why) = key_failure {
                return Err(anyhow!(
                    "this machine might stay locked after a reboot, because a key does not unlock {why}; \
                     repair the TPM or the Tang servers, or use --force if you can type the recovery key on the console"
                ));
            }
            // A member that leaves etcd has already had its own check, because the remaining
            // members need a smaller quorum.
            if !force
                && !operation.verb.leaves_etcd_cluster()
                && parts.operations.current_operation().is_none()
            {
                parts.control.acquire_maintenance_lock(purpose).await?;
            }
            parts
                .operations
                .submit(operation)
                .map_err(|other| anyhow!(in_progress_message(&other.id)))
        };
        let stored = stored.await;
        parts.wake.wake();
        if let (true, Ok(id)) = (force, stored.as_ref().cloned()) {
            let control = Arc::clone(&parts.control);
            tokio::spawn(async move {
                // Take the lock if possible, but go down regardless. A failure to go down is
                // reported as an event.
                let _ = tokio::time::timeout(
                    FORCED_LOCK_TIMEOUT,
                    control.acquire_maintenance_lock(purpose),
                )
                .await;
                let _ = control.power_down_now(id).await;
            });
        }
        self.audit_operation(record, stored).await
    }

    /// Cancels the operation with this ID, or the open operation if `id` is empty.
    pub(super) async fn handle_cancel_operation(
        &self,
        peer: &Peer,
        id: &str,
    ) -> Result<String, Status> {
        let cancelled = match self.parts.operations.current_operation() {
            None => Err(anyhow!(
                "nothing to cancel: no reboot, shutdown, upgrade or reset is in progress"
            )),
            Some(open) if !id.is_empty() && open.id != id => Err(anyhow!(
                "cannot cancel operation {id}: the operation in progress is {}",
                open.id
            )),
            Some(open) => {
                let why = format!("{} requested the cancellation", peer.audit_name());
                self.parts
                    .control
                    .cancel_operation(open.id.clone(), why)
                    .await
                    .map(|()| open.id)
            }
        };
        self.audit_operation(AuditRecord::new(peer, "CancelOrder"), cancelled)
            .await
    }

    /// Writes the result to the audit log. The operation stands even if that write fails, because
    /// it may be what frees a full disk.
    pub(super) async fn audit_operation(
        &self,
        record: AuditRecord,
        id: anyhow::Result<String>,
    ) -> Result<String, Status> {
        let id = id.map_err(|e| Status::failed_precondition(e.to_string()));
        let record = match &id {
            Ok(id) => record.with_object(id.clone()),
            Err(status) => record.with_error(status),
        };
        self.parts.audit.log_best_effort(record).await;
        id
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn in_progress_message_suggests_force_for_a_reboot_but_cancel_for_a_reset() {
        assert!(super::in_progress_message("reboot-1").contains("--force replaces"));
        let reset = super::in_progress_message("reset-1");
        assert!(
            reset.contains("machinectl cancel") && reset.contains("only delays"),
            "{reset}"
        );
    }
}
