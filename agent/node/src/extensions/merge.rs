//! Mounts extensions through dm-verity, and merges them over `/usr`. They are never unmerged.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use machine_plan::extensions::ExtensionManifest;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use crate::host::programs;

const VERITY_TIMEOUT: Duration = Duration::from_secs(120);
const DEPMOD_TIMEOUT: Duration = Duration::from_secs(300);

const MOUNT_FLAGS: MountFlags = MountFlags::RDONLY.union(MountFlags::NODEV);

/// Mounts an extension's image below `runtime_dir`, and returns the mount point.
pub(super) async fn mount_image(
    runtime_dir: &Path,
    image: &Path,
    manifest: &ExtensionManifest,
) -> anyhow::Result<PathBuf> {
    // veritysetup would open the file for writing. The state partition could then not be remounted
    // read-only at shutdown, and would need a journal recovery at every boot.
    let arguments = ["--find", "--show", "--read-only", &image.to_string_lossy()];
    let device = programs::run("losetup", &arguments, "", VERITY_TIMEOUT).await?;
    let (device, name) = (
        device.trim(),
        format!("machined-extension-{}", manifest.name),
    );
    let offset = format!("--hash-offset={}", manifest.image.hash_offset);
    let arguments = [
        "open",
        device,
        &name,
        device,
        &manifest.image.root_hash,
        &offset,
    ];
    programs::run("veritysetup", &arguments, "", VERITY_TIMEOUT).await?;
    let layer = runtime_dir.join("layers").join(&manifest.name);
    std::fs::create_dir_all(&layer)?;
    mount(
        format!("/dev/mapper/{name}"),
        &layer,
        c"erofs",
        MOUNT_FLAGS,
        None,
    )
    .context("cannot mount its image")?;
    Ok(layer)
}

/// Mounts the overlay on `/usr`. The OS image lies above the extensions, so that none of them can
/// replace one of its files. Only the index of the kernel modules is replaced.
pub(super) async fn merge_over_usr(
    runtime_dir: &Path,
    extensions: Vec<PathBuf>,
    has_modules: bool,
) -> anyhow::Result<()> {
    let mut layers = [vec![PathBuf::from("/usr")], extensions].concat();
    if has_modules {
        let index = build_module_index(runtime_dir, &layers).await;
        layers.insert(0, index.context("cannot index the kernel modules")?);
    }
    mount_overlay(&layers, Path::new("/usr"))
}

/// Runs `depmod` over all layers, and returns a layer with its output.
async fn build_module_index(runtime_dir: &Path, layers: &[PathBuf]) -> anyhow::Result<PathBuf> {
    let [preview, index] = ["preview", "index"].map(|name| runtime_dir.join(name));
    for root in [&preview, &index] {
        std::fs::create_dir_all(root.join("usr/lib"))?;
        std::os::unix::fs::symlink("usr/lib", root.join("lib"))?;
    }
    mount_overlay(layers, &preview.join("usr"))?;
    let [input, output] = [&preview, &index].map(|root| root.display().to_string());
    let indexed = programs::run(
        "depmod",
        &["--basedir", &input, "--outdir", &output],
        "",
        DEPMOD_TIMEOUT,
    )
    .await;
    unmount(preview.join("usr"), UnmountFlags::DETACH)?;
    indexed.map(|_| index.join("usr"))
}

/// Mounts the layers read-only. The first is the topmost.
fn mount_overlay(layers: &[PathBuf], target: &Path) -> anyhow::Result<()> {
    let layers: Vec<_> = layers
        .iter()
        .map(|layer| layer.display().to_string())
        .collect();
    let options = CString::new(format!("lowerdir={}", layers.join(":")))?;
    mount(
        c"extensions",
        target,
        c"overlay",
        MOUNT_FLAGS,
        options.as_c_str(),
    )
    .with_context(|| format!("cannot mount an overlay on {}", target.display()))
}
