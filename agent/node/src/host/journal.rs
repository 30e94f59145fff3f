//! Reads the systemd journal through `journalctl`, the only reader that supports every journal
//! format.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};

/// The maximum size in bytes of one JSON record. A larger record is replaced with a placeholder
/// message.
const MAX_RECORD_BYTES: usize = 256 * 1024;

/// The maximum length of a returned log message, in bytes.
const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// How many bytes of `journalctl`'s stderr are kept for an error message.
const MAX_STDERR_BYTES: u64 = 1024;

/// The timeout for finding a unit's last log lines.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// How many of a unit's last lines are read. The number is large because a stack trace of every
/// thread may follow a fatal error.
const TAIL_LINES: u32 = 200;

/// A failure to start `journalctl` or to read its output.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// `journalctl` could not be started.
    #[error("cannot run {}: {source}", program.display())]
    Run {
        program: PathBuf,
        source: std::io::Error,
    },
    /// Reading the output of `journalctl` failed.
    #[error("cannot read the output of journalctl: {0}")]
    Read(std::io::Error),
    /// `journalctl` failed with this message, for example because the boot does not exist or the
    /// journal is unreadable.
    #[error("{0}")]
    Failed(String),
}

/// The fields of a journal record that the agent uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JournalRecord {
    /// When the record was logged, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The systemd unit, or the syslog identifier if the record has no unit.
    pub unit: String,
    pub message: String,
    /// The syslog priority, from 0 (emergency) to 7 (debug).
    pub priority: u32,
}

/// Reads the systemd journal by running `journalctl`.
#[derive(Debug, Clone)]
pub struct JournalReader {
    program: PathBuf,
}

impl Default for JournalReader {
    fn default() -> Self {
        Self {
            program: PathBuf::from("/usr/bin/journalctl"),
        }
    }
}

impl JournalReader {
    /// Uses `program` instead of `journalctl`, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_journalctl_path(program: PathBuf) -> Self {
        Self { program }
    }

    /// Runs `journalctl` with these arguments and streams the records that it prints.
    pub fn stream_records(
        &self,
        arguments: &[String],
    ) -> Result<impl Stream<Item = Result<JournalRecord, JournalError>> + Send + use<>, JournalError>
    {
        let mut child = Command::new(&self.program)
            .args([
                "--quiet",
                "--no-pager",
                "--output=json",
                // Without `--all`, long messages are printed as null.
                "--all",
                "--output-fields=MESSAGE,PRIORITY,_SYSTEMD_UNIT,UNIT,SYSLOG_IDENTIFIER",
            ])
            .args(arguments)
            .env_clear()
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // When the client disconnects, the stream is dropped and `journalctl` is killed.
            .kill_on_drop(true)
            .spawn()
            .map_err(|source| JournalError::Run {
                program: self.program.clone(),
                source,
            })?;
        let output = child.stdout.take().ok_or_else(|| {
            JournalError::Failed("cannot open the stdout of journalctl".to_owned())
        })?;
        let reader = RecordReader {
            child,
            output: BufReader::new(output),
            ended: false,
        };
        Ok(unfold(reader, |mut reader| async move {
            Some((reader.next().await?, reader))
        }))
    }

    /// Whether the journal has any record of the unit. Also returns `true` if the query fails.
    pub async fn has_records_for(&self, unit: &str) -> bool {
        let arguments = ["--lines=1".to_owned(), format!("--unit={unit}")];
        let Ok(lines) = self.stream_records(&arguments) else {
            return true;
        };
        let mut lines = std::pin::pin!(lines);
        let first = tokio::time::timeout(QUERY_TIMEOUT, lines.next()).await;
        !matches!(first, Ok(None))
    }

    /// Returns the last lines that a unit's processes logged in this boot, oldest first, or
    /// systemd's messages about the unit if there are none. Returns nothing on a failure or
    /// timeout, because the caller has a more important problem to report.
    pub async fn last_lines(&self, unit: &str) -> Vec<String> {
        for filter in [format!("_SYSTEMD_UNIT={unit}"), format!("--unit={unit}")] {
            let arguments = [
                format!("--lines={TAIL_LINES}"),
                "--boot=0".to_owned(),
                filter,
            ];
            let Ok(lines) = self.stream_records(&arguments) else {
                return Vec::new();
            };
            let lines = lines.filter_map(async |line| line.ok().map(|l| l.message));
            let lines = tokio::time::timeout(QUERY_TIMEOUT, lines.collect::<Vec<_>>()).await;
            match lines {
                Ok(lines) if lines.is_empty() => {}
                lines => return lines.unwrap_or_default(),
            }
        }
        Vec::new()
    }
}

