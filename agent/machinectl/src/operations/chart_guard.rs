//! Stops `apply-config` and `config rollback` from deleting or overwriting a Helm chart's objects.

use machine_cluster::chart_record::ChartRecord;

use super::configs::list_generations;
use crate::charts::record::config_request;
use crate::client::connection::ApiConnection;
use crate::failure::{Failure, FailureKind};

/// Checks a config that is to replace the active config. A dry run only prints a warning.
pub(crate) async fn check_config(
    link: &ApiConnection,
    config: &str,
    dry_run: bool,
) -> Result<(), Failure> {
    let generations = if_readable(list_generations(link).await)?.unwrap_or_default();
    let active = generations.iter().find(|generation| generation.current);
    let Some(active) = stored_config(link, active.map_or(0, |active| active.number)).await? else {
        return Ok(());
    };
    let risks = find_risks(&ChartRecord::all_in(&active), &ChartRecord::all_in(config));
    if risks.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{}: the config would {}",
        link.target().label(),
        risks.join(", and ")
    );
    if dry_run {
        crate::tell!("warning: {message}; applying it needs --allow-chart-changes");
        return Ok(());
    }
    let next = "change the cluster file and run machinectl apply, or add --allow-chart-changes";
    Err(Failure::refused(message).with_next_step(next))
}

/// Checks a stored generation that is to replace the active config.
pub(crate) async fn check_rollback(link: &ApiConnection, generation: u64) -> Result<(), Failure> {
    match stored_config(link, generation).await? {
        Some(config) => check_config(link, &config, false).await,
        None => Ok(()),
    }
}

async fn stored_config(link: &ApiConnection, generation: u64) -> Result<Option<String>, Failure> {
    let mut client = link.machine_client();
    let call = client.get_config(config_request(generation));
    let config = if_readable(link.await_response("config get", call).await)?;
    Ok(config.map(|config| config.document))
}

/// Ignores a machine's refusal. The command's own call reports a missing role or generation, and a
/// machine whose config is unreadable must still accept a new config.
fn if_readable<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.kind == FailureKind::Unreachable => Err(failure),
        other => Ok(other.ok()),
    }
}

fn find_risks(active: &[ChartRecord], new: &[ChartRecord]) -> Vec<String> {
    let mut risks = Vec::new();
    for old in active {
        if !old.released && new.iter().all(|record| record.name != old.name) {
            risks.push(format!("delete the objects of chart {}", old.name));
        }
    }
    for record in new {
        let name = &record.name;
        match active.iter().find(|old| old.name == *name) {
            // A released chart leaves no record after its entry is deleted.
            None => risks.push(format!(
                "install chart {name}, whose objects another tool may manage"
            )),
            Some(old) if old.released && old != record => risks.push(format!(
                "overwrite the objects of the released chart {name}"
            )),
            Some(_) => {}
        }
    }
    risks
}
