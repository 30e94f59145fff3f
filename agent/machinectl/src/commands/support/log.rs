//! Collects logs for the support archive. Each log is limited in size, and the newest lines are
//! kept.

use std::collections::VecDeque;

use machined_proto::v1::{DmesgRequest, LogLine, LogsRequest};
use tonic::{Response, Status, Streaming};

use crate::client::Link;
use crate::commands::logs;
use crate::failure::Failure;

/// The maximum number of lines kept per log.
pub(super) const LINES: u32 = 5000;

/// The maximum number of bytes kept per log.
pub(super) const BYTES: usize = 2 << 20;

/// Selects the log to collect from a machine.
pub(super) enum Lines {
    /// The journal of one systemd unit in the current boot.
    Unit(String),
    /// The last journal lines of all units in the previous boot.
    BootBefore,
    /// The kernel log of the current boot.
    Kernel,
}

/// Fetches the newest lines of a log, oldest first. If the stream fails or times out, returns the
/// lines received so far.
pub(super) async fn of(link: &Link, lines: Lines, since_ms: i64) -> Result<String, Failure> {
    let mut machine = link.machine();
    let (everybody, stream) = match lines {
        Lines::Kernel => {
            let request = DmesgRequest {
                follow: false,
                redact: true,
                raw: false,
            };
            (false, open(link, machine.dmesg(request)).await?)
        }
        Lines::Unit(unit) => {
            let request = LogsRequest {
                unit,
                since_ms,
                ..newest()
            };
            (false, open(link, machine.logs(request)).await?)
        }
        Lines::BootBefore => {
            let request = LogsRequest {
                boot: -1,
                ..newest()
            };
            (true, open(link, machine.logs(request)).await?)
        }
    };
    read(link, stream, everybody).await
}

fn newest() -> LogsRequest {
    LogsRequest {
        tail: LINES,
        redact: true,
        ..LogsRequest::default()
    }
}

async fn open(
    link: &Link,
    call: impl Future<Output = Result<Response<Streaming<LogLine>>, Status>>,
) -> Result<Streaming<LogLine>, Failure> {
    link.call("logs", call).await
}

async fn read(
    link: &Link,
    mut stream: Streaming<LogLine>,
    everybody: bool,
) -> Result<String, Failure> {
    let mut kept = Newest::default();
    let whole = link.in_time("logs", async {
        while let Some(line) = stream
            .message()
            .await
            .map_err(|status| link.told("logs", &status))?
        {
            kept.push(logs::text(None, &line, everybody));
        }
        Ok(())
    });
    match whole.await {
        Err(failure) if kept.lines.is_empty() => Err(failure),
        Err(failure) => Ok(kept.text(&format!("[log truncated here: {}]\n", failure.message))),
        Ok(()) => Ok(kept.text("")),
    }
}

#[derive(Default)]
struct Newest {
    lines: VecDeque<String>,
    bytes: usize,
    dropped: usize,
}

impl Newest {
    fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.bytes > BYTES || self.lines.len() > LINES as usize {
            let Some(oldest) = self.lines.pop_front() else {
                break;
            };
            self.bytes -= oldest.len();
            self.dropped += 1;
        }
    }

    fn text(&self, end: &str) -> String {
        let begin = match self.dropped {
            0 => String::new(),
            count => format!("[{count} older lines omitted]\n"),
        };
        let lines = self.lines.iter().map(String::as_str);
        [begin.as_str()]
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
    fn the_newest_lines_are_kept_and_what_is_not_is_said() {
        let mut kept = Newest::default();
        for number in 0..LINES + 2 {
            kept.push(format!("{number}\n"));
        }
        let text = kept.text("");
        assert!(text.starts_with("[2 older lines omitted]\n2\n3\n"));
        assert!(text.ends_with(&format!("\n{}\n", LINES + 1)));
        kept.push("x".repeat(BYTES));
        assert_eq!((kept.lines.len(), kept.bytes), (1, BYTES));
    }
}
