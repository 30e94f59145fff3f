//! Ties a set of extensions to a boot entry, so that the OS and its extensions go forward and back
//! together. Except for the observation, this runs in privileged helper units.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use machine_plan::extensions::storage::StoragePlan;
use machine_plan::extensions::{
    DEFAULT_SET_FILE, ExtensionSet, ExtensionState, ExtensionTrial, WorkingSet,
    describe_incompatibility,
};
use machine_plan::health::snapshot::HealthSnapshot;
use machine_plan::upgrade::boot_entries::{self, BootEntry, BootTarget};

use crate::extensions::{self, ExtensionStore, RebootRequest, TrustedKeys};
use crate::host::{cmdline, firmware, hardware_watchdog, image};
use crate::ledger::Ledger;
use crate::upgrade::boot_loader::partitions::BootPartitions;
use crate::upgrade::boot_loader::{self, esp, signers};
use crate::{boot, paths};

/// The EFI variable with the ID of the entry that systemd-boot has booted.
const SELECTED_ENTRY_VARIABLE: &str = "LoaderEntrySelected-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// Reads the state of the running machine's extensions.
pub fn observe_extensions(ledger: &Ledger) -> ExtensionState {
    let state = ExtensionStore::default().read_state(ledger);
    // Every reconcile pass calls this, and most machines have no extensions.
    if !state.has_store && state.wanted.is_empty() {
        return state;
    }
    ExtensionState {
        version: image::os_version(),
        level: image::extension_level(),
        on_trial: Path::new(hardware_watchdog::TRIAL_DROP_IN).exists(),
        external_kernel: firmware::read_variable(esp::BOOT_PARTITION_EFI_VARIABLE).is_none(),
        ..state
    }
}

pub(super) fn open_ledger() -> anyhow::Result<Ledger> {
    Ok(Ledger::open(
        Path::new(paths::LEDGER_DIR),
        boot::ledger_clock_fn(),
    )?)
}

/// Returns the keys of the running image and of this config.
pub(super) fn trusted_keys(config: &machine_config::MachineConfig) -> TrustedKeys {
    TrustedKeys::read(
        Path::new(paths::RELEASE_ROOTS_FILE),
        image::min_keys_serial(),
        config,
    )
}

/// Implements `machined extensions`: activates the set of the entry that this machine has booted.
pub async fn activate_booted_set() -> anyhow::Result<()> {
    let ledger = open_ledger()?;
    let entry = ledger
        .active_config()
        .context("this machine has no config")?;
    let state = observe_extensions(&ledger);
    let of_entry = booted_entry_set().await.unwrap_or_else(|error| {
        tracing::warn!("cannot read the boot entry's extensions: {error:#}");
        let trial = state.trial.as_ref().filter(|_| state.is_set_on_trial());
        trial.map(|trial| trial.set.clone())
    });
    let default =
        || ExtensionSet::parse(&std::fs::read_to_string(DEFAULT_SET_FILE).unwrap_or_default());
    let (set, keys) = (
        of_entry.unwrap_or_else(default),
        trusted_keys(&entry.bundle.config),
    );
    extensions::write_storage_settings(&StoragePlan::new(&entry.bundle.config, &[]))?;
    extensions::activate(&ExtensionStore::default(), &state, set, &keys).await
}

async fn booted_entry_set() -> anyhow::Result<Option<ExtensionSet>> {
    // The value is in UTF-16.
    let mut id = firmware::read_variable(SELECTED_ENTRY_VARIABLE).unwrap_or_default();
    id.retain(|byte| *byte != 0);
    let Some(number) = boot_entries::parse_entry_number(&String::from_utf8_lossy(&id)) else {
        return Ok(None);
    };
    let esp = BootPartitions::mount().await?;
    let mut entries = boot_loader::list_and_repair_entries(esp.mount_point())?.into_iter();
    let entry = entries.find(|entry| entry.number == number);
    Ok(entry
        .with_context(|| format!("boot entry {number} no longer exists"))?
        .target
        .extensions)
}

/// Returns why the builds of a set cannot run on this machine. Does not read their images.
pub fn describe_unusable_set(
    store: &ExtensionStore,
    set: &ExtensionSet,
    keys: &TrustedKeys,
) -> Option<String> {
    let mut manifests = Vec::new();
    for (name, id) in &set.0 {
        match store.verified_manifest(id, keys) {
            Ok(manifest) => manifests.push(manifest),
            Err(error) => return Some(format!("extension {name}: {error}")),
        }
    }
    let certificates = signers::secure_boot_certificate_digests();
    describe_incompatibility(&manifests, certificates.as_deref())
}

/// Reads the images of a set back from the disk, just before an entry names the set.
pub(super) fn read_back(store: &ExtensionStore, set: &ExtensionSet) -> anyhow::Result<()> {
    set.0.iter().try_for_each(|(name, id)| {
        store
            .verify_or_delete(id)
            .with_context(|| format!("cannot use extension {name}"))
    })
}

