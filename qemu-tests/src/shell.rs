//! A root shell in the guest, for tests that inject faults. The shell's systemd unit and its serial
//! port exist only on test machines.

use std::io::{Cursor, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::architecture::Architecture;
use crate::deadline::Deadline;
use crate::serial::Serial;

/// The kernel argument that starts the shell's unit.
pub(crate) const KERNEL_ARGUMENT: &str = "systemd.wants=story-shell.service";

// The unit has no default dependencies, so the shell also runs if the boot is stuck. An interactive
// shell ignores SIGTERM and would delay each reboot by 30 s, so the unit is killed late in a
// shutdown, after the ordinary services have stopped.
const UNIT: &str = "[Unit]
DefaultDependencies=no
Conflicts=shutdown.target
Before=sysinit.target shutdown.target
[Service]
ExecStart=/usr/bin/sh
KillMode=process
KillSignal=SIGHUP
StandardInput=file:PORT
StandardOutput=file:PORT
StandardError=file:PORT
Restart=always
";

pub(crate) fn credential(architecture: Architecture) -> (String, Vec<u8>) {
    let name = "systemd.extra-unit.story-shell.service";
    let port = match architecture {
        Architecture::X86_64 => "/dev/ttyS1",
        Architecture::Arm64 => "/dev/ttyS0",
    };
    (name.to_owned(), UNIT.replace("PORT", port).into_bytes())
}

pub(crate) fn arguments(architecture: Architecture, socket: &Path) -> Vec<String> {
    let socket = socket.display();
    let port = format!("socket,id=shell,path={socket},server=on,wait=off");
    let [option, device] = match architecture {
        Architecture::X86_64 => ["-serial", "chardev:shell"],
        // With a second built-in UART, firmware before edk2 202311 splits its output between the two.
        Architecture::Arm64 => ["-device", "pci-serial,chardev=shell"],
    };
    ["-chardev", &port, option, device]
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

    /// Runs a command and returns its output, without the prompt and the terminal's echo.
    pub(crate) fn run(&mut self, command: &str, seconds: u64) -> anyhow::Result<String> {
        self.count += 1;
        let (count, first) = (self.count, self.serial.line_count());
        let deadline = Deadline::new(seconds, format!("a command in the guest: {command}"));
        // Input is lost if it is sent before the shell has started.
        self.serial.wait(STARTUP_MESSAGE, &deadline)?;
        writeln!(self.stream, "{}", with_markers(command, count))?;
        self.serial.wait(&format!("END-{count}-"), &deadline)?;
        let transcript = self.serial.lines_from(first).join("\n");
        let (output, exit_code) = output_and_exit_code(&transcript, count).with_context(|| {
            format!("cannot find the output of a command in the guest: {command}: {transcript}")
        })?;
        eprintln!("# {command}\n{output}");
        ensure!(
            exit_code == 0,
            "command failed in the guest with exit code {exit_code}: {command}: {output}"
        );
        Ok(output.to_owned())
    }
}

/// Makes a command print a marker before and after its output. The markers are typed with quotes
/// inside them, so that the terminal's echo of the command does not match them.
fn with_markers(command: &str, count: u32) -> String {
    format!("echo BEGI\"\"N-{count}; {command}; echo EN\"\"D-{count}-$?.")
}

/// Extracts the text between the markers. The shell's prompt may precede the terminal's echo, follow
/// it or interrupt it, but always precedes the first marker.
fn output_and_exit_code(transcript: &str, count: u32) -> Option<(&str, u8)> {
    let (_, rest) = transcript.split_once(&format!("BEGIN-{count}\n"))?;
    let (output, rest) = rest.split_once(&format!("END-{count}-"))?;
    Some((output, rest.split_once('.')?.0.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the terminal's echo of the command, and the text that a real shell prints for it.
    fn echo_and_printed_text(command: &str) -> (String, String) {
        let typed = with_markers(command, 5);
        let mut shell = std::process::Command::new("sh");
        let printed = shell.args(["-c", &typed]).output().unwrap().stdout;
        (format!("{typed}\n"), String::from_utf8(printed).unwrap())
    }

    #[test]
    fn output_excludes_the_echo_and_the_prompt_wherever_the_prompt_appears() {
        let (echo, printed) = echo_and_printed_text("echo 0; echo '# comment'");
        for position in 0..=echo.len() {
            let (before, after) = echo.split_at(position);
            let transcript = format!("{before}# {after}{printed}# ");
            let expected = Some(("0\n# comment\n", 0));
            assert_eq!(output_and_exit_code(&transcript, 5), expected);
        }
    }

    #[test]
    fn output_without_a_final_newline_is_not_mistaken_for_the_exit_code() {
        let (echo, printed) = echo_and_printed_text("printf machined-0.1; false");
        let transcript = echo + &printed;
        let expected = Some(("machined-0.1", 1));
        assert_eq!(output_and_exit_code(&transcript, 5), expected);
    }
}
