//! Finds NICs and storage adapters that have no driver. A machine without its network or its disk
//! can report this only on the console.

use std::path::Path;

/// The sysfs directory that lists PCI devices.
pub const PCI_DEVICES_DIR: &str = "/sys/bus/pci/devices";

/// Lists the storage and network devices that have no driver bound, as pairs of PCI address and
/// description.
pub fn find_driverless_storage_and_nics(devices: &Path) -> Vec<(String, String)> {
    let folders = std::fs::read_dir(devices).into_iter().flatten().flatten();
    let mut found: Vec<_> = folders
        .filter(|device| !device.path().join("driver").exists())
        .filter_map(|device| {
            let read = |name: &str| std::fs::read_to_string(device.path().join(name));
            let number = |name: &str| {
                let text = read(name).ok()?;
                Some(text.trim().trim_start_matches("0x").to_owned())
            };
            let kind = match number("class")?.get(..2)? {
                "01" => "storage adapter",
                "02" => "network card",
                _ => return None,
            };
            let description = format!("{kind} {}:{}", number("vendor")?, number("device")?);
            Some((
                device.file_name().to_string_lossy().into_owned(),
                description,
            ))
        })
        .collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_nics_and_storage_adapters_without_a_driver() {
        let devices = tempfile::tempdir().unwrap();
        for (place, class, driven) in [
            ("0000:00:1f.0", "0x060100", false),
            ("0000:01:00.0", "0x020000", true),
            ("0000:02:00.0", "0x020000", false),
            ("0000:00:17.0", "0x010601", false),
        ] {
            let folder = devices.path().join(place);
            std::fs::create_dir(&folder).unwrap();
            for (name, text) in [("class", class), ("vendor", "0x8086"), ("device", "0x1572")] {
                crate::durable::write_atomically(&folder.join(name), text.as_bytes(), 0o644)
                    .unwrap();
            }
            if driven {
                std::os::unix::fs::symlink("/", folder.join("driver")).unwrap();
            }
        }
        let named = |place: &str, what: &str| (place.to_owned(), what.to_owned());
        let expected = [
            named("0000:00:17.0", "storage adapter 8086:1572"),
            named("0000:02:00.0", "network card 8086:1572"),
        ];
        assert_eq!(find_driverless_storage_and_nics(devices.path()), expected);
        assert!(find_driverless_storage_and_nics(Path::new("/nowhere")).is_empty());
    }
}
