//! Partitioned test disks on loop devices.

use std::fs::File;
use std::path::Path;
use std::process::Command;

/// Runs a program and returns its stdout without trailing whitespace. Panics if the program fails.
pub(crate) fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {output:?}"
    );
    String::from_utf8(output.stdout)
        .unwrap()
        .trim_end()
        .to_owned()
}

/// A file-backed loop device. Dropping it detaches the device and removes the file.
pub(crate) struct LoopDisk {
    device: String,
    count: usize,
    file: tempfile::NamedTempFile,
}

impl LoopDisk {
    /// Creates a disk and partitions it with the `sfdisk` script `table`.
    pub(crate) fn new(bytes: u64, table: &str) -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(bytes).unwrap();
        let path = file.path().to_str().unwrap();
        run(
            "sh",
            &[
                "-c",
                "printf %s \"$1\" | sfdisk --quiet \"$0\"",
                path,
                table,
            ],
        );
        let device = run("losetup", &["--find", "--show", "--partscan", path]);
        Self {
            device,
            count: table.lines().count() - 1,
            file,
        }
    }

    /// Registers the partitions with the kernel. A kernel without GPT support cannot read them
    /// itself, and forgets them whenever the table changes.
    pub(crate) fn register_partitions(&self) {
        run("partx", &["--update", &self.device]);
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.device)
    }

    pub(crate) fn parts(&self) -> Vec<String> {
        self.register_partitions();
        (1..=self.count)
            .map(|number| format!("{}p{number}", self.device))
            .collect()
    }

    /// Flushes the device and returns its entire contents.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        File::open(&self.device).unwrap().sync_all().unwrap();
        std::fs::read(self.file.path()).unwrap()
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("losetup")
            .args(["--detach", &self.device])
            .status();
    }
}
