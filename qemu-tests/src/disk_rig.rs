//! A server with two hot-swap NVMe bays, and the steps that the mirror and encryption tests share.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{
    Deadline, DiskBays, Image, Machine, NvmeDisk, Server, Spec, TestDir, empty_disk,
    lone_control_plane, machinectl, machinectl_fails, put,
};
use anyhow::{Context, ensure};

pub const SERVING: &str = "cp1 is serving the machine API";

/// The timeout of one boot through the firmware, in seconds.
pub const BOOT_TIMEOUT: u64 = 400;

/// The two disks with which a machine is set up, and the config that it gets.
pub struct Rig {
    pub image: Image,
    pub test_dir: TestDir,
    pub config: PathBuf,
    pub first: NvmeDisk,
    pub second: NvmeDisk,
    pub spec: Spec,
}

impl Rig {
    /// Generates a config whose `machine.install` is `install`. The disks' files do not exist yet.
    pub fn new(name: &str, install: &str) -> anyhow::Result<Self> {
        Self::with_image(Image::from_env()?, name, install)
    }

    /// Like [`Rig::new`], for a machine that runs this image.
    pub fn with_image(image: Image, name: &str, install: &str) -> anyhow::Result<Self> {
        let test_dir = TestDir::new(name)?;
        let (demo, spec) = lone_control_plane(test_dir.path())?;
        Self::for_machine(image, test_dir, demo.join("cp1.yaml"), spec, install)
    }

    /// Like [`Rig::with_image`], for a control plane `cp1` whose config and spec already exist.
    pub fn for_machine(
        image: Image,
        test_dir: TestDir,
        config: PathBuf,
        mut spec: Spec,
        install: &str,
    ) -> anyhow::Result<Self> {
        spec.restarts = true;
        spec.server.get_or_insert_default();
        let rig = Self {
            config,
            first: NvmeDisk::new(test_dir.path(), "first"),
            second: NvmeDisk::new(test_dir.path(), "second"),
            image,
            test_dir,
            spec,
        };
        rig.edit_config("machine:\n", &format!("machine:\n  install: {install}\n"))?;
        Ok(rig)
    }

    pub fn home(&self) -> &Path {
        self.test_dir.path()
    }

    pub fn server(&mut self) -> &mut Server {
        self.spec.server.get_or_insert_default()
    }

    pub fn edit_config(&self, from: &str, to: &str) -> anyhow::Result<()> {
        let text = std::fs::read_to_string(&self.config)?;
        ensure!(text.contains(from), "the config does not contain {from}");
        put(&self.config, &text.replacen(from, to, 1))
    }

    pub fn new_empty_disk(&self, serial: &str) -> anyhow::Result<NvmeDisk> {
        let disk = NvmeDisk::new(self.home(), serial);
        empty_disk(&disk.file)?;
        Ok(disk)
    }

    /// Powers the machine on with these disks, in the firmware's boot order.
    pub fn power_on(&self, disks: &[&NvmeDisk]) -> anyhow::Result<Machine> {
        let mut spec = self.spec.clone();
        let bays = [0, 1].map(|bay| disks.get(bay).map(|disk| (*disk).clone()));
        spec.server.get_or_insert_default().bays = Some(bays);
        Machine::boot(&self.image, &self.test_dir, &spec)
    }

    /// Powers the machine on, and waits until it runs with its config.
    pub fn boot(&self, disks: &[&NvmeDisk]) -> anyhow::Result<Machine> {
        let machine = self.power_on(disks)?;
        machine.console(SERVING, BOOT_TIMEOUT)?;
        Ok(machine)
    }

    pub fn bays(&self) -> anyhow::Result<DiskBays> {
        DiskBays::open(&self.test_dir, &self.spec)
    }

    /// Runs machinectl against the machine.
    pub fn run(&self, machine: &Machine, args: &[&str]) -> anyhow::Result<String> {
        machinectl(self.home(), &[args, &["-n", &node(machine)]].concat(), 900)
    }

    /// Runs a machinectl command that must fail with a message that contains `expected`.
    pub fn refused(&self, machine: &Machine, args: &[&str], expected: &str) -> anyhow::Result<()> {
        let result = machinectl_fails(self.home(), &[args, &["-n", &node(machine)]].concat(), 300)?;
        let output = format!("{}{}", result.stdout, result.stderr);
        ensure!(
            output.contains(expected),
            "expected {expected:?} in {output}"
        );
        Ok(())
    }

    pub fn config_path(&self) -> String {
        self.config.display().to_string()
    }

    pub fn secrets_path(&self) -> String {
        self.config
            .with_file_name("secrets.yaml")
            .display()
            .to_string()
    }

    /// Adds encryption to the config, as the manual describes for an existing machine.
    pub fn turn_on_encryption(&self) -> anyhow::Result<()> {
        self.edit_config("machine:\n", "machine:\n  encryption: {}\n")?;
        let args = [
            "recovery-key",
            "cp1",
            "--secrets",
            &self.secrets_path(),
            "--yaml",
        ];
        let field = machinectl(self.home(), &args, 60)?;
        put(
            &self.config,
            &(std::fs::read_to_string(&self.config)? + &field),
        )
    }

