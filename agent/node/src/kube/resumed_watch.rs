//! A watch on Nodes that outlasts the API server's watch timeout. Without resuming, every machine
//! would list all Nodes every five minutes.

use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use tokio::time::Instant;

use super::client::WatchEvent;
use super::{KubeError, NodeObject};

/// Streams the changes since resource version `version`. `start_watch` starts one watch, which the API
/// server ends after `watch_duration`.
///
/// The stream ends if a watch ends early, because the API server may then have restarted with restored
/// data, or the version may have expired. The caller must list the Nodes again.
pub(super) async fn watch_and_resume<Events, Started>(
    version: String,
    watch_duration: Duration,
    start_watch: impl Fn(String) -> Started,
) -> Result<impl Stream<Item = WatchEvent<NodeObject>>, KubeError>
where
    Events: Stream<Item = WatchEvent<NodeObject>>,
    Started: Future<Output = Result<Events, KubeError>>,
{
    let started = Instant::now();
    let last_resume = started + MAX_RESUME_PERIOD;
    let events = Box::pin(start_watch(version.clone()).await?);
    let state = (events, version, started, start_watch);
    Ok(stream::unfold(
        state,
        move |(mut events, mut version, mut started, start_watch)| async move {
            loop {
                if let Some(event) = events.next().await {
                    version = event.object.metadata.resource_version.clone()?;
                    return Some((event, (events, version, started, start_watch)));
                }
                // A watch that ends late has lost its connection.
                if started.elapsed().abs_diff(watch_duration) > TIMEOUT_TOLERANCE
                    || Instant::now() > last_resume
                {
                    return None;
                }
                started = Instant::now();
                events = Box::pin(start_watch(version.clone()).await.ok()?);
            }
        },
    ))
}

/// How far the end of a watch may be from its timeout to count as caused by the timeout.
const TIMEOUT_TOLERANCE: Duration = Duration::from_secs(5);

/// How long watches are resumed. The next list picks up new credentials and repairs any missed event.
const MAX_RESUME_PERIOD: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watch_resumes_at_the_last_version_only_after_its_timeout_and_for_an_hour() {
        for (third_watch_seconds, watches) in [(10, 3), (320, 3), (290, 13)] {
            // Each watch ends with an event for the next version.
            let start_watch = async |version: String| {
                let next = version.parse::<u32>().unwrap() + 1;
                Ok(stream::once(async move {
                    let seconds = if next == 10 { third_watch_seconds } else { 290 };
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    let mut object = NodeObject::default();
                    object.metadata.resource_version = Some(next.to_string());
                    WatchEvent {
                        kind: "MODIFIED".to_owned(),
                        object,
                    }
                }))
            };
            let events = watch_and_resume("7".to_owned(), Duration::from_secs(290), start_watch);
            let versions = events
                .await
                .unwrap()
                .map(|event| event.object.metadata.resource_version.unwrap());
            let expected: Vec<_> = (8..8 + watches).map(|n: u32| n.to_string()).collect();
            assert_eq!(versions.take(20).collect::<Vec<_>>().await, expected);
        }
    }
}
