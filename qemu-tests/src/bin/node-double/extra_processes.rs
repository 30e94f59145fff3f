//! Runs extra processes on the node that are not units of the image, like software that a user has
//! installed.

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};

const LOG: &str = "/var/log/beside.log";

/// The extra processes that have been started.
#[derive(Clone, Default)]
pub(crate) struct ExtraProcesses(Arc<Mutex<Vec<Child>>>);

impl ExtraProcesses {
    pub(crate) fn run(&self, words: &str) {
        match spawn(words) {
            Ok(child) => self
                .0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(child),
            Err(error) => println!("node: {words}: {error:#}"),
        }
    }

    /// Sends SIGTERM to all processes without waiting for them.
    pub(crate) fn stop_all(&self) {
        for child in self.0.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            if let Some(pid) = Pid::from_raw(child.id().cast_signed()) {
                // Ignore the error if the process has already exited.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
    }
}

fn spawn(words: &str) -> anyhow::Result<Child> {
    let log = File::options().create(true).append(true).open(LOG)?;
    let mut words = words.split(' ');
    Command::new(words.next().context("no program")?)
        .args(words)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .context("start the process")
}
