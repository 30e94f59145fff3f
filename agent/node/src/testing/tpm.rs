//! A root directory with the image's disk encryption programs and a software TPM.
//!
//! The build host's kernel may have no TPM driver, so `/dev/tpmrm0` is a pseudo-terminal that socat
//! connects to swtpm. The code under test runs the same commands as on a machine.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use rustix::mount::{
    MountFlags, MountPropagationFlags, mount, mount_bind, mount_bind_recursive, mount_change,
};

use super::disk::run;

const DEVICE: &str = "/dev/tpmrm0";
const SOCKET: &str = "/run/swtpm.socket";
const STATE_DIR: &str = "/tpm";

/// The TPM of the calling thread's new root directory.
pub(crate) struct TestTpm(Vec<Child>);

impl TestTpm {
    /// Moves the calling thread into the root directory, which is in memory and disappears with the
    /// thread. The TPM is off.
    pub(crate) fn enter_root() -> Self {
        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../image/peer/encryption-tools.sh"
        );
        let tools = run(script, &[]);
        unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS).unwrap();
        mount_change(
            "/",
            MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
        )
        .unwrap();
        let root = Path::new("/dev/shm");
        mount("tmpfs", root, "tmpfs", MountFlags::empty(), None).unwrap();
        for dir in [
            "usr",
            "proc",
            "dev/pts",
            "etc",
            "run",
            "tmp",
            "tpm",
            "sys/class/tpmrm/tpmrm0",
        ] {
            std::fs::create_dir_all(root.join(dir)).unwrap();
        }
        mount_bind(Path::new(&tools).join("usr"), root.join("usr")).unwrap();
        mount_bind_recursive("/proc", root.join("proc")).unwrap();
        let terminals = root.join("dev/pts");
        mount("devpts", terminals, "devpts", MountFlags::empty(), None).unwrap();
        for name in ["null", "random", "urandom"] {
            File::create(root.join("dev").join(name)).unwrap();
            mount_bind(Path::new("/dev").join(name), root.join("dev").join(name)).unwrap();
        }
        rustix::process::chroot(root).unwrap();
        std::env::set_current_dir("/").unwrap();
        for name in ["bin", "lib", "lib64", "sbin"] {
            symlink(format!("usr/{name}"), name).unwrap();
        }
        symlink("/proc/self/fd/0", "/dev/stdin").unwrap();
        symlink("pts/ptmx", "/dev/ptmx").unwrap();
        Self(Vec::new())
    }

    pub(crate) fn power_on(&mut self) {
        let _ = std::fs::remove_file(SOCKET);
        let mut swtpm = Command::new("swtpm");
        swtpm.args(["socket", "--tpm2", "--flags", "not-need-init,startup-clear"]);
        swtpm.args(["--tpmstate", &format!("dir={STATE_DIR}")]);
        swtpm.args(["--server", &format!("type=unixio,path={SOCKET}")]);
        self.0.push(swtpm.spawn().unwrap());
        wait_until("swtpm listens", || UnixStream::connect(SOCKET).is_ok());
        let ends = [
            format!("PTY,rawer,link={DEVICE}"),
            format!("UNIX-CONNECT:{SOCKET}"),
        ];
        self.0
            .push(Command::new("socat").args(ends).spawn().unwrap());
        wait_until("the device exists", || Path::new(DEVICE).exists());
    }

    /// Ends the TPM without an orderly shutdown, and removes its device.
    pub(crate) fn cut_power(&mut self) {
        while let Some(mut child) = self.0.pop() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        let _ = std::fs::remove_file(DEVICE);
    }

    /// Restarts the TPM without any of its keys.
    pub(crate) fn clear(&mut self) {
        self.cut_power();
        std::fs::remove_dir_all(STATE_DIR).unwrap();
        std::fs::create_dir(STATE_DIR).unwrap();
        self.power_on();
    }

    /// Seals text as earlier releases did. A power cut afterwards counts towards the TPM's lockout.
    pub(crate) async fn seal_credential(text: &str) -> anyhow::Result<String> {
        let arguments = [
            "encrypt",
            "--name=machined",
            "--with-key=tpm2",
            "--tpm2-pcrs=",
            "-",
            "-",
        ];
        crate::host::tpm::run("systemd-creds", &arguments, text).await
    }

    /// Changes every PCR that the firmware and the boot loader use, as an update may.
    pub(crate) fn extend_boot_pcrs() {
        let no_terminal = rustix::fs::OFlags::NOCTTY.bits().cast_signed();
        let mut options = File::options();
        let mut device = options
            .read(true)
            .write(true)
            .custom_flags(no_terminal)
            .open(DEVICE)
            .unwrap();
        for pcr in 0..16 {
            // TPM2_PCR_Extend with an empty password and one SHA-256 digest.
            let header = [0x80, 2, 0, 0, 0, 65, 0, 0, 1, 0x82, 0, 0, 0, pcr];
            let password = [0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0];
            let command = [&header[..], &password, &[0, 0, 0, 1, 0, 0x0b], &[1; 32]].concat();
            device.write_all(&command).unwrap();
            let mut response = [0xff; 19];
            device.read_exact(&mut response).unwrap();
            assert_eq!(response[6..10], [0; 4], "the TPM's response code");
        }
    }
}

pub(crate) fn wait_until(goal: &str, is_reached: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_reached() {
        assert!(Instant::now() < deadline, "timed out waiting until {goal}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

impl Drop for TestTpm {
    fn drop(&mut self) {
        self.cut_power();
    }
}
