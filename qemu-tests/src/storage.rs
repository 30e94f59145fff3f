//! Storage servers outside the cluster: an NFS server and an iSCSI target. They run in their own
//! network namespace, which machines reach through QEMU.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

/// Debian's NFS and iSCSI servers, with their data in the test's directory. Dropping this value
/// stops them.
pub struct Storage {
    child: Child,
    /// The directory that is exported over NFSv4 as `10.0.2.101:/export`.
    pub export: PathBuf,
}

/// The address at which machines reach the servers.
const ADDRESS: &str = "10.0.2.101";

impl Storage {
    /// Starts both servers and waits until they respond.
    pub fn start(home: &Path) -> anyhow::Result<Self> {
        let folder = home.join("storage");
        std::fs::create_dir_all(&folder)?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/storage.sh");
        // In their own PID namespace, all processes are killed when the first process exits.
        let mut child = Command::new("unshare")
            .args(["--net", "--mount", "--pid", "--fork", "--kill-child", "sh"])
            .args([&script, &folder])
            .arg(ADDRESS)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("start unshare")?;
        let stdout = child.stdout.take().context("no standard output")?;
        let storage = Self {
            child,
            export: folder.join("export"),
        };
        let first = BufReader::new(stdout).lines().next().transpose()?;
        ensure!(
            first.is_some(),
            "the storage servers did not start: see {}",
            folder.display()
        );
        Ok(storage)
    }

    /// Returns the QEMU options that forward the NFS and iSCSI ports to the servers, with one
    /// process per connection.
    pub(crate) fn forward(pid: u32) -> String {
        let ports = [2049, 3260].map(|port| {
            let program = format!("nsenter --net=/proc/{pid}/ns/net busybox nc {ADDRESS} {port}");
            format!(",guestfwd=tcp:{ADDRESS}:{port}-cmd:{program}")
        });
        ports.concat()
    }

    /// Returns the PID that identifies the servers' network namespace, for
    /// [`crate::Spec::storage`].
    pub fn namespace_pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
