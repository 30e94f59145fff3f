//! The state of the mock systemd's units.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::process::{Pid, Signal, kill_process};

pub(crate) const AGENT: &str = "machined.service";
pub(crate) const KUBELET: &str = "kubelet.service";
pub(crate) const FIREWALL: &str = "machined-firewall.service";

/// The image's units that the agent uses, and whether each is active at boot. Units that only apply
/// config files do nothing here: the harness sets the addresses, and the host's kernel settings are
/// never changed.
const KNOWN: &[(&str, bool)] = &[
    (AGENT, true),
    (KUBELET, false),
    ("containerd.service", false),
    ("etcd.service", false),
    ("haproxy.service", false),
    ("keepalived.service", false),
    (FIREWALL, false),
    ("machined-etcd-backup.service", false),
    ("machined-etcd-restore.service", false),
    ("machined-etcd-send.service", false),
    (crate::extensions::UNIT, false),
    ("machined-readyz.service", false),
    ("machined-release@extensions.service", false),
    ("machined-release@start.service", false),
    ("machined-release@stay.service", false),
    ("machined-release@write.service", false),
    ("machined-reset@check.service", false),
    ("machined-reset@start.service", false),
    ("machined-reset@stay.service", false),
    ("machined-scan@processes.service", false),
    ("machined-scan@usage.service", false),
    ("machined-storage.service", false),
    ("systemd-journald.service", true),
    ("systemd-modules-load.service", true),
    ("systemd-networkd.service", true),
    ("systemd-resolved.service", true),
    ("systemd-sysctl.service", true),
    ("systemd-timesyncd.service", true),
];

#[derive(Clone, Debug)]
pub(crate) struct Unit {
    pub(crate) active: &'static str,
    pub(crate) sub: &'static str,
    pub(crate) result: &'static str,
    pub(crate) restarts: u32,
    pub(crate) exit_status: i32,
    /// Counts the unit's starts, and so identifies one run like systemd's invocation ID.
    pub(crate) invocation: u32,
    pub(crate) pid: Option<Pid>,
}

impl Unit {
    /// Sets the result and the exit status as systemd does when the main process exits.
    pub(crate) fn record_exit(&mut self, status: ExitStatus) {
        (self.result, self.exit_status) = match status.code() {
            Some(0) => ("success", 0),
            Some(code) => ("exit-code", code),
            None => ("signal", status.signal().unwrap_or_default()),
        };
    }
}

/// How the node goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownAction {
    Off,
    Reboot,
}

#[derive(Clone)]
pub(crate) struct Units {
    known: Arc<Mutex<BTreeMap<String, Unit>>>,
    /// The last invocation of the kubelet that has listed its pods from an API server.
    synced_kubelet: Arc<AtomicU32>,
    down: Arc<tokio::sync::watch::Sender<Option<ShutdownAction>>>,
}

impl Units {
    pub(crate) fn new() -> Self {
        let unit = |(name, runs): (&str, bool)| {
            let (active, sub) = if runs {
                ("active", "running")
            } else {
                ("inactive", "dead")
            };
            let unit = Unit {
                active,
                sub,
                result: "success",
                restarts: 0,
                exit_status: 0,
                invocation: 0,
                pid: None,
            };
            (name.to_owned(), unit)
        };
        Self {
            known: Arc::new(Mutex::new(KNOWN.iter().copied().map(unit).collect())),
            synced_kubelet: Arc::default(),
            down: Arc::new(tokio::sync::watch::Sender::new(None)),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Unit> {
        self.lock().get(name).cloned()
    }

    pub(crate) fn change(&self, name: &str, change: impl FnOnce(&mut Unit)) {
        if let Some(unit) = self.lock().get_mut(name) {
            change(unit);
        }
    }

    pub(crate) fn is_active(&self, name: &str) -> bool {
        self.get(name).is_some_and(|unit| unit.active == "active")
    }

    /// Marks a unit as running after a start, restart or reload.
    pub(crate) fn mark_running(&self, name: &str) {
        self.change(name, |unit| {
            (unit.active, unit.sub, unit.result) = ("active", "running", "success");
            unit.exit_status = 0;
            unit.invocation += 1;
        });
    }

    /// Marks a unit as stopped on request. systemd then resets the restart count.
    pub(crate) fn mark_stopped(&self, name: &str) {
        self.change(name, |unit| {
            (unit.active, unit.sub, unit.pid, unit.restarts) = ("inactive", "dead", None, 0);
        });
    }

    /// Identifies the kubelet's current run. Returns `None` if the kubelet is not running.
    pub(crate) fn kubelet_invocation(&self) -> Option<u32> {
        let unit = self.get(KUBELET)?;
        (unit.active == "active" && !self.is_shutting_down()).then_some(unit.invocation)
    }

    pub(crate) fn record_kubelet_listed_pods(&self, invocation: u32) {
        self.synced_kubelet.store(invocation, Ordering::Relaxed);
    }

    pub(crate) fn has_kubelet_listed_pods(&self, invocation: u32) -> bool {
        self.synced_kubelet.load(Ordering::Relaxed) == invocation
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) {
        if let Some(pid) = self.get(name).and_then(|unit| unit.pid) {
            // Ignore the error if the process has just exited.
            let _ = kill_process(pid, signal);
        }
    }

    pub(crate) fn shut_down(&self, action: ShutdownAction) {
        self.down.send_replace(Some(action));
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.down.borrow().is_some()
    }

    /// Waits until a shutdown or reboot is requested.
    pub(crate) async fn wait_for_shutdown(&self) -> ShutdownAction {
        let mut receiver = self.down.subscribe();
        loop {
            if let Some(action) = *receiver.borrow_and_update() {
                return action;
            }
            if receiver.changed().await.is_err() {
                return ShutdownAction::Off;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Unit>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
