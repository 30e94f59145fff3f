//! Starts a mirrored machine's arrays early in the boot (`machined-disks.service`).
//!
//! Nothing is mounted until this has succeeded. It refuses to start from an outdated disk alone,
//! and reboots into the current disk if the firmware has booted an outdated OS.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use machine_plan::storage::disks::Disk;
use machine_plan::storage::layout::{ESP_NAME, PENDING_WIPE_NAME, SystemVolume};
use machine_plan::storage::mirror::assembly::{
    MAX_REBOOTS_TO_UP_TO_DATE_DISK, RaidAssemblyPlan, plan_assembly, record_with_only_this_disk,
};

use crate::boot;
use crate::host::console::ConsoleInput;
use crate::host::{boot_order, cmdline, firmware, programs};
use crate::provision::conversion;
use crate::provision::reset::wipe::{self, OutOfSyncMirrorDisks};
use crate::storage::layout::SystemVolumes;
use crate::storage::mirror::assembly::DiscoveredMirrorDisks;
use crate::storage::system_disks;
use crate::upgrade::boot_loader::esp::{self, MountedEsp};
use crate::upgrade::boot_loader::{self, mirror};
use crate::upgrade::trial;

/// The UEFI variable that counts the reboots from an outdated disk into the current disk.
const REDIRECT_COUNT_VARIABLE: &str = "MachinedOutdatedBoots-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";

/// The text with which an operator accepts the loss of the missing disk's newer data.
const CONFIRMATION: &str = "use outdated data";

/// How long the console prompt waits. `machined no-state` then starts this unit again.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(600);
const PROMPT_REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const PROMPT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the arrays from the current disks, and carries out a pending reset or conversion.
pub async fn assemble_mirror_at_boot() -> anyhow::Result<()> {
    let booted = system_disks::booted_disk()?;
    conversion::create_mirror_if_requested(&booted).await?;
    let (found, mut plan) = choose_disks(&booted).await?;
    let own = &found.disks[0].disk;
    if !plan.state.contains(own) {
        leave_outdated_system(own, &plan.state).await?;
    }
    if let Some(broken) = equalise_boot_partitions(&plan.state).await {
        plan.state.retain(|disk| *disk != broken);
    }
    plan.resumed = plan.resumable_rebuilds(&found.disks, &found.record);
    if let Err(error) = update_resumed_boot_partition(&plan).await {
        tracing::warn!("cannot resume the rebuild, which will start over: {error:#}");
        plan.resumed.remove(&SystemVolume::State);
    }
    found.start_arrays(&plan).await?;
    firmware::delete_variable(REDIRECT_COUNT_VARIABLE);
    let disks = plan.state.iter().map(|disk| PathBuf::from(&disk.path));
    let volumes = SystemVolumes::on_mirror(disks.collect());
    conversion::encrypt_if_requested(&volumes).await?;
    wipe::run_pending_wipe(&volumes, &outdated_disks(&found, &plan)).await
}

/// Chooses the members of the arrays. If only outdated data is available, waits for the current
/// disk to be attached, or for an operator to accept the outdated data.
async fn choose_disks(booted: &Path) -> anyhow::Result<(DiscoveredMirrorDisks, RaidAssemblyPlan)> {
    let mut found = DiscoveredMirrorDisks::wait_for_disks(booted).await?;
    let (started, mut prompted, mut input) = (Instant::now(), None::<Instant>, None);
    loop {
        let refusal = match plan_assembly(&found.disks, &found.record) {
            Ok(plan) => return Ok((found, plan)),
            Err(refusal) => refusal,
        };
        // A trial boot must fail, so that the machine rolls back.
        if !refusal.can_be_overridden()
            || trial::is_trial_boot()
            || started.elapsed() >= PROMPT_TIMEOUT
        {
            return Err(refusal.into());
        }
        let input = input.get_or_insert_with(ConsoleInput::open);
        if prompted.is_none_or(|at| at.elapsed() >= PROMPT_REPEAT_INTERVAL) {
            boot::write_to_consoles(&format!(
                "machined: {refusal}\n\
                 machined: attach the current disk, and the boot continues\n\
                 machined: if that disk is lost and the cluster still has etcd quorum, reinstall this machine\n\
                 machined: only if this disk has the cluster's last etcd data, type: {CONFIRMATION}"
            ));
            prompted = Some(Instant::now());
        }
        tokio::time::sleep(PROMPT_POLL_INTERVAL).await;
        found = DiscoveredMirrorDisks::list(booted).await?;
        match input.next_line() {
            Some(line) if line == CONFIRMATION => trust_first_complete_disk(&mut found),
            Some(_) => prompted = None,
            None => {}
        }
    }
}

fn trust_first_complete_disk(found: &mut DiscoveredMirrorDisks) {
    let complete = found.disks.iter().find(|disk| {
        let superblock = disk.superblock(&found.record.mirror, SystemVolume::State);
        superblock.is_some_and(|superblock| superblock.has_full_data_copy())
    });
    if let Some(complete) = complete {
        let message = format!(
            "continuing with the data on {}, as confirmed on the console",
            complete.disk.path
        );
        tracing::warn!("{message}");
        boot::write_to_consoles(&format!("machined: {message}"));
        found.record = record_with_only_this_disk(&complete.disk, &found.record);
    }
}

fn esp_device(disk: &Disk) -> anyhow::Result<&Path> {
    let partition = disk.partition(ESP_NAME);
    let partition = partition.with_context(|| format!("{} has no boot partition", disk.path))?;
    Ok(Path::new(&partition.path))
}

