//! The files of one machine in a local cluster's directory.

use std::path::{Path, PathBuf};

use rustix::process::Pid;

use super::process;
use super::state::LocalMachine;

/// The paths of one machine's files, such as its disk, PID file and console log.
#[derive(Clone, Debug)]
pub(super) struct MachineFiles {
    folder: PathBuf,
    name: String,
}

impl MachineFiles {
    /// Returns the file paths of `machine` in its cluster's directory.
    pub(super) fn new(folder: &Path, machine: &LocalMachine) -> Self {
        Self {
            folder: folder.to_owned(),
            name: machine.name.clone(),
        }
    }

    /// Finds every machine that has been started in the cluster directory `folder`, by its PID
    /// file.
    pub(super) fn from_pid_files(folder: &Path) -> Vec<Self> {
        let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
        let names = files.filter_map(|file| {
            let name = file.file_name();
            Some(name.to_str()?.strip_suffix(".pid")?.to_owned())
        });
        let folder = folder.to_owned();
        let machine_files = |name| Self {
            folder: folder.clone(),
            name,
        };
        names.map(machine_files).collect()
    }

    /// Returns the machine's name.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the cluster's directory.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the path of the machine's file with this extension.
    pub(super) fn file(&self, kind: &str) -> PathBuf {
        self.folder.join(format!("{}.{kind}", self.name))
    }

    /// Returns the path of the machine's console log.
    pub(super) fn console_log(&self) -> PathBuf {
        self.file("console.log")
    }

    /// Returns the last `count` lines of the console log, indented and without control characters.
    pub(super) fn console_tail(&self, count: usize) -> String {
        let text = std::fs::read(self.console_log()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(count);
        let plain = |line: &&str| line.chars().filter(|c| !c.is_control()).collect::<String>();
        lines[from..]
            .iter()
            .map(plain)
            .collect::<Vec<_>>()
            .join("\n    ")
    }

    /// Returns the PID of the machine's QEMU process or launcher, if it is still running.
    pub(super) fn running_pid(&self) -> Option<Pid> {
        process::running_pid_from_file(&self.file("pid"))
    }
}
