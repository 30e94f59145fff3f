//! Reads the installer image that this machine booted from, if any, through the files that the
//! initrd provides.

use std::path::{Path, PathBuf};

use anyhow::Context;
use machine_config::installer_data::InstallerData;

use super::write::InstallSource;

/// The directory in which the initrd exposes the installer image (image/initrd/init).
pub const INSTALLER_IMAGE_DIR: &str = "/run/medium";

/// Returns the paths of the files to install, or `None` if the machine did not boot from an
/// installer image.
pub fn install_source_paths(dir: &Path) -> Option<InstallSource> {
    dir.is_dir().then(|| InstallSource {
        table: dir.join("table"),
        esp: dir.join("esp"),
        usr: dir.join("usr"),
        verity: dir.join("usr-verity"),
    })
}

/// Reads the settings that the operator embedded in the installer image. A disk image has its own
/// settings area, which takes precedence over the area in its kernel image.
pub fn read_embedded_installer_settings(dir: &Path) -> anyhow::Result<InstallerData> {
    let mut last = InstallerData::default();
    for name in ["operator.boot", "operator.disk"] {
        let path: PathBuf = dir.join(name);
        let bytes = match std::fs::read(&path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let settings = InstallerData::parse_data_area(&bytes).map_err(|why| {
            anyhow::anyhow!("invalid operator settings in the installer image: {why}")
        })?;
        if settings.enrolment.is_some() || !settings.machines.is_empty() || settings.renew {
            last = settings;
        }
    }
    Ok(last)
}

/// Returns this machine's hardware identifiers: its serial number, UUID and MAC addresses.
pub fn hardware_ids() -> Vec<String> {
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(path).ok()?;
        let text = text.trim().to_owned();
        (!text.is_empty()).then_some(text)
    };
    let firmware = Path::new("/sys/class/dmi/id");
    let dmi_ids = ["product_serial", "product_uuid"].map(|name| read(firmware.join(name)));
    let nics = std::fs::read_dir("/sys/class/net")
        .into_iter()
        .flatten()
        .flatten();
    let nics = nics.map(|nic| read(nic.path().join("address")));
    let names = dmi_ids.into_iter().chain(nics).flatten();
    names.filter(|name| name != "00:00:00:00:00:00").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_installer_image_is_no_error_but_unknown_settings_format_is() {
        assert!(install_source_paths(Path::new("/nowhere")).is_none());
        assert!(
            read_embedded_installer_settings(Path::new("/nowhere"))
                .unwrap()
                .machines
                .is_empty()
        );
        let folder = tempfile::tempdir().unwrap();
        assert!(install_source_paths(folder.path()).is_some());
        crate::durable::write_atomically(&folder.path().join("operator.disk"), b"other", 0o600)
            .unwrap();
        let message = read_embedded_installer_settings(folder.path())
            .unwrap_err()
            .to_string();
        assert!(message.contains("unsupported format version"), "{message}");
    }
}
