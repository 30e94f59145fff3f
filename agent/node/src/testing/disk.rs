//! Disks with partitions, on loop devices.

use std::fs::File;
use std::path::Path;
use std::process::Command;

/// What a program prints, without the line's end.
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

/// It goes with its file.
pub(crate) struct LoopDisk {
    device: String,
    count: usize,
    file: tempfile::NamedTempFile,
}

impl LoopDisk {
    /// With the partitions of a table for `sfdisk`.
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

    /// Tells a kernel of the partitions that reads no GPT itself, and forgets them with each change of the table.
    pub(crate) fn know(&self) {
        run("partx", &["--update", &self.device]);
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(&self.device)
    }

    pub(crate) fn parts(&self) -> Vec<String> {
        self.know();
        (1..=self.count)
            .map(|number| format!("{}p{number}", self.device))
            .collect()
    }

    /// All that has reached it.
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