/// Stores that a new boot entry tries its set.
pub(super) fn record_trial(
    store: &ExtensionStore,
    entry: &BootEntry,
    before: HealthSnapshot,
) -> anyhow::Result<()> {
    let trial = ExtensionTrial {
        set: entry.target.extensions.clone().unwrap_or_default(),
        entry: Some(entry.number),
        boot: boot::boot_id(),
        before,
        why: String::new(),
    };
    store
        .save_trial(Some(&trial))
        .context("cannot store the record of the extensions' trial boot")
}

/// Writes a boot entry for the running OS version with the requested set, just before a reboot.
pub(super) async fn select_requested_set() -> anyhow::Result<()> {
    let store = ExtensionStore::default();
    let RebootRequest { set, before, .. } = store
        .reboot_request()
        .context("no reboot has requested other extensions")?;
    let config = open_ledger()?
        .next_boot_config()
        .context("this machine has no config")?;
    read_back(&store, &set)?;
    if let Some(why) = describe_unusable_set(&store, &set, &trusted_keys(&config.bundle.config)) {
        store.save_trial(Some(&ExtensionTrial {
            set,
            why: why.clone(),
            ..ExtensionTrial::default()
        }))?;
        bail!(why);
    }
    let esp = BootPartitions::mount().await?;
    firmware::clear_boot_overrides();
    let command_line = cmdline::read();
    let running = esp::find_kernel_image(
        esp.mount_point(),
        esp::usr_hash(&command_line).unwrap_or_default(),
    )?;
    let added = add_trial_entry(esp.mount_point(), &store, &running.path, set, before);
    added.and(esp.copy_to_mirror().await)
}

/// Adds an entry that differs from the next one only in its set. `root` is the mount point of the ESP.
pub(crate) fn add_trial_entry(
    root: &Path,
    store: &ExtensionStore,
    image: &str,
    set: ExtensionSet,
    before: HealthSnapshot,
) -> anyhow::Result<()> {
    // An agent that exited right after this step repeats it, so undo any earlier run first.
    remove_untried_entry(root, store)?;
    let entries = boot_loader::list_and_repair_entries(root)?;
    let next = boot_entries::next_entry_to_boot(&entries);
    ensure!(
        next.is_none_or(|next| next.target.image == image),
        "the next boot is of another OS version"
    );
    let target = BootTarget {
        image: image.to_owned(),
        version: None,
        arguments: next.and_then(|next| next.target.arguments.clone()),
        extensions: Some(set),
    };
    let entry = BootEntry::new_trial_entry(&entries, target, before.heard);
    // The record comes first, so that every entry can be found and removed again.
    record_trial(store, &entry, before)?;
    boot_loader::add_entry(root, &entry).inspect_err(|_| drop(remove_untried_entry(root, store)))
}

/// Removes the entry and the record of a set that this boot has selected, because the machine did not
/// reboot after all.
pub(crate) fn remove_untried_entry(root: &Path, store: &ExtensionStore) -> anyhow::Result<()> {
    let Some(trial) = store
        .trial()
        .filter(|trial| trial.boot == boot::boot_id() && trial.entry.is_some())
    else {
        return Ok(());
    };
    store.save_trial(None)?;
    let entries = boot_loader::list_and_repair_entries(root)?;
    let mut untried = entries
        .iter()
        .filter(|entry| Some(entry.number) == trial.entry && entry.is_on_trial());
    untried.try_for_each(|entry| boot_loader::remove_entry(root, entry))
}

/// Returns the trial of the set that `entry` names, if the entry changes the set.
pub(super) fn trial_of(entry: &BootEntry) -> Option<ExtensionTrial> {
    let trial = ExtensionStore::default().trial();
    trial.filter(|trial| {
        Some(&trial.set) == entry.target.extensions.as_ref()
            && trial.entry.is_some_and(|number| number <= entry.number)
    })
}

/// Stores why a trial boot has failed. Errors are only logged, because the rollback must go on.
pub(super) fn record_failure(entry: &BootEntry, why: &str) {
    let failed = trial_of(entry).map(|trial| ExtensionTrial {
        why: why.to_owned(),
        ..trial
    });
    if let Some(Err(error)) =
        failed.map(|failed| ExtensionStore::default().save_trial(Some(&failed)))
    {
        tracing::warn!("cannot store why the extensions failed: {error}");
    }
}

/// Stores that this boot's set works with the running OS version.
pub(super) fn record_success() -> std::io::Result<()> {
    let store = ExtensionStore::default();
    let Some(report) = store
        .report()
        .filter(|report| report.is_finished && report.failures().next().is_none())
    else {
        return Ok(());
    };
    let working = WorkingSet {
        level: image::extension_level(),
        set: report.set,
    };
    store.save_working_set(image::os_version(), Some(&working))?;
    match store.trial() {
        Some(trial) if trial.set == working.set => store.save_trial(None),
        _ => Ok(()),
    }
}