/// Converts text to a single line of at most `max_chars` characters, and appends an ellipsis if it
/// was cut.
pub fn to_truncated_single_line(text: &str, max_chars: usize) -> String {
    let one_line = text.trim().replace(|c: char| c.is_control(), " ");
    match one_line.char_indices().nth(max_chars) {
        Some((at, _)) => format!("{}…", &one_line[..at]),
        None => one_line,
    }
}

struct RecordReader {
    child: Child,
    output: BufReader<ChildStdout>,
    ended: bool,
}

impl RecordReader {
    async fn next(&mut self) -> Option<Result<JournalRecord, JournalError>> {
        if self.ended {
            return None;
        }
        loop {
            let mut line = Vec::new();
            let limit = u64::try_from(MAX_RECORD_BYTES).unwrap_or(u64::MAX);
            let read = (&mut self.output)
                .take(limit)
                .read_until(b'\n', &mut line)
                .await;
            match read {
                Err(e) => {
                    self.ended = true;
                    return Some(Err(JournalError::Read(e)));
                }
                Ok(0) => {
                    self.ended = true;
                    return self.exit_error().await.map(Err);
                }
                Ok(MAX_RECORD_BYTES) if line.last() != Some(&b'\n') => {
                    if self.skip_line().await.is_err() {
                        self.ended = true;
                    }
                    let message =
                        format!("<omitted a journal record larger than {MAX_RECORD_BYTES} bytes>");
                    return Some(Ok(JournalRecord {
                        message,
                        ..Default::default()
                    }));
                }
                Ok(_) => {
                    if let Some(line) = parse(&line) {
                        return Some(Ok(line));
                    }
                }
            }
        }
    }

    async fn skip_line(&mut self) -> std::io::Result<()> {
        loop {
            let buffer = self.output.fill_buf().await?;
            let newline = buffer.iter().position(|b| *b == b'\n');
            let (length, at_end) = (buffer.len(), buffer.is_empty());
            self.output.consume(newline.map_or(length, |at| at + 1));
            if newline.is_some() || at_end {
                return Ok(());
            }
        }
    }

    async fn exit_error(&mut self) -> Option<JournalError> {
        let mut stderr = Vec::new();
        if let Some(errors) = self.child.stderr.take() {
            let _ = errors.take(MAX_STDERR_BYTES).read_to_end(&mut stderr).await;
        }
        match self.child.wait().await {
            Ok(status) if status.success() => None,
            Ok(status) => {
                let stderr = String::from_utf8_lossy(&stderr);
                let why = stderr.trim();
                Some(JournalError::Failed(if why.is_empty() {
                    format!("journalctl failed with {status}")
                } else {
                    format!("journalctl: {why}")
                }))
            }
            Err(e) => Some(JournalError::Read(e)),
        }
    }
}

fn parse(line: &[u8]) -> Option<JournalRecord> {
    let record: Value = serde_json::from_slice(line).ok()?;
    let field = |name: &str| record.get(name).map(field_text);
    let micros = record.get("__REALTIME_TIMESTAMP").and_then(Value::as_str);
    let time_ms = micros
        .and_then(|us| us.parse::<i64>().ok())
        .map_or(0, |us| us / 1000);
    let unit = field("UNIT").or_else(|| field("_SYSTEMD_UNIT"));
    let priority = field("PRIORITY").and_then(|p| p.parse().ok());
    Some(JournalRecord {
        time_ms,
        unit: unit
            .or_else(|| field("SYSLOG_IDENTIFIER"))
            .unwrap_or_default(),
        message: shorten(field("MESSAGE").unwrap_or_default()),
        priority: priority.unwrap_or(6),
    })
}

// A field is a string, an array of bytes if it is not UTF-8, or an array of such values if it
// occurs more than once.
fn field_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let byte = |item: &Value| item.as_u64().and_then(|n| u8::try_from(n).ok());
            match items.iter().map(byte).collect::<Option<Vec<u8>>>() {
                Some(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
                None => items.iter().map(field_text).collect::<Vec<_>>().join("\n"),
            }
        }
        _ => String::new(),
    }
}

fn shorten(mut message: String) -> String {
    if message.len() > MAX_MESSAGE_BYTES {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        message.push('…');
    }
    message
}
