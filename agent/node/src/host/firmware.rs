//! What the firmware of a machine with UEFI remembers.

use std::fs::File;
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use crate::durable;

/// A file for each variable, where there are any.
pub const VARIABLES: &str = "/sys/firmware/efi/efivars";

/// A variable's value, behind its attributes.
pub fn variable(name: &str) -> Option<Vec<u8>> {
    let bytes = std::fs::read(Path::new(VARIABLES).join(name)).ok()?;
    Some(bytes.get(4..)?.to_vec())
}

/// By these the boot loader starts something else than the newest entry that is good, or waits for somebody to choose: installers of other
/// systems leave them behind, and people at its menu.
const CHOICES: [&str; 3] = [
    "LoaderEntryOneShot-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
    "LoaderEntryDefault-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
    "LoaderConfigTimeout-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
];

/// That a medium sent the machine to its disk: `efibootmgr` has no word for it.
pub const SENT: &str = "MachinedSentToDisk-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";

/// Takes these away. Where the firmware keeps one, the boot loader may heed it: that is said, and no more can be done.
pub fn forget_choices() {
    CHOICES.into_iter().for_each(forget);
}

/// Takes one variable away, if it is there.
pub fn forget(name: &str) {
    let path = Path::new(VARIABLES).join(name);
    let Ok(file) = File::open(&path) else {
        return;
    };
    // They are kept from being deleted by mistake.
    let free =
        ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags - IFlags::IMMUTABLE));
    match free
        .map_err(Into::into)
        .and_then(|()| durable::remove(&path))
    {
        Ok(()) => tracing::info!("the firmware had {name}: it is gone"),
        Err(error) => tracing::warn!("the firmware keeps {name}: {error}"),
    }
}
