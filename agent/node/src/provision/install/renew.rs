//! Reinstalls the OS from an installer image onto a disk that already has an installation, in the
//! steps of [`machine_plan::renewal`]. The etcd partition, the state partition and all partition
//! offsets are preserved.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use machine_plan::disks::Disk;
use machine_plan::minors::Image;
use machine_plan::renewal::{STEPS, SlotHistory, Step};

use super::layout::{Described, Layout};
use super::write::{self, InstallSource};
use super::{Installer, Progress, blocking, doing, state};
use crate::boot;
use crate::host::{firmware, image};
use crate::ledger::Ledger;
use crate::paths;
use crate::storage::disks::table::{self, Entry};
use crate::upgrade::release::{self, EMPTY};

/// The source files and target partitions of one reinstall.
#[derive(Clone)]
pub(super) struct Renewal {
    source: InstallSource,
    disk: std::path::PathBuf,
    layout: Layout,
    /// The target partitions for `/usr` and its hash tree, each with its new name and UUID.
    slot: Vec<(Entry, Described)>,
    /// The partitions of the previously installed OS.
    old: Vec<Entry>,
}

impl Renewal {
    /// Selects the target partitions. Fails if the disk has no suitable partition.
    pub(super) async fn new(source: &InstallSource, disk: &Path) -> anyhow::Result<Self> {
        let (table, entries) = (write::table(source)?, table::read(disk).await?);
        let (mut starts, mut slot, mut old) = (Vec::new(), Vec::new(), Vec::new());
        for name in ["esp\"", "usr-", "usr-verity-"] {
            let new = Described::read(&table, name)?;
            let mut of_kind: Vec<_> = entries
                .iter()
                .filter(|entry| entry.kind.eq_ignore_ascii_case(&new.kind))
                .cloned()
                .collect();
            // Prefer the partition that an interrupted reinstall used, then an empty partition.
            of_kind.sort_by_key(|entry| {
                (
                    entry.uuid.eq_ignore_ascii_case(&new.id),
                    entry.name == EMPTY,
                )
            });
            let place = of_kind.pop().filter(|place| place.size >= new.size);
            let place = place.with_context(|| {
                format!(
                    "the disk has no suitable partition for {}: do a fresh install of the machine",
                    new.name
                )
            })?;
            starts.push(place.start);
            if !new.id.is_empty() {
                slot.push((place, new));
                old.extend(of_kind);
            }
        }
        let layout = Layout {
            esp: starts[0],
            usr: starts[1],
            tree: starts[2],
        };
        Ok(Self {
            source: source.clone(),
            disk: disk.to_owned(),
            layout,
            slot,
            old,
        })
    }

    pub(super) async fn take(&self, step: Step) -> anyhow::Result<()> {
        let Self {
            source,
            disk,
            layout,
            ..
        } = self.clone();
        match step {
            Step::Disable => write::clear(&disk, layout.esp, &[]),
            Step::Copy => {
                blocking(move || {
                    write::copy(&source, &disk, layout, |_, _| {})?;
                    write::forget(&disk)?;
                    same(&source.usr, &disk, layout.usr)?;
                    same(&source.tree, &disk, layout.tree)
                })
                .await
            }
            Step::Name => {
                for (entry, new) in &self.slot {
                    entry.call(&disk, &new.name, Some(&new.id)).await?;
                }
                // The old slot's kernel image is gone, so mark the slot empty to prevent a
                // rollback.
                for entry in &self.old {
                    entry.call(&disk, EMPTY, None).await?;
                }
                Ok(())
            }
            Step::Enable => write::finish(&source, &disk, layout),
        }
    }
}

/// Reads the copied data back from the disk and compares it with the source file.
fn same(from: &Path, disk: &Path, start: u64) -> anyhow::Result<()> {
    let (source, target) = (File::open(from)?, File::open(disk)?);
    let (mut given, mut kept, mut at) = (vec![0; 1 << 20], vec![0; 1 << 20], 0);
    loop {
        let read = source.read_at(&mut given, at)?;
        if read == 0 {
            return Ok(());
        }
        target
            .read_exact_at(&mut kept[..read], start + at)
            .with_context(|| format!("cannot read {}", disk.display()))?;
        ensure!(
            given[..read] == kept[..read],
            "the data read back from {} differs from the data that was written",
            disk.display()
        );
        at += read as u64;
    }
}

