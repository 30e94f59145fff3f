//! Runs the units that are real processes on a namespace node: etcd, haproxy, keepalived and its
//! readiness checker. They are restarted when they exit, as their unit files specify.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::clock;
use crate::units::Units;

/// How long a process may take to exit before it is killed. This is etcd's TimeoutStopSec.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The units' RestartSec.
const RESTART_DELAY: Duration = Duration::from_secs(1);

struct Service {
    unit: &'static str,
    program: &'static str,
    arguments: &'static [&'static str],
    /// A command that runs the program with the CPU priority of its unit file, or nothing.
    scheduling: &'static [&'static str],
    environment: Option<&'static str>,
    folder: &'static str,
    reload: Signal,
    /// A unit that is started and stopped together with this unit.
    companion: Option<&'static str>,
}

/// A placeholder that expands to all words of the `ARGUMENTS` environment variable.
const ARGUMENTS: &str = "$ARGUMENTS";

const SERVICES: [Service; 4] = [
    Service {
        unit: "etcd.service",
        program: "etcd",
        arguments: &[ARGUMENTS],
        scheduling: &[],
        environment: Some("/etc/etcd/etcd.env"),
        folder: "/var/lib/etcd",
        reload: Signal::TERM,
        companion: None,
    },
    Service {
        unit: "haproxy.service",
        program: "/usr/sbin/haproxy",
        arguments: &["-W", "-f", "/etc/haproxy/haproxy.cfg"],
        scheduling: &[],
        environment: None,
        folder: "/run/haproxy",
        reload: Signal::USR2,
        companion: None,
    },
    Service {
        unit: "machined-readyz.service",
        program: "/opt/machined",
        arguments: &["readyz"],
        scheduling: &["/usr/bin/nice", "--adjustment=-10"],
        environment: Some("/etc/keepalived/readyz.env"),
        folder: "/run/machined-readyz",
        reload: Signal::TERM,
        companion: None,
    },
    Service {
        unit: "keepalived.service",
        program: "/usr/sbin/keepalived",
        arguments: &[
            "--dont-fork",
            "--vrrp",
            "--log-console",
            "--use-file=/etc/keepalived/keepalived.conf",
            "--pid=/run/keepalived/keepalived.pid",
            "--vrrp_pid=/run/keepalived/vrrp.pid",
        ],
        scheduling: &["/usr/bin/chrt", "--rr", "10"],
        environment: None,
        folder: "/run/keepalived",
        reload: Signal::HUP,
        companion: Some("machined-readyz.service"),
    },
];

/// The started services, each with a channel that stops it.
#[derive(Clone)]
pub(crate) struct Services {
    units: Units,
    running: Arc<Mutex<BTreeMap<&'static str, watch::Sender<bool>>>>,
}

impl Services {
    pub(crate) fn new(units: Units) -> Self {
        Self {
            units,
            running: Arc::default(),
        }
    }

    pub(crate) fn contains(unit: &str) -> bool {
        SERVICES.iter().any(|service| service.unit == unit)
    }

    /// Executes a systemd job for one of these services and for its companion.
    pub(crate) async fn job(&self, operation: &str, unit: &str) {
        let find = |unit: &str| SERVICES.iter().find(|service| service.unit == unit);
        let Some(service) = find(unit) else { return };
        let companion = service
            .companion
            .filter(|_| operation != "reload")
            .and_then(find);
        for service in [companion, Some(service)].into_iter().flatten() {
            let is_running = self
                .units
                .get(service.unit)
                .is_some_and(|unit| unit.pid.is_some());
            match operation {
                "reload" if is_running => self.units.signal(service.unit, service.reload),
                "start" if is_running => {}
                "stop" => self.stop(service).await,
                _ => {
                    self.stop(service).await;
                    self.start(service);
                }
            }
        }
    }

    /// Stops the service. As in systemd, the job lasts until the process has exited.
    async fn stop(&self, service: &'static Service) {
        let running = self.lock().remove(service.unit);
        if let Some(stop) = running {
            stop.send_replace(true);
            self.units.change(service.unit, |unit| {
                (unit.active, unit.sub) = ("deactivating", "stop-sigterm");
            });
            self.units.signal(service.unit, Signal::TERM);
            if tokio::time::timeout(STOP_TIMEOUT, stop.closed())
                .await
                .is_err()
            {
                self.units.signal(service.unit, Signal::KILL);
                stop.closed().await;
            }
        }
        self.units.mark_stopped(service.unit);
    }

    fn start(&self, service: &'static Service) {
        let (stop, mut stopped) = watch::channel(false);
        self.lock().insert(service.unit, stop);
        let units = self.units.clone();
        units.mark_running(service.unit);
        tokio::spawn(async move {
            while !*stopped.borrow() {
                if let Err(error) = run_once(service, &units, &stopped).await {
                    println!("node: {}: {error:#}", service.unit);
                }
                let _ = tokio::time::timeout(RESTART_DELAY, stopped.changed()).await;
            }
        });
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<&'static str, watch::Sender<bool>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn run_once(
    service: &Service,
    units: &Units,
    stopped: &watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let mut child = spawn(service)?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    // The service was stopped while it was starting. Its PID is not recorded yet, so nothing else
    // would kill it.
    if *stopped.borrow() {
        child.kill().await?;
        return Ok(());
    }
    units.change(service.unit, |unit| unit.pid = pid);
    units.mark_running(service.unit);
    let ended = child.wait().await?;
    if !*stopped.borrow() {
        println!("node: {} ended: {ended}", service.unit);
        units.change(service.unit, |unit| {
            (unit.active, unit.sub, unit.pid) = ("activating", "auto-restart", None);
            unit.restarts += 1;
            unit.record_exit(ended);
        });
    }
    Ok(())
}

fn spawn(service: &Service) -> anyhow::Result<Child> {
    std::fs::create_dir_all(service.folder)?;
    let log = format!("/var/log/{}.log", service.unit);
    let log = File::options().create(true).append(true).open(log)?;
    let variables = service
        .environment
        .map(|path| std::fs::read_to_string(path).with_context(|| path.to_owned()));
    let variables = variables.transpose()?.unwrap_or_default();
    let program = if service.program.starts_with('/') {
        service.program.to_owned()
    } else {
        crate::image::resolve_in_path(service.program, &variables)
    };
    // A shifted clock does not survive the second `exec` of a wrapper.
    let mut command = match service.scheduling {
        [wrapper, options @ ..] if !clock::is_shifted() => {
            let mut command = Command::new(wrapper);
            command.args(options).arg(&program);
            command
        }
        _ => Command::from(clock::command(&program)),
    };
    command
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    for (name, value) in variables.lines().filter_map(|line| line.split_once('=')) {
        let value = value.trim_matches('"');
        match service.arguments {
            [ARGUMENTS] if name == "ARGUMENTS" => drop(command.args(value.split(' '))),
            _ => drop(command.env(name, value)),
        }
    }
    let words = service.arguments.iter().filter(|word| **word != ARGUMENTS);
    command.args(words);
    let child = command
        .spawn()
        .with_context(|| format!("start {}", service.program))?;
    clock::resume(child.id())?;
    Ok(child)
}