/// Whether the boot partition at `root` would boot another OS than the one that is running. That is
/// never the case if a hypervisor has loaded the kernel.
fn boots_another_system(root: &Path) -> anyhow::Result<bool> {
    if firmware::read_variable(esp::BOOT_PARTITION_EFI_VARIABLE).is_none() {
        return Ok(false);
    }
    Ok(Some(mirror::next_boot_usr_verity_hash(root)?.as_str()) != esp::usr_hash(&cmdline::read()))
}

/// Reboots into the current disk, unless the outdated disk has booted the same OS.
async fn leave_outdated_system(booted: &Disk, current: &[Disk]) -> anyhow::Result<()> {
    let name = format!("{} (serial {})", current[0].path, current[0].serial);
    let is_outdated = async {
        boots_another_system(
            MountedEsp::mount(esp_device(&current[0])?)
                .await?
                .mount_point(),
        )
    };
    let is_outdated = is_outdated.await.with_context(|| {
        format!(
            "the machine has booted from an outdated disk, and the current disk {name} cannot boot; \
             repair it with an installer image that was built with machinectl media --reinstall"
        )
    })?;
    if !is_outdated {
        return Ok(());
    }
    let count = firmware::read_variable(REDIRECT_COUNT_VARIABLE);
    let count = count.and_then(|value| value.first().copied()).unwrap_or(0);
    if count >= MAX_REBOOTS_TO_UP_TO_DATE_DISK {
        bail!(
            "the firmware keeps booting the outdated OS on {} (serial {}): remove that disk, or select {name} in the firmware's boot menu",
            booted.path,
            booted.serial
        );
    }
    let redirect = async {
        firmware::write_variable(REDIRECT_COUNT_VARIABLE, &[count + 1])?;
        let paths: Vec<&String> = current.iter().map(|disk| &disk.path).collect();
        boot_order::set_next_boot_disk(&paths).await
    };
    redirect.await.with_context(|| {
        format!("the machine has booted an outdated OS; select {name} in the firmware's boot menu")
    })?;
    boot::write_to_consoles(&format!(
        "machined: {} has an outdated OS; rebooting from the current disk {name}",
        booted.path
    ));
    Err(programs::force_reboot().await)
}

/// Gives a partly rebuilt disk the current boot entries, which every member of the state array must
/// have. Fails if the rebuild was interrupted before the disk became bootable.
async fn update_resumed_boot_partition(plan: &RaidAssemblyPlan) -> anyhow::Result<()> {
    let Some(target) = plan.resumed.get(&SystemVolume::State) else {
        return Ok(());
    };
    let source = MountedEsp::mount(esp_device(&plan.state[0])?).await?;
    let target = MountedEsp::mount_second_esp(esp_device(target)?).await?;
    mirror::copy_boot_partition(&source, &target)
}

/// Completes a change that reached only one boot partition before a power cut. Returns a disk whose
/// boot partition is unusable, if the other disk's works. That disk must be rebuilt.
async fn equalise_boot_partitions(disks: &[Disk]) -> Option<Disk> {
    let report = |disk: &Disk, error: anyhow::Error| {
        tracing::error!("the boot partition of {} is unusable: {error:#}", disk.path);
    };
    let mount_first = async {
        let esp = MountedEsp::mount(esp_device(&disks[0])?).await?;
        if !disks
            .iter()
            .any(|disk| disk.partition(PENDING_WIPE_NAME).is_some())
        {
            conversion::erase_request(esp.mount_point())?;
        }
        mirror::next_boot_usr_verity_hash(esp.mount_point())?;
        anyhow::Ok(esp)
    };
    let first = mount_first.await.map_err(|error| report(&disks[0], error));
    let other = disks.get(1)?;
    let second = async {
        let esp = MountedEsp::mount_second_esp(esp_device(other)?).await?;
        boot_loader::list_and_repair_entries(esp.mount_point())?;
        anyhow::Ok(esp)
    };
    let second = second.await.map_err(|error| report(other, error));
    let (first, second) = match (first, second) {
        (Ok(first), Ok(second)) => (first, second),
        (Ok(_), Err(())) => return Some(other.clone()),
        (Err(()), Ok(_)) => return Some(disks[0].clone()),
        (Err(()), Err(())) => return None,
    };
    let equalise = || {
        let blame_first = |error| (&disks[0], error);
        let root = first.mount_point();
        let adopted =
            mirror::adopt_trial_results(root, second.mount_point()).map_err(blame_first)?;
        if let Err(error) = mirror::copy_boot_partition(&first, &second) {
            mirror::check_readable(root).map_err(blame_first)?;
            return Err((other, error));
        }
        Ok(adopted && boots_another_system(root).map_err(blame_first)?)
    };
    match equalise() {
        Ok(false) => None,
        Ok(true) => {
            drop((first, second));
            boot::write_to_consoles(
                "machined: the other system disk has decided this OS version's trial; rebooting",
            );
            tracing::error!("{:#}", programs::force_reboot().await);
            None
        }
        Err((disk, error)) => {
            report(disk, error);
            Some(disk.clone())
        }
    }
}

fn outdated_disks(found: &DiscoveredMirrorDisks, plan: &RaidAssemblyPlan) -> OutOfSyncMirrorDisks {
    let all = found.disks.iter().map(|inspected| &inspected.disk);
    let mut outdated = OutOfSyncMirrorDisks::default();
    for disk in all.clone().filter(|disk| found.record.mirror.owns(disk)) {
        let volumes = SystemVolume::ALL.into_iter();
        let lacking = volumes.filter(|volume| !plan.members(*volume).contains(disk));
        outdated
            .attached
            .extend(lacking.map(|volume| (disk.clone(), volume)));
    }
    let recorded = found.record.disks.iter();
    let missing = recorded.filter(|entry| !all.clone().any(|disk| entry.matches_disk(disk)));
    outdated.missing = missing.map(ToString::to_string).collect();
    outdated
}
