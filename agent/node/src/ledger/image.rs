//! Stores the Kubernetes and etcd minor versions to which the machine is pinned, and resolves
//! configs against them and the running image.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use machine_config::{KubernetesVersion, MachineConfig, minor_upgrade_problems};
use machine_plan::formats::os_version::OsVersion;
use machine_plan::reconcile::observed::ObservedVersionPins;
use machine_plan::upgrade::minor_versions::{
    KubernetesVersionMismatch, OsImageVersions, PinnedVersions, VersionedComponent,
};
use serde::{Deserialize, Serialize};

use super::{Inner, Ledger, LedgerError};

/// The pins are stored twice, because a machine that lost them would start an API server that is
/// older than its data. The first readable file is used.
const FILES: [&str; 2] = ["minors", "minors.copy"];
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct StoredPins {
    version: u32,
    #[serde(flatten)]
    pins: PinnedVersions,
}

/// Returns the stored pins. If neither file can be read, returns the defaults and the error, if
/// there was one.
pub(super) fn read_pins_or_report_damage(directory: &Path) -> (PinnedVersions, Option<String>) {
    let mut problem = None;
    for file in FILES {
        match super::read_versioned_json(directory, file, VERSION, |stored: &StoredPins| {
            stored.version
        }) {
            Ok(Some(stored)) => return (stored.pins, None),
            Ok(None) => {}
            Err(error) => problem = Some(super::describe(&error)),
        }
    }
    (PinnedVersions::default(), problem)
}

pub(super) fn version_pin_file_copies_differ(directory: &Path) -> bool {
    let [first, copy] = FILES.map(|file| std::fs::read(directory.join(file)).ok());
    first != copy
}

/// Reads the pinned minor versions from a ledger directory without opening the ledger.
pub fn read_pinned_versions(directory: &Path) -> PinnedVersions {
    read_pins_or_report_damage(directory).0
}

impl Inner {
    fn resolve_versions(&mut self, image: Option<&OsImageVersions>) {
        for entry in &mut self.entries {
            Arc::make_mut(entry).resolve_versions(image, &self.pins);
        }
    }
}

impl Ledger {
    /// Sets the running image, if it is known, and resolves the versions of all stored configs
    /// against it.
    pub fn with_running_image_versions(mut self, image: Option<OsImageVersions>) -> Self {
        self.inner
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .resolve_versions(image.as_ref());
        Self { image, ..self }
    }

    /// Switches to the kubelet minor version that was requested together with the running OS version,
    /// if there is one. If that kubelet does not support the config, the machine keeps its kubelet
    /// and the problems are returned. The previous agent may not have known the new minor version, so
    /// it could not check this.
    pub fn activate_kubelet_of_os_upgrade(&self, running: OsVersion) -> Vec<String> {
        let (Some(minor), Some(entry)) = (
            self.pinned_versions().kubelet_requested_with_os(running),
            self.active_config(),
        ) else {
            return Vec::new();
        };
        let kubelet = VersionedComponent::Kubelet;
        let parse = |minor| KubernetesVersion::parse_without_patch(&kubelet.format_version(minor));
        let from = kubelet.desired_minor(&entry.bundle.config).and_then(parse);
        let problems = match from.zip(parse(minor)) {
            Some((from, to)) => minor_upgrade_problems(entry.text.expose().as_bytes(), from, to),
            None => vec![format!(
                "this OS version does not support Kubernetes {}",
                kubelet.format_version(minor)
            )],
        };
        let mut inner = self.lock();
        inner.pins.decide_kubelet_upgrade(problems.is_empty());
        inner.resolve_versions(self.image.as_ref());
        problems
    }

    /// Returns the versions in the running image, if they are known.
    pub const fn running_image_versions(&self) -> Option<&OsImageVersions> {
        self.image.as_ref()
    }

    /// Returns the Kubernetes and etcd minor versions to which the machine is pinned.
    pub fn pinned_versions(&self) -> PinnedVersions {
        self.lock().pins.clone()
    }

    /// Returns the stored minor versions, or `None` if a version was upgraded after `config` was
    /// read from the ledger.
    pub(crate) fn observe_version_pins(
        &self,
        config: &MachineConfig,
    ) -> Option<ObservedVersionPins> {
        let inner = self.lock();
        let is_current = self.image.as_ref().is_none_or(|image| {
            let resolved = inner.pins.resolve_versions(config.clone(), image);
            resolved.running_component_versions() == config.running_component_versions()
        });
        is_current.then(|| ObservedVersionPins {
            stored: inner.pins.clone(),
            copy_is_outdated: inner.copy_is_behind,
            ..ObservedVersionPins::default()
        })
    }

