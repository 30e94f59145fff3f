//! Applies the kernel arguments that a config adds to the kernel image's command line.
//!
//! The arguments get their own boot entry and a trial boot (`trial.rs`). If the kernel does not
//! boot or the machine becomes unreachable, the machine boots without them again.

use std::path::Path;

use anyhow::{bail, ensure};
use machine_plan::health::snapshot::GatewayAndPeerReachability;
use machine_plan::render::KERNEL_CMDLINE_FILE;
use machine_plan::upgrade::boot_entries::{
    self, BootEntry, BootTarget, CONFIG_KERNEL_ARGS_SEPARATOR,
};

use crate::host::cmdline;
use crate::host::firmware;
use crate::network::reachability;
use crate::upgrade::boot_loader;
use crate::upgrade::boot_loader::esp::{self, KernelImage, MountedEsp};
use crate::upgrade::boot_loader::partitions::BootPartitions;

/// Returns the config's kernel arguments as one line.
fn configured_arguments() -> String {
    let wanted = std::fs::read_to_string(KERNEL_CMDLINE_FILE).unwrap_or_default();
    wanted.trim().to_owned()
}

/// Creates a boot entry for the running system with the config's kernel arguments. Runs once per
/// boot and whenever the arguments change.
pub async fn apply_kernel_arguments() -> anyhow::Result<()> {
    let wanted = configured_arguments();
    let Some(esp) = BootPartitions::mount_if_booted_from_disk().await? else {
        ensure!(
            wanted.is_empty(),
            "cannot set kernel arguments because this machine does not boot from its own disk: set them where the kernel is loaded"
        );
        return Ok(());
    };
    ensure!(
        wanted.is_empty() || !esp::is_secure_boot_enabled(),
        "cannot add kernel arguments: Secure Boot allows only the arguments that were signed with the kernel image"
    );
    firmware::clear_boot_overrides();
    let running = cmdline::read();
    let usr = esp::usr_hash(&running).unwrap_or_default();
    let image = esp::find_kernel_image(esp.mount_point(), usr)?;
    let gateways = reachability::probe_gateways().await;
    let result = ensure_boot_entry(esp.mount_point(), &image, &wanted, gateways);
    result.and(esp.copy_to_mirror().await)
}

/// Creates a boot entry with the kernel arguments on the ESP of a newly installed disk.
pub async fn install_kernel_arguments(partition: &Path, wanted: &[String]) -> anyhow::Result<()> {
    if wanted.is_empty() || esp::is_secure_boot_enabled() {
        return Ok(());
    }
    let esp = MountedEsp::mount(partition).await?;
    let Some(image) = esp::list_kernel_images(esp.mount_point()).pop() else {
        bail!("cannot set the kernel arguments: the boot partition has no kernel image");
    };
    let gateways = reachability::probe_gateways().await;
    ensure_boot_entry(esp.mount_point(), &image, &wanted.join(" "), gateways)
}

/// Returns the image's own command line, followed by a marker and the config's arguments. Returns
/// `None` if the config adds no arguments.
pub fn extend_cmdline(embedded: &str, extra: &str) -> Option<String> {
    (!extra.is_empty()).then(|| format!("{embedded} {CONFIG_KERNEL_ARGS_SEPARATOR} {extra}"))
}

