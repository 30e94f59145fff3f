//! Makes a disk unbootable while its OS is incomplete.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;

/// The number of bytes at the start of the EFI system partition that are written last. Without
/// them, firmware finds no file system there.
pub const BOOT_BLOCK_SIZE: usize = 4096;

/// Makes a disk unbootable by overwriting the boot block, at `offset` in `device`, with `marker`.
pub fn clear_boot_block(device: &Path, offset: u64, marker: &[u8]) -> anyhow::Result<()> {
    let mut block = marker.to_vec();
    block.resize(BOOT_BLOCK_SIZE, 0);
    let write = || {
        let file = OpenOptions::new().write(true).open(device)?;
        file.write_all_at(&block, offset)?;
        file.sync_all()
    };
    write().with_context(|| format!("cannot write to {}", device.display()))
}
