//! `machinectl raid scrub`, and the scrub's part of `machinectl raid status`.

use machined_proto::v1::{GetRaidScrubRequest, RaidScrub, StartRaidScrubRequest};
use serde_json::{Value, json};
use tonic::{Code, Response};

use crate::args::RaidScrubArgs;
use crate::client::fleet;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::output::{self, format_table};
use crate::reports::host::recognize_older_agent;
use crate::time::format_timestamp;

pub(super) async fn start(session: &Session, args: &RaidScrubArgs) -> Result<(), Failure> {
    let targets = session.require_explicit_targets("raid scrub")?;
    let outcomes = fleet::run_concurrently(targets, |target| async move {
        let link = session.connect(&target).await?;
        let mut client = link.raid_scrub_client();
        let call = client.start_raid_scrub(StartRaidScrubRequest {});
        let response = link.await_response("raid scrub", call).await?;
        Ok::<_, Failure>(response.scrub.unwrap_or_default())
    })
    .await;
    let value = fleet::outcomes_to_json(&outcomes, to_json);
    output::print_result(args.output.format, &value, || {
        format_scrubs(fleet::successes(&outcomes)).unwrap_or_default()
    })?;
    fleet::report_failures(outcomes)
}

/// Returns `None` if the machine has no mirror, or runs an agent that does not scrub.
pub(super) async fn query(
    session: &Session,
    target: &Target,
) -> Result<Option<RaidScrub>, Failure> {
    let link = session.connect(target).await?;
    let mut client = link.raid_scrub_client();
    let call = async {
        let result = client.get_raid_scrub(GetRaidScrubRequest {}).await;
        match result.map_err(recognize_older_agent) {
            Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
            result => result.map(|response| response.map(|body| body.scrub)),
        }
    };
    link.await_response("raid status", call).await
}

/// Returns a table with a row for each machine, or `None` if there are no machines.
pub(super) fn format_scrubs<'a>(
    scrubs: impl Iterator<Item = (&'a str, &'a RaidScrub)>,
) -> Option<String> {
    let rows: Vec<_> = scrubs.map(|(node, scrub)| row(node, scrub)).collect();
    (!rows.is_empty()).then(|| {
        format_table(
            &["NODE", "SCRUB", "LAST FINISHED", "NEXT", "READ ERRORS"],
            rows,
        )
    })
}

fn row(node: &str, scrub: &RaidScrub) -> Vec<String> {
    let or = |text: String, empty: &str| {
        if text.is_empty() {
            empty.to_owned()
        } else {
            text
        }
    };
    let state = if !scrub.in_progress {
        "idle".to_owned()
    } else if scrub.pause_reason.is_empty() {
        format!("running, {} %", scrub.percent)
    } else {
        format!("paused, {} %: {}", scrub.percent, scrub.pause_reason)
    };
    let affected = scrub.read_errors.iter().filter(|one| one.count > 0);
    let mut errors: Vec<_> = affected
        .map(|one| format!("{}: {}", one.disk, one.count))
        .collect();
    errors.sort();
    vec![
        node.to_owned(),
        state,
        or(format_timestamp(scrub.finished_at), "never"),
        or(format_timestamp(scrub.next_at), "-"),
        or(errors.join(", "), "none"),
    ]
}

pub(super) fn to_json(scrub: &RaidScrub) -> Value {
    let errors = scrub
        .read_errors
        .iter()
        .map(|one| json!({ "disk": one.disk, "count": one.count, "unrepaired": one.unrepaired }));
    json!({
        "inProgress": scrub.in_progress, "percent": scrub.percent, "pauseReason": scrub.pause_reason,
        "finishedAt": format_timestamp(scrub.finished_at), "nextAt": format_timestamp(scrub.next_at),
        "readErrors": errors.collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use machined_proto::v1::RaidReadErrors;

    use super::*;

    #[test]
    fn row_shows_the_progress_the_last_scrub_and_the_disks_with_errors() {
        assert_eq!(
            row("w1", &RaidScrub::default()),
            ["w1", "idle", "never", "-", "none"]
        );
        let errors = |disk: &str, count| RaidReadErrors {
            disk: disk.to_owned(),
            count,
            unrepaired: Vec::new(),
        };
        let scrub = RaidScrub {
            in_progress: true,
            percent: 7,
            finished_at: 1000,
            read_errors: vec![errors("a", 0), errors("b", 2)],
            ..RaidScrub::default()
        };
        assert_eq!(
            row("w1", &scrub),
            ["w1", "running, 7 %", "1970-01-01T00:00:01Z", "-", "b: 2"]
        );
    }
}
