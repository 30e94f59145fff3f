//! Reads the installer image that this machine booted from, if any, through the files that the
//! initrd provides.

use std::path::{Path, PathBuf};

use anyhow::Context;
use machine_config::medium::Medium;

use super::write::InstallSource;

/// The directory in which the initrd exposes the installer image (image/initrd/init).
pub const FOLDER: &str = "/run/medium";

/// Returns the paths of the files to install, or `None` if the machine did not boot from an
/// installer image.
pub fn source(folder: &Path) -> Option<InstallSource> {
    folder.is_dir().then(|| InstallSource {
        table: folder.join("table"),
        esp: folder.join("esp"),
        usr: folder.join("usr"),
        tree: folder.join("usr-verity"),
    })
}

/// Reads the settings that the operator embedded in the installer image. A disk image has its own
/// settings area, which takes precedence over the area in its kernel image.
pub fn operators(folder: &Path) -> anyhow::Result<Medium> {
    let mut last = Medium::default();
    for name in ["operator.boot", "operator.disk"] {
        let path: PathBuf = folder.join(name);
        let bytes = match std::fs::read(&path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let medium = Medium::read(&bytes)
            .map_err(|why| anyhow::anyhow!("invalid operator settings in the installer image: {why}"))?;
        if medium.enrolment.is_some() || !medium.machines.is_empty() || medium.renew {
            last = medium;
        }
    }
    Ok(last)
}

/// Returns this machine's hardware identifiers: its serial number, UUID and MAC addresses.
pub fn names() -> Vec<String> {
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(path).ok()?;
        let text = text.trim().to_owned();
        (!text.is_empty()).then_some(text)
    };
    let firmware = Path::new("/sys/class/dmi/id");
    let of_firmware = ["product_serial", "product_uuid"].map(|name| read(firmware.join(name)));
    let cards = std::fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten();
    let cards = cards.map(|card| read(card.path().join("address")));
    let names = of_firmware.into_iter().chain(cards).flatten();
    names.filter(|name| name != "00:00:00:00:00:00").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_has_started_from_its_disk_has_no_medium() {
        assert!(source(Path::new("/nowhere")).is_none());
        assert!(
            operators(Path::new("/nowhere"))
                .unwrap()
                .machines
                .is_empty()
        );
        let folder = tempfile::tempdir().unwrap();
        assert!(source(folder.path()).is_some());
        crate::durable::replace(&folder.path().join("operator.disk"), b"other", 0o600).unwrap();
        let told = operators(folder.path()).unwrap_err().to_string();
        assert!(told.contains("unsupported format version"), "{told}");
    }
}
