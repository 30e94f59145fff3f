//! Machines: a copy-on-write disk over the image, user networking that reaches
//! nothing but this host's loopback, and an end that is a power cut.

use std::io::{Cursor, Read};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::deadline::Deadline;
use crate::put;
use crate::serial::Serial;
use crate::server::Server;
use crate::shell::Shell;
use crate::tpm::Tpm;

/// An image as `just image` makes it.
#[derive(Debug, Clone)]
pub struct Image {
    directory: PathBuf,
}

impl Image {
    /// From the variable that the recipes set.
    pub fn from_env() -> anyhow::Result<Self> {
        let directory = std::env::var_os("MACHINED_IMAGE").context(
            "MACHINED_IMAGE must name an image's folder: run booted tests with `just e2e SUITE`",
        )?;
        Self::open(Path::new(&directory))
    }

    /// Checks that `directory` contains an image.
    pub(crate) fn open(directory: &Path) -> anyhow::Result<Self> {
        let image = Self {
            directory: directory.to_owned(),
        };
        for name in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            ensure!(
                image.file(name).exists(),
                "no {name} in {}",
                image.directory.display()
            );
        }
        Ok(image)
    }

    /// Where it is.
    pub fn folder(&self) -> &Path {
        &self.directory
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// A disk that has it, as it is before its first start.
    pub fn disk(&self, path: &Path) -> anyhow::Result<()> {
        let base = std::fs::canonicalize(self.file("disk.raw"))?;
        let made = Command::new("qemu-img")
            .args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"])
            .arg(&base)
            .arg(path)
            .arg("12G")
            .status()?;
        ensure!(made.success(), "qemu-img create {} failed", path.display());
        Ok(())
    }
}

/// A story's folder. Kept, and named, when the story fails.
pub struct Workshop {
    path: PathBuf,
    done: bool,
}

impl Workshop {
    /// An empty folder for the story of this name.
    pub fn new(story: &str) -> anyhow::Result<Self> {
        let above = std::env::var_os("STORY_LOGS").map_or_else(std::env::temp_dir, PathBuf::from);
        let path = above.join(format!("story-{story}"));
        if path.exists() {
            std::fs::remove_dir_all(&path)?;
        }
        std::fs::create_dir_all(&path)?;
        Ok(Self { path, done: false })
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The story held: its folder goes.
    pub fn done(mut self) {
        self.done = true;
    }
}

impl Drop for Workshop {
    fn drop(&mut self) {
        if self.done {
            let _ = std::fs::remove_dir_all(&self.path);
        } else {
            eprintln!(
                "serial logs and files of this story are kept in {}",
                self.path.display()
            );
        }
    }
}

/// What a machine is given before it boots.
#[derive(Debug, Clone, Default)]
pub struct Spec {
    /// Names its files.
    pub name: String,
    /// systemd credentials, by SMBIOS.
    pub credentials: Vec<(String, Vec<u8>)>,
    /// Further kernel arguments.
    pub append: String,
    /// A second card, to a network that only machines with the same one share.
    pub lan: Option<Lan>,
    /// A further disk, read-only: `/dev/disk/by-id/virtio-extra`.
    pub extra_disk: Option<PathBuf>,
    /// A medium in a CD drive.
    pub cdrom: Option<PathBuf>,
    /// One that is written to, whose serial number is `data`.
    pub data_disk: Option<PathBuf>,
    /// What the hardware clock says at power on, such as "2025-01-31T12:00:00".
    pub clock: Option<String>,
    /// A port of this host's loopback, which the machine reaches as [`REGISTRY`].
    pub registry: Option<u16>,
    /// Whose [`crate::Storage`] it reaches.
    pub storage: Option<u32>,
    /// A machine that boots by its own firmware, from hardware that is not virtio.
    pub server: Option<Server>,
    /// Whether it restarts by itself, at the same ports; others end, for their story to boot them again.
    pub restarts: bool,
    /// Whether a root shell listens on a second serial port, to cause faults.
    pub shell: bool,
    /// Whether it has a guest agent's port, and can be handled by a [`crate::Hypervisor`].
    pub hypervisor: bool,
}

/// Where a machine finds the registry that it was given.
pub const REGISTRY: &str = "http://10.0.2.100:5000";

/// A virtual machine's devices; the network is `net`, the disk `disk`.
const VIRTIO: [&str; 6] = [
    "-device",
    "virtio-blk-pci,drive=disk",
    "-device",
    "virtio-rng-pci",
    "-device",
    "virtio-net-pci,netdev=net",
];

/// A network between machines, over this host's loopback device.
#[derive(Debug, Clone)]
pub struct Lan {
    port: u16,
    standby: bool,
}

impl Lan {
    /// A network that nobody else is on.
    pub fn new() -> anyhow::Result<Self> {
        let free = std::net::UdpSocket::bind("127.0.0.1:0")?;
        Ok(Self {
            port: free.local_addr()?.port(),
            standby: false,
        })
    }

