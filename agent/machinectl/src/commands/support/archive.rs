//! Writes the support archive as a `.tar.gz`. Every file is added through one method, which redacts
//! secrets.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::redact::Redactor;
use crate::failure::Failure;
use crate::files::{AtomicFile, describe_io_error};

/// A support archive under construction. Its contents are spooled to an unnamed temporary file, so
/// that memory use does not grow with the number of machines.
pub(super) struct SupportArchive {
    redactor: Redactor,
    spool: File,
    entries: Vec<SpooledEntry>,
}

struct SpooledEntry {
    name: String,
    offset: u64,
    length: u64,
}

impl SupportArchive {
    pub(super) fn new(redactor: Redactor) -> Result<Self, Failure> {
        let spool = tempfile::tempfile().map_err(|error| archive_failure(&error))?;
        Ok(Self {
            redactor,
            spool,
            entries: Vec::new(),
        })
    }

    /// Redacts the secrets in `text` and adds it as the file `name`.
    pub(super) fn add_redacted_file(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let clean = self.redactor.redact(text);
        let offset = self
            .entries
            .last()
            .map_or(0, |last| last.offset + last.length);
        self.entries.push(SpooledEntry {
            name: name.to_owned(),
            offset,
            length: clean.len() as u64,
        });
        let written = self.spool.write_all(clean.as_bytes());
        written.map_err(|error| archive_failure(&error))
    }

    /// Writes the archive with all files under `folder`. The file that was added last (the summary)
    /// comes first, then the others by name.
    pub(super) fn write_tar_gz(
        mut self,
        folder: &str,
        mtime: i64,
        file: AtomicFile,
    ) -> Result<(), Failure> {
        let summary = self.entries.pop();
        self.entries
            .sort_by(|entry, other| entry.name.cmp(&other.name));
        let packed = GzEncoder::new(FileWriter(file), Compression::default());
        let mut tar = tar::Builder::new(packed);
        let written = summary.iter().chain(&self.entries).try_for_each(|text| {
            self.spool.seek(SeekFrom::Start(text.offset))?;
            let mut header = tar::Header::new_gnu();
            header.set_size(text.length);
            header.set_mode(0o600);
            header.set_mtime(mtime.unsigned_abs());
            let content = (&self.spool).take(text.length);
            tar.append_data(&mut header, format!("{folder}/{}", text.name), content)
        });
        let finished = written.and_then(|()| tar.into_inner()?.finish());
        finished
            .map_err(|error| archive_failure(&error))?
            .0
            .commit()
    }
}

fn archive_failure(error: &io::Error) -> Failure {
    Failure::failed(format!(
        "cannot write the support archive: {}",
        describe_io_error(error)
    ))
}

struct FileWriter(AtomicFile);

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes);
        written.map_err(|failure| io::Error::other(failure.message))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
