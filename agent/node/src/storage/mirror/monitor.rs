//! Watches a mirror's arrays, records which disks are current, and rebuilds onto a replacement.
//!
//! This is a service of its own because it must open block devices, which the agent may not, and
//! because the record must stay correct while the machine has no config or the agent is down.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_plan::render::MIRROR_SELECTORS_FILE;
use machine_plan::storage::disks::Disk;
use machine_plan::storage::layout::SystemVolume;
use machine_plan::storage::mirror::rebuild::{
    MirrorObservation, RebuildDiskSelectors, RebuildPlan,
};
use machine_plan::storage::mirror::status::{ArrayMember, ObservedArray, RaidMemberState};

use super::assembly::inspect_disks;
use super::{
    DISKS_FILE, RECORD_ERROR_FILE, REQUEST_FILE, copy, read_json, record, runtime_file, scrub,
};
use crate::host::boot_order;
use crate::storage::disks::{self, table};
use crate::storage::system_disks::SystemDisksLock;
use crate::storage::{layout, raid};
use crate::{boot, files};

/// How often the arrays are read from sysfs. The record lags behind a disk failure by this long.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a degraded mirror examines the disks even though no device has been added or removed.
const RELIST_INTERVAL: Duration = Duration::from_secs(300);

/// How long a spare must stay idle before its rebuild counts as stopped.
const IDLE_SPARE_TIMEOUT: Duration = Duration::from_secs(10);

/// The file that keeps the `RebuildHistory` if the monitor restarts.
const HISTORY_FILE: &str = "history.json";

/// The space that the backup partition table needs behind the last partition.
const TABLE_BYTES: u64 = 1 << 20;

/// The facts that are cheap to poll. The disks are examined again only if these change.
#[derive(Default, PartialEq)]
struct PolledState {
    members: Vec<Vec<ArrayMember>>,
    broken: Vec<bool>,
    /// While the mirror is degraded: the kernel's sequence number of each block device.
    devices: Vec<String>,
    /// While the mirror is degraded: the number of relist intervals since boot.
    period: u64,
    /// The number of disks that have been attached for too short a time to be used.
    new_disks: usize,
    selectors: RebuildDiskSelectors,
    request: Option<String>,
}

impl PolledState {
    fn read(observed: &MirrorObservation) -> Self {
        let arrays = &observed.arrays;
        let mut state = Self {
            members: arrays.iter().map(|array| array.members.clone()).collect(),
            broken: arrays.iter().map(|array| array.broken).collect(),
            selectors: read_json(Path::new(MIRROR_SELECTORS_FILE)).unwrap_or_default(),
            request: files::read_per_boot_note(&runtime_file(REQUEST_FILE)),
            ..Self::default()
        };
        if !arrays.iter().all(ObservedArray::is_redundant) {
            let devices = std::fs::read_dir("/sys/block")
                .into_iter()
                .flatten()
                .flatten();
            let numbers = devices.map(|device| device.path().join("diskseq"));
            state.devices = numbers.flat_map(std::fs::read_to_string).collect();
            state.period = boot::uptime().as_secs() / RELIST_INTERVAL.as_secs();
            state.new_disks = observed
                .history
                .count_recently_attached_disks(observed.uptime);
        }
        state
    }
}

