//! A medium puts its system onto a disk that has a machine, in the steps of [`machine_plan::renewal`]. etcd's partition, the state and the
//! places of all partitions stay as they are.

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

/// One renewal: what goes where.
#[derive(Clone)]
pub(super) struct Renewal {
    source: InstallSource,
    disk: std::path::PathBuf,
    layout: Layout,
    /// The partitions of `/usr` and of its hash tree, each with what it is to be called.
    slot: Vec<(Entry, Described)>,
    /// Those of the system before.
    old: Vec<Entry>,
}

impl Renewal {
    /// Refused where the disk has no place for it.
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
            // Where it was begun, else where nothing is.
            of_kind.sort_by_key(|entry| {
                (
                    entry.uuid.eq_ignore_ascii_case(&new.id),
                    entry.name == EMPTY,
                )
            });
            let place = of_kind.pop().filter(|place| place.size >= new.size);
            let place = place.with_context(|| {
                format!(
                    "it has no partition for {}: install the machine anew",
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
                // Their kernel image is gone: no rollback is offered.
                for entry in &self.old {
                    entry.call(&disk, EMPTY, None).await?;
                }
                Ok(())
            }
            Step::Enable => write::finish(&source, &disk, layout),
        }
    }
}

/// Whether the disk has kept what was copied there.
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
            .with_context(|| format!("read {}", disk.display()))?;
        ensure!(
            given[..read] == kept[..read],
            "{} has not kept what was written to it",
            disk.display()
        );
        at += read as u64;
    }
}

/// The kernel arguments of the config in a state partition's folder, unless this version does not take that config.
pub(super) fn accepted(var: &Path, has: Option<&Image>) -> anyhow::Result<Vec<String>> {
    let folder = paths::below(var, paths::LEDGER);
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let ledger = Ledger::open(&folder, boot::clock())?;
    if let Some(why) = ledger.unreadable().first() {
        anyhow::bail!("this version cannot read its newest config: {why}");
    }
    let Some(entry) = ledger.current() else {
        return Ok(Vec::new());
    };
    let config = &entry.bundle.config;
    // An agent from before there were releases takes no config for another patch than its own, so none could be prepared.
    let pins = ledger.pins();
    let misfit = has
        .filter(|has| {
            !has.has()
                .kubernetes
                .contains(&config.configured_version().minor())
        })
        .and_then(|has| pins.misfit(config, has));
    if let Some(misfit) = misfit {
        anyhow::bail!("this version does not take its config: {}", misfit.why);
    }
    if let Some(why) = has.and_then(|has| pins.not_in(config, &has.has())) {
        anyhow::bail!("this version {why}");
    }
    Ok(config.hardware().kernel_arguments.clone())
}

impl Installer {
    /// Reads which of a disk's versions was kept. An unreadable state partition has no history.
    pub async fn slot_history(disk: &Disk) -> SlotHistory {
        let Some(state) = disk.parts.iter().find(|part| part.name == "state") else {
            return SlotHistory::default();
        };
        let partition = std::path::PathBuf::from(&state.path);
        let read = blocking(move || state::read(&partition, |var| Ok(release::slot_history(var))));
        read.await
            .inspect_err(|error| tracing::warn!("cannot read the last upgrade: {error:#}"))
            .unwrap_or_default()
    }

    /// Renews a disk and restarts from it, unless an install is under way.
    pub async fn renew(&self, disk: &Path) -> anyhow::Result<()> {
        let device = disk.display().to_string();
        ensure!(self.claim(&device), "an install is under way");
        match self.renewal(disk, &device).await {
            Ok(()) => {
                self.tell(&device, "is renewed, and the machine restarts from there");
                self.progress.send_replace(Progress::Done(String::new()));
                super::restart(&self.heard).await;
                Ok(())
            }
            Err(error) => {
                self.progress
                    .send_replace(Progress::Failed(format!("{error:#}")));
                Err(error.context(format!("{device} was not renewed")))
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
            // Through its hash tree, while the disk still starts.
            let read =
                File::open(&usr).and_then(|mut usr| std::io::copy(&mut usr, &mut std::io::sink()));
            read.context("read the medium: is it damaged?")?;
            state.map_or(Ok(Vec::new()), |state| {
                state::read(&state.node, |var| accepted(var, image::own().as_ref()))
            })
        });
        let arguments = arguments.await?;
        for (step, percent) in STEPS.into_iter().zip([5, 10, 90, 95]) {
            self.tell(device, &format!("is being renewed: {}", step.words()));
            self.progress
                .send_replace(doing(device, step.words(), percent));
            renewal.take(step).await?;
        }
        firmware::forget_choices();
        self.start_from(disk, &arguments).await;
        Ok(())
    }
}