    /// The same by a card that another one may stand in for: the kernel shows it twice, with one hardware address.
    pub fn with_standby() -> anyhow::Result<Self> {
        Ok(Self {
            standby: true,
            ..Self::new()?
        })
    }
}

impl Spec {
    /// The path of one of the machine's files in the test's folder.
    pub(crate) fn file(&self, shop: &Workshop, extension: &str) -> PathBuf {
        shop.path().join(format!("{}.{extension}", self.name))
    }

    /// The hardware address of the second card.
    pub fn mac(&self) -> String {
        let sum = self
            .name
            .bytes()
            .fold(7_u8, |sum, byte| sum.wrapping_mul(31) ^ byte);
        format!("52:54:00:6c:61:{sum:02x}")
    }

    // The machine id: the same after each boot of the same machine.
    fn uuid(&self) -> String {
        let mut bytes = [0x5a_u8; 16];
        for (place, byte) in bytes.iter_mut().zip(self.name.bytes()) {
            *place = byte;
        }
        let hex = data_encoding::HEXLOWER.encode(&bytes);
        format!(
            "{}-{}-4{}-a{}-{}",
            &hex[..8],
            &hex[8..12],
            &hex[13..16],
            &hex[17..20],
            &hex[20..]
        )
    }
}

/// The saved state from which [`Machine::launch`] resumes a machine.
pub(crate) struct Resume {
    /// QEMU's migration URI for the saved memory and device state.
    pub(crate) memory_uri: String,
    /// The console output before the snapshot, so that tests can still wait for those lines.
    pub(crate) console: Vec<u8>,
}

/// A machine that runs.
pub struct Machine {
    child: Child,
    serial: Serial,
    shell: Option<Shell>,
    _tpm: Option<Tpm>,
    /// The machine API, on this host's loopback.
    pub api: String,
    /// The Kubernetes API, on this host's loopback.
    pub kube: String,
}

impl Machine {
    /// Boots a machine in a story's folder; its disk is made if it is not there
    /// yet, so the same spec again is the same machine after a power cut.
    pub fn boot(image: &Image, shop: &Workshop, spec: &Spec) -> anyhow::Result<Self> {
        Self::launch(image, shop, spec, None)
    }