/// Adds a boot entry with the arguments unless it is already the default. `root` is the mount point
/// of the ESP.
fn ensure_boot_entry(
    root: &Path,
    image: &KernelImage,
    wanted: &str,
    gateways: GatewayAndPeerReachability,
) -> anyhow::Result<()> {
    boot_loader::remove_legacy_entries(root)?;
    let entries = boot_loader::list_and_repair_entries(root)?;
    let last_good = boot_entries::last_good_entry(&entries, &image.path);
    let target = BootTarget {
        image: image.path.clone(),
        version: None,
        arguments: extend_cmdline(&image.arguments, wanted),
        extensions: last_good.and_then(|entry| entry.target.extensions.clone()),
    };
    let is_same = |entry: &BootEntry| {
        (&entry.target.image, &entry.target.arguments) == (&target.image, &target.arguments)
    };
    // Remove rejected entries with other arguments, so that those arguments get a new trial if they
    // are configured again.
    for old in entries
        .iter()
        .filter(|entry| entry.has_failed() && entry.target.image == target.image && !is_same(entry))
    {
        boot_loader::remove_entry(root, old)?;
    }
    match boot_entries::next_entry_to_boot(&entries) {
        Some(first) if is_same(first) => return Ok(()),
        // Leave a version on trial alone, or its trial would test two changes at once.
        Some(first) if first.target.version.is_some() && first.is_on_trial() => {
            bail!(
                "cannot change kernel arguments until version {} has passed its post-upgrade health checks",
                first.target.version.unwrap_or_default()
            )
        }
        Some(first) if first.is_on_trial() && first.target.extensions != target.extensions => {
            bail!(
                "cannot change kernel arguments until the changed extensions have passed their health checks"
            )
        }
        // The boot loader boots the unmodified image without an entry.
        None if target.arguments.is_none() => return Ok(()),
        _ => {}
    }
    ensure!(
        !entries.iter().any(|entry| entry.has_failed()
            && is_same(entry)
            && entry.target.extensions == target.extensions),
        "the machine failed to boot with the configured kernel arguments and is running without them: change machine.kernelArguments"
    );
    boot_loader::add_entry(
        root,
        &BootEntry::new_trial_entry(&entries, target, gateways),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const REACHABLE: GatewayAndPeerReachability = GatewayAndPeerReachability {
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

    fn entry_names(root: &Path) -> Vec<String> {
        boot_loader::list_and_repair_entries(root)
            .unwrap()
            .iter()
            .map(BootEntry::file_name)
            .collect()
    }

    #[test]
    fn boot_entry_is_written_once_per_change_of_kernel_arguments() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let put = |wanted: &str| ensure_boot_entry(root, &image(), wanted, REACHABLE);
        put("").unwrap();
        assert!(
            !root.join("loader").exists(),
            "no boot entry is written if no arguments are configured"
        );
        put("a=1 b").unwrap();
        put("a=1 b").unwrap();
        assert_eq!(entry_names(root), ["machined-000001+3-0.conf"]);
        let first = boot_loader::list_and_repair_entries(root)
            .unwrap()
            .remove(0);
        assert_eq!(
            first.target.arguments.as_deref(),
            Some("usrhash=00 quiet machined.arguments a=1 b")
        );

        boot_loader::rename_entry(root, &first, &first.marked_failed()).unwrap();
        let why = put("a=1 b").unwrap_err().to_string();
        assert!(
            why.contains("failed to boot with the configured kernel arguments"),
            "{why}"
        );
        put("a=1").unwrap();
        assert_eq!(
            entry_names(root),
            ["machined-000002+3-0.conf"],
            "different arguments get a new trial entry"
        );
        let second = boot_loader::list_and_repair_entries(root)
            .unwrap()
            .remove(0);
        boot_loader::mark_entry_good(root, &second).unwrap();
        put("").unwrap();
        let last = boot_loader::list_and_repair_entries(root)
            .unwrap()
            .pop()
            .unwrap();
        assert!(
            last.is_on_trial() && last.target.arguments.is_none(),
            "{last:?}"
        );
        assert_eq!(
            entry_names(root),
            ["machined-000002.conf", "machined-000003+3-0.conf"]
        );
    }

    #[test]
    fn kernel_arguments_cannot_change_while_an_upgrade_is_on_trial() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let version = Some("1.2.0".parse().unwrap());
        let target = BootTarget {
            extensions: None,
            image: "EFI/machined/1.2.0.efi".into(),
            version,
            arguments: None,
        };
        boot_loader::add_entry(root, &BootEntry::new_trial_entry(&[], target, REACHABLE)).unwrap();
        let why = ensure_boot_entry(root, &image(), "a=1", REACHABLE)
            .unwrap_err()
            .to_string();
        assert!(
            why.contains("until version 1.2.0 has passed its post-upgrade health checks"),
            "{why}"
        );
    }

    #[test]
    fn changed_kernel_arguments_keep_the_extensions_of_the_good_entry() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let extensions = Some([("zfs", "a".repeat(64))].into_iter().collect());
        let target = BootTarget {
            image: image().path,
            version: None,
            arguments: None,
            extensions,
        };
        let trial = BootEntry::new_trial_entry(&[], target.clone(), REACHABLE);
        boot_loader::add_entry(root, &trial).unwrap();
        let why = ensure_boot_entry(root, &image(), "a=1", REACHABLE).unwrap_err();
        assert!(
            why.to_string().contains("until the changed extensions"),
            "{why}"
        );
        boot_loader::mark_entry_good(root, &trial).unwrap();
        ensure_boot_entry(root, &image(), "a=1", REACHABLE).unwrap();
        let entries = boot_loader::list_and_repair_entries(root).unwrap();
        let next = &boot_entries::next_entry_to_boot(&entries).unwrap().target;
        assert!(next.arguments.is_some() && next.extensions == target.extensions);
    }

    #[test]
    fn interrupted_kernel_argument_change_is_completed_by_the_next_run() {
        use crate::durable::steps;
        for count in 0.. {
            let root = tempfile::tempdir().unwrap();
            let root = root.path();
            ensure_boot_entry(root, &image(), "old", REACHABLE).unwrap();
            let old = boot_loader::list_and_repair_entries(root)
                .unwrap()
                .remove(0);
            boot_loader::mark_entry_good(root, &old).unwrap();
            steps::record(count);
            let interrupted = ensure_boot_entry(root, &image(), "new", REACHABLE).is_err();
            steps::recorded();
            ensure_boot_entry(root, &image(), "new", REACHABLE).unwrap();
            let entries = boot_loader::list_and_repair_entries(root).unwrap();
            let first = boot_entries::next_entry_to_boot(&entries).unwrap();
            assert!(
                first.target.arguments.as_deref().unwrap().ends_with(" new"),
                "after step {count}"
            );
            if !interrupted {
                assert!(count > 2, "the change must take more than two disk steps");
                break;
            }
        }
    }
}
