//! Helpers shared by the machine service's handlers: audit logging, stream limits, and the
//! bootstrap and restart logic.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use machine_node::ledger::BootstrapState;
use machined_proto::v1;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};

use super::routes::MAX_STREAMS;
use super::{MachineHandler, RpcResult};
use crate::api::audit::AuditRecord;
use crate::api::peer::Peer;
use crate::api::{convert, document, logs};

/// The agent's own unit. Restarting it ends the call that requested the restart.
const AGENT_UNIT: &str = "machined.service";

impl MachineHandler {
    pub(super) fn emit_config_event_and_wake(&self, generation: u64, by: &str) {
        let object = format!("generation {generation}");
        self.parts
            .board
            .emit_event("config", object, format!("accepted from {by}"));
        self.parts.wake.wake();
    }

    /// Writes a call's result to the audit log and returns the result. A successful call fails if
    /// its entry cannot be written.
    pub(super) async fn write_result_to_audit_log<T>(
        &self,
        record: AuditRecord,
        result: Result<T, Status>,
        generation: impl FnOnce(&T) -> Option<u64>,
    ) -> Result<T, Status> {
        let audit = &self.parts.audit;
        match result {
            Err(status) => {
                audit.log_best_effort(record.with_error(&status)).await;
                Err(status)
            }
            Ok(value) => {
                let record = match generation(&value) {
                    Some(generation) => record.with_generation(generation),
                    None => record,
                };
                audit.log_change(record).await?;
                Ok(value)
            }
        }
    }

    pub(super) async fn request_bootstrap(&self, by: &str) -> Result<String, Status> {
        let ledger = Arc::clone(&self.parts.ledger);
        let current = ledger.active_config();
        if !current.is_some_and(|entry| entry.bundle.config.role().holds_ca_keys()) {
            return Err(Status::failed_precondition(
                "a worker cannot bootstrap a cluster: send the request to a control plane machine",
            ));
        }
        let previous = ledger
            .bootstrap_operation()
            .map_err(|e| convert::ledger_error_status(&e))?;
        // Only the first request requires that no cluster data exists. A repeated request would
        // find its own data.
        if !previous.is_some_and(|operation| operation.state == BootstrapState::Ordered) {
            self.parts
                .control
                .check_can_bootstrap()
                .await
                .map_err(|e| Status::failed_precondition(e.to_string()))?;
        }
        let name = by.to_owned();
        let operation = document::run_blocking(move || ledger.request_bootstrap(&name))
            .await?
            .map_err(|e| convert::ledger_error_status(&e))?;
        self.parts
            .board
            .emit_event("order", operation.clone(), format!("requested by {by}"));
        self.parts.wake.wake();
        Ok(operation)
    }

    pub(super) async fn handle_restart_service(
        &self,
        peer: Peer,
        name: String,
    ) -> RpcResult<v1::RestartServiceResponse> {
        let record = AuditRecord::new(&peer, "RestartService").with_object(name.clone());
        if let Err(status) = self.require_managed_service(&name).await {
            self.parts
                .audit
                .log_best_effort(record.with_error(&status))
                .await;
            return Err(status);
        }
        // Log first, because the service may be this agent. Restart even if logging fails, because
        // the restart may be what frees a full disk.
        self.parts.audit.log_best_effort(record.clone()).await;
        let control = Arc::clone(&self.parts.control);
        if name == AGENT_UNIT {
            let board = Arc::clone(&self.parts.board);
            tokio::spawn(async move {
                tokio::time::sleep(machine_node::node::operations::MIN_DELAY_BEFORE_SHUTDOWN).await;
                if let Err(why) = control.restart_service(name).await {
                    board.emit_event("order", "restart", format!("agent restart failed: {why}"));
                }
            });
        } else if let Err(why) = control.restart_service(name).await {
            let status = Status::failed_precondition(why.to_string());
            self.parts
                .audit
                .log_best_effort(record.with_error(&status))
                .await;
            return Err(status);
        }
        self.parts.wake.wake();
        Ok(Response::new(v1::RestartServiceResponse {}))
    }

