//! Fetches the dashboard's data in background tasks: every machine's status, at most every two
//! seconds, and the events, logs or etcd status for the current view.

use std::sync::Arc;
use std::time::Duration;

use machined_proto::v1::{
    EtcdStatusRequest, EventsRequest, LogsRequest, StatusRequest, StatusResponse,
};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::Sender;
use tokio::task::{AbortHandle, JoinSet};

use super::state::{FeedUpdate, HOST_VIEWS, TabSubscription};
use crate::client::connection::ApiConnection;
use crate::client::fleet;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::{Failure, FailureKind};
use crate::reports::host;

/// The delay between status requests to one machine.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The delay between etcd status requests, each of which queries every member.
const ETCD_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The delay between the requests of the host tab.
const HOST_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The delay before retrying a machine that did not respond.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The delay before a subscription starts, so that scrolling past a machine does not connect to it.
const SELECTION_DEBOUNCE: Duration = Duration::from_millis(250);

/// How many earlier lines are fetched when a log is opened.
const LOG_TAIL_LINES: u32 = 200;

/// The background tasks that fetch the dashboard's data. Dropping this value stops them.
pub(super) struct DashboardFetchTasks {
    session: Arc<Session>,
    targets: Arc<[Target]>,
    updates: Sender<FeedUpdate>,
    tasks: JoinSet<()>,
    subscription: Option<(TabSubscription, AbortHandle)>,
}

impl DashboardFetchTasks {
    /// Starts polling the status of every machine.
    pub(super) fn start(
        session: Session,
        targets: Vec<Target>,
        updates: Sender<FeedUpdate>,
    ) -> Self {
        let mut feed = Self {
            session: Arc::new(session),
            targets: targets.into(),
            updates,
            tasks: JoinSet::new(),
            subscription: None,
        };
        let permits = Arc::new(Semaphore::new(fleet::MAX_CONCURRENT_MACHINES));
        for at in 0..feed.targets.len() {
            let (session, targets) = (Arc::clone(&feed.session), Arc::clone(&feed.targets));
            let (updates, permits) = (feed.updates.clone(), Arc::clone(&permits));
            feed.tasks.spawn(async move {
                let mut link = None;
                loop {
                    let answer = {
                        let _permit = permits.acquire().await;
                        fetch_status(&session, &targets[at], &mut link).await
                    };
                    let (update, pause) = match answer {
                        Ok(status) => (
                            FeedUpdate::Status(at, Box::new(status)),
                            STATUS_POLL_INTERVAL,
                        ),
                        Err(failure) => {
                            link = None;
                            (FeedUpdate::Unreachable(at, failure.message), RETRY_DELAY)
                        }
                    };
                    if updates.send(update).await.is_err() {
                        return;
                    }
                    tokio::time::sleep(pause).await;
                }
            });
        }
        feed
    }

    /// Replaces the current subscription with `wanted`, unless it is unchanged.
    pub(super) fn replace_subscription(&mut self, wanted: Option<TabSubscription>) {
        if self
            .subscription
            .as_ref()
            .map(|(subscription, _)| subscription)
            == wanted.as_ref()
        {
            return;
        }
        if let Some((_, previous)) = self.subscription.take() {
            previous.abort();
        }
        // Reap the tasks that have finished.
        while self.tasks.try_join_next().is_some() {}
        let Some(subscription) = wanted else { return };
        let (session, targets) = (Arc::clone(&self.session), Arc::clone(&self.targets));
        let (updates, requested) = (self.updates.clone(), subscription.clone());
        let task = self.tasks.spawn(async move {
            tokio::time::sleep(SELECTION_DEBOUNCE).await;
            loop {
                let ended = follow(&session, &targets, &requested, &updates).await;
                let (why, denied) = match ended {
                    Ok(()) => (
                        "the dashboard's event or log stream ended; reconnecting".to_owned(),
                        false,
                    ),
                    Err(failure) if failure.unimplemented => (failure.to_string(), true),
                    Err(failure) => (failure.message, failure.kind == FailureKind::NotPermitted),
                };
                // Do not retry after a permission error: it would fail again, and each attempt adds
                // an audit log entry.
                if updates.send(FeedUpdate::StreamFailed(why)).await.is_err() || denied {
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        self.subscription = Some((subscription, task));
    }
}

/// Fetches a machine's status, reusing the connection in `link` or opening a new one.
async fn fetch_status(
    session: &Session,
    target: &Target,
    link: &mut Option<ApiConnection>,
) -> Result<StatusResponse, Failure> {
    let link = match link {
        Some(link) => link,
        None => link.insert(session.connect_allow_unconfigured(target).await?),
    };
    if link.awaits_enrolment() {
        return Err(Failure::failed(
            "in maintenance mode: the machine has no config yet",
        ));
    }
    link.await_response("status", link.machine_client().status(StatusRequest {}))
        .await
}

/// Forwards a subscription's events, log lines or etcd status to the dashboard until the stream
/// ends.
async fn follow(
    session: &Session,
    targets: &[Target],
    subscription: &TabSubscription,
    updates: &Sender<FeedUpdate>,
) -> Result<(), Failure> {
    let (TabSubscription::Events(at)
    | TabSubscription::Log(at, _)
    | TabSubscription::Etcd(at)
    | TabSubscription::Host(at, _)) = subscription;
    let link = session.connect(&targets[*at]).await?;
    let mut machine = link.machine_client();
    // Send errors are ignored: the receiver closes only when this task is about to be stopped.
    match subscription {
        TabSubscription::Events(_) => {
            let request = EventsRequest {
                from: 0,
                follow: true,
            };
            let mut events = link
                .await_response("events", machine.events(request))
                .await?;
            let _ = updates.send(FeedUpdate::StreamStarted).await;
            while let Some(event) = map_status(&link, "events", events.message().await)? {
                let _ = updates.send(FeedUpdate::Event(event)).await;
            }
        }
        TabSubscription::Log(_, unit) => {
            let request = LogsRequest {
                unit: (*unit).to_owned(),
                follow: true,
                tail: LOG_TAIL_LINES,
                ..LogsRequest::default()
            };
            let mut lines = link.await_response("logs", machine.logs(request)).await?;
            let _ = updates.send(FeedUpdate::StreamStarted).await;
            while let Some(line) = map_status(&link, "logs", lines.message().await)? {
                let _ = updates.send(FeedUpdate::Line(line)).await;
            }
        }
        TabSubscription::Host(_, view) => loop {
            let text = host::fetch_report(&link, &HOST_VIEWS[*view].1)
                .await?
                .text_with_warnings();
            let _ = updates
                .send(FeedUpdate::Host(subscription.clone(), text))
                .await;
            tokio::time::sleep(HOST_POLL_INTERVAL).await;
        },
        TabSubscription::Etcd(_) => loop {
            let call = machine.etcd_status(EtcdStatusRequest {});
            let status = link.await_response("etcd status", call).await?;
            let _ = updates.send(FeedUpdate::Etcd(Box::new(status))).await;
            tokio::time::sleep(ETCD_POLL_INTERVAL).await;
        },
    }
    Ok(())
}

fn map_status<T>(
    link: &ApiConnection,
    verb: &str,
    answer: Result<T, tonic::Status>,
) -> Result<T, Failure> {
    answer.map_err(|status| link.grpc_status_to_failure(verb, &status))
}