    /// Sends the first config to a machine that booted from a raw disk image.
    pub fn convert(&self, machine: &Machine) -> anyhow::Result<()> {
        self.run(machine, &["apply-config", "-f", &self.config_path()])?;
        machine.console("the mirror has been created", 2 * BOOT_TIMEOUT)?;
        machine.console(SERVING, BOOT_TIMEOUT).map(drop)
    }

    /// Boots a raw disk image beside an empty disk, and converts the machine to a mirror.
    pub fn boot_converted(&self) -> anyhow::Result<Machine> {
        self.image.disk(&self.first.file)?;
        empty_disk(&self.second.file)?;
        let machine = self.power_on(&[&self.first, &self.second])?;
        machine.console("machined: maintenance", BOOT_TIMEOUT)?;
        self.convert(&machine)?;
        self.wait_for_disk(&machine, &self.second, "in-sync")?;
        Ok(machine)
    }

    /// Installs the machine on two empty disks from an installer image that has its config, and waits
    /// until the mirror is in sync.
    pub fn install_on_both_disks(&mut self) -> anyhow::Result<Machine> {
        empty_disk(&self.first.file)?;
        empty_disk(&self.second.file)?;
        let (secrets, config) = (self.secrets_path(), self.config_path());
        self.attach_installer(&["--secrets", &secrets, "--machine", &config])?;
        let machine = self.power_on(&[&self.first, &self.second])?;
        self.server().usb_stick = None;
        machine.console("cp1 will be mirrored on ", BOOT_TIMEOUT)?;
        machine.console("cp1 is installed on ", BOOT_TIMEOUT)?;
        machine.console(SERVING, BOOT_TIMEOUT)?;
        self.wait_for_disk(&machine, &self.second, "in-sync")?;
        Ok(machine)
    }

    /// Waits until `machinectl raid status` shows a disk in this state.
    pub fn wait_for_disk(
        &self,
        machine: &Machine,
        disk: &NvmeDisk,
        state: &str,
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new(600, format!("disk {} to be {state}", disk.serial));
        loop {
            let status = self.run(machine, &["raid", "status"])?;
            let has = |line: &str, word: &str| line.split_whitespace().any(|own| own == word);
            if status
                .lines()
                .any(|line| has(line, &disk.serial) && has(line, state))
            {
                return Ok(());
            }
            ensure!(!status.contains("the rebuild failed"), "{status}");
            deadline.left().context(status)?;
            std::thread::sleep(Duration::from_secs(10));
        }
    }

    /// Waits until both disks are in sync, and checks that the TPM has unlocked both encrypted volumes.
    pub fn assert_unlocked_and_in_sync(&self, machine: &Machine) -> anyhow::Result<()> {
        for disk in [&self.first, &self.second] {
            self.wait_for_disk(machine, disk, "in-sync")?;
        }
        let status = self.run(machine, &["status", "-o=json"])?;
        ensure!(
            status.matches(r#""unlockedBy": "tpm""#).count() == 2,
            "{status}"
        );
        Ok(())
    }

    /// Creates an installer image with these options of `machinectl media`, and attaches it by USB.
    pub fn attach_installer(&mut self, options: &[&str]) -> anyhow::Result<()> {
        let (base, stick) = (
            self.image.folder().join("media/medium.iso"),
            self.home().join("stick.iso"),
        );
        let [base_path, stick_path] = [&base, &stick].map(|path| path.display().to_string());
        let args = ["media", "--image", &base_path, "-o", &stick_path];
        machinectl(self.home(), &[&args, options].concat(), 120)?;
        self.server().usb_stick = Some(stick);
        Ok(())
    }
}

pub fn node(machine: &Machine) -> String {
    format!("cp1={}", machine.api)
}

/// Checks from which disk the firmware has booted, and which OS version runs.
pub fn assert_booted(machine: &mut Machine, disk: &NvmeDisk, version: &str) -> anyhow::Result<()> {
    let serial =
        "cat /sys/class/block/$(basename $(readlink -f /dev/machined/esp))/../device/serial";
    let found = machine.sh(
        &format!("{serial}; grep ^IMAGE_VERSION= /usr/lib/os-release"),
        60,
    )?;
    ensure!(
        found.contains(&disk.serial) && found.contains(version),
        "{found}"
    );
    Ok(())
}

/// Writes a file to the state volume and to the etcd volume.
pub fn write_marker(machine: &mut Machine, text: &str) -> anyhow::Result<()> {
    let command = format!("echo {text} | tee /var/marker >/var/lib/etcd/marker && sync");
    machine.sh(&command, 120).map(drop)
}

pub fn assert_marker(machine: &mut Machine, text: &str) -> anyhow::Result<()> {
    let command = format!("grep -x {text} /var/marker && grep -x {text} /var/lib/etcd/marker");
    machine.sh(&command, 60).map(drop)
}

/// Returns a line of a private key in the config.
pub fn config_key_line(config: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(config)?;
    let mut lines = text
        .lines()
        .skip_while(|line| !line.contains("PRIVATE KEY"));
    let line = lines.nth(2).context("the config has no private key")?;
    Ok(line.trim().to_owned())
}

/// Whether the allocated blocks of a qcow2 file contain the text.
pub fn disk_contains(disk: &Path, text: &str) -> anyhow::Result<bool> {
    let args = ["-qaF", "--", text, &disk.display().to_string()];
    let result = crate::run(Path::new("grep"), &args, &[], 300)?;
    ensure!(result.code < 2, "{}", result.stderr);
    Ok(result.code == 0)
}
