//! Waits for a machine to go down or reboot, and reports the progress of its drain.

use std::cell::Cell;
use std::time::{Duration, Instant};

use machined_proto::v1::{EventsRequest, StatusRequest};

use super::{Goal, POLL_INTERVAL, Progress, boot, follow};
use crate::client::Link;
use crate::failure::{Failure, Kind};
use crate::session::Session;
use crate::target::Target;
use crate::time;

/// Waits until the machine has rebooted and is ready. `before` holds the previous boot ID, and a
/// flag that is set once the machine has gone down.
pub async fn rebooted(
    session: &Session,
    target: &Target,
    before: (&str, &Cell<bool>),
    timeout: Duration,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let began = Instant::now();
    restarted(session, target, before, timeout, progress).await?;
    let left = timeout.saturating_sub(began.elapsed());
    follow(session, target, Goal::Ready, left, progress)
        .await
        .map(drop)
}

/// Waits until the machine reports a new boot ID, whether or not it is healthy.
pub async fn restarted(
    session: &Session,
    target: &Target,
    (before, down): (&str, &Cell<bool>),
    timeout: Duration,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let mut heard = 0;
    let anew = async {
        loop {
            let asked = async {
                let link = session.connect(target).await?;
                let now = boot(&link).await?;
                let stays = if now == before {
                    orders(&link, &mut heard, progress).await
                } else {
                    None
                };
                Ok::<_, Failure>((now, stays))
            };
            match asked.await {
                Ok((_, Some(why))) => {
                    return Err(Failure::failed(format!("{target}: {why}")).next(GOES_ON));
                }
                Ok((now, None)) if now != before => {
                    down.set(true);
                    return Ok(());
                }
                Ok(_) => progress.tell("boot", "the machine has not gone down yet"),
                Err(failure) if failure.kind == Kind::Usage => return Err(failure),
                Err(failure) => {
                    // If only the agent restarted, it resumes the operation and numbers its events
                    // from the start again.
                    heard = 0;
                    down.set(true);
                    progress.tell("connection", &failure.message);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    match tokio::time::timeout(timeout, anew).await {
        Ok(ended) => ended?,
        Err(_) if !down.get() => {
            let message = format!("{target}: the machine did not go down within {}", time::span(timeout));
            return Err(Failure::unreachable(message)
                .next("check whether the operation was canceled, and why, with: machinectl events"));
        }
        Err(_) => {
            let message = format!("{target}: the machine did not come back from its reboot within {}", time::span(timeout));
            return Err(Failure::unreachable(message).next("check the machine's console"));
        }
    }
    progress.tell("boot", "the machine has rebooted");
    Ok(())
}

/// How many consecutive polls must fail before a machine counts as down. An agent that merely
/// restarts responds again sooner.
const SILENT: u32 = 6;

/// Waits until the machine has gone down for the reset with the ID `order`. After a reset the
/// machine no longer accepts its previous clients.
pub async fn gone(
    session: &Session,
    target: &Target,
    order: &str,
    timeout: Duration,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let (mut heard, mut silent) = (0, 0);
    let ended = async {
        while silent < SILENT {
            let asked = async {
                let link = session.connect(target).await?;
                let status = link
                    .call("status", link.machine().status(StatusRequest {}))
                    .await?;
                // Read the events after the status, so that an operation that has ended has already
                // logged its reason.
                Ok::<_, Failure>((status, orders(&link, &mut heard, progress).await))
            };
            match asked.await {
                Ok((_, Some(why))) => {
                    return Err(Failure::failed(format!("{target}: {why}")).next(GOES_ON));
                }
                Ok((status, None))
                    if status.order.as_ref().is_some_and(|open| open.id == order) =>
                {
                    silent = 0;
                    let stage = status
                        .stages
                        .iter()
                        .filter(|stage| stage.name == "order" && !stage.message.is_empty());
                    stage.for_each(|stage| progress.tell("order", &stage.message));
                }
                // The machine is already back with a config from a seed or a URL.
                Ok((status, None)) if status.order.is_none() && silent > 0 => break,
                Ok(_) => {
                    return Err(Failure::failed(format!(
                        "{target}: operation {order} is no longer in progress, but the machine did not go down"
                    ))
                    .next("find the cause with machinectl status and machinectl events"));
                }
                Err(_) => (heard, silent) = (0, silent + 1),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    tokio::time::timeout(timeout, ended)
        .await
        .unwrap_or_else(|_| {
            let message = format!(
                "{target}: the machine did not go down within {}; operation {order} is still in progress",
                time::span(timeout)
            );
            Err(Failure::unreachable(message).next(
                "see what the machine is waiting for with machinectl status, or cancel the operation with machinectl cancel",
            ))
        })
}

/// Prints the new progress events of an operation that takes the machine down. Returns the reason
/// if the operation was abandoned, which is the only event that the machine logs about the
/// operation itself.
async fn orders(link: &Link, heard: &mut u64, progress: &mut Progress) -> Option<String> {
    let request = EventsRequest {
        from: *heard,
        follow: false,
    };
    // If the events cannot be read, keep waiting without them.
    let mut events = link.machine().events(request).await.ok()?.into_inner();
    let (first, mut new) = (*heard == 0, Vec::new());
    while let Ok(Some(event)) = events.message().await {
        *heard = event.number + 1;
        match event.kind.as_str() {
            // This is the audit event of the request itself, so all earlier events belong to
            // earlier operations.
            "audit" if first => new.clear(),
            "order" => new.push(event),
            _ => {}
        }
    }
    for event in new {
        if matches!(
            event.object.as_str(),
            "reboot" | "shutdown" | "upgrade" | "reset"
        ) {
            return Some(event.message);
        }
        progress.tell(&event.object, &event.message);
    }
    None
}

/// The hint for a machine that stayed up because its drain did not finish.
const GOES_ON: &str = "--budget-timeout waits longer for evictions that a PodDisruptionBudget blocks; --drain-timeout \
 60s on its own takes the machine down regardless; --force skips evicting pods";
