//! Asks a new OS version whether it accepts this machine's config, before the machine reboots into
//! it.
//!
//! The interface is the same in all releases: `machined accepts` reads the config on standard input
//! and prints its result as JSON.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use machine_config::{Architecture, KubernetesVersion, MachineConfig};
use machine_plan::formats::os_version::OsVersion;
use machine_plan::upgrade::minor_versions::{
    MinorUpgrade, OsImageVersions, PinnedVersions, VersionedComponent,
};
use machine_plan::upgrade::release::ReleaseManifest;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde::{Deserialize, Serialize};

use super::{StagingProgress, USR_PARTITION_PREFIX, inactive_version, report_progress};
use crate::files;
use crate::host::systemd::Systemd;
use crate::host::{container, image, programs};
use crate::ledger::{self, ConfigEntry, Ledger};
use crate::paths;
use crate::settings_check;
use crate::storage::disks::table;
use crate::storage::system_disks;

const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

/// The temporary mount point of the other version's `/usr`.
const MOUNT_POINT: &str = "/run/machined/other-usr";

const KUBERNETES_VERSION: &str = "lib/kubernetes/version";

/// The agent cannot mount a partition, so this unit runs [`check_config_with_inactive_slot`].
const CHECK_UNIT: &str = "machined-release@check.service";
const CHECK_RESULT: &str = "/run/machined/release-check";

/// The JSON output of `machined accepts`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ConfigCheckResult {
    /// The config problems, each with its location. Empty if the version accepts the config.
    refused: Vec<String>,
    /// The settings that the version's components could not check. Older versions omit this field.
    #[serde(default, rename = "notChecked")]
    not_checked: Vec<String>,
    /// Whether the version reads the ledger's key rotation state. Older versions omit this field.
    #[serde(default, rename = "readsAuthorities")]
    supports_key_rotation: bool,
}

impl ConfigCheckResult {
    const fn new(refused: Vec<String>) -> Self {
        Self {
            refused,
            not_checked: Vec::new(),
            supports_key_rotation: true,
        }
    }

    /// Returns the reasons why the version that reported this result must not run on this machine.
    fn into_problems(self, has_rotated_keys: bool) -> Vec<String> {
        let mut problems = self.refused;
        if has_rotated_keys && !self.supports_key_rotation {
            problems.push(
                "this machine's CAs have been rotated, and that version would trust the retired \
                 CAs again: use a release that supports CA rotation"
                    .to_owned(),
            );
        }
        problems
    }
}

/// Checks that the newly written version, whose `/usr` is on the partition `usr`, accepts this
/// machine's config.
pub async fn check_config_with_staged_release(
    usr: &Path,
    manifest: &ReleaseManifest,
) -> anyhow::Result<()> {
    report_progress(&StagingProgress {
        step: "checking the config against the new version".to_owned(),
        percent: 96,
        ..StagingProgress::default()
    });
    let version = manifest.version;
    let problems = run_config_check(usr, Some(&manifest.kubernetes)).await;
    let problems = problems.with_context(|| {
        format!("the new OS version {version} cannot check this machine's config")
    })?;
    ensure!(
        problems.is_empty(),
        "the new OS version {version} does not accept this machine's config:\n{}",
        problems.join("\n")
    );
    Ok(())
}

/// Runs the config check of the version in the inactive slot, and saves the result for
/// [`inactive_slot_config_problems`].
pub(super) async fn check_config_with_inactive_slot() -> anyhow::Result<()> {
    let name = format!(
        "{USR_PARTITION_PREFIX}{}",
        inactive_version(image::os_version()).context(
            "the inactive slot is empty, so there is no other OS version to check the config \
             against"
        )?
    );
    let partitions = table::read_partitions(&system_disks::primary()?.disk).await?;
    let usr = partitions.iter().find(|partition| partition.name == name);
    let usr = usr.with_context(|| {
        format!("the system disk has no partition {name} for the OS version in the inactive slot")
    })?;
    let refused = run_config_check(&usr.node, None).await?;
    Ok(files::write_per_boot_note(
        Path::new(CHECK_RESULT),
        &serde_json::to_string(&ConfigCheckResult::new(refused))?,
    )?)
}

/// Returns the problems that the version in the inactive slot finds in this machine's config.
pub async fn inactive_slot_config_problems(systemd: &Systemd) -> anyhow::Result<Vec<String>> {
    files::remove_per_boot_note(Path::new(CHECK_RESULT))?;
    systemd.start(CHECK_UNIT).await?;
    let result: ConfigCheckResult = super::read_json(CHECK_RESULT.into())?;
    Ok(result.refused)
}

