//! Mocks the parts of systemd's manager and logind that the agent uses, on a real D-Bus. Jobs
//! normally succeed at once; scripted failures are tested against the systemd mock in the agent's
//! own tests.

use std::io::{BufRead, BufReader};
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context;
use rustix::process::Signal;
use tokio::io::AsyncBufReadExt;
use zbus::object_server::SignalEmitter;
use zbus::{Connection, ObjectPath, ObjectServer, OwnedObjectPath, fdo, interface};

use crate::containers::Pods;
use crate::extra_processes::ExtraProcesses;
use crate::services::Services;
use crate::units::{AGENT, FIREWALL, ShutdownAction, Units};
use crate::{agent, clock, cri, kubelet, oneshot, report, slots};

pub(crate) const ADDRESS: &str = "unix:path=/run/dbus/system_bus_socket";
const SYSTEMD: &str = "/org/freedesktop/systemd1";
const LOGIN: &str = "/org/freedesktop/login1";

/// Exit codes that tell the test harness how the node went down. Any other code means that
/// `node-double` crashed.
const EXIT_POWER_OFF: u8 = 10;
const EXIT_REBOOT: u8 = 11;

pub(crate) async fn run() -> anyhow::Result<ExitCode> {
    // Open the console for writing too, so that reading never reaches the end of the file.
    let console = std::fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/console")
        .context("open the console")?;
    std::thread::spawn(move || {
        for line in BufReader::new(console).lines().map_while(Result::ok) {
            println!("{}", line.trim_end());
        }
    });
    slots::boot().context("run the mock boot loader")?;
    let _bus = start_bus().await?;
    let (units, pods) = (Units::new(), Pods::default());
    let extra = ExtraProcesses::default();
    let (to_units, to_pods, to_extra) = (units.clone(), pods.clone(), extra.clone());
    std::thread::spawn(move || handle_commands(&to_units, &to_pods, &to_extra));
    let _connection = zbus::connection::Builder::address(ADDRESS)
        .serve_at(
            SYSTEMD,
            Manager(units.clone(), Services::new(units.clone())),
        )
        .serve_at(LOGIN, Login(units.clone()))
        .name("org.freedesktop.systemd1")
        .name("org.freedesktop.login1")
        .build()
        .await
        .context("acquire systemd's D-Bus names")?;
    let down = tokio::select! {
        down = units.wait_for_shutdown() => down,
        ended = agent::supervise(units.clone()) => { ended?; units.wait_for_shutdown().await }
        ended = kubelet::run(units.clone(), pods.clone()) => { ended?; ShutdownAction::Off }
        ended = kubelet::healthz(units.clone()) => { ended?; ShutdownAction::Off }
        ended = cri::serve(pods.clone()) => { ended?; ShutdownAction::Off }
        () = report::run(units.clone()) => ShutdownAction::Off,
    };
    println!("node: shutting down: {down:?}");
    // Like systemd, signal everything at once, without any ordering.
    units.signal(AGENT, Signal::TERM);
    extra.stop_all();
    pods.stop_all().await;
    Ok(ExitCode::from(match down {
        ShutdownAction::Off => EXIT_POWER_OFF,
        ShutdownAction::Reboot => EXIT_REBOOT,
    }))
}

/// Executes the test harness's commands from standard input, such as killing a process. The end of
/// input means that the harness has exited, so the node exits too.
fn handle_commands(units: &Units, pods: &Pods, extra: &ExtraProcesses) {
    for command in std::io::stdin().lines().map_while(Result::ok) {
        match command.split_once(' ') {
            Some(("kill", name)) if units.get(name).is_some() => units.signal(name, Signal::KILL),
            Some(("kill", name)) => pods.signal(name, Signal::KILL),
            Some(("freeze", name)) => pods.signal(name, Signal::STOP),
            Some(("thaw", name)) => pods.signal(name, Signal::CONT),
            Some(("run", words)) => extra.run(words),
            Some(("ahead", seconds)) => match clock::set_offset(seconds) {
                Ok(()) => println!("node: is {seconds} s ahead"),
                Err(error) => println!("node: cannot shift the clock: {error:#}"),
            },
            _ => println!("node: unknown command: {command}"),
        }
    }
    std::process::exit(0);
}