    /// Starts QEMU. With `resume`, QEMU loads a snapshot instead of booting, and stays paused.
    pub(crate) fn launch(
        image: &Image,
        shop: &Workshop,
        spec: &Spec,
        resume: Option<Resume>,
    ) -> anyhow::Result<Self> {
        let disk = spec.file(shop, "qcow2");
        if !disk.exists() {
            image.disk(&disk)?;
        }
        let (api, kube) = (free_port()?, free_port()?);
        // A machine never outlives who booted it, however that one ends.
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "qemu-system-x86_64"])
            .args(match &spec.server {
                Some(server) if !server.own_time => crate::emulation::accelerator_of_firmware(),
                _ => crate::emulation::accelerator(),
            })
            .args(["-m", "4096", "-nodefaults"]);
        command.args(["-uuid", &spec.uuid()]);
        command.args(["-display", "none", "-serial", "stdio"]);
        if !spec.restarts {
            command.arg("-no-reboot");
        }
        let append = format!(
            "{} {} {}",
            spec.append,
            crate::emulation::kernel(spec.clock.is_none()),
            if spec.shell { crate::shell::KERNEL } else { "" }
        );
        match &spec.server {
            Some(server) => {
                command.args(server.firmware(&disk)?);
                let file = shop.path().join(format!("{}-cmdline.smbios", spec.name));
                put(
                    &file,
                    &format!("io.systemd.stub.kernel-cmdline-extra={append}"),
                )?;
                command
                    .arg("-smbios")
                    .arg(format!("type=11,path={}", file.display()));
            }
            None => {
                // What the guests do not use is not probed for.
                command.args(["-M", "q35,sata=off,smbus=off,i8042=off,vmport=off"]);
                command.arg("-kernel").arg(image.file("vmlinuz"));
                command.arg("-initrd").arg(image.file("initrd"));
                let cmdline = std::fs::read_to_string(image.file("cmdline"))?;
                let append = format!("{} console=ttyS0 {append}", cmdline.trim());
                command.arg("-append").arg(append);
            }
        }
        command.arg("-drive").arg(format!(
            "if=none,id=disk,file={},cache=writeback,discard=unmap",
            disk.display()
        ));
        command.args(match &spec.server {
            Some(server) => server.devices(),
            None => VIRTIO.map(str::to_owned).to_vec(),
        });
        if let Some(file) = &spec.extra_disk {
            command.arg("-drive").arg(format!(
                "if=none,id=extra,format=raw,readonly=on,file={}",
                file.display()
            ));
            command.args(["-device", "virtio-blk-pci,drive=extra,serial=extra"]);
        }
        if let Some(file) = &spec.cdrom {
            let drive = format!("if=none,id=cd,media=cdrom,file={}", file.display());
            command.args(["-drive", &drive, "-device", "ahci,id=ahci"]);
            command.args(["-device", "ide-cd,drive=cd,bus=ahci.0"]);
        }
        if let Some(file) = &spec.data_disk {
            let drive = format!("if=none,id=written,file={}", file.display());
            command.args(["-drive", &drive]);
            command.args(["-device", "virtio-blk-pci,drive=written,serial=data"]);
        }
        let mut forward = format!(
            "user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{api}-:50000,hostfwd=tcp:127.0.0.1:{kube}-:6443"
        );
        if let Some(port) = spec.registry {
            // A program for each connection: a port given to QEMU itself would have but one.
            forward += &format!(",guestfwd=tcp:10.0.2.100:5000-cmd:busybox nc 127.0.0.1 {port}");
        }
        if let Some(space) = spec.storage {
            forward += &crate::storage::Storage::forward(space);
        }
        if spec.server.as_ref().is_some_and(|server| server.net) {
            forward += &format!(",bootfile={REGISTRY}/medium.efi");
        }
        command.args(["-netdev", &forward]);
        if let Some(Lan { port, standby }) = spec.lan {
            let lan = format!("socket,id=lan,mcast=239.255.80.79:{port},localaddr=127.0.0.1");
            let standby = if standby { "on" } else { "off" };
            let card = format!(
                "virtio-net-pci,id=lan,netdev=lan,mac={},failover={standby}",
                spec.mac()
            );
            command.args(["-netdev", &lan, "-device", &card]);
        }
        let with_tpm = spec.server.as_ref().filter(|server| !server.without_tpm);
        let tpm = with_tpm.map(|_| Tpm::start(&spec.file(shop, "tpm")));
        let tpm = tpm.transpose()?;
        command.args(tpm.iter().flat_map(Tpm::arguments));
        let monitor = spec.file(shop, "monitor");
        command.args([
            "-qmp",
            &format!("unix:{},server=on,wait=off", monitor.display()),
        ]);
        if let Some(resume) = &resume {
            command.args(["-incoming", &resume.memory_uri]);
        }
        if spec.hypervisor {
            command.args(crate::hypervisor::arguments(shop, spec));
        }
        if let Some(clock) = &spec.clock {
            command.args(["-rtc", &format!("base={clock}")]);
        }
        let mut credentials = spec.credentials.clone();
        // A clock that is wrong on purpose stays so.
        credentials.extend(crate::emulation::clock().filter(|_| spec.clock.is_none()));
        let socket = spec.file(shop, "shell");
        if spec.shell {
            credentials.push(crate::shell::credential());
            command.args(crate::shell::arguments(&socket));
        }
        for (name, content) in &credentials {
            let file = shop.path().join(format!("{}-{name}.smbios", spec.name));
            let text = data_encoding::BASE64.encode(content);
            put(
                &file,
                &format!("io.systemd.credential.binary:{name}={text}"),
            )?;
            command
                .arg("-smbios")
                .arg(format!("type=11,path={}", file.display()));
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit());
        let mut child = command.spawn().context("start qemu-system-x86_64")?;
        let out = child.stdout.take().context("no serial console")?;
        let resumed = resume.is_some();
        let earlier = Cursor::new(resume.map(|resume| resume.console).unwrap_or_default());
        let mut machine = Self {
            child,
            serial: Serial::follow(earlier.chain(out), &spec.file(shop, "serial.log"))?,
            shell: None,
            _tpm: tpm,
            api: format!("127.0.0.1:{api}"),
            kube: format!("https://127.0.0.1:{kube}"),
        };
        if spec.shell {
            machine.shell = Some(Shell::connect(&socket, resumed)?);
        }
        Ok(machine)
    }

    /// Waits for a line on the console.
    pub fn console(&self, text: &str, seconds: u64) -> anyhow::Result<String> {
        self.serial.wait(
            text,
            &Deadline::new(seconds, format!("{text:?} on the console")),
        )
    }

    /// Runs a command as root in the machine, by its shell, and returns what it printed.
    pub fn sh(&mut self, command: &str, seconds: u64) -> anyhow::Result<String> {
        let shell = self.shell.as_mut().context("a machine without a shell")?;
        shell.run(command, seconds)
    }

    /// Does what makes it restart by itself, and waits until it has.
    pub fn restarts_by(&mut self, command: &str, seconds: u64) -> anyhow::Result<()> {
        let shell = self.shell.as_mut().context("a machine without a shell")?;
        let before = shell.starts();
        shell.run(&format!("(({command}) >/dev/null 2>&1 &)"), 60)?;
        shell.anew(before, seconds)
    }

    /// Waits until it has turned itself off.
    pub fn ended(&mut self, seconds: u64) -> anyhow::Result<()> {
        let deadline = Deadline::new(seconds, "the machine to turn itself off");
        while self.child.try_wait()?.is_none() {
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// Takes the power away, at once.
    pub fn cut_power(mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Free at this moment; whoever else takes it before QEMU does makes QEMU say so.
pub(crate) fn free_port() -> anyhow::Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}
