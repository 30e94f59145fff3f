//! A machine that goes down and comes back.

use std::cell::Cell;
use std::time::{Duration, Instant};

use machined_proto::v1::{EventsRequest, StatusRequest};

use super::{Goal, POLL_INTERVAL, Progress, boot, follow};
use crate::client::Link;
use crate::failure::{Failure, Kind};
use crate::session::Session;
use crate::target::Target;
use crate::time;

/// Waits until a machine is in another boot than before, and well there. `down` is told once it has gone down.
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

/// The same, whether it is well there or not.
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
                Ok(_) => progress.tell("boot", "it has not gone down yet"),
                Err(failure) if failure.kind == Kind::Usage => return Err(failure),
                Err(failure) => {
                    // An agent that was only restarted goes on with the order, and counts its events anew.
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
            let message = format!("{target}: has not gone down within {}", time::span(timeout));
            return Err(Failure::unreachable(message)
                .next("machinectl events says whether it was called off, and why"));
        }
        Err(_) => {
            let message = format!("{target}: not booted within {}", time::span(timeout));
            return Err(Failure::unreachable(message).next("look at its console"));
        }
    }
    progress.tell("boot", "a new one");
    Ok(())
}

/// For so many questions in a row a machine has to be silent: an agent that is only restarted is back before.
const SILENT: u32 = 6;

/// Waits until a machine has gone down by this order, after which it knows none of its clients.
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
                // After the status: an order that has ended has said why.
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
                // It has a config again, from a seed or a URL.
                Ok((status, None)) if status.order.is_none() && silent > 0 => break,
                Ok(_) => {
                    return Err(Failure::failed(format!(
                        "{target}: {order} is not being carried out any more"
                    ))
                    .next("machinectl status, machinectl events"));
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
                "{target}: has not gone down within {}; {order} goes on",
                time::span(timeout)
            );
            Err(Failure::unreachable(message).next(
                "machinectl status says what it waits for, and machinectl cancel calls it off",
            ))
        })
}

/// Tells what comes of an order to go down, and ends where the machine stays: it says nothing of its order itself but that.
async fn orders(link: &Link, heard: &mut u64, progress: &mut Progress) -> Option<String> {
    let request = EventsRequest {
        from: *heard,
        follow: false,
    };
    // One that tells no events is waited for all the same.
    let mut events = link.machine().events(request).await.ok()?.into_inner();
    let (first, mut new) = (*heard == 0, Vec::new());
    while let Ok(Some(event)) = events.message().await {
        *heard = event.number + 1;
        match event.kind.as_str() {
            // The order itself: what was before is of earlier ones.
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

/// For whom a machine stays that is to go down.
const GOES_ON: &str = "--budget-timeout waits longer for refused evictions; --drain-timeout 60s on its own goes down regardless; --force evicts no pod";
