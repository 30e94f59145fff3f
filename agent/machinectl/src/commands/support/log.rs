//! Collects logs for the support archive. Each log is limited in size, and the newest lines are
//! kept.

use std::collections::VecDeque;

use machine_plan::formats::audit_log::contains_audit_event;
use machined_proto::v1::{DmesgRequest, LogLine, LogsRequest, PodLogsRequest};
use tonic::{Code, Response, Status, Streaming};

use crate::client::connection::ApiConnection;
use crate::failure::Failure;
use crate::reports::host;
use crate::reports::logs::format_log_line;

/// The maximum number of lines kept per log.
pub(super) const MAX_LOG_LINES: u32 = 5000;

/// The maximum number of bytes kept per log.
pub(super) const MAX_LOG_BYTES: usize = 2 << 20;

/// Selects the log to collect from a machine.
pub(super) enum LogSelector {
    /// The journal of one systemd unit in the current boot.
    Unit(String),
    /// The log of the latest or the previous start of a static pod.
    StaticPod {
        component: &'static str,
        previous: bool,
    },
    /// The last journal lines of all units in the previous boot.
    PreviousBoot,
    /// The kernel log of the current boot.
    Kernel,
}

/// Fetches the newest lines of a log, oldest first. If the stream fails or times out, returns the
/// lines received so far.
pub(super) async fn fetch_log(
    link: &ApiConnection,
    selector: LogSelector,
    since_ms: i64,
) -> Result<String, Failure> {
    let mut machine = link.machine_client();
    let (with_unit, stream) = match selector {
        LogSelector::Kernel => {
            let request = DmesgRequest {
                follow: false,
                redact: true,
                raw: false,
            };
            (false, open(link, machine.dmesg(request)).await?)
        }
        LogSelector::Unit(unit) => {
            let request = LogsRequest {
                unit,
                since_ms,
                ..tail_request()
            };
            (false, open(link, machine.logs(request)).await?)
        }
        LogSelector::StaticPod {
            component,
            previous,
        } => {
            let request = PodLogsRequest {
                pod: component.to_owned(),
                previous,
                since_ms,
                tail: MAX_LOG_LINES,
                ..PodLogsRequest::default()
            };
            let call = async { Ok(link.host_client().static_pod_logs(request).await) };
            match link
                .with_call_timeout("logs", call)
                .await?
                .map_err(host::recognize_older_agent)
            {
                Ok(stream) => (false, stream.into_inner()),
                // The machine does not run the pod, or the pod has never restarted.
                Err(status) if status.code() == Code::NotFound => return Ok(String::new()),
                Err(status) => return Err(link.grpc_status_to_failure("pod logs", &status)),
            }
        }
        LogSelector::PreviousBoot => {
            let request = LogsRequest {
                boot: -1,
                ..tail_request()
            };
            (true, open(link, machine.logs(request)).await?)
        }
    };
    read(link, stream, with_unit).await
}

fn tail_request() -> LogsRequest {
    LogsRequest {
        tail: MAX_LOG_LINES,
        redact: true,
        ..LogsRequest::default()
    }
}

async fn open(
    link: &ApiConnection,
    call: impl Future<Output = Result<Response<Streaming<LogLine>>, Status>>,
) -> Result<Streaming<LogLine>, Failure> {
    link.await_response("logs", call).await
}

async fn read(
    link: &ApiConnection,
    mut stream: Streaming<LogLine>,
    with_unit: bool,
) -> Result<String, Failure> {
    let mut tail = LogTail::default();
    let reading = link.with_call_timeout("logs", async {
        while let Some(line) = stream
            .message()
            .await
            .map_err(|status| link.grpc_status_to_failure("logs", &status))?
        {
            // Older agents send the audit log if the API server writes it to standard output.
            if !contains_audit_event(&line.message) {
                tail.push(format_log_line(None, &line, with_unit));
            }
        }
        Ok(())
    });
    match reading.await {
        Err(failure) if tail.lines.is_empty() => Err(failure),
        Err(failure) => Ok(tail.text(&format!("[log truncated here: {}]\n", failure.message))),
        Ok(()) => Ok(tail.text("")),
    }
}

#[derive(Default)]
struct LogTail {
    lines: VecDeque<String>,
    bytes: usize,
    dropped: usize,
}

impl LogTail {
    fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.bytes > MAX_LOG_BYTES || self.lines.len() > MAX_LOG_LINES as usize {
            let Some(oldest) = self.lines.pop_front() else {
                break;
            };
            self.bytes -= oldest.len();
            self.dropped += 1;
        }
    }

    fn text(&self, end: &str) -> String {
        let header = match self.dropped {
            0 => String::new(),
            count => format!("[{count} older lines omitted]\n"),
        };
        let lines = self.lines.iter().map(String::as_str);
        [header.as_str()]
            .into_iter()
            .chain(lines)
            .chain([end])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_log_keeps_the_newest_lines_and_notes_the_omitted_count() {
        let mut kept = LogTail::default();
        for number in 0..MAX_LOG_LINES + 2 {
            kept.push(format!("{number}\n"));
        }
        let text = kept.text("");
        assert!(text.starts_with("[2 older lines omitted]\n2\n3\n"));
        assert!(text.ends_with(&format!("\n{}\n", MAX_LOG_LINES + 1)));
        kept.push("x".repeat(MAX_LOG_BYTES));
        assert_eq!((kept.lines.len(), kept.bytes), (1, MAX_LOG_BYTES));
    }
}