/// Checks that this OS version supports the config in the state partition mounted at `var`, and
/// returns the config's kernel arguments.
pub(super) fn accepted(var: &Path, has: Option<&Image>) -> anyhow::Result<Vec<String>> {
    let folder = paths::below(var, paths::LEDGER);
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let ledger = Ledger::open(&folder, boot::clock())?;
    if let Some(why) = ledger.unreadable().first() {
        anyhow::bail!("this OS version cannot read the newest config on the disk: {why}");
    }
    let Some(entry) = ledger.current() else {
        return Ok(Vec::new());
    };
    let config = &entry.bundle.config;
    // An agent that predates releases accepts configs only for its own Kubernetes patch version, so
    // the operator could not have prepared a matching config.
    let pins = ledger.pins();
    let misfit = has
        .filter(|has| {
            !has.has()
                .kubernetes
                .contains(&config.configured_version().minor())
        })
        .and_then(|has| pins.misfit(config, has));
    if let Some(misfit) = misfit {
        anyhow::bail!("this OS version does not support the config on the disk: {}", misfit.why);
    }
    if let Some(why) = has.and_then(|has| pins.not_in(config, &has.has())) {
        anyhow::bail!("this OS version {why}");
    }
    Ok(config.hardware().kernel_arguments.clone())
}

impl Installer {
    /// Reads the result of the last upgrade from a disk's state partition. Returns an empty history
    /// if the partition is unreadable.
    pub async fn slot_history(disk: &Disk) -> SlotHistory {
        let Some(state) = disk.parts.iter().find(|part| part.name == "state") else {
            return SlotHistory::default();
        };
        let partition = std::path::PathBuf::from(&state.path);
        let read = blocking(move || state::read(&partition, |var| Ok(release::slot_history(var))));
        read.await
            .inspect_err(|error| tracing::warn!("cannot read the result of the last upgrade: {error:#}"))
            .unwrap_or_default()
    }

    /// Reinstalls the OS on a disk, keeping its data, and reboots from it. Fails if an install is
    /// already running.
    pub async fn renew(&self, disk: &Path) -> anyhow::Result<()> {
        let device = disk.display().to_string();
        ensure!(self.claim(&device), "an install is already in progress");
        match self.renewal(disk, &device).await {
            Ok(()) => {
                self.tell(&device, "has been reinstalled; the machine will reboot from this disk");
                self.progress.send_replace(Progress::Done(String::new()));
                super::restart(&self.heard).await;
                Ok(())
            }
            Err(error) => {
                self.progress
                    .send_replace(Progress::Failed(format!("{error:#}")));
                Err(error.context(format!("cannot reinstall the OS on {device}")))
            }
        }
    }

    async fn renewal(&self, disk: &Path, device: &str) -> anyhow::Result<()> {
        let renewal = Renewal::new(&self.source, disk).await?;
        let (state, usr) = (
            table::read(disk)
                .await?
                .into_iter()
                .find(|entry| entry.name == "state"),
            self.source.usr.clone(),
        );
        let arguments = blocking(move || {
            // Read all of `/usr` through dm-verity first, while the disk is still bootable.
            let read =
                File::open(&usr).and_then(|mut usr| std::io::copy(&mut usr, &mut std::io::sink()));
            read.context("cannot read the installer image, which may be damaged")?;
            state.map_or(Ok(Vec::new()), |state| {
                state::read(&state.node, |var| accepted(var, image::own().as_ref()))
            })
        });
        let arguments = arguments.await?;
        for (step, percent) in STEPS.into_iter().zip([5, 10, 90, 95]) {
            self.tell(device, &format!("is being reinstalled: {}", step.words()));
            self.progress
                .send_replace(doing(device, step.words(), percent));
            renewal.take(step).await?;
        }
        firmware::forget_choices();
        self.start_from(disk, &arguments).await;
        Ok(())
    }
}
