//! What the image of a system has of Kubernetes and etcd.

use std::path::Path;

use machine_config::KubernetesVersion;
use machine_plan::minors::Image;

/// This system's, where it says so. It is another one only after a boot.
pub fn own() -> Option<Image> {
    of(Path::new("/usr"))
}

/// That of a `/usr`. Images with one minor of each may name their Kubernetes alone.
pub(crate) fn of(usr: &Path) -> Option<Image> {
    let read = |path| std::fs::read_to_string(usr.join(path)).ok();
    let alone = || {
        read("lib/kubernetes/version")?
            .trim()
            .parse::<KubernetesVersion>()
            .ok()
            .map(Image::from)
    };
    read("lib/os-release")
        .and_then(|text| Image::read(&text))
        .or_else(alone)
}
