//! NoCloud seeds: the small media on which hypervisors hand over a first config.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::put;

fn run(program: &str, arguments: &[&OsStr]) -> anyhow::Result<()> {
    let status = Command::new(program).args(arguments).status();
    let status = status.with_context(|| format!("run {program}"))?;
    ensure!(status.success(), "{program} failed");
    Ok(())
}

/// As cloud-localds makes it.
pub fn seed_in_a_drive(medium: &Path, config: &Path) -> anyhow::Result<()> {
    let folder = medium.with_extension("files");
    std::fs::create_dir(&folder)?;
    std::fs::copy(config, folder.join("user-data"))?;
    put(&folder.join("meta-data"), "instance-id: cp1\n")?;
    let words = "-as mkisofs -quiet -V cidata -J -r -o";
    let mut words: Vec<&OsStr> = words.split(' ').map(OsStr::new).collect();
    words.extend([medium.as_os_str(), folder.as_os_str()]);
    run("xorriso", &words)
}

/// With a label as only FAT has it.
pub fn seed_on_a_disk(disk: &Path, user_data: &Path) -> anyhow::Result<()> {
    std::fs::File::create(disk)?.set_len(4 << 20)?;
    let label = ["-n".as_ref(), "CIDATA".as_ref(), disk.as_os_str()];
    run("mkfs.vfat", &label)?;
    let at = ["-i".as_ref(), disk.as_os_str(), user_data.as_os_str()];
    run("mcopy", &[&at[..], &["::user-data".as_ref()]].concat())
}