    async fn require_managed_service(&self, name: &str) -> Result<(), Status> {
        let services = self
            .parts
            .control
            .list_services()
            .await
            .map_err(|e| Status::unavailable(e.to_string()))?;
        if services.iter().any(|service| service.name == name) {
            return Ok(());
        }
        let names: Vec<_> = services.into_iter().map(|service| service.name).collect();
        Err(Status::not_found(format!(
            "{name} is not a service that the agent manages; the services are: {}",
            names.join(", ")
        )))
    }

    /// Fails if this machine has no log for the unit. An empty response would look like a unit that
    /// has logged nothing.
    pub(super) async fn require_unit_has_log(&self, unit: &str) -> Result<(), Status> {
        let parts = &self.parts;
        let current = parts.ledger.active_config();
        let config = current.as_ref().map(|entry| &entry.bundle.config);
        if let Some(why) = config.and_then(|config| logs::pod_logs_hint(config, unit)) {
            return Err(Status::not_found(why));
        }
        // A unit from an earlier boot, or one that ran only once, may still have journal entries.
        if parts.control.has_unit(unit.to_owned()).await
            || parts.journal.has_records_for(unit).await
        {
            return Ok(());
        }
        let services = parts.control.list_services().await.unwrap_or_default();
        let names = services
            .iter()
            .map(|one| one.name.trim_end_matches(".service"));
        let names: Vec<_> = names.collect();
        Err(Status::not_found(format!(
            "this machine has no unit {unit}; units with logs include: {}",
            names.join(", ")
        )))
    }

    pub(super) fn stream_ending_on_shutdown<T: Send + 'static>(
        &self,
        items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> RpcResult<BoxStream<'static, Result<T, Status>>> {
        self.open_stream_within_limit(&self.streams, items, None)
    }

    /// Returns a stream that is useless if incomplete. If the agent stops first, the stream ends
    /// with an error.
    pub(super) fn stream_failing_on_shutdown<T: Send + 'static>(
        &self,
        items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> RpcResult<BoxStream<'static, Result<T, Status>>> {
        let why = "the machine API response stream was interrupted because this machine's agent is stopping: retry the request";
        self.open_stream_within_limit(&self.streams, items, Some(Status::unavailable(why)))
    }

    pub(super) fn open_stream_within_limit<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        items: impl Stream<Item = Result<T, Status>> + Send + 'static,
        on_shutdown: Option<Status>,
    ) -> RpcResult<BoxStream<'static, Result<T, Status>>> {
        let permit = Arc::clone(slots).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "the machine API's limit of {MAX_STREAMS} open streams (such as logs or events) \
                 is reached: close a stream and retry"
            ))
        })?;
        let items = until_stopped(&self.stop, items, on_shutdown).map(move |item| {
            let _held = &permit;
            item
        });
        Ok(Response::new(items.boxed()))
    }
}

/// Yields items until the agent stops. If the agent stops first, `on_shutdown` is the last item.
fn until_stopped<T: Send + 'static>(
    stop: &CancellationToken,
    items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    on_shutdown: Option<Status>,
) -> impl Stream<Item = Result<T, Status>> + Send + 'static {
    let ended = stop.clone();
    let on_shutdown = async move { on_shutdown.filter(|_| ended.is_cancelled()).map(Err) };
    let on_shutdown = stream::once(on_shutdown).filter_map(std::future::ready);
    items
        .take_until(stop.clone().cancelled_owned())
        .chain(on_shutdown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stream_interrupted_by_shutdown_ends_with_the_given_error() {
        let stop_error = || Some(Status::unavailable("the agent ends"));
        let codes = async |stop: &CancellationToken, hangs: bool, stop_error| {
            let items = stream::iter([Ok(1)]);
            let items = if hangs {
                items.chain(stream::pending()).boxed()
            } else {
                items.boxed()
            };
            let trigger_stop = async {
                tokio::task::yield_now().await;
                if hangs {
                    stop.cancel();
                }
            };
            let (items, ()) = tokio::join!(
                until_stopped(stop, items, stop_error).collect::<Vec<_>>(),
                trigger_stop
            );
            let items = items.into_iter();
            items.map(|item| item.is_ok()).collect::<Vec<_>>()
        };
        let new = CancellationToken::new;
        assert_eq!(codes(&new(), true, stop_error()).await, [true, false]);
        assert_eq!(codes(&new(), true, None).await, [true]);
        assert_eq!(codes(&new(), false, stop_error()).await, [true]);
    }
}
