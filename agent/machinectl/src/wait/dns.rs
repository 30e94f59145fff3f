//! Waits until the control planes report no problem with cluster DNS.

use std::time::Duration;

use futures_util::future::join_all;
use machined_proto::v1::Condition;
use tokio::time::Instant;

use super::{ProgressPrinter, fetch_status};
use crate::client::connection::ApiConnection;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::time;

const NOT_READY_CONDITION: &str = "dns-not-ready";
const UNSCHEDULABLE_CONDITION: &str = "dns-unschedulable";

const SUBJECT: &str = "cluster DNS";

const DNS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The grace period for unschedulable CoreDNS pods before the wait fails. A node keeps its `not-ready` taint
/// for a few seconds after it has become Ready.
const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until a CoreDNS pod is ready. Call this only after the control planes have settled, because
/// a control plane checks DNS only while its API server is ready.
///
/// Returns at once if the config disables CoreDNS or the pod network, or if the agents are too old
/// to check DNS. Fails before the timeout if CoreDNS cannot be scheduled.
pub async fn until_cluster_dns_is_ready(
    session: &Session,
    control_planes: &[Target],
    timeout: Duration,
    progress: &mut ProgressPrinter,
) -> Result<(), Failure> {
    let mut machines: Vec<(&Target, Option<ApiConnection>)> =
        control_planes.iter().map(|target| (target, None)).collect();
    let query = async || query_dns_condition(session, &mut machines).await;
    Box::pin(poll_until_ready(timeout, progress, query)).await
}

pub(super) fn is_dns_condition(condition: &Condition) -> bool {
    [NOT_READY_CONDITION, UNSCHEDULABLE_CONDITION].contains(&condition.name.as_str())
}

/// Returns a DNS condition of any machine, and fails only if no machine responds. Keeps only the
/// machines that report a condition, so that an unreachable machine does not delay later queries.
async fn query_dns_condition(
    session: &Session,
    machines: &mut Vec<(&Target, Option<ApiConnection>)>,
) -> Result<Option<Condition>, Failure> {
    let requests = machines.iter_mut().map(|(target, link)| async move {
        let status = Box::pin(fetch_status(session, target, link)).await;
        if status.is_err() {
            *link = None;
        }
        status.map(|status| status.conditions.into_iter().find(is_dns_condition))
    });
    let mut responses = join_all(requests).await;
    if responses.iter().all(Result::is_err) {
        return responses.pop().unwrap_or(Ok(None));
    }
    let mut has_condition = responses
        .iter()
        .map(|response| matches!(response, Ok(Some(_))));
    machines.retain(|_| has_condition.next() == Some(true));
    Ok(responses.into_iter().find_map(|response| response.ok()?))
}

async fn poll_until_ready(
    timeout: Duration,
    progress: &mut ProgressPrinter,
    mut query: impl AsyncFnMut() -> Result<Option<Condition>, Failure>,
) -> Result<(), Failure> {
    let started = Instant::now();
    let (mut has_waited, mut unschedulable_since) = (false, None);
    loop {
        let response = progress.run_with_still_waiting_messages(SUBJECT, Box::pin(query()));
        let (reason, next_step, is_unschedulable) = match response.await {
            Ok(None) => {
                if has_waited {
                    progress.print_if_changed(SUBJECT, "ready");
                }
                return Ok(());
            }
            Ok(Some(condition)) => (
                condition.message,
                condition.next_step,
                condition.name == UNSCHEDULABLE_CONDITION,
            ),
            Err(failure) => (
                format!("no control plane responds: {}", failure.message),
                "check the control planes with: machinectl health".to_owned(),
                false,
            ),
        };
        has_waited = true;
        progress.print_if_persistent(SUBJECT, &reason);
        unschedulable_since =
            is_unschedulable.then(|| unschedulable_since.unwrap_or_else(Instant::now));
        if unschedulable_since.is_some_and(|since| since.elapsed() >= UNSCHEDULABLE_TIMEOUT) {
            let message = format!("cluster DNS is down: {reason}");
            return Err(Failure::failed(message).with_next_step(next_step));
        }
        if started.elapsed() >= timeout {
            let message = format!(
                "timed out after {} waiting for cluster DNS: {reason}",
                time::format_duration(timeout)
            );
            return Err(Failure::unreachable(message).with_next_step(next_step));
        }
        progress
            .pause_between_polls(SUBJECT, DNS_POLL_INTERVAL)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::FailureKind;

    /// Waits for up to five minutes while `condition_at` names the condition for each second.
    /// Returns the result and the seconds waited.
    async fn wait(
        condition_at: impl Fn(u64) -> Option<&'static str>,
    ) -> (Result<(), Failure>, u64) {
        let (started, mut progress) = (Instant::now(), ProgressPrinter::new("demo"));
        let query = async || {
            Ok(
                condition_at(started.elapsed().as_secs()).map(|name| Condition {
                    name: name.into(),
                    message: "the reason".into(),
                    next_step: "the remedy".into(),
                    ..Default::default()
                }),
            )
        };
        let result = poll_until_ready(Duration::from_secs(300), &mut progress, query).await;
        (result, started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_as_soon_as_no_condition_is_reported() {
        assert_eq!(wait(|_| None).await, (Ok(()), 0));
        let starting = |second| match second {
            0..50 | 55..100 => Some(UNSCHEDULABLE_CONDITION),
            50..55 => Some(NOT_READY_CONDITION),
            _ => None,
        };
        assert_eq!(wait(starting).await, (Ok(()), 100));
    }

    #[tokio::test(start_paused = true)]
    async fn wait_fails_with_the_reason_and_fails_early_if_coredns_is_unschedulable() {
        for (name, kind, seconds) in [
            (NOT_READY_CONDITION, FailureKind::Unreachable, 300),
            (UNSCHEDULABLE_CONDITION, FailureKind::Failed, 60),
        ] {
            let (result, waited) = wait(|_| Some(name)).await;
            let failure = result.unwrap_err();
            assert_eq!((failure.kind, waited), (kind, seconds));
            assert!(failure.message.ends_with(": the reason"), "{failure}");
            assert_eq!(failure.next.as_deref(), Some("the remedy"));
        }
    }
}
