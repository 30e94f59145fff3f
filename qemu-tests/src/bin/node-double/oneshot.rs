//! Runs oneshot units, using the commands in the image's real unit files.

use std::fs::File;
use std::process::Stdio;

use anyhow::{Context, ensure};
use tokio::process::Command;

use crate::units::Units;
use crate::{clock, image};

const UNITS: [(&str, &str); 5] = [
    (
        "machined-scan@processes.service",
        "ExecStart=/usr/bin/machined scan processes",
    ),
    (
        "machined-scan@usage.service",
        "ExecStart=/usr/bin/machined scan usage",
    ),
    (
        "machined-etcd-backup.service",
        include_str!("../../../../agent/machined/dist/machined-etcd-backup.service"),
    ),
    (
        "machined-etcd-send.service",
        include_str!("../../../../agent/machined/dist/machined-etcd-send.service"),
    ),
    (
        "machined-etcd-restore.service",
        include_str!("../../../../agent/machined/dist/machined-etcd-restore.service"),
    ),
];

/// Returns the unit file if `unit` is a known oneshot unit.
pub(crate) fn unit_file(unit: &str) -> Option<&'static str> {
    let known = UNITS.iter().find(|(name, _)| *name == unit);
    known.map(|(_, file)| *file)
}

/// Runs the unit to completion and returns the systemd job result.
pub(crate) async fn run(units: &Units, unit: &str, file: &str) -> &'static str {
    units.change(unit, |unit| {
        (unit.active, unit.sub) = ("activating", "start")
    });
    let ended = start(unit, file).await;
    let succeeded = ended.is_ok();
    if let Err(error) = ended {
        println!("node: {unit}: {error:#}");
    }
    units.change(unit, |unit| {
        (unit.active, unit.sub, unit.result) = if succeeded {
            ("inactive", "dead", "success")
        } else {
            ("failed", "failed", "exit-code")
        };
    });
    if succeeded { "done" } else { "failed" }
}

async fn start(unit: &str, file: &str) -> anyhow::Result<()> {
    let setting = |name: &str| file.lines().find_map(|line| line.strip_prefix(name));
    let variables = match setting("EnvironmentFile=") {
        Some(path) => std::fs::read_to_string(path).with_context(|| path.to_owned())?,
        None => String::new(),
    };
    let mut line = setting("ExecStart=")
        .context("the unit has no ExecStart")?
        .to_owned();
    for (name, value) in variables.lines().filter_map(|line| line.split_once('=')) {
        line = line.replace(&format!("${{{name}}}"), value);
        line = line.replace(&format!("${name}"), value);
    }
    let mut words = line.split_whitespace();
    let program = match words.next().context("no program")? {
        "/usr/bin/env" => image::resolve_in_path(words.next().context("no program")?, &variables),
        path => image::resolve(path),
    };
    let log = format!("/var/log/{unit}.log");
    let log = File::options().create(true).append(true).open(log)?;
    let mut child = Command::from(clock::command(&program))
        .args(words)
        .env_clear()
        .env("PATH", "/opt/kubernetes:/usr/sbin:/usr/bin")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    clock::resume(child.id())?;
    let ended = child.wait().await?;
    ensure!(ended.success(), "the unit failed: {ended}");
    Ok(())
}