async fn start_bus() -> anyhow::Result<tokio::process::Child> {
    let mut bus = tokio::process::Command::new("/usr/bin/dbus-daemon")
        .args(["--session", "--nofork", "--nopidfile", "--print-address=1"])
        .arg(format!("--address={ADDRESS}"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .context("start dbus-daemon")?;
    let out = bus
        .stdout
        .take()
        .context("dbus-daemon's stdout is not piped")?;
    let first = tokio::io::BufReader::new(out).lines().next_line().await?;
    first.context("dbus-daemon exited before printing its address")?;
    Ok(bus)
}

async fn load_rules() -> anyhow::Result<()> {
    let mut nft = tokio::process::Command::new("/usr/sbin/nft");
    nft.args(["-f", "/etc/nftables.d/machined.nft"]);
    let output = nft.env_clear().stdin(Stdio::null()).output().await;
    let output = output.context("run nft")?;
    let why = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{}: {why}", output.status);
    Ok(())
}

struct Login(Units);

#[interface(name = "org.freedesktop.login1.Manager")]
impl Login {
    fn reboot(&self, _interactive: bool) {
        self.0.shut_down(ShutdownAction::Reboot);
    }

    fn power_off(&self, _interactive: bool) {
        self.0.shut_down(ShutdownAction::Off);
    }
}

/// One entry of `ListUnitsByNames`: name, description, load state, active state, sub state,
/// followed unit, object path, and the job's ID, type and object path.
type UnitListEntry = (
    String,
    String,
    String,
    String,
    String,
    String,
    OwnedObjectPath,
    u32,
    String,
    OwnedObjectPath,
);

/// Clients match a job's result by its ID, so concurrent jobs need different IDs.
static NEXT_JOB_ID: AtomicU32 = AtomicU32::new(1);

struct Manager(Units, Services);

impl Manager {
    async fn job(
        &self,
        operation: &str,
        unit: &str,
        connection: &Connection,
    ) -> fdo::Result<OwnedObjectPath> {
        if self.0.get(unit).is_none() {
            let why = format!("Unit {unit} not found.");
            return Err(fdo::Error::Failed(why));
        }
        println!("node: {operation} {unit}");
        let mut result = "done";
        // A oneshot unit runs in the background, so that the caller gets the job path at once.
        let once = oneshot::unit_file(unit).filter(|_| operation != "stop");
        match (operation, unit) {
            // The nftables rules affect only this node's network namespace.
            ("start" | "restart" | "reload", FIREWALL) => match load_rules().await {
                Ok(()) => self.0.mark_running(unit),
                Err(error) => {
                    println!("node: {unit}: {error:#}");
                    result = "failed";
                }
            },
            // The supervisor restarts the agent.
            ("restart", AGENT) => self.0.signal(AGENT, Signal::TERM),
            _ if once.is_some() => {}
            ("start", crate::extensions::UNIT) => {
                crate::extensions::activate()
                    .map_err(|error| fdo::Error::Failed(format!("{error:#}")))?;
            }
            _ if let Some(done) = slots::run_release_unit(unit) => {
                done.map_err(|error| fdo::Error::Failed(format!("{error:#}")))?;
            }
            _ if Services::contains(unit) => {}
            ("stop", _) => self.0.mark_stopped(unit),
            ("start", _) if self.0.is_active(unit) => {}
            _ => self.0.mark_running(unit),
        }
        let id = NEXT_JOB_ID.fetch_add(1, Ordering::Relaxed);
        let job = format!("{SYSTEMD}/job/{id}");
        let job = OwnedObjectPath::try_from(job).map_err(|e| fdo::Error::Failed(e.to_string()))?;
        let (connection, ended, unit) = (connection.clone(), job.clone(), unit.to_owned());
        let (units, services, operation) = (self.0.clone(), self.1.clone(), operation.to_owned());
        tokio::spawn(async move {
            services.job(&operation, &unit).await;
            let result = match once {
                Some(file) => oneshot::run(&units, &unit, file).await,
                None => result,
            };
            let emitter = SignalEmitter::new(&connection, SYSTEMD)?;
            Self::job_removed(&emitter, id, ended.into(), &unit, result).await
        });
        Ok(job)
    }
}

#[interface(name = "org.freedesktop.systemd1.Manager")]
impl Manager {
    fn subscribe(&self) {}

    fn reload(&self) {}

    async fn load_unit(
        &self,
        name: String,
        #[zbus(object_server)] server: &ObjectServer,
    ) -> fdo::Result<OwnedObjectPath> {
        let hex = |byte: u8| format!("_{byte:02x}");
        let label: String = name.bytes().map(hex).collect();
        let path = OwnedObjectPath::try_from(format!("{SYSTEMD}/unit/{label}"))
            .map_err(|e| fdo::Error::Failed(e.to_string()))?;
        let view = || UnitObject(self.0.clone(), name.clone());
        server.at(path.clone(), view()).await?;
        server.at(path.clone(), Service(view())).await?;
        Ok(path)
    }

    async fn list_units_by_names(
        &self,
        names: Vec<String>,
        #[zbus(object_server)] server: &ObjectServer,
    ) -> fdo::Result<Vec<UnitListEntry>> {
        let mut listed = Vec::new();
        for name in names {
            let path = self.load_unit(name.clone(), server).await?;
            let view = UnitObject(self.0.clone(), name.clone());
            listed.push((
                name,
                String::new(),
                view.load_state().to_owned(),
                view.active_state().to_owned(),
                view.sub_state().to_owned(),
                String::new(),
                path.clone(),
                0,
                String::new(),
                path,
            ));
        }
        Ok(listed)
    }

    async fn start_unit(
        &self,
        name: String,
        _mode: String,
        #[zbus(connection)] connection: &Connection,
    ) -> fdo::Result<OwnedObjectPath> {
        self.job("start", &name, connection).await
    }

    async fn restart_unit(
        &self,
        name: String,
        _mode: String,
        #[zbus(connection)] connection: &Connection,
    ) -> fdo::Result<OwnedObjectPath> {
        self.job("restart", &name, connection).await
    }

    async fn reload_or_restart_unit(
        &self,
        name: String,
        _mode: String,
        #[zbus(connection)] connection: &Connection,
    ) -> fdo::Result<OwnedObjectPath> {
        self.job("reload", &name, connection).await
    }

    async fn stop_unit(
        &self,
        name: String,
        _mode: String,
        #[zbus(connection)] connection: &Connection,
    ) -> fdo::Result<OwnedObjectPath> {
        self.job("stop", &name, connection).await
    }

    fn reset_failed_unit(&self, name: String) {
        if self
            .0
            .get(&name)
            .is_some_and(|unit| unit.active == "failed")
        {
            self.0.mark_stopped(&name);
        }
    }

    #[zbus(signal)]
    async fn job_removed(
        emitter: &SignalEmitter<'_>,
        id: u32,
        job: ObjectPath<'_>,
        unit: &str,
        result: &str,
    ) -> zbus::Result<()>;
}

/// A unit's D-Bus object.
struct UnitObject(Units, String);

#[interface(name = "org.freedesktop.systemd1.Unit")]
impl UnitObject {
    #[zbus(property)]
    fn load_state(&self) -> &str {
        self.0.get(&self.1).map_or("not-found", |_| "loaded")
    }

    #[zbus(property)]
    fn active_state(&self) -> &str {
        self.0.get(&self.1).map_or("inactive", |unit| unit.active)
    }

    #[zbus(property)]
    fn sub_state(&self) -> &str {
        self.0.get(&self.1).map_or("dead", |unit| unit.sub)
    }
}

/// The `Service` interface of a unit's D-Bus object.
struct Service(UnitObject);

#[interface(name = "org.freedesktop.systemd1.Service")]
impl Service {
    #[zbus(property)]
    fn result(&self) -> &str {
        let UnitObject(units, name) = &self.0;
        units.get(name).map_or("success", |unit| unit.result)
    }

    #[zbus(property)]
    fn exec_main_status(&self) -> i32 {
        let UnitObject(units, name) = &self.0;
        units.get(name).map_or(0, |unit| unit.exit_status)
    }

    #[zbus(property, name = "NRestarts")]
    fn restarts(&self) -> u32 {
        let UnitObject(units, name) = &self.0;
        units.get(name).map_or(0, |unit| unit.restarts)
    }
}
