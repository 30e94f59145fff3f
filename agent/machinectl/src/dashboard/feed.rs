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

use super::state::{News, Watch};
use crate::client::Link;
use crate::failure::{Failure, Kind};
use crate::fleet;
use crate::session::Session;
use crate::target::Target;

/// The delay between status requests to one machine.
const STATUS: Duration = Duration::from_secs(2);

/// The delay between etcd status requests, each of which queries every member.
const ETCD: Duration = Duration::from_secs(5);

/// The delay before retrying a machine that did not respond.
const AGAIN: Duration = Duration::from_secs(3);

/// The delay before a subscription starts, so that scrolling past a machine does not connect to it.
const MEANT: Duration = Duration::from_millis(250);

/// How many earlier lines are fetched when a log is opened.
const TAIL: u32 = 200;

/// The background tasks that fetch the dashboard's data. Dropping this value stops them.
pub(super) struct Feed {
    session: Arc<Session>,
    targets: Arc<[Target]>,
    news: Sender<News>,
    tasks: JoinSet<()>,
    watching: Option<(Watch, AbortHandle)>,
}

impl Feed {
    /// Starts polling the status of every machine.
    pub(super) fn begin(session: Session, targets: Vec<Target>, news: Sender<News>) -> Self {
        let mut feed = Self {
            session: Arc::new(session),
            targets: targets.into(),
            news,
            tasks: JoinSet::new(),
            watching: None,
        };
        let places = Arc::new(Semaphore::new(fleet::AT_ONCE));
        for at in 0..feed.targets.len() {
            let (session, targets) = (Arc::clone(&feed.session), Arc::clone(&feed.targets));
            let (news, places) = (feed.news.clone(), Arc::clone(&places));
            feed.tasks.spawn(async move {
                let mut link = None;
                loop {
                    let answer = {
                        let _place = places.acquire().await;
                        status(&session, &targets[at], &mut link).await
                    };
                    let (told, pause) = match answer {
                        Ok(status) => (News::Status(at, Box::new(status)), STATUS),
                        Err(failure) => {
                            link = None;
                            (News::Silent(at, failure.message), AGAIN)
                        }
                    };
                    if news.send(told).await.is_err() {
                        return;
                    }
                    tokio::time::sleep(pause).await;
                }
            });
        }
        feed
    }

    /// Replaces the current subscription with `wanted`, unless it is unchanged.
    pub(super) fn watch(&mut self, wanted: Option<Watch>) {
        if self.watching.as_ref().map(|(watch, _)| watch) == wanted.as_ref() {
            return;
        }
        if let Some((_, before)) = self.watching.take() {
            before.abort();
        }
        // Reap the tasks that have finished.
        while self.tasks.try_join_next().is_some() {}
        let Some(watch) = wanted else { return };
        let (session, targets) = (Arc::clone(&self.session), Arc::clone(&self.targets));
        let (news, asked) = (self.news.clone(), watch.clone());
        let task = self.tasks.spawn(async move {
            tokio::time::sleep(MEANT).await;
            loop {
                let ended = follow(&session, &targets, &asked, &news).await;
                let (why, refused) = match ended {
                    Ok(()) => ("the stream ended; reconnecting".to_owned(), false),
                    Err(failure) => (failure.message, failure.kind == Kind::NotPermitted),
                };
                // Do not retry after a permission error: it would fail again, and each attempt adds
                // an audit log entry.
                if news.send(News::Broken(why)).await.is_err() || refused {
                    return;
                }
                tokio::time::sleep(AGAIN).await;
            }
        });
        self.watching = Some((watch, task));
    }
}

/// Fetches a machine's status, reusing the connection in `link` or opening a new one.
async fn status(
    session: &Session,
    target: &Target,
    link: &mut Option<Link>,
) -> Result<StatusResponse, Failure> {
    let link = match link {
        Some(link) => link,
        None => link.insert(session.connect_to_waiting(target).await?),
    };
    if link.awaits_enrolment() {
        return Err(Failure::failed("in maintenance mode: the machine has no config yet"));
    }
    link.call("status", link.machine().status(StatusRequest {}))
        .await
}

/// Forwards a subscription's events, log lines or etcd status to the dashboard until the stream
/// ends.
async fn follow(
    session: &Session,
    targets: &[Target],
    watch: &Watch,
    news: &Sender<News>,
) -> Result<(), Failure> {
    let (Watch::Events(at) | Watch::Log(at, _) | Watch::Etcd(at)) = watch;
    let link = session.connect(&targets[*at]).await?;
    let mut machine = link.machine();
    // Send errors are ignored: the receiver closes only when this task is about to be stopped.
    match watch {
        Watch::Events(_) => {
            let request = EventsRequest {
                from: 0,
                follow: true,
            };
            let mut events = link.call("events", machine.events(request)).await?;
            let _ = news.send(News::Begins).await;
            while let Some(event) = told(&link, "events", events.message().await)? {
                let _ = news.send(News::Event(event)).await;
            }
        }
        Watch::Log(_, unit) => {
            let request = LogsRequest {
                unit: (*unit).to_owned(),
                follow: true,
                tail: TAIL,
                ..LogsRequest::default()
            };
            let mut lines = link.call("logs", machine.logs(request)).await?;
            let _ = news.send(News::Begins).await;
            while let Some(line) = told(&link, "logs", lines.message().await)? {
                let _ = news.send(News::Line(line)).await;
            }
        }
        Watch::Etcd(_) => loop {
            let call = machine.etcd_status(EtcdStatusRequest {});
            let status = link.call("etcd status", call).await?;
            let _ = news.send(News::Etcd(Box::new(status))).await;
            tokio::time::sleep(ETCD).await;
        },
    }
    Ok(())
}

fn told<T>(link: &Link, verb: &str, answer: Result<T, tonic::Status>) -> Result<T, Failure> {
    answer.map_err(|status| link.told(verb, &status))
}
