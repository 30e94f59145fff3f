//! Helpers shared by the machine service's handlers: audit logging, stream limits, and the
//! bootstrap and restart logic.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use machine_node::ledger::OrderState;
use machined_proto::v1;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};

use super::routes::STREAMS;
use super::{Machine, RpcResult};
use crate::api::audit::Record;
use crate::api::peer::Peer;
use crate::api::{convert, document, logs};

/// The agent's own unit. Restarting it ends the call that requested the restart.
const AGENT: &str = "machined.service";

impl Machine {
    pub(super) fn accepted(&self, generation: u64, by: &str) {
        let object = format!("generation {generation}");
        self.parts
            .board
            .emit("config", object, format!("accepted from {by}"));
        self.parts.wake.wake();
    }

    /// Writes a call's result to the audit log and returns the result. A successful call fails if
    /// its entry cannot be written.
    pub(super) async fn written_down<T>(
        &self,
        record: Record,
        result: Result<T, Status>,
        generation: impl FnOnce(&T) -> Option<u64>,
    ) -> Result<T, Status> {
        let audit = &self.parts.audit;
        match result {
            Err(status) => {
                audit.note(record.refused(&status)).await;
                Err(status)
            }
            Ok(value) => {
                let record = match generation(&value) {
                    Some(generation) => record.generation(generation),
                    None => record,
                };
                audit.confirm(record).await?;
                Ok(value)
            }
        }
    }

    pub(super) async fn order_bootstrap(&self, by: &str) -> Result<String, Status> {
        let ledger = Arc::clone(&self.parts.ledger);
        let current = ledger.current();
        if !current.is_some_and(|entry| entry.bundle.config.role().holds_keys()) {
            return Err(Status::failed_precondition(
                "a worker cannot bootstrap a cluster: send the request to a control plane machine",
            ));
        }
        let before = ledger.bootstrap_order().map_err(|e| convert::ledger(&e))?;
        // Only the first request requires that no cluster data exists. A repeated request would
        // find its own data.
        if !before.is_some_and(|order| order.state == OrderState::Ordered) {
            self.parts
                .control
                .may_bootstrap()
                .await
                .map_err(Status::failed_precondition)?;
        }
        let name = by.to_owned();
        let order = document::blocking(move || ledger.order_bootstrap(&name))
            .await?
            .map_err(|e| convert::ledger(&e))?;
        self.parts
            .board
            .emit("order", order.clone(), format!("requested by {by}"));
        self.parts.wake.wake();
        Ok(order)
    }

    pub(super) async fn restart(
        &self,
        peer: Peer,
        name: String,
    ) -> RpcResult<v1::RestartServiceResponse> {
        let record = Record::new(&peer, "RestartService").object(name.clone());
        if let Err(status) = self.knows(&name).await {
            self.parts.audit.note(record.refused(&status)).await;
            return Err(status);
        }
        // Log first, because the service may be this agent. Restart even if logging fails, because
        // the restart may be what frees a full disk.
        self.parts.audit.note(record.clone()).await;
        let control = Arc::clone(&self.parts.control);
        if name == AGENT {
            let board = Arc::clone(&self.parts.board);
            tokio::spawn(async move {
                tokio::time::sleep(machine_node::node::orders::ANSWER_FIRST).await;
                if let Err(why) = control.restart(name).await {
                    board.emit("order", "restart", format!("restart failed: {why}"));
                }
            });
        } else if let Err(why) = control.restart(name).await {
            let status = Status::failed_precondition(why);
            self.parts.audit.note(record.refused(&status)).await;
            return Err(status);
        }
        self.parts.wake.wake();
        Ok(Response::new(v1::RestartServiceResponse {}))
    }

