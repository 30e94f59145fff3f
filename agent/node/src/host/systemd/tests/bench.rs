//! A test fixture that connects the systemd adapter to a mock manager or to a real systemd.

use std::time::Duration;

use super::double::Double;
use super::private::PrivateSystemd;
use crate::host::systemd::Systemd;

/// How a test unit behaves when it is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// Runs until it is stopped.
    Works,
    /// Fails as soon as it is started.
    Fails,
    /// Fails as soon as it is started, and is restarted after a delay.
    FailsAndRestarts,
    /// Stays active, but its exit status reports that only part of its work succeeded.
    PartiallySucceeds,
    /// Would run, but requires another unit.
    Needs(&'static str),
    /// Takes longer to start than the unit's job timeout allows.
    TimesOut,
    /// Stays in the activating state forever.
    NeverStarts,
}

/// The systemd adapter, together with a handle that controls the manager behind it.
pub(crate) struct Bench {
    pub(crate) systemd: Systemd,
    manager: TestedManager,
}

enum TestedManager {
    Scripted(Double),
    Real(PrivateSystemd),
}

impl Bench {
    pub(crate) async fn scripted() -> Self {
        let (double, connection) = Double::start().await;
        Self {
            systemd: Systemd::with_connection(connection).await.unwrap(),
            manager: TestedManager::Scripted(double),
        }
    }

    pub(crate) async fn real() -> Self {
        let (private, connection) = PrivateSystemd::start().await;
        Self {
            systemd: Systemd::with_connection(connection).await.unwrap(),
            manager: TestedManager::Real(private),
        }
    }

    /// Returns the mock manager. Panics if the manager is a real systemd.
    pub(super) fn script(&self) -> &Double {
        match &self.manager {
            TestedManager::Scripted(double) => double,
            TestedManager::Real(_) => panic!("this bench runs a real systemd, not the mock"),
        }
    }

    /// Sets a hook that runs whenever a unit is started. Only the mock supports this.
    pub(crate) fn on_start(&self, hook: fn(&str)) {
        self.script().on_start(hook);
    }

    /// Returns the units that were started and the logind requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        self.script().take_requests()
    }

    /// Writes unit files without reloading the manager.
    pub(crate) fn write(&self, units: &[(&'static str, Behaviour)]) {
        for (name, behaviour) in units {
            match &self.manager {
                TestedManager::Scripted(double) => double.write(name, *behaviour),
                TestedManager::Real(private) => private.write(name, *behaviour),
            }
        }
    }

    /// Writes a unit file verbatim. Only a real systemd supports this.
    pub(crate) fn write_unit_file(&self, name: &str, text: &str) {
        match &self.manager {
            TestedManager::Scripted(_) => panic!("the mock manager cannot read unit files"),
            TestedManager::Real(private) => private.put(name, text),
        }
    }

    /// Kills the unit's processes without a systemd job.
    pub(crate) async fn crash(&self, unit: &str) {
        match &self.manager {
            TestedManager::Scripted(double) => double.crash(unit).await,
            TestedManager::Real(private) => private.crash(unit).await,
        }
    }

    /// Kills the manager abruptly.
    pub(super) async fn kill_manager(&mut self) {
        match &mut self.manager {
            TestedManager::Scripted(double) => double.die().await,
            TestedManager::Real(private) => private.die(),
        }
    }

    pub(super) fn set_job_timeout(&mut self, patience: Duration) {
        self.systemd.job_timeout = patience;
    }
}
