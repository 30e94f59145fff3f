//! Runs the monthly scrub, and counts the disks' read errors.
//!
//! The scrub has its own thread in the monitor, so that a slow disk never delays the record of the
//! current disks. It runs only while the state volume, which stores its progress, is mounted.

mod array;
mod os;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use machine_plan::storage::mirror::MirrorId;
use machine_plan::storage::mirror::scrub::{
    DiskReadErrors, ScrubPosition, ScrubRecord, ScrubStatus, pause_after_reading,
};
use machine_plan::storage::mirror::status::MirrorStatus;

use super::{SCRUB_REQUEST_FILE, SCRUB_STATUS_FILE, observe_mirror, read_json, runtime_file};
use crate::paths::{MIRROR_SCRUB_FILE, STATE_DIR};
use crate::storage::{disks, raid};
use crate::time::now_ms;
use crate::{durable, files};

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How often the position is stored. A reboot repeats at most this much work.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The file that the initrd writes if it could not use the booted disk's `/usr`.
const DAMAGED_USR_FILE: &str = "damaged-usr";

/// An unreadable or corrupt part of a disk.
struct Damage {
    disk: PathBuf,
    /// The name of the part, if it is still damaged.
    unrepaired: Option<String>,
}

impl Damage {
    /// Describes and logs the result of a repair.
    fn new(disk: &Path, part: &str, repair: anyhow::Result<()>) -> Self {
        match &repair {
            Ok(()) => tracing::warn!("repaired {part} on {}", disk.display()),
            Err(error) => tracing::error!("cannot repair {part} on {}: {error:#}", disk.display()),
        }
        Self {
            disk: disk.to_owned(),
            unrepaired: repair.is_err().then(|| part.to_owned()),
        }
    }
}

/// Starts the scrub's thread, which runs until the process ends.
pub(super) fn spawn(mirror: MirrorId) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let thread = std::thread::Builder::new().name("scrub".to_owned());
    thread
        .spawn(move || runtime.block_on(run(mirror)))
        .map(drop)
}

fn is_state_mounted() -> bool {
    let device = |path: &str| std::fs::metadata(path).ok().map(|found| found.dev());
    device(STATE_DIR).is_some_and(|state| Some(state) != device("/"))
}

async fn run(id: MirrorId) {
    while !is_state_mounted() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let saved: ScrubRecord = read_json(Path::new(MIRROR_SCRUB_FILE)).unwrap_or_default();
    let mut scrubber = Scrubber {
        id,
        status: ScrubStatus {
            record: saved.clone(),
            ..ScrubStatus::default()
        },
        saved,
        saved_at: Instant::now(),
        save_failed: false,
    };
    loop {
        let mut pause = POLL_INTERVAL;
        // The list of disks is empty until the monitor has examined them.
        if let Some(mirror) = observe_mirror().filter(|m| !m.disks.is_empty() && is_state_mounted())
        {
            let result = scrubber.step(&mirror).await;
            let paused = result.as_ref().err().map(|error| format!("{error:#}"));
            if let Some(why) = paused.as_ref().filter(|_| paused != scrubber.status.paused) {
                tracing::warn!("the scrub is paused: {why}");
            }
            scrubber.status.paused = paused;
            scrubber.publish();
            pause = result.unwrap_or(POLL_INTERVAL);
        }
        tokio::time::sleep(pause).await;
    }
}

struct Scrubber {
    id: MirrorId,
    status: ScrubStatus,
    saved: ScrubRecord,
    saved_at: Instant,
    save_failed: bool,
}