    async fn knows(&self, name: &str) -> Result<(), Status> {
        let known = self
            .parts
            .control
            .services()
            .await
            .map_err(Status::unavailable)?;
        if known.iter().any(|service| service.name == name) {
            return Ok(());
        }
        let names: Vec<_> = known.into_iter().map(|service| service.name).collect();
        Err(Status::not_found(format!(
            "{name} is not a service that the agent manages; the services are: {}",
            names.join(", ")
        )))
    }

    /// Fails if this machine has no log for the unit. An empty response would look like a unit that
    /// has logged nothing.
    pub(super) async fn has_log(&self, unit: &str) -> Result<(), Status> {
        let parts = &self.parts;
        let current = parts.ledger.current();
        let config = current.as_ref().map(|entry| &entry.bundle.config);
        if let Some(why) = config.and_then(|config| logs::is_pod(config, unit)) {
            return Err(Status::not_found(why));
        }
        // A unit from an earlier boot, or one that ran only once, may still have journal entries.
        if parts.control.has_unit(unit.to_owned()).await || parts.journal.knows(unit).await {
            return Ok(());
        }
        let services = parts.control.services().await.unwrap_or_default();
        let names = services
            .iter()
            .map(|one| one.name.trim_end_matches(".service"));
        let names: Vec<_> = names.collect();
        Err(Status::not_found(format!(
            "this machine has no unit {unit}; units with logs include: {}",
            names.join(", ")
        )))
    }

    pub(super) fn stream<T: Send + 'static>(
        &self,
        items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> RpcResult<BoxStream<'static, Result<T, Status>>> {
        self.open(&self.streams, items, None)
    }

    /// Returns a stream that is useless if incomplete. If the agent stops first, the stream ends
    /// with an error.
    pub(super) fn whole<T: Send + 'static>(
        &self,
        items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> RpcResult<BoxStream<'static, Result<T, Status>>> {
        let why = "the stream was interrupted because this machine's agent is stopping: retry the request";
        self.open(&self.streams, items, Some(Status::unavailable(why)))
    }

    pub(super) fn open<T: Send + 'static>(
        &self,
        places: &Arc<Semaphore>,
        items: impl Stream<Item = Result<T, Status>> + Send + 'static,
        cut: Option<Status>,
    ) -> RpcResult<BoxStream<'static, Result<T, Status>>> {
        let place = Arc::clone(places).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!("the limit of {STREAMS} open streams is reached: close a stream and retry"))
        })?;
        let items = until(&self.stop, items, cut).map(move |item| {
            let _held = &place;
            item
        });
        Ok(Response::new(items.boxed()))
    }
}

/// Yields items until the agent stops. If the agent stops first, `on_shutdown` is the last item.
fn until<T: Send + 'static>(
    stop: &CancellationToken,
    items: impl Stream<Item = Result<T, Status>> + Send + 'static,
    cut: Option<Status>,
) -> impl Stream<Item = Result<T, Status>> + Send + 'static {
    let ended = stop.clone();
    let cut = async move { cut.filter(|_| ended.is_cancelled()).map(Err) };
    let cut = stream::once(cut).filter_map(std::future::ready);
    items.take_until(stop.clone().cancelled_owned()).chain(cut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_cut_short_says_so() {
        let cut = || Some(Status::unavailable("the agent ends"));
        let codes = async |stop: &CancellationToken, hangs: bool, cut| {
            let items = stream::iter([Ok(1)]);
            let items = if hangs {
                items.chain(stream::pending()).boxed()
            } else {
                items.boxed()
            };
            let ends = async {
                tokio::task::yield_now().await;
                if hangs {
                    stop.cancel();
                }
            };
            let (items, ()) = tokio::join!(until(stop, items, cut).collect::<Vec<_>>(), ends);
            let items = items.into_iter();
            items.map(|item| item.is_ok()).collect::<Vec<_>>()
        };
        let new = CancellationToken::new;
        assert_eq!(codes(&new(), true, cut()).await, [true, false]);
        assert_eq!(codes(&new(), true, None).await, [true]);
        assert_eq!(codes(&new(), false, cut()).await, [true]);
    }
}
