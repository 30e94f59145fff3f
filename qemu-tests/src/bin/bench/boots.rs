//! Compares the time from kernel start to the machine API with the boot time of the same image
//! without the agent.

use qemu_tests::{Machine, Server, Spec, TestDir};

use crate::guest::{WITHOUT_AGENT, unit};
use crate::settings::Settings;
use crate::table::Table;

/// A unit that prints the guest's uptime once the unit substituted for `AFTER` has started. Both
/// sides use this unit, so its overhead is the same.
pub const STAMP: &str = r#"[Unit]
Description=Bench stamp
DefaultDependencies=no
After=AFTER
[Service]
Type=oneshot
ExecStart=/usr/bin/sh -c 'read -r up _ </proc/uptime; echo bench: up at $$up >/dev/console'
"#;

/// Boots each variant in turn. The fastest boot of each counts, because load on the host can only
/// add time.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let (mut ours, mut peer, mut own) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=settings.boots {
        eprintln!("bench: boot {round} of {}", settings.boots);
        ours.push(boot(settings, "machined.service", "", None)?);
        peer.push(boot(settings, "multi-user.target", WITHOUT_AGENT, None)?);
        // Use instruction-counted guest time, as the other variants do.
        let server = Server {
            instruction_clock: true,
            ..Server::default()
        };
        own.push(boot(settings, "machined.service", "", Some(server))?);
    }
    let best = |of: &[f64]| of.iter().copied().fold(f64::INFINITY, f64::min);
    table.compare(
        "kernel start to maintenance API | to multi-user.target without the agent",
        "s",
        &[best(&ours)],
        &[best(&peer)],
        1.03,
    );
    table.compare(
        "kernel start to maintenance API, with boot loader from NVMe | with direct kernel boot",
        "s",
        &[best(&own)],
        &[best(&ours)],
        1.3,
    );
    table.note(format!(
        "boots: {ours:.2?} against {peer:.2?}, with the boot loader {own:.2?}"
    ));
    Ok(())
}

fn boot(
    settings: &Settings,
    after: &str,
    append: &str,
    server: Option<Server>,
) -> anyhow::Result<f64> {
    let shop = TestDir::new("bench-boot")?;
    let stamp = unit("bench-stamp.service", &STAMP.replace("AFTER", after));
    let spec = Spec {
        name: "boot".to_owned(),
        credentials: vec![stamp.credential],
        append: format!("{append} {}", stamp.append),
        server,
        ..Spec::default()
    };
    let machine = Machine::boot(&settings.image()?, &shop, &spec)?;
    let line = machine.console("bench: up at ", 400)?;
    machine.cut_power();
    shop.done();
    last_number(&line)
}

/// Parses the number at the end of a console line.
pub fn last_number(line: &str) -> anyhow::Result<f64> {
    let word = line.split_whitespace().last().unwrap_or_default();
    word.parse()
        .map_err(|e| anyhow::anyhow!("the console line {line:?} does not end in a number: {e}"))
}
