//! Writes the support archive as a `.tar.gz`. Every file is added through one method, which redacts
//! secrets.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::redact::Redactor;
use crate::failure::Failure;
use crate::files::{NewFile, plain};

/// A support archive under construction. Its contents are spooled to an unnamed temporary file, so
/// that memory use does not grow with the number of machines.
pub(super) struct Archive {
    redactor: Redactor,
    waiting: File,
    texts: Vec<Text>,
}

struct Text {
    name: String,
    begin: u64,
    length: u64,
}

impl Archive {
    pub(super) fn new(redactor: Redactor) -> Result<Self, Failure> {
        let waiting = tempfile::tempfile().map_err(|error| told(&error))?;
        Ok(Self {
            redactor,
            waiting,
            texts: Vec::new(),
        })
    }

    /// Redacts the secrets in `text` and adds it as the file `name`.
    pub(super) fn add(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let clean = self.redactor.redact(text);
        let begin = self.texts.last().map_or(0, |last| last.begin + last.length);
        self.texts.push(Text {
            name: name.to_owned(),
            begin,
            length: clean.len() as u64,
        });
        let written = self.waiting.write_all(clean.as_bytes());
        written.map_err(|error| told(&error))
    }

    /// Writes the archive with all files under `folder`. The file that was added last (the summary)
    /// comes first, then the others by name.
    pub(super) fn write(mut self, folder: &str, made: i64, file: NewFile) -> Result<(), Failure> {
        let summary = self.texts.pop();
        self.texts.sort_by(|one, other| one.name.cmp(&other.name));
        let packed = GzEncoder::new(Sink(file), Compression::default());
        let mut tar = tar::Builder::new(packed);
        let written = summary.iter().chain(&self.texts).try_for_each(|text| {
            self.waiting.seek(SeekFrom::Start(text.begin))?;
            let mut header = tar::Header::new_gnu();
            header.set_size(text.length);
            header.set_mode(0o600);
            header.set_mtime(made.unsigned_abs());
            let content = (&self.waiting).take(text.length);
            tar.append_data(&mut header, format!("{folder}/{}", text.name), content)
        });
        let ended = written.and_then(|()| tar.into_inner()?.finish());
        ended.map_err(|error| told(&error))?.0.keep()
    }
}

fn told(error: &io::Error) -> Failure {
    Failure::failed(format!("cannot write the support archive: {}", plain(error)))
}

struct Sink(NewFile);

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes);
        written.map_err(|failure| io::Error::other(failure.message))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
