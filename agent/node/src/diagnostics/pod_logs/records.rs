//! Parses the CRI log format. A record is `TIME STREAM TAG TEXT`. The tag `F` ends a line, and the
//! tag `P` means that the stream's next record continues the line.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use machine_config::SecretScrubber;
use machine_plan::formats::audit_log::contains_audit_event;
use machined_proto::v1::LogLine;

use super::CHUNK_BYTES;

/// Longer lines are truncated.
pub(super) const MAX_LINE_BYTES: usize = 64 << 10;

/// How much of a line is kept beyond the limit until the line has been redacted, so that the
/// truncation cannot leave the first half of a secret.
const REDACTION_MARGIN_BYTES: usize = 8 << 10;

const MAX_BUFFERED_BYTES: usize = MAX_LINE_BYTES + REDACTION_MARGIN_BYTES;

/// The maximum length of a record's first three fields.
const MAX_HEADER_BYTES: usize = 64;

/// The syslog priority "info". Many programs write all their logs to stderr.
const PRIORITY: u32 = 6;

struct Record<'a> {
    time_ms: i64,
    is_stderr: bool,
    ends_line: bool,
    text: &'a [u8],
}

fn parse_record(bytes: &[u8]) -> Option<Record<'_>> {
    let mut fields = bytes.splitn(4, |byte| *byte == b' ');
    let time: jiff::Timestamp = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    Some(Record {
        time_ms: time.as_millisecond(),
        is_stderr: fields.next()? == b"stderr",
        ends_line: !fields.next()?.starts_with(b"P"),
        text: fields.next().unwrap_or_default(),
    })
}

/// Turns the bytes of log files into redacted lines. Skips malformed records, as kubelet does.
pub(super) struct RecordParser {
    container: String,
    scrubber: SecretScrubber,
    /// Drops stdout, to which an API server writes nothing but its audit log, and audit events in stderr.
    omits_audit_log: bool,
    record: Vec<u8>,
    /// The time and text of the unfinished line of stdout and of stderr.
    unfinished: [Option<(i64, Vec<u8>)>; 2],
}

impl RecordParser {
    pub(super) fn new(container: String, scrubber: SecretScrubber, omits_audit_log: bool) -> Self {
        Self {
            omits_audit_log,
            container,
            scrubber,
            record: Vec::new(),
            unfinished: [None, None],
        }
    }

    /// Returns the lines that `bytes` completes.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<LogLine> {
        let mut lines = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let end = piece.strip_suffix(b"\n");
            self.record.extend(end.unwrap_or(piece));
            self.record.truncate(MAX_HEADER_BYTES + MAX_BUFFERED_BYTES);
            if end.is_none() {
                break;
            }
            let complete = std::mem::take(&mut self.record);
            let Some(record) = parse_record(&complete) else {
                continue;
            };
            if self.omits_audit_log && !record.is_stderr {
                continue;
            }
            let stream = usize::from(record.is_stderr);
            let (_, text) = self.unfinished[stream].get_or_insert((record.time_ms, Vec::new()));
            text.extend(record.text);
            text.truncate(MAX_BUFFERED_BYTES);
            if record.ends_line {
                lines.extend(self.take_line(stream));
            }
        }
        lines
    }

    /// Drops a record that a power cut or a full disk left incomplete at the end of a file.
    pub(super) fn discard_torn_record(&mut self) {
        self.record.clear();
    }

    /// Returns the lines that are unfinished at the end of the log, as truncated lines.
    pub(super) fn finish(&mut self) -> Vec<LogLine> {
        let unfinished = std::mem::take(&mut self.unfinished).into_iter().flatten();
        unfinished
            .filter_map(|(time_ms, text)| self.to_line(time_ms, &text, true))
            .collect()
    }

    fn take_line(&mut self, stream: usize) -> Option<LogLine> {
        let (time_ms, text) = self.unfinished[stream].take()?;
        self.to_line(time_ms, &text, text.len() == MAX_BUFFERED_BYTES)
    }

    fn to_line(&self, time_ms: i64, text: &[u8], is_truncated: bool) -> Option<LogLine> {
        let mut message = self
            .scrubber
            .scrub(String::from_utf8_lossy(text).into_owned());
        if self.omits_audit_log && contains_audit_event(&message) {
            return None;
        }
        if is_truncated {
            let length = message.len().saturating_sub(REDACTION_MARGIN_BYTES);
            message.truncate(message.floor_char_boundary(length));
            message.push_str(" [line truncated]");
        }
        Some(LogLine {
            time_ms,
            unit: self.container.clone(),
            message,
            priority: PRIORITY,
        })
    }
}

/// Reads the file backwards, and returns the offset after which `count` lines remain. If the file
/// does not have more lines than that, returns `None` and reduces `count` by the file's lines.
pub(super) fn offset_of_last_lines(
    file: &File,
    count: &mut u32,
    omits_stdout: bool,
) -> io::Result<Option<u64>> {
    let mut end = file.metadata()?.len();
    let mut next_record = end;
    let mut buffer = vec![0; CHUNK_BYTES + MAX_HEADER_BYTES];
    while end > 0 {
        let length = usize::try_from(end).map_or(CHUNK_BYTES, |end| end.min(CHUNK_BYTES));
        let start = end - length as u64;
        let read = file.read_at(&mut buffer[..length + MAX_HEADER_BYTES], start)?;
        let after_newlines = (1..=length.min(read))
            .rev()
            .filter(|at| buffer[at - 1] == b'\n');
        for at in after_newlines.chain((start == 0).then_some(0)) {
            let header = &buffer[at..read.min(at + MAX_HEADER_BYTES)];
            let counts =
                |record: Record<'_>| record.ends_line && (record.is_stderr || !omits_stdout);
            if parse_record(header).is_some_and(counts) {
                let Some(remaining) = count.checked_sub(1) else {
                    return Ok(Some(next_record));
                };
                *count = remaining;
            }
            next_record = start + at as u64;
        }
        end = start;
    }
    Ok(None)
}
