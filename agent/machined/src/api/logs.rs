//! Implements the `Logs` and `Dmesg` calls, which stream service and kernel logs from the journal.

use futures_util::{Stream, StreamExt};
use machine_config::{MachineConfig, SecretScrubber};
use machine_node::diagnostics::pod_logs::static_pod_component;
use machine_node::host::journal::{JournalError, JournalReader, JournalRecord};
use machine_node::ledger::Ledger;
use machined_proto::v1;
use tonic::Status;

/// Streams the journal lines that the request selects.
pub(super) fn stream_logs(
    journal: &JournalReader,
    request: &v1::LogsRequest,
) -> Result<impl Stream<Item = Result<v1::LogLine, Status>> + Send + use<>, Status> {
    stream_journal(journal, &journalctl_arguments(request)?)
}

/// Streams the kernel log of the current boot.
pub(super) fn stream_dmesg(
    journal: &JournalReader,
    follow: bool,
) -> Result<impl Stream<Item = Result<v1::LogLine, Status>> + Send + use<>, Status> {
    let mut arguments = vec!["--dmesg".to_owned()];
    arguments.extend(tail_arguments(follow, 0));
    stream_journal(journal, &arguments)
}

fn stream_journal(
    journal: &JournalReader,
    arguments: &[String],
) -> Result<impl Stream<Item = Result<v1::LogLine, Status>> + Send + use<>, Status> {
    let lines = journal
        .stream_records(arguments)
        .map_err(|e| journal_error_status(&e))?;
    Ok(lines.map(|line| {
        line.map(line_to_proto)
            .map_err(|e| journal_error_status(&e))
    }))
}

/// Returns a scrubber for the secrets of all stored configs, because logs may predate the newest
/// config. If `redact` is false, the scrubber removes nothing.
pub(super) fn secret_scrubber(ledger: &Ledger, redact: bool) -> SecretScrubber {
    let generations = if redact {
        ledger.list_generations()
    } else {
        Vec::new()
    };
    let entries = generations
        .iter()
        .filter_map(|(generation, _)| ledger.generation_or_newest_if_zero(generation.number).ok());
    let entries: Vec<_> = entries.collect();
    SecretScrubber::new(
        entries
            .iter()
            .filter_map(|entry| entry.bundle.secrets.as_ref()),
    )
}

/// Removes the scrubber's secrets from each log line.
pub(super) fn redact_lines(
    lines: impl Stream<Item = Result<v1::LogLine, Status>> + Send,
    scrubber: SecretScrubber,
) -> impl Stream<Item = Result<v1::LogLine, Status>> + Send {
    lines.map(move |line| {
        let mut line = line?;
        line.message = scrubber.scrub(line.message);
        Ok(line)
    })
}

fn journal_error_status(error: &JournalError) -> Status {
    match error {
        JournalError::Failed(_) => Status::failed_precondition(error.to_string()),
        JournalError::Run { .. } | JournalError::Read(_) => Status::internal(error.to_string()),
    }
}

fn line_to_proto(line: JournalRecord) -> v1::LogLine {
    v1::LogLine {
        time_ms: line.time_ms,
        unit: line.unit,
        message: line.message,
        priority: line.priority,
    }
}

fn journalctl_arguments(request: &v1::LogsRequest) -> Result<Vec<String>, Status> {
    let mut arguments = Vec::new();
    if !request.unit.is_empty() {
        arguments.push(format!(
            "--unit={}",
            validate_and_expand_unit_name(&request.unit)?
        ));
    }
    if request.boot > 0 {
        return Err(Status::invalid_argument(
            "invalid log request: boot must be 0 for the current boot, or -1, -2, … for earlier boots",
        ));
    }
    arguments.push(format!("--boot={}", request.boot));
    if request.since_ms != 0 {
        let since_ms = u64::try_from(request.since_ms).map_err(|_| {
            Status::invalid_argument(
                "invalid log request: since_ms must not be before the Unix epoch",
            )
        })?;
        arguments.push(format!(
            "--since=@{}.{:03}",
            since_ms / 1000,
            since_ms % 1000
        ));
    }
    arguments.extend(tail_arguments(request.follow, request.tail));
    Ok(arguments)
}

fn tail_arguments(follow: bool, tail: u32) -> impl Iterator<Item = String> {
    // With `--follow` alone, journalctl would start at the last ten lines.
    let lines = match tail {
        0 if follow => Some("--lines=all".to_owned()),
        0 => None,
        tail => Some(format!("--lines={tail}")),
    };
    lines
        .into_iter()
        .chain(follow.then(|| "--follow".to_owned()))
}

/// Returns the component if `unit` names one that runs as a static pod on this machine.
pub(super) fn static_pod_of_unit(ledger: &Ledger, unit: &str) -> Option<&'static str> {
    static_pod_component(
        &ledger.active_config()?.bundle.config,
        unit.trim_end_matches(".service"),
    )
}

/// Returns a hint on how to read the logs if `unit` names an add-on that runs as a pod.
pub(super) fn pod_logs_hint(config: &MachineConfig, unit: &str) -> Option<String> {
    let name = unit.strip_suffix(".service")?;
    let is_addon = matches!(name, "kube-proxy" | "coredns") && config.role().is_kubernetes_node();
    is_addon.then(|| {
        format!(
            "{name} runs as a pod: find the pod's name with machinectl host containers, then use \
             machinectl logs --pod kube-system/NAME"
        )
    })
}

/// Validates a systemd unit name and appends `.service` if it has no suffix. Rejects patterns and
/// anything else that is not a plain name.
pub(super) fn validate_and_expand_unit_name(name: &str) -> Result<String, Status> {
    let plain = |c: char| c.is_ascii_alphanumeric() || ":_.@-\\".contains(c);
    if name.is_empty() || name.len() > 255 || !name.chars().all(plain) || name.starts_with('-') {
        return Err(Status::invalid_argument("invalid systemd unit name"));
    }
    Ok(if name.contains('.') {
        name.to_owned()
    } else {
        format!("{name}.service")
    })
}

#[cfg(test)]
mod tests;
