//! The metrics of the disks' health and of the RAID1 mirror.

use machine_plan::storage::disk_health::DiskHealth;
use machine_plan::storage::mirror::status::{MirrorStatus, RaidMemberState};

use super::encoding::{Metric, counter, encode, gauge, number, seconds, unlabeled};

/// Renders the disks' health without the end marker, to precede the text of [`super::render`].
pub fn render_disk_health(disks: &[DiskHealth]) -> String {
    let labels = |disk: &DiskHealth| {
        vec![
            ("device", disk.device.clone()),
            ("serial", disk.serial.clone()),
        ]
    };
    let samples = |value: fn(&DiskHealth) -> Option<f64>| -> Vec<_> {
        disks
            .iter()
            .filter_map(|disk| Some((labels(disk), value(disk)?)))
            .collect()
    };
    let states = disks.iter().map(|disk| {
        let mut labels = labels(disk);
        labels.push(("state", disk.state().as_str().to_owned()));
        (labels, 1.0)
    });
    let text = encode(vec![
        gauge(
            "machined_disk_health",
            "Health state of each local disk.",
            states.collect(),
        ),
        gauge(
            "machined_disk_health_read_seconds",
            "Unix time at which a disk's health was last read.",
            samples(|disk| disk.read_at_ms.map(seconds)),
        ),
        gauge(
            "machined_disk_temperature_celsius",
            "Temperature of a disk.",
            samples(|disk| disk.reading.temperature_celsius.map(f64::from)),
        ),
        gauge(
            "machined_disk_wear_ratio",
            "Share of a disk's rated write endurance that is used.",
            samples(|disk| Some(number(disk.reading.wear_percent?) / 100.0)),
        ),
        gauge(
            "machined_disk_media_errors",
            "Uncorrectable errors during a disk's life.",
            samples(|disk| disk.reading.media_errors.map(number)),
        ),
        gauge(
            "machined_disk_reallocated_sectors",
            "Sectors that a disk has replaced with spares.",
            samples(|disk| disk.reading.reallocated_sectors.map(number)),
        ),
        gauge(
            "machined_disk_pending_sectors",
            "Sectors that a disk cannot read now.",
            samples(|disk| disk.reading.pending_sectors.map(number)),
        ),
    ]);
    text.trim_end_matches("# EOF\n").to_owned()
}

pub(super) fn scrub_metrics(mirror: &MirrorStatus) -> [Metric; 3] {
    let record = &mirror.scrub.record;
    let errors = mirror
        .read_errors()
        .map(|(disk, errors)| (vec![("disk", disk.id().to_owned())], number(errors.total)));
    let progress = record
        .position
        .map(|_| f64::from(mirror.scrub.percent) / 100.0);
    [
        counter(
            "machined_raid_read_errors",
            "Read errors and corrupt OS slots on a disk of the mirror.",
            errors.collect(),
        ),
        gauge(
            "machined_raid_scrub_finished_seconds",
            "Unix time at which the last scrub finished, or 0.",
            unlabeled(seconds(record.finished_ms)),
        ),
        gauge(
            "machined_raid_scrub_ratio",
            "Progress of the scrub, from 0 to 1.",
            progress.map(unlabeled).unwrap_or_default(),
        ),
    ]
}

pub(super) fn raid_metrics(mirror: &MirrorStatus) -> [Metric; 2] {
    let (mut in_sync, mut progress) = (Vec::new(), Vec::new());
    for array in &mirror.arrays {
        let labels = vec![("array", array.volume.name().to_owned())];
        in_sync.push((
            labels.clone(),
            number(array.count(RaidMemberState::InSync) as u64),
        ));
        progress.extend(
            array
                .sync_percent
                .map(|percent| (labels, f64::from(percent) / 100.0)),
        );
    }
    [
        gauge(
            "machined_raid_disks_in_sync",
            "Number of disks that have a current copy of a RAID1 array's data.",
            in_sync,
        ),
        gauge(
            "machined_raid_sync_ratio",
            "Progress of a RAID1 array's rebuild or resync, from 0 to 1.",
            progress,
        ),
    ]
}
