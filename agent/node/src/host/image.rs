//! Reads the versions in an OS image: that of the OS, and those of the bundled Kubernetes and etcd.

use std::path::Path;
use std::str::FromStr;

use machine_config::KubernetesVersion;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::upgrade::minor_versions::OsImageVersions;

/// Returns the versions in the running image, if it records them. They change only with a reboot.
pub fn running_image_versions() -> Option<OsImageVersions> {
    read_image_versions(Path::new("/usr"))
}

/// Reads the versions of the image that is mounted at `usr`. An image with a single minor version
/// of each component may record only its Kubernetes version.
pub(crate) fn read_image_versions(usr: &Path) -> Option<OsImageVersions> {
    let read = |path| std::fs::read_to_string(usr.join(path)).ok();
    let kubernetes_only = || {
        read("lib/kubernetes/version")?
            .trim()
            .parse::<KubernetesVersion>()
            .ok()
            .map(OsImageVersions::from)
    };
    read("lib/os-release")
        .and_then(|text| OsImageVersions::from_os_release(&text))
        .or_else(kubernetes_only)
}

/// Returns the running OS version.
pub fn os_version() -> OsVersion {
    read_os_version(Path::new("/usr"))
}

/// Returns the version of the OS image whose `/usr` is at `usr`.
pub(crate) fn read_os_version(usr: &Path) -> OsVersion {
    let os_release = std::fs::read_to_string(usr.join("lib/os-release"));
    os_release_value(&os_release.unwrap_or_default(), "IMAGE_VERSION")
}

/// Returns the level of the extensions that fit the running image. Empty for an older image.
pub fn extension_level() -> String {
    os_release_value(&os_release(), "SYSEXT_LEVEL")
}

/// Returns the serial number of the key list that this image was built with. Older lists are revoked.
pub(crate) fn min_keys_serial() -> u32 {
    os_release_value(&os_release(), "MACHINED_KEYS_SERIAL")
}

pub(crate) fn os_release() -> String {
    std::fs::read_to_string("/usr/lib/os-release").unwrap_or_default()
}

/// Returns a value from os-release, or the default if an older image lacks it.
pub(crate) fn os_release_value<T: FromStr + Default>(os_release: &str, name: &str) -> T {
    let mut lines = os_release.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    value
        .and_then(|value| value.trim_matches('"').parse().ok())
        .unwrap_or_default()
}