/// Runs `machined-mirror.service`. Returns only on an error, after which systemd restarts it.
pub async fn run_mirror_monitor() -> anyhow::Result<()> {
    let mut observed = MirrorObservation {
        record: record::load_for_current_boot()
            .context("the mirror's arrays have not been started")?,
        arrays: Vec::new(),
        disks: Vec::new(),
        required_bytes: u64::MAX,
        uptime: Duration::ZERO,
        selectors: RebuildDiskSelectors::default(),
        history: read_json(&runtime_file(HISTORY_FILE)).unwrap_or_default(),
    };
    scrub::spawn(observed.record.mirror.clone()).context("cannot start the scrub's thread")?;
    let (mut handled, mut idle_since) = (None, BTreeMap::new());
    loop {
        observed.arrays = raid::observe_arrays();
        observed.uptime = boot::uptime();
        // Use the disks that are already known, because listing a failing disk can take long.
        update_record(&mut observed);
        if let Err(error) = retry_record() {
            tracing::warn!("cannot report the state of the firmware's record: {error:#}");
        }
        if let Err(error) = release_idle_spares(&mut observed, &mut idle_since).await {
            tracing::warn!("cannot end a stopped rebuild; retrying: {error:#}");
        }
        let polled = PolledState::read(&observed);
        if handled.as_ref() != Some(&polled) {
            match handle_change(&mut observed, &polled).await {
                Ok(Handled::Completely) => handled = Some(polled),
                Ok(Handled::Partly) => handled = None,
                Err(error) => tracing::warn!("cannot examine the mirror; retrying: {error:#}"),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn update_record(observed: &mut MirrorObservation) {
    let updated = observed.updated_record();
    if updated != observed.record {
        record::store(&updated);
        observed.record = updated;
    }
}

/// Repeats a failed write of the record, and passes the result to the agent.
fn retry_record() -> anyhow::Result<()> {
    let (error, note) = (record::retry_store(), runtime_file(RECORD_ERROR_FILE));
    if error != files::read_per_boot_note(&note) {
        match error {
            Some(error) => files::write_per_boot_note(&note, &error)?,
            None => files::remove_per_boot_note(&note)?,
        }
    }
    Ok(())
}

/// Removes the target of a rebuild that md has given up, so that the array is degraded again and the
/// rebuild can be retried. `idle_since` has the uptime at which each array's spare became idle.
async fn release_idle_spares(
    observed: &mut MirrorObservation,
    idle_since: &mut BTreeMap<SystemVolume, Duration>,
) -> anyhow::Result<()> {
    for array in observed.arrays.clone() {
        let Some(spare) = raid::idle_spare(&array) else {
            idle_since.remove(&array.volume);
            continue;
        };
        let since = *idle_since.entry(array.volume).or_insert(observed.uptime);
        // An upgrade in progress counts on the members that it has found.
        if observed.uptime >= since + IDLE_SPARE_TIMEOUT
            && let Some(_lock) = SystemDisksLock::try_acquire()?
        {
            tracing::error!("the rebuild onto {spare} has stopped at an unreadable source sector");
            idle_since.remove(&array.volume);
            observed.record_idle_spare(array.volume, &spare);
            raid::remove_spare(array.volume, &spare).await?;
        }
    }
    Ok(())
}

enum Handled {
    Completely,
    /// The disks must be examined again at the next poll.
    Partly,
}

async fn handle_change(
    observed: &mut MirrorObservation,
    polled: &PolledState,
) -> anyhow::Result<Handled> {
    let released = release_failed_members(observed).await;
    list_disks(observed, polled).await?;
    update_record(observed);
    publish(observed, None)?;
    released?;
    let request = polled.request.as_deref();
    let Some(plan) = observed.plan_rebuild(request) else {
        if let Some(id) = request {
            tracing::warn!(
                "ignoring the request to rebuild onto disk {id}, which is no longer allowed"
            );
            files::remove_per_boot_note(&runtime_file(REQUEST_FILE))?;
        }
        return Ok(Handled::Completely);
    };
    let Some(_lock) = SystemDisksLock::try_acquire()? else {
        return Ok(Handled::Partly);
    };
    publish(observed, Some(&plan.target))?;
    if request.is_some() {
        files::remove_per_boot_note(&runtime_file(REQUEST_FILE))?;
    }
    tracing::info!("rebuilding the mirror onto {}", plan.target);
    let history = &mut observed.history;
    match rebuild(&plan).await {
        Ok(()) => history.record_rebuild(&plan.target, None),
        Err(error) => {
            let (cause, target) = (format!("{error:#}"), &plan.target);
            tracing::error!("cannot rebuild the mirror onto {}: {cause}", target.path);
            if error.is::<copy::DamagedSource>() {
                history.record_damaged_source(&plan.source, target, &cause);
            } else {
                history.record_rebuild(target, Some(cause));
            }
        }
    }
    Ok(Handled::Partly)
}

async fn release_failed_members(observed: &mut MirrorObservation) -> anyhow::Result<()> {
    for disk in observed.disks_with_faulty_members() {
        observed.history.record_failure(&disk);
    }
    for array in &observed.arrays {
        let failed = array.count(RaidMemberState::Faulty) + array.count(RaidMemberState::Detached);
        if failed > 0 && array.count(RaidMemberState::InSync) > 0 {
            raid::remove_failed_members(array.volume).await?;
        }
    }
    Ok(())
}

async fn list_disks(observed: &mut MirrorObservation, polled: &PolledState) -> anyhow::Result<()> {
    // Other disks are opened only if one of them might be needed.
    let all = if observed.arrays.iter().all(ObservedArray::is_redundant) {
        disks::list_disks_without_probing().await?
    } else {
        disks::list_disks_for_rebuild().await?
    };
    observed.disks = inspect_disks(all, &observed.record.mirror).await;
    observed
        .history
        .record_attached_disks(&observed.disks, observed.uptime);
    observed.arrays = raid::observe_arrays();
    let members = observed.arrays.iter().flat_map(|array| &array.members);
    let extents = members
        .filter_map(|member| disks::partition_extent_from_sysfs(Path::new(&member.partition)));
    let end = extents.map(|extent| extent.start + extent.size).max();
    observed.required_bytes = end.map_or(u64::MAX, |end| end + TABLE_BYTES);
    let resolve = |all: &[_]| all.iter().map(disks::resolve_selector_path).collect();
    observed.selectors = RebuildDiskSelectors {
        system: resolve(&polled.selectors.system),
        volumes: resolve(&polled.selectors.volumes),
    };
    Ok(())
}

fn publish(observed: &MirrorObservation, preparing: Option<&Disk>) -> anyhow::Result<()> {
    let history = serde_json::to_string(&observed.history)?;
    files::write_per_boot_note(&runtime_file(HISTORY_FILE), &history)?;
    let disks = serde_json::to_string(&observed.disk_statuses(preparing))?;
    Ok(files::write_per_boot_note(
        &runtime_file(DISKS_FILE),
        &disks,
    )?)
}

/// Prepares the target and adds it to the arrays. md then copies the volumes in the background.
///
/// The target becomes bootable only once it is an array member. Otherwise the initrd would take it
/// for the only disk of a machine without a mirror.
async fn rebuild(plan: &RebuildPlan) -> anyhow::Result<()> {
    let (source, target) = (Path::new(&plan.source.path), Path::new(&plan.target.path));
    if plan.erase {
        evict_members_of_other_disks(&plan.source).await?;
        let partitions = table::read_partitions(source)
            .await
            .with_context(|| copy::DamagedSource::new(source))?;
        layout::partition_second_disk(target, &partitions, &[]).await?;
    }
    let mut os = None;
    if plan.volumes.contains(&SystemVolume::State) {
        os = Some(copy::copy_os(source, target).await?);
    }
    for volume in &plan.volumes {
        let partition = layout::find_partition(target, *volume).await?.node;
        raid::add_member(*volume, &partition.display().to_string()).await?;
    }
    let Some(os) = os else { return Ok(()) };
    if let Err(error) = os.make_bootable() {
        evict_members_of_other_disks(&plan.source).await?;
        return Err(error);
    }
    if let Err(error) = boot_order::set_boot_disks(&[source, target]).await {
        tracing::warn!(
            "cannot add {} to the firmware's boot order: {error:#}",
            target.display()
        );
    }
    Ok(())
}

/// Leaves only the members on `disk` in the arrays. A disk that has failed in one array may still
/// be a member of the other.
async fn evict_members_of_other_disks(disk: &Disk) -> anyhow::Result<()> {
    for array in raid::observe_arrays() {
        let is_own = |member: &ArrayMember| disk.has_partition_device(&member.partition);
        let has_data =
            |member: &ArrayMember| is_own(member) && member.state == RaidMemberState::InSync;
        if !array.members.iter().any(has_data) {
            continue;
        }
        for member in array.members.iter().filter(|member| !is_own(member)) {
            raid::fail_member(array.volume, &member.partition).await?;
            raid::remove_failed_members(array.volume).await?;
        }
    }
    Ok(())
}
