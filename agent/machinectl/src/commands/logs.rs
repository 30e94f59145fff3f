//! The `logs` and `dmesg` commands, which stream a machine's journal and kernel log.

use jiff::Timestamp;
use machined_proto::v1::{DmesgRequest, LogLine, LogsRequest};

use crate::args::{GlobalArgs, LogsArgs};
use crate::failure::Failure;
use crate::session::Session;
use crate::streams;
use crate::time;

/// Prints the journal of one systemd unit, or of all units.
pub(super) async fn run(common: &GlobalArgs, args: LogsArgs) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    let since = args
        .since
        .as_deref()
        .map(|text| time::parse_since_to_epoch_ms(text, Timestamp::now()));
    let everything = args.unit.is_empty();
    let request = &LogsRequest {
        unit: args.unit,
        follow: args.follow,
        since_ms: since
            .transpose()
            .map_err(|e| Failure::usage(e.to_string()))?
            .unwrap_or(0),
        tail: args.tail,
        boot: args.boot,
        // Some older agents remove secrets only if this is set.
        redact: !args.raw,
        raw: args.raw,
    };
    streams::print_streams(
        session,
        session.targets()?,
        "logs",
        |mut machine| async move {
            if request.redact && !everything {
                // An agent reports an unknown unit only without `redact`. This stream is not read.
                let probe = LogsRequest {
                    redact: false,
                    follow: false,
                    tail: 1,
                    ..request.clone()
                };
                machine.logs(probe).await?;
            }
            machine.logs(request.clone()).await
        },
        |node, line| Some(format_log_line(node, line, everything)),
    )
    .await
}

/// Prints the kernel log.
pub(super) async fn dmesg(common: &GlobalArgs, follow: bool, raw: bool) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    streams::print_streams(
        session,
        session.targets()?,
        "dmesg",
        |mut machine| async move {
            let request = DmesgRequest {
                follow,
                redact: !raw,
                raw,
            };
            machine.dmesg(request).await
        },
        |node, line| Some(format_log_line(node, line, false)),
    )
    .await
}

pub(super) fn format_log_line(node: Option<&str>, line: &LogLine, with_unit: bool) -> String {
    let node = node.map(|node| format!("{node} ")).unwrap_or_default();
    let unit = if with_unit {
        format!("{} ", line.unit)
    } else {
        String::new()
    };
    // Replace control characters, so that log content cannot send escape sequences to the terminal.
    let message: String = line
        .message
        .chars()
        .map(|c| if c.is_control() && c != '\t' { ' ' } else { c })
        .collect();
    format!(
        "{node}{} {unit}{message}\n",
        time::format_timestamp(line.time_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_characters_are_removed_from_log_lines() {
        let line = LogLine {
            time_ms: 1,
            unit: "kubelet.service".into(),
            message: "a\u{1b}[2Jb\tc".into(),
            priority: 6,
        };
        assert_eq!(
            format_log_line(None, &line, true),
            "1970-01-01T00:00:00Z kubelet.service a [2Jb\tc\n"
        );
    }
}
