//! Reads pod logs from kubelet's log directory.
//!
//! The log of a container's start number N is `NAMESPACE_NAME_UID/CONTAINER/N.log`. kubelet rotates
//! that file to `N.log.TIME`, and compresses the rotated file at the next rotation. Compressed files
//! are not read.

mod locate;
mod records;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use machine_config::SecretScrubber;
use machined_proto::v1::{LogLine, PodLogsRequest};

use super::DiagnosticError;
pub use locate::{PodLogSource, static_pod_component};
use records::RecordParser;

/// How often a followed log is checked for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const CHUNK_BYTES: usize = 64 << 10;

/// A position in the log of one container.
pub struct PodLogReader {
    source: PodLogSource,
    container: String,
    /// The file that is being read, and the files that come after it.
    files: VecDeque<File>,
    parser: RecordParser,
    follow: bool,
    since_ms: i64,
}

impl PodLogReader {
    /// Opens the log that the request selects. Blocks on disk I/O.
    pub fn open(
        source: PodLogSource,
        request: &PodLogsRequest,
        scrubber: SecretScrubber,
    ) -> Result<Self, DiagnosticError> {
        let container = source.choose_container(&request.container)?;
        let mut starts = source.files_by_start(&container);
        if request.previous {
            starts.pop();
        }
        let pod = source.pod();
        let paths = starts.pop().ok_or_else(|| {
            DiagnosticError::NotFound(if request.previous {
                format!(
                    "container {container} of pod {pod} has no log of an earlier start; omit \
                     --previous to read the latest start, even if the container has exited"
                )
            } else {
                format!(
                    "container {container} of pod {pod} has no log, because it has not started yet"
                )
            })
        })?;
        let open = || {
            let files = paths.iter().map(|path| source.open_file(path));
            let mut files = files.collect::<io::Result<VecDeque<_>>>()?;
            if request.tail > 0 {
                seek_to_last_lines(&mut files, request.tail, source.omits_audit_log)?;
            }
            io::Result::Ok(files)
        };
        let files =
            open().map_err(|error| anyhow::anyhow!("cannot open the log of pod {pod}: {error}"))?;
        Ok(Self {
            parser: RecordParser::new(container.clone(), scrubber, source.omits_audit_log),
            source,
            container,
            files,
            follow: request.follow && !request.previous,
            since_ms: request.since_ms,
        })
    }

    /// Streams the lines. The files are read outside the agent's main thread.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<LogLine>> + Send {
        let batches = stream::try_unfold(self, |mut reader| async move {
            let read = tokio::task::spawn_blocking(move || (reader.read_chunk(), reader));
            let (lines, reader) = read.await?;
            let lines = match lines? {
                Some(lines) => lines,
                None if reader.follow => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    Vec::new()
                }
                None => return io::Result::Ok(None),
            };
            Ok(Some((stream::iter(lines).map(Ok), reader)))
        });
        batches.try_flatten()
    }

    /// Returns the lines that the next chunk completes, or `None` at the current end of the log.
    fn read_chunk(&mut self) -> io::Result<Option<Vec<LogLine>>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = self
            .files
            .front_mut()
            .map_or(Ok(0), |file| file.read(&mut chunk))?;
        let mut lines = if length > 0 {
            self.parser.push(&chunk[..length])
        } else if self.follow && self.files.len() == 1 {
            // The current file is read once more after the poll interval, because containerd
            // creates the next file before it stops writing to the current one.
            self.queue_newer_files()?;
            return Ok(None);
        } else if self.files.pop_front().is_none() {
            return Ok(None);
        } else if self.files.is_empty() {
            self.parser.finish()
        } else {
            self.parser.discard_torn_record();
            Vec::new()
        };
        lines.retain(|line| line.time_ms >= self.since_ms);
        Ok(Some(lines))
    }

    /// Queues the files that have appeared through a rotation, a restart or a replaced pod.
    fn queue_newer_files(&mut self) -> io::Result<()> {
        let Some(current) = self.files.back() else {
            return Ok(());
        };
        let current = current.metadata()?;
        let paths = self.source.files_by_start(&self.container).concat();
        let mut newer = Vec::new();
        for path in paths.iter().rev() {
            // A file that was just renamed is found under its new name at the next poll.
            let Ok(file) = self.source.open_file(path) else {
                return Ok(());
            };
            let other = file.metadata()?;
            // The modification time ends the search if the current file has been deleted.
            let is_older = current.nlink() == 0 && other.modified()? < current.modified()?;
            if other.ino() == current.ino() || is_older {
                break;
            }
            newer.push(file);
        }
        self.files.extend(newer.into_iter().rev());
        Ok(())
    }
}

/// Drops files and seeks, so that `count` complete lines remain to be read.
fn seek_to_last_lines(
    files: &mut VecDeque<File>,
    mut count: u32,
    omits_stdout: bool,
) -> io::Result<()> {
    for index in (0..files.len()).rev() {
        if let Some(offset) =
            records::offset_of_last_lines(&files[index], &mut count, omits_stdout)?
        {
            files[index].seek(SeekFrom::Start(offset))?;
            files.drain(..index);
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
