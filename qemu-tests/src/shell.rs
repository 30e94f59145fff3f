//! A root shell in the guest, for tests that inject faults. The shell's systemd unit and its serial
//! port exist only on test machines.

use std::io::{Cursor, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::deadline::Deadline;
use crate::serial::Serial;

/// The kernel argument that starts the shell's unit.
pub(crate) const KERNEL_ARGUMENT: &str = "systemd.wants=story-shell.service";

// The unit has no default dependencies, so the shell also runs if the boot is stuck.
const UNIT: &str = "[Unit]
DefaultDependencies=no
[Service]
ExecStart=/usr/bin/sh
StandardInput=file:/dev/ttyS1
StandardOutput=file:/dev/ttyS1
StandardError=file:/dev/ttyS1
Restart=always
";

pub(crate) fn credential() -> (String, Vec<u8>) {
    let name = "systemd.extra-unit.story-shell.service";
    (name.to_owned(), UNIT.as_bytes().to_vec())
}

pub(crate) fn arguments(socket: &Path) -> Vec<String> {
    let socket = socket.display();
    let port = format!("socket,id=shell,path={socket},server=on,wait=off");
    ["-chardev", &port, "-serial", "chardev:shell"]
        .map(str::to_owned)
        .to_vec()
}

/// The warning that the shell prints when it starts without a controlling terminal.
const STARTUP_MESSAGE: &str = "job control turned off";

/// The host's connection to the shell.
pub(crate) struct Shell {
    stream: UnixStream,
    serial: Serial,
    count: u32,
}

impl Shell {
    /// QEMU makes the socket before it starts the guest. In a `resumed` machine the shell is already running.
    pub(crate) fn connect(socket: &Path, resumed: bool) -> anyhow::Result<Self> {
        let deadline = Deadline::new(20, "QEMU's shell socket");
        let stream = loop {
            match UnixStream::connect(socket) {
                Ok(stream) => break stream,
                Err(e) => drop(deadline.left().context(e)?),
            }
            std::thread::yield_now();
        };
        let greeting = if resumed {
            format!("{STARTUP_MESSAGE}\n")
        } else {
            String::new()
        };
        let output = Cursor::new(greeting).chain(stream.try_clone()?);
        let serial = Serial::follow(output, &socket.with_extension("shell.log"))?;
        Ok(Self {
            stream,
            serial,
            count: 0,
        })
    }

    /// Waits until the shell has started more than `before` times, which means that the machine has
    /// rebooted.
    pub(crate) fn wait_for_restart(&self, before: usize, seconds: u64) -> anyhow::Result<()> {
        let deadline = Deadline::new(seconds, "the machine's next boot");
        while self.start_count() <= before {
            deadline.left()?;
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        Ok(())
    }

    /// Returns how many times the shell has started.
    pub(crate) fn start_count(&self) -> usize {
        let output = self.serial.lines_from(0);
        output
            .iter()
            .filter(|line| line.contains(STARTUP_MESSAGE))
            .count()
    }

    /// Runs a command and returns its output. The end marker is typed with quotes inside it, so
    /// that the terminal's echo of the command does not match it.
    pub(crate) fn run(&mut self, command: &str, seconds: u64) -> anyhow::Result<String> {
        self.count += 1;
        let (count, first) = (self.count, self.serial.line_count());
        let deadline = Deadline::new(seconds, format!("a command in the guest: {command}"));
        // Input is lost if it is sent before the shell has started.
        self.serial.wait(STARTUP_MESSAGE, &deadline)?;
        writeln!(self.stream, "{command}; echo EN\"\"D-{count}-$?.")?;
        let end = self.serial.wait(&format!("END-{count}-"), &deadline)?;
        let output = self.serial.lines_from(first).join("\n");
        eprintln!("# {command}\n{output}");
        ensure!(
            end.contains("-0."),
            "command failed in the guest: {command}: {output}"
        );
        Ok(output)
    }
}