/// Runs `machined accepts` from the `/usr` on a partition. `kubernetes` defaults to the version in that `/usr`.
async fn run_config_check(usr: &Path, kubernetes: Option<&str>) -> anyhow::Result<Vec<String>> {
    let ledger = Ledger::open(Path::new(paths::LEDGER_DIR), crate::boot::ledger_clock_fn())?;
    let configs = configs_to_check(&ledger)?;
    std::fs::create_dir_all(MOUNT_POINT)
        .with_context(|| format!("cannot create directory {MOUNT_POINT}"))?;
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    let mounted = if container::is_container() {
        container::mount_usr(usr, MOUNT_POINT)
    } else {
        mount(usr, MOUNT_POINT, c"erofs", flags, None).map_err(Into::into)
    };
    mounted.with_context(|| format!("cannot mount {}", usr.display()))?;
    let at = |path: &str| format!("{MOUNT_POINT}/{path}");
    let problems = async {
        let kubernetes = match kubernetes {
            Some(version) => version.to_owned(),
            None => std::fs::read_to_string(at(KUBERNETES_VERSION))
                .context("cannot read the Kubernetes version of the OS in the inactive slot")?,
        };
        let libraries = at(&format!("lib/{}", Architecture::NATIVE.triplet()));
        let loader = format!("{libraries}/{}", Architecture::NATIVE.dynamic_loader());
        let args = [
            "--library-path",
            &libraries,
            &at("bin/machined"),
            "accepts",
            kubernetes.trim(),
        ];
        let mut problems = Vec::new();
        for config in &configs {
            let output = programs::run(&loader, &args, config.text.expose(), CHECK_TIMEOUT).await?;
            let result: ConfigCheckResult = serde_json::from_str(&output).context(
                "cannot parse the output of machined accepts, the other OS version's config check",
            )?;
            let number = config.generation.number;
            for warning in &result.not_checked {
                tracing::warn!("config generation {number}: {warning}");
            }
            problems.extend(
                result
                    .into_problems(ledger.key_rotation().has_started())
                    .iter()
                    .map(|problem| format!("config generation {number}: {problem}")),
            );
        }
        anyhow::Ok(problems)
    };
    let problems = problems.await;
    unmount(MOUNT_POINT, UnmountFlags::DETACH)
        .with_context(|| format!("cannot unmount {MOUNT_POINT}"))?;
    problems
}

/// Returns the active config and, if it differs, the config of the next boot: a staged config, or
/// the last confirmed config during a try.
fn configs_to_check(ledger: &Ledger) -> anyhow::Result<Vec<Arc<ConfigEntry>>> {
    let current = ledger
        .active_config()
        .context("this machine has no config to check against the other OS version")?;
    let other = ledger.next_boot_config();
    let other = other.filter(|entry| entry.generation.number != current.generation.number);
    Ok([current].into_iter().chain(other).collect())
}

/// Implements `machined accepts`: reads a config from standard input and prints the problems that
/// this version finds in it.
pub fn run_config_compatibility_check() -> anyhow::Result<()> {
    let mut text = Vec::new();
    std::io::stdin()
        .lock()
        .take(2 * machined_proto::DOCUMENT_LIMIT as u64)
        .read_to_end(&mut text)
        .context("machined accepts cannot read the config to check from standard input")?;
    // This binary runs from its own `/usr`, mounted at an arbitrary path on a machine that runs
    // another version.
    let mut args = std::env::args();
    let program = args.next().unwrap_or_default();
    let usr_path = Path::new(&program).ancestors().nth(2);
    let usr = usr_path.and_then(image::read_image_versions);
    let usr_path = usr_path.filter(|_| usr.is_some());
    let named = args
        .nth(1)
        .and_then(|version| version.parse::<KubernetesVersion>().ok());
    let mut own = usr
        .or(named.map(OsImageVersions::from))
        .or_else(image::running_image_versions);
    if let Some((own, named)) = own.as_mut().zip(named) {
        own.kubernetes = named;
    }
    let result = find_problems(
        &text,
        own.as_ref(),
        ledger::read_pinned_versions(Path::new(paths::LEDGER_DIR)),
        image::running_image_versions(),
        usr_path,
    );
    println!("{}", serde_json::to_string(&result)?);
    Ok(())
}

/// Returns the config's problems for the image `own`. `pins` holds the machine's stored minor
/// versions, and `running_image` is the image that it runs now. If `usr` is the `/usr` of the image
/// `own`, its components check their settings too.
fn find_problems(
    text: &[u8],
    own: Option<&OsImageVersions>,
    pins: PinnedVersions,
    running_image: Option<OsImageVersions>,
    usr: Option<&Path>,
) -> ConfigCheckResult {
    let (config, secrets) = match machine_config::parse_stored_config(text) {
        Err(problems) => return ConfigCheckResult::new(lines(problems.iter())),
        Ok(bundle) => (bundle.config, bundle.secrets),
    };
    // An older agent stored no minor versions, so derive them from the running image.
    let pins = match running_image.filter(|_| !pins.is_kubernetes_pinned()) {
        Some(running_image) => pins.clone().pin_running_versions(
            &pins.resolve_versions(config.clone(), &running_image),
            true,
            false,
        ),
        None => pins,
    };
    if let Some(mismatch) = own.and_then(|own| pins.kubernetes_version_mismatch(&config, own)) {
        return ConfigCheckResult::new(vec![format!(
            "{}; specify Kubernetes {} in the config",
            mismatch.reason, mismatch.suggested_version
        )]);
    }
    let Some((own, usr)) = own.zip(usr) else {
        return ConfigCheckResult::new(Vec::new());
    };
    let config = config_at_first_boot(config, own, &pins, image::read_os_version(usr));
    let checks = settings_check::needed_checks(&config, None, secrets.as_ref());
    let findings = settings_check::check_with_image(usr, &checks);
    ConfigCheckResult {
        not_checked: lines(findings.not_checked.iter()),
        ..ConfigCheckResult::new(lines(findings.refused.iter()))
    }
}

