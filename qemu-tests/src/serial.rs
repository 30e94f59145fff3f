//! Records a guest's serial console in a file, and lets tests wait for lines on it.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::deadline::Deadline;

#[derive(Default)]
struct Shared {
    /// The lines read so far, and whether the console has closed.
    lines: Mutex<(Vec<String>, bool)>,
    changed: Condvar,
}

/// A serial console whose lines are collected by a background thread.
#[derive(Clone, Default)]
pub(crate) struct Serial(Arc<Shared>);

impl Serial {
    pub(crate) fn follow(stream: impl Read + Send + 'static, log: &Path) -> std::io::Result<Self> {
        let serial = Self::default();
        let mut file = File::options().create(true).append(true).open(log)?;
        let shared = serial.0.clone();
        std::thread::spawn(move || {
            let mut reader = BufReader::new(stream);
            let mut raw = Vec::new();
            while reader.read_until(b'\n', &mut raw).is_ok_and(|n| n > 0) {
                let _ = file.write_all(&raw);
                let line = String::from_utf8_lossy(&raw).trim_end().to_owned();
                raw.clear();
                shared
                    .lines
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
                    .push(line);
                shared.changed.notify_all();
            }
            shared
                .lines
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .1 = true;
            shared.changed.notify_all();
        });
        Ok(serial)
    }

    /// Returns the number of lines read so far.
    pub(crate) fn line_count(&self) -> usize {
        self.0
            .lines
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .len()
    }

    /// Returns the lines from index `first` on.
    pub(crate) fn lines_from(&self, first: usize) -> Vec<String> {
        self.0
            .lines
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .0[first..]
            .to_vec()
    }

    /// Waits for a line that contains `text` and returns it.
    pub(crate) fn wait(&self, text: &str, deadline: &Deadline) -> anyhow::Result<String> {
        self.wait_from(0, text, deadline)
    }

    /// Like [`Serial::wait`], and ignores the lines before index `seen`.
    pub(crate) fn wait_from(
        &self,
        mut seen: usize,
        text: &str,
        deadline: &Deadline,
    ) -> anyhow::Result<String> {
        let mut lines = self.0.lines.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(line) = lines.0[seen..].iter().find(|line| line.contains(text)) {
                return Ok(line.clone());
            }
            seen = lines.0.len();
            anyhow::ensure!(!lines.1, "the machine stopped before it printed {text:?}");
            let left = deadline.left()?;
            lines = self
                .0
                .changed
                .wait_timeout(lines, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }
}
