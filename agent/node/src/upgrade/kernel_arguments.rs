//! Applies the kernel arguments that a config adds to the kernel image's command line.
//!
//! The arguments get their own boot entry and a trial boot (`trial.rs`). If the kernel does not
//! boot or the machine becomes unreachable, the machine boots without them again.

use std::path::Path;

use anyhow::{bail, ensure};
use machine_plan::render::KERNEL_ARGUMENTS;
use machine_plan::starts::{self, Heard, MARK, Start, What};

use crate::host::cmdline;
use crate::host::firmware;
use crate::network::reachability;
use crate::upgrade::boot_loader;
use crate::upgrade::boot_loader::esp::{self, Esp, KernelImage};

/// Returns the config's kernel arguments as one line.
fn wanted() -> String {
    let wanted = std::fs::read_to_string(KERNEL_ARGUMENTS).unwrap_or_default();
    wanted.trim().to_owned()
}

/// Creates a boot entry for the running system with the config's kernel arguments. Runs once per
/// boot and whenever the arguments change.
pub async fn run() -> anyhow::Result<()> {
    let wanted = wanted();
    let Some(esp) = Esp::booted().await? else {
        ensure!(
            wanted.is_empty(),
            "cannot set kernel arguments because this machine does not boot from its own disk: set them where the kernel is loaded"
        );
        return Ok(());
    };
    ensure!(
        wanted.is_empty() || !esp::secure_boot(),
        "cannot add kernel arguments: Secure Boot allows only the arguments that were signed with the kernel image"
    );
    firmware::forget_choices();
    let running = cmdline::read();
    let usr = esp::usr_hash(&running).unwrap_or_default();
    let image = esp::kernel_image(esp.path(), usr)?;
    put(esp.path(), &image, &wanted, reachability::gateways().await)
}

/// Creates a boot entry with the kernel arguments on the ESP of a newly installed disk.
pub async fn install(partition: &Path, wanted: &[String]) -> anyhow::Result<()> {
    if wanted.is_empty() || esp::secure_boot() {
        return Ok(());
    }
    let esp = Esp::mount(partition).await?;
    let Some(image) = esp::kernel_images(esp.path()).pop() else {
        bail!("the boot partition has no kernel image");
    };
    let heard = reachability::gateways().await;
    put(esp.path(), &image, &wanted.join(" "), heard)
}

/// Returns the image's own command line, followed by a marker and the config's arguments. Returns
/// `None` if the config adds no arguments.
pub fn with(own: &str, wanted: &str) -> Option<String> {
    (!wanted.is_empty()).then(|| format!("{own} {MARK} {wanted}"))
}

/// Adds a boot entry with the arguments unless it is already the default. `root` is the mount point
/// of the ESP.
fn put(root: &Path, image: &KernelImage, wanted: &str, heard: Heard) -> anyhow::Result<()> {
    boot_loader::forget_earlier(root)?;
    let what = What {
        image: image.path.clone(),
        version: None,
        arguments: with(&image.arguments, wanted),
    };
    let same = |start: &Start| {
        (&start.what.image, &start.what.arguments) == (&what.image, &what.arguments)
    };
    let there = boot_loader::all(root)?;
    // Remove rejected entries with other arguments, so that those arguments get a new trial if they
    // are configured again.
    for old in there
        .iter()
        .filter(|start| start.is_refused() && start.what.image == what.image && !same(start))
    {
        boot_loader::remove(root, old)?;
    }
    match starts::first(&there) {
        Some(first) if same(first) => return Ok(()),
        // Leave a version on trial alone, or its trial would test two changes at once.
        Some(first) if first.what.version.is_some() && first.is_try() => {
            bail!(
                "cannot change kernel arguments until version {} has passed its post-upgrade health checks",
                first.what.version.unwrap_or_default()
            )
        }
        // The boot loader boots the unmodified image without an entry.
        None if what.arguments.is_none() => return Ok(()),
        _ => {}
    }
    ensure!(
        !there.iter().any(|start| start.is_refused() && same(start)),
        "the machine failed to boot with the configured kernel arguments and is running without them: change machine.kernelArguments"
    );
    boot_loader::add(root, &Start::next(&there, what, heard))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARD: Heard = Heard {
        ipv4: true,
        ipv6: false,
        control_plane: false,
    };

    fn image() -> KernelImage {
        KernelImage {
            path: "EFI/Linux/machined-1.efi".to_owned(),
            arguments: "usrhash=00 quiet".to_owned(),
        }
    }

    fn starts(root: &Path) -> Vec<String> {
        boot_loader::all(root)
            .unwrap()
            .iter()
            .map(Start::name)
            .collect()
    }

    #[test]
    fn a_start_is_written_once_and_follows_the_config() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let put = |wanted: &str| put(root, &image(), wanted, HEARD);
        put("").unwrap();
        assert!(
            !root.join("loader").exists(),
            "no boot entry is written if no arguments are configured"
        );
        put("a=1 b").unwrap();
        put("a=1 b").unwrap();
        assert_eq!(starts(root), ["machined-000001+3-0.conf"]);
        let first = boot_loader::all(root).unwrap().remove(0);
        assert_eq!(
            first.what.arguments.as_deref(),
            Some("usrhash=00 quiet machined.arguments a=1 b")
        );

        boot_loader::rename(root, &first, &first.refused()).unwrap();
        let why = put("a=1 b").unwrap_err().to_string();
        assert!(why.contains("failed to boot with the configured kernel arguments"), "{why}");
        put("a=1").unwrap();
        assert_eq!(
            starts(root),
            ["machined-000002+3-0.conf"],
            "different arguments get a new trial entry"
        );
        let second = boot_loader::all(root).unwrap().remove(0);
        boot_loader::keep(root, &second).unwrap();
        put("").unwrap();
        let last = boot_loader::all(root).unwrap().pop().unwrap();
        assert!(last.is_try() && last.what.arguments.is_none(), "{last:?}");
        assert_eq!(
            starts(root),
            ["machined-000002.conf", "machined-000003+3-0.conf"]
        );
    }

    #[test]
    fn another_version_proves_itself_before_its_arguments_change() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let version = Some("1.2.0".parse().unwrap());
        let what = What {
            image: "EFI/machined/1.2.0.efi".into(),
            version,
            arguments: None,
        };
        boot_loader::add(root, &Start::next(&[], what, HEARD)).unwrap();
        let why = put(root, &image(), "a=1", HEARD).unwrap_err().to_string();
        assert!(why.contains("until version 1.2.0 has passed its post-upgrade health checks"), "{why}");
    }

    #[test]
    fn whoever_is_ended_in_the_middle_is_completed_by_the_next_run() {
        use crate::durable::steps;
        for count in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            put(root, &image(), "old", HEARD).unwrap();
            let old = boot_loader::all(root).unwrap().remove(0);
            boot_loader::keep(root, &old).unwrap();
            steps::record(count);
            let ended = put(root, &image(), "new", HEARD).is_err();
            steps::recorded();
            put(root, &image(), "new", HEARD).unwrap();
            let there = boot_loader::all(root).unwrap();
            let first = starts::first(&there).unwrap();
            assert!(
                first.what.arguments.as_deref().unwrap().ends_with(" new"),
                "after step {count}"
            );
            if !ended {
                assert!(count > 2, "the change must take more than two disk steps");
                break;
            }
        }
    }
}