fn lines(problems: impl Iterator<Item = impl ToString>) -> Vec<String> {
    problems.map(|problem| problem.to_string()).collect()
}

/// Returns `config` with the component versions that the image `own` would start. A worker may upgrade
/// its kubelet together with the OS.
fn config_at_first_boot(
    config: MachineConfig,
    own: &OsImageVersions,
    pins: &PinnedVersions,
    version: OsVersion,
) -> MachineConfig {
    let config = pins.resolve_versions(config, own);
    let upgraded = pins.kubelet_requested_with_os(version).and_then(|minor| {
        let part = VersionedComponent::Kubelet;
        own.config_after_upgrade(&config, MinorUpgrade { part, minor })
    });
    upgraded.unwrap_or(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_without_ca_rotation_is_refused_once_the_keys_are_rotated() {
        let problems = |output: &str, has_rotated_keys| {
            let result: ConfigCheckResult = serde_json::from_str(output).unwrap();
            result.into_problems(has_rotated_keys)
        };
        let (older, own) = (r#"{"refused":[]}"#, ConfigCheckResult::new(Vec::new()));
        assert!(problems(older, false).is_empty());
        assert!(problems(older, true)[0].contains("would trust the retired CAs again"));
        assert!(problems(&serde_json::to_string(&own).unwrap(), true).is_empty());
    }

    #[test]
    fn upgrade_checks_both_the_active_config_and_the_next_boots_config() {
        use crate::ledger::{ActivationMode, ConfigSubmission};
        let text = &crate::testing::cluster::cluster().control_plane;
        let trying = ActivationMode::Try {
            timeout_ms: 600_000,
        };
        for (mode, expected) in [
            (ActivationMode::Auto, &[2][..]),
            (ActivationMode::Staged, &[1, 2]),
            (trying, &[2, 1]),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let ledger = Ledger::open(folder.path(), crate::boot::ledger_clock_fn()).unwrap();
            for mode in [ActivationMode::Auto, mode] {
                let bundle = machine_config::parse_stored_config(text.as_bytes()).unwrap();
                let acceptance = ConfigSubmission::new(text.clone(), bundle, "admin".to_owned());
                ledger
                    .store_config(ConfigSubmission { mode, ..acceptance })
                    .unwrap();
            }
            let configs = configs_to_check(&ledger).unwrap();
            let numbers: Vec<_> = configs
                .iter()
                .map(|config| config.generation.number)
                .collect();
            assert_eq!(numbers, expected);
        }
    }

    #[test]
    fn config_check_names_unknown_keys_and_incompatible_kubernetes_version() {
        let good = &crate::testing::cluster::cluster().control_plane;
        assert_eq!(
            find_problems(good.as_bytes(), None, PinnedVersions::default(), None, None).refused,
            Vec::<String>::new()
        );
        let bad = good.replacen("machine:\n", "machine:\n  colour: green\n", 1);
        let problems =
            find_problems(bad.as_bytes(), None, PinnedVersions::default(), None, None).refused;
        assert!(
            problems.iter().any(|why| why.contains("colour")),
            "{problems:?}"
        );
        let other = find_problems(
            good.as_bytes(),
            Some(&"v1.36.1".parse::<KubernetesVersion>().unwrap().into()),
            PinnedVersions::default(),
            None,
            None,
        )
        .refused;
        assert!(other.iter().any(|why| why.contains("v1.36.1")), "{other:?}");
    }

    #[test]
    fn kubelet_that_comes_with_the_os_upgrade_checks_the_settings() {
        let newest = format!("kubernetesVersion: {}", KubernetesVersion::NEWEST);
        let text = &crate::testing::cluster::cluster().worker;
        let text = text.replace(&newest, "kubernetesVersion: v1.36");
        let config = machine_config::parse_stored_config(text.as_bytes())
            .unwrap()
            .config;
        let os_release = "MACHINED_KUBERNETES=\"v1.37.0 v1.36.1\"\nMACHINED_ETCD=3.7\n";
        let own = OsImageVersions::from_os_release(os_release).unwrap();
        let requested = "1.2.0".parse().unwrap();
        let pins = PinnedVersions::default().with_kubelet_for_os_upgrade(Some(37), requested);
        for (version, minor) in [("1.2.0", 37), ("1.1.0", 36)] {
            let found = config_at_first_boot(config.clone(), &own, &pins, version.parse().unwrap());
            assert_eq!(found.kubelet_version().minor(), minor);
        }
    }
}