    /// Stores `updated`, unless the stored minor versions differ from `expected`.
    pub(crate) fn compare_and_swap_pins(
        &self,
        expected: &PinnedVersions,
        updated: &PinnedVersions,
    ) -> Result<(), LedgerError> {
        let swap = |pins| {
            if pins == *expected {
                updated.clone()
            } else {
                pins
            }
        };
        self.update_pinned_versions(swap).map(drop)
    }

    /// Returns `config` with the Kubernetes and etcd versions that this machine would actually run.
    pub fn resolve_config_versions(&self, config: MachineConfig) -> MachineConfig {
        match &self.image {
            Some(image) => self.pinned_versions().resolve_versions(config, image),
            None => config,
        }
    }

    /// Returns the reason if the config's Kubernetes version is not the one that this machine would
    /// run.
    pub fn kubernetes_version_mismatch(
        &self,
        config: &MachineConfig,
    ) -> Option<KubernetesVersionMismatch> {
        self.pinned_versions()
            .kubernetes_version_mismatch(config, self.image.as_ref()?)
    }

    /// Updates the pinned minor versions and returns whether they changed. The change is durable
    /// and active when this returns.
    pub fn update_pinned_versions(
        &self,
        change: impl FnOnce(PinnedVersions) -> PinnedVersions,
    ) -> Result<bool, LedgerError> {
        let mut inner = self.lock();
        let stored = StoredPins {
            version: VERSION,
            pins: change(inner.pins.clone()),
        };
        let changed = stored.pins != inner.pins;
        if !changed && !inner.copy_is_behind {
            return Ok(false);
        }
        self.track_write_failure(super::write_json(&self.directory, FILES[0], &stored))?;
        if let Err(error) = super::write_json(&self.directory, FILES[1], &stored) {
            tracing::warn!("{}", super::describe(&error));
        }
        (inner.pins, inner.copy_is_behind) = (stored.pins, false);
        inner.resolve_versions(self.image.as_ref());
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable;
    use crate::ledger::ConfigSubmission;
    use crate::testing::Scratch;
    use crate::testing::cluster::{cluster, enrolled, ledger};

    const STORED_RECORD: &str = r#"{"version":1,"began":35,"etcd":6,"apiServer":37,"controllers":36,"kubelet":35,"nextKubelet":[36,"an earlier boot"],
        "raisedOn":"1.2.0","apiServerBefore":36,"wentBack":null,"ofALaterRelease":true}"#;

    #[test]
    fn minor_version_pins_revert_on_failed_api_server_trial_and_survive_one_damaged_copy() {
        let scratch = Scratch::new();
        let open = || {
            let image = OsImageVersions::from_os_release(
                "MACHINED_KUBERNETES=v1.37.3 v1.36.8 v1.35.12\nMACHINED_ETCD=v3.7.4 v3.6.18",
            );
            Ledger::open(scratch.path(), crate::boot::ledger_clock_fn())
                .unwrap()
                .with_running_image_versions(image)
        };
        let runs = |ledger: &Ledger| {
            VersionedComponent::ALL.map(|part| {
                part.desired_minor(&ledger.active_config().unwrap().bundle.config)
                    .unwrap()
            })
        };
        let put = |file, text: &str| {
            durable::write_atomically(&scratch.path().join(file), text.as_bytes(), 0o600).unwrap()
        };
        put(FILES[0], STORED_RECORD);
        let (ledger, text) = (open(), cluster().control_plane.clone());
        let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
        ledger
            .store_config(ConfigSubmission::new(text, bundle, "ann".to_owned()))
            .unwrap();
        assert_eq!(runs(&ledger), [6, 37, 36, 36]);
        let outdated_config = ledger.active_config().unwrap().bundle.config.clone();
        let outdated = ledger
            .observe_version_pins(&outdated_config)
            .unwrap()
            .stored;

        assert!(
            ledger
                .update_pinned_versions(|pins| pins.finish_api_server_trial(Some("why".to_owned())))
                .unwrap()
        );
        // A reconcile pass that started before the change must not undo the change.
        assert_eq!(ledger.observe_version_pins(&outdated_config), None);
        ledger.compare_and_swap_pins(&outdated, &outdated).unwrap();
        assert_eq!(runs(&ledger), [6, 36, 36, 36]);
        assert!(
            !ledger
                .update_pinned_versions(|pins| pins.finish_api_server_trial(None))
                .unwrap()
        );
        put(FILES[0], "{");
        assert_eq!(
            (runs(&open()), open().unreadable_files().len()),
            ([6, 36, 36, 36], 0)
        );
        put(FILES[1], "");
        assert!(open().unreadable_files()[0].contains("minors"));
    }

