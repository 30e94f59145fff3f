//! Validates, stores and cancels the operations that take a machine down: reboot, shutdown, upgrade
//! and reset. The reconciler carries them out.

use std::sync::Arc;
use std::time::Duration;

use machine_node::time::now_ms;
use machine_plan::machine_order::{MachineOrder, MachineVerb};
use machine_plan::reset::Wipe;
use tonic::Status;

use super::Machine;
use crate::api::audit::Record;
use crate::api::peer::Peer;

/// How long a forced operation tries to take the maintenance lock.
const FORCED: Duration = Duration::from_secs(2);

/// The default and the maximum drain timeout, in seconds.
const DRAIN: (u32, u32) = (60, 3600);

/// The upper limit of `budget_seconds` and `max_grace_seconds`.
const DAY: u32 = 86_400;

/// The fields that all requests to take a machine down have in common.
#[derive(Clone, Copy)]
pub(super) struct DrainOptions {
    pub(super) drain_seconds: u32,
    pub(super) budget_seconds: u32,
    pub(super) max_grace_seconds: u32,
    pub(super) force: bool,
}

/// Validates a request and returns its operation record.
pub(super) fn order(
    peer: &Peer,
    verb: MachineVerb,
    options: DrainOptions,
) -> Result<MachineOrder, Status> {
    let DrainOptions {
        drain_seconds: drain,
        budget_seconds,
        max_grace_seconds,
        force,
    } = options;
    for (field, seconds, most) in [
        ("drain", drain, DRAIN.1),
        ("budget", budget_seconds, DAY),
        ("max_grace", max_grace_seconds, DAY),
    ] {
        if seconds > most {
            let why = format!("{field}_seconds is {seconds}, but the maximum is {most}");
            return Err(Status::invalid_argument(why));
        }
    }
    let ordered_ms = now_ms();
    Ok(MachineOrder {
        id: format!("{}-{ordered_ms}", verb.word()),
        by: peer.by(),
        ordered_ms,
        verb,
        force,
        drain_seconds: if drain == 0 { DRAIN.0 } else { drain },
        budget_seconds,
        max_grace_seconds,
        strict_drain: false,
    })
}

/// Returns the error message for a request that is refused because the operation `id` is in
/// progress.
pub(super) fn busy(id: &str) -> String {
    let force = if id.starts_with(MachineVerb::Reset(Wipe::default()).word()) {
        "A forced reboot or shutdown only delays a reset until the next boot"
    } else {
        "--force replaces the running operation"
    };
    format!("operation {id} is in progress; cancel it with machinectl cancel. {force}")
}

impl Machine {
    /// Stores an operation and returns its ID. Fails if the machine may not go down or another
    /// operation is in progress.
    pub(super) async fn give(&self, record: Record, order: MachineOrder) -> Result<String, Status> {
        let (parts, force, purpose) = (&self.parts, order.force, order.verb.purpose());
        let given = async {
            let _asking = parts.orders.asking();
            // A member that leaves etcd has already had its own check, because the remaining
            // members need a smaller quorum.
            if !force && !order.verb.leaves() && parts.orders.open().is_none() {
                parts.control.may_go_down(purpose).await?;
            }
            parts.orders.give(order).map_err(|other| busy(&other))
        };
        let given = given.await;
        parts.wake.wake();
        if let (true, Ok(id)) = (force, given.clone()) {
            let control = Arc::clone(&parts.control);
            tokio::spawn(async move {
                // Take the lock if possible, but go down regardless. A failure to go down is
                // reported as an event.
                let _ = tokio::time::timeout(FORCED, control.may_go_down(purpose)).await;
                let _ = control.go_down(id).await;
            });
        }
        self.noted(record, given).await
    }

    /// Cancels the operation with this ID, or the open operation if `id` is empty.
    pub(super) async fn cancel(&self, peer: &Peer, id: &str) -> Result<String, Status> {
        let called_off = match self.parts.orders.open() {
            None => Err("no reboot, shutdown, upgrade or reset is in progress".to_owned()),
            Some(open) if !id.is_empty() && open.id != id => {
                Err(format!("cannot cancel operation {id}: the operation in progress is {}", open.id))
            }
            Some(open) => {
                let why = format!("{} requested the cancellation", peer.by());
                self.parts
                    .control
                    .call_off(open.id.clone(), why)
                    .await
                    .map(|()| open.id)
            }
        };
        self.noted(Record::new(peer, "CancelOrder"), called_off)
            .await
    }

    /// Writes the result to the audit log. The operation stands even if that write fails, because
    /// it may be what frees a full disk.
    pub(super) async fn noted(
        &self,
        record: Record,
        id: Result<String, String>,
    ) -> Result<String, Status> {
        let id = id.map_err(Status::failed_precondition);
        let record = match &id {
            Ok(id) => record.object(id.clone()),
            Err(status) => record.refused(status),
        };
        self.parts.audit.note(record).await;
        id
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn force_is_not_offered_as_a_way_to_stop_a_reset() {
        assert!(super::busy("reboot-1").contains("--force replaces"));
        let reset = super::busy("reset-1");
        assert!(
            reset.contains("machinectl cancel") && reset.contains("only delays"),
            "{reset}"
        );
    }
}