impl Scrubber {
    /// Does the next piece of work, and returns the pause that must follow.
    async fn step(&mut self, mirror: &MirrorStatus) -> anyhow::Result<Duration> {
        self.count_corrected_errors(mirror);
        let request = runtime_file(SCRUB_REQUEST_FILE);
        let requested = request.exists();
        self.status
            .record
            .start_if_due(&self.id, now_ms(), requested);
        if requested {
            self.publish();
            files::remove_per_boot_note(&request)?;
        }
        if runtime_file(DAMAGED_USR_FILE).exists() {
            self.count_damage(mirror, os::check_and_repair().await?);
            files::remove_per_boot_note(&runtime_file(DAMAGED_USR_FILE))?;
            return Ok(POLL_INTERVAL);
        }
        let Some(position) = self.status.record.position else {
            return Ok(POLL_INTERVAL);
        };
        if let Some(why) = mirror.scrub_refusal() {
            bail!("{why}");
        }
        match position {
            ScrubPosition::Os => self.count_damage(mirror, os::check_and_repair().await?),
            ScrubPosition::Array { volume, offset } => {
                let observed = mirror.arrays.iter().find(|one| one.volume == volume);
                let observed = observed.context("the array is not running")?;
                let started = Instant::now();
                let (bytes, found) = array::check_and_repair(observed, offset)?;
                self.count_damage(mirror, found);
                if bytes > 0 {
                    let offset = offset + bytes;
                    self.status.record.position = Some(ScrubPosition::Array { volume, offset });
                    return Ok(pause_after_reading(bytes, started.elapsed()));
                }
            }
        }
        self.status.record.finish_part(&self.id, now_ms());
        if self.status.record.position.is_none() {
            tracing::info!("the scrub has finished");
            // Forget the disks that have been replaced.
            let known = &mut self.status.record.disks;
            known.retain(|id, _| mirror.disks.iter().any(|disk| disk.id() == id));
        }
        Ok(Duration::ZERO)
    }

    fn errors_of(&mut self, mirror: &MirrorStatus, device: &Path) -> Option<&mut DiskReadErrors> {
        let disk = mirror
            .disks
            .iter()
            .find(|disk| Path::new(&disk.device) == device)?;
        Some(
            self.status
                .record
                .disks
                .entry(disk.id().to_owned())
                .or_default(),
        )
    }

    fn count_damage(&mut self, mirror: &MirrorStatus, found: Vec<Damage>) {
        for damage in found {
            if let Some(errors) = self.errors_of(mirror, &damage.disk) {
                errors.add(1, damage.unrepaired.as_deref());
            }
        }
    }

    fn count_corrected_errors(&mut self, mirror: &MirrorStatus) {
        for array in &mirror.arrays {
            for member in &array.members {
                if let Ok(sectors) = raid::corrected_sectors(array.volume, &member.partition)
                    && let Ok(disk) = disks::parent_disk(Path::new(&member.partition))
                    && let Some(errors) = self.errors_of(mirror, &disk)
                {
                    errors.observe_corrected_sectors(array.volume, sectors);
                }
            }
        }
    }

    /// Passes the status to the agent, and stores the record. A full volume does not stop the scrub.
    fn publish(&mut self) {
        let size = |volume| raid::array_bytes(volume).unwrap_or(0);
        self.status.percent = self.status.record.percent(size);
        if let Err(error) = self.write_status().and(self.save_record()) {
            tracing::warn!("cannot store the progress of the scrub: {error:#}");
        }
    }

    fn write_status(&self) -> anyhow::Result<()> {
        let text = serde_json::to_string(&self.status)?;
        Ok(files::write_per_boot_note(
            &runtime_file(SCRUB_STATUS_FILE),
            &text,
        )?)
    }

    fn save_record(&mut self) -> anyhow::Result<()> {
        let record = &self.status.record;
        let is_urgent = record.disks != self.saved.disks
            || record.position.is_some() != self.saved.position.is_some();
        let is_due = (is_urgent && !self.save_failed) || self.saved_at.elapsed() >= SAVE_INTERVAL;
        if is_due && *record != self.saved {
            let bytes = serde_json::to_vec(record)?;
            let written = durable::write_atomically(Path::new(MIRROR_SCRUB_FILE), &bytes, 0o600);
            (self.saved_at, self.save_failed) = (Instant::now(), written.is_err());
            written?;
            self.saved = record.clone();
        }
        Ok(())
    }
}
