//! Hot-swap bays for NVMe disks, in which tests pull, insert and stall disks.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;

use crate::qmp::Channel;
use crate::{Deadline, Spec, TestDir};

/// A qcow2 file that a machine sees as an NVMe disk.
#[derive(Debug, Clone)]
pub struct NvmeDisk {
    /// The disk's serial number, which is also its QEMU ID.
    pub serial: String,
    /// The path of the qcow2 file.
    pub file: PathBuf,
}

impl NvmeDisk {
    /// Names a disk in the test's directory, without creating its file.
    pub fn new(home: &Path, serial: &str) -> Self {
        Self {
            serial: serial.to_owned(),
            file: home.join(format!("{serial}.qcow2")),
        }
    }

    /// Makes the sectors at these byte offsets unreadable until their 4 KiB block is written, as on a
    /// real disk. The disk must not be attached to a running machine.
    ///
    /// The present file becomes the backing file of a new overlay, with QEMU's `blkdebug` driver in
    /// between. Blocks that have been written are in the overlay, and no longer reach that driver.
    pub fn add_bad_sectors(&self, offsets: &[u64]) -> anyhow::Result<()> {
        let mut base = std::path::absolute(&self.file)?;
        while base.exists() {
            base.as_mut_os_string().push(".base");
        }
        std::fs::rename(&self.file, &base)?;
        let rule =
            |at: &u64| json!({"event": "none", "iotype": "read", "errno": 5, "sector": at / 512});
        let rules: Vec<_> = offsets.iter().map(rule).collect();
        let image = json!({"driver": "qcow2", "file": {"driver": "file", "filename": base}});
        let faulty = json!({"driver": "blkdebug", "inject-error": rules, "image": image});
        let backing = format!("json:{}", json!({"driver": "raw", "file": faulty}));
        let file = self.file.display().to_string();
        let args = [
            "create",
            "-fqcow2",
            "-ocluster_size=4096",
            "-Fraw",
            "-b",
            &backing,
            &file,
        ];
        let result = crate::run(Path::new("qemu-img"), &args, &[], 60)?;
        anyhow::ensure!(result.code == 0, "{}", result.stderr);
        Ok(())
    }

    /// A rebuild writes gigabytes of zeros, which must not fill the host's disk.
    fn drive(&self) -> String {
        let (id, file) = (&self.serial, self.file.display());
        format!("if=none,id={id}-drive,file={file},cache=unsafe,discard=unmap,detect-zeroes=unmap")
    }
}

/// Returns the QEMU arguments for two bays. The firmware boots the first bay before the second.
pub(crate) fn arguments(bays: &[Option<NvmeDisk>; 2]) -> Vec<String> {
    let mut args = Vec::new();
    for (bay, disk) in bays.iter().enumerate() {
        let port = format!("pcie-root-port,id=bay{bay},chassis={}", bay + 1);
        args.extend(["-device".to_owned(), port]);
        if let Some(disk) = disk {
            let id = &disk.serial;
            let device =
                format!("nvme,id={id},serial={id},drive={id}-drive,bus=bay{bay},bootindex={bay}");
            args.extend([
                "-drive".to_owned(),
                disk.drive(),
                "-device".to_owned(),
                device,
            ]);
        }
    }
    args
}

/// The disk bays of a running machine that has [`crate::Server::bays`].
pub struct DiskBays(Channel);

impl DiskBays {
    /// Connects to the machine's QEMU monitor.
    pub fn open(test_dir: &TestDir, spec: &Spec) -> anyhow::Result<Self> {
        Channel::monitor(&spec.file(test_dir, "monitor")).map(Self)
    }

    fn monitor_command(&mut self, command: &str) -> anyhow::Result<()> {
        let output = self
            .0
            .execute("human-monitor-command", &json!({"command-line": command}))?;
        let output = output.as_str().unwrap_or_default().trim();
        anyhow::ensure!(["", "OK"].contains(&output), "{command}: {output}");
        Ok(())
    }

    /// Makes every request to the disk fail, without warning the machine.
    pub fn break_disk(&mut self, disk: &NvmeDisk) -> anyhow::Result<()> {
        self.monitor_command(&format!("drive_del {}-drive", disk.serial))
    }

    /// Removes a disk from its bay.
    pub fn remove(&mut self, disk: &NvmeDisk) -> anyhow::Result<()> {
        self.0.execute("device_del", &json!({"id": disk.serial}))?;
        let deadline = Deadline::new(120, format!("disk {} to be removed", disk.serial));
        let list = json!({"path": "/machine/peripheral"});
        let name = format!("\"{}\"", disk.serial);
        while self
            .0
            .execute("qom-list", &list)?
            .to_string()
            .contains(&name)
        {
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(500));
        }
        Ok(())
    }

    /// Sets the critical warning bits of the disk's NVMe health log.
    pub fn set_critical_warning(&mut self, disk: &NvmeDisk, bits: u8) -> anyhow::Result<()> {
        let path = format!("/machine/peripheral/{}", disk.serial);
        let arguments = json!({"path": path, "property": "smart_critical_warning", "value": bits});
        self.0.execute("qom-set", &arguments).map(drop)
    }

    /// Inserts a new or a removed disk into an empty bay.
    pub fn insert(&mut self, bay: usize, disk: &NvmeDisk) -> anyhow::Result<()> {
        let id = &disk.serial;
        // QEMU keeps the drive of a removed disk. For a new disk, this command only prints a message.
        let delete = json!({"command-line": format!("drive_del {id}-drive")});
        self.0.execute("human-monitor-command", &delete)?;
        self.monitor_command(&format!("drive_add 0 {}", disk.drive()))?;
        self.monitor_command(&format!(
            "device_add nvme,id={id},serial={id},drive={id}-drive,bus=bay{bay}"
        ))
    }

    /// Makes the disk's writes hang, or lets them continue.
    pub fn set_stalled(&mut self, disk: &NvmeDisk, stalled: bool) -> anyhow::Result<()> {
        let bytes_per_second = u8::from(stalled);
        let id = &disk.serial;
        self.monitor_command(&format!(
            "block_set_io_throttle {id}-drive 0 0 {bytes_per_second} 0 0 0"
        ))
    }
}