    /// Opens the ledger as the agent of an OS version does, and returns the kubelet's minor version
    /// and the reasons for not upgrading the kubelet.
    fn boot(scratch: &Scratch, os_version: &str) -> (Ledger, u16, Vec<String>) {
        let image = OsImageVersions::from_os_release(
            "MACHINED_KUBERNETES=v1.37.3 v1.36.8 v1.35.12\nMACHINED_ETCD=v3.7.4",
        );
        let ledger = Arc::into_inner(ledger(scratch.path()))
            .unwrap()
            .with_running_image_versions(image);
        let problems = ledger.activate_kubelet_of_os_upgrade(os_version.parse().unwrap());
        let config = &ledger.active_config().unwrap().bundle.config;
        let minor = VersionedComponent::Kubelet.desired_minor(config).unwrap();
        assert_eq!(ledger.kubernetes_version_mismatch(config), None);
        (ledger, minor, problems)
    }

    fn pin(ledger: &Ledger) {
        let config = &ledger.active_config().unwrap().bundle.config;
        ledger
            .update_pinned_versions(|pins| pins.pin_running_versions(config, true, false))
            .unwrap();
    }

    /// Returns the ledger folder of a worker on Kubernetes 1.35 that is to run 1.37 with OS 1.2.0.
    fn worker_with_requested_kubelet(machine_settings: &str) -> Scratch {
        let scratch = Scratch::new();
        let newest = format!("  kubernetesVersion: {}\n", KubernetesVersion::NEWEST);
        let config = (cluster().worker)
            .replace(&newest, "  kubernetesVersion: v1.35\n")
            .replacen(
                "\nmachine:\n",
                &format!("\nmachine:\n{machine_settings}"),
                1,
            );
        drop(enrolled(scratch.path(), &config));
        let (ledger, ..) = boot(&scratch, "1.1.0");
        pin(&ledger);
        ledger
            .update_pinned_versions(|pins| {
                pins.with_kubelet_for_os_upgrade(Some(37), "1.2.0".parse().unwrap())
            })
            .unwrap();
        pin(&ledger);
        scratch
    }

    #[test]
    fn kubelet_requested_with_an_os_upgrade_is_rolled_back_with_the_os_until_it_is_pinned() {
        let scratch = worker_with_requested_kubelet("");
        for (os_version, kubelet) in [("1.1.0", 35), ("1.2.0", 37), ("1.1.0", 35), ("1.3.0", 35)] {
            assert_eq!(boot(&scratch, os_version).1, kubelet, "{os_version}");
        }
        pin(&boot(&scratch, "1.2.0").0);
        let (ledger, kubelet, _) = boot(&scratch, "1.3.0");
        assert_eq!(kubelet, 37);
        let (pins, upgraded_on) = (ledger.pinned_versions(), "1.2.0".parse().unwrap());
        assert!(pins.was_upgraded_on_os_version(upgraded_on));
        assert_eq!(pins.kubelet_requested_with_os(upgraded_on), None);
    }

    #[test]
    fn os_upgrade_keeps_the_old_kubelet_if_the_new_kubelet_does_not_support_the_config() {
        let scratch = worker_with_requested_kubelet(
            "  kubelet: {extraArgs: {feature-gates: APIServerTracing=true}}\n",
        );
        let (ledger, kubelet, problems) = boot(&scratch, "1.2.0");
        assert_eq!(kubelet, 35);
        assert!(problems[0].contains("APIServerTracing"), "{problems:?}");
        pin(&ledger);
        assert_eq!(boot(&scratch, "1.2.0").2, [""; 0]);
        assert_eq!(boot(&scratch, "1.2.0").1, 35);
    }
}
