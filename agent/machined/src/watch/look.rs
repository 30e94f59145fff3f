//! The conditions of one look: pure.

use std::io::ErrorKind;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_node::conditions::{Condition, Kind};
use machine_node::ledger::WriteFailure;
use machine_plan::desired::ETCD;
use machine_plan::etcd_health::NOSPACE;
use machine_plan::minors::Misfit;
use machine_plan::observed::{Observed, Probe, Room, SlowWrites};
use machine_plan::recovery::named;
use machine_plan::render::place_of;
use machine_plan::stages::Stage;

use super::kernel::KernelRefusal;
use crate::clock;
use crate::status::{StageStatus, StageVerdict};

/// Less than this is hardly any room …
const ROOM: u64 = 100 << 20;
/// … or this part of a smaller file system.
const PART: u64 = 30;
/// Fewer files than this that can still be made.
const FILES: u64 = 1000;

/// How long etcd may be silent while kubelet runs: it starts, and defragments.
pub const ETCD_SILENCE: Duration = Duration::from_secs(60);

/// How long the cluster's endpoint may be: what holds it changes, and a single control plane starts.
const ENDPOINT_SILENCE: u64 = 60;

/// All that conditions are made from.
pub struct Look<'a> {
    /// What was seen.
    pub observed: &'a Observed,
    /// What became of it.
    pub stages: &'a [StageStatus],
    /// Files of the ledger that cannot be used.
    pub unreadable: &'a [String],
    /// Why the ledger cannot be written, if it cannot.
    pub unwritable: Option<&'a WriteFailure>,
    /// Who ends again and again, and its last lines.
    pub loops: &'a [Looping],
    /// How long etcd has been silent though it should serve.
    pub etcd_silent: Option<Duration>,
    /// What is known of the time.
    pub clock: &'a clock::View,
    /// Why the config's Kubernetes is not this image's.
    pub misfit: Option<Misfit>,
    /// What is in force.
    pub config: &'a MachineConfig,
    /// The cluster's endpoint.
    pub endpoint: &'a str,
    /// What the kernel did not take of the config.
    pub refused: &'a [KernelRefusal],
    /// What was wrong before.
    pub before: &'a [Condition],
}

/// One that ends again and again.
#[derive(Debug, Clone)]
pub struct Looping {
    /// A unit or a static pod.
    pub name: String,
    /// Restarts in all.
    pub restarts: u32,
    /// How a unit ended last; a pod's end is kubelet's to know.
    pub end: Option<String>,
    /// What it logged last.
    pub log: Vec<String>,
}

/// All of them, in no order that means anything.
pub fn of(look: &Look<'_>) -> Vec<Condition> {
    let mut found = Vec::new();
    units(look, &mut found);
    file_systems(look, &mut found);
    ledger(look, &mut found);
    if let Some(why) = clock::wrong(look.clock) {
        found.push(Condition::new(Kind::ClockWrong, "clock", why));
    }
    if look.etcd_silent.is_some_and(|s| s >= ETCD_SILENCE) {
        let message = match &look.observed.etcd.health {
            Probe::Unreadable(why) => format!("it does not say that it is healthy: {why}"),
            _ => "nothing listens on its health port".to_owned(),
        };
        let down = Condition::new(Kind::EtcdDown, "etcd", message);
        found.push(if look.observed.host.units.contains_key(ETCD) {
            down.next("see machinectl logs etcd; its data is on /var/lib/etcd")
        } else {
            down
        });
    }
    etcd(look.observed, &mut found);
    let locked: Vec<_> = look
        .observed
        .kube
        .locked_secrets
        .iter()
        .map(String::as_str)
        .collect();
    if !locked.is_empty() {
        let message = format!(
            "the API server does not get ready: Secrets are encrypted with a key that the config does not have: {}",
            named(&locked)
        );
        found.push(Condition::new(Kind::SecretsLocked, "config", message));
    }
    if let Some(silence) = &look.observed.kube.endpoint_silence
        && silence.seconds >= ENDPOINT_SILENCE
    {
        let message = format!(
            "no API server of this cluster answers there: {}",
            silence.why
        );
        found.push(Condition::new(Kind::EndpointSilent, look.endpoint, message));
    }
    if let Some(Misfit { why, instead }) = &look.misfit {
        let next = format!("write {instead} into cluster.kubernetesVersion, and apply the config");
        let condition = Condition::new(Kind::KubernetesVersion, "config", why);
        found.push(condition.next(next));
    }
    for KernelRefusal { name, why } in look.refused {
        found.push(Condition::new(Kind::KernelRefused, name, why));
    }
    for stage in look
        .stages
        .iter()
        .filter(|s| s.verdict == StageVerdict::Failed)
    {
        let own = if stage.name == Stage::Firewall.word() {
            Kind::FirewallNotLoaded
        } else {
            Kind::StageFailed
        };
        let kind = stage.io_error.and_then(disk_condition).unwrap_or(own);
        let condition = Condition::new(kind, stage.name, stage.message.clone());
        let object = stage.unapplied_object.as_ref();
        found.push(
            match object.and_then(|object| place_of(look.config, object)) {
                Some(place) => condition.next(format!("correct {place}, and apply the config")),
                None => condition,
            },
        );
    }
    found
}

/// What this machine's member says of its database, and how it writes.
fn etcd(observed: &Observed, found: &mut Vec<Condition>) {
    let own = observed.etcd.membership.seen().map(|joined| joined.id);
    let told = own.and_then(|own| observed.etcd.told.get(&own));
    let full = observed
        .etcd
        .alarms
        .iter()
        .any(|(_, alarm)| alarm == NOSPACE);
    if let Some(told) = told.filter(|told| full || told.fills()) {
        let [used, quota] = [told.db_bytes_in_use, told.quota()].map(|bytes| bytes >> 20);
        let writes = if full { ", and takes no writes" } else { "" };
        let message = format!("its database holds {used} MiB of {quota} MiB{writes}");
        found.push(Condition::new(Kind::EtcdFull, "etcd", message));
    }
    if let Some(writes) = &observed.etcd.slow_writes {
        let SlowWrites { slow, all, seconds } = writes;
        let message = format!(
            "{slow} of {all} writes to its log within {seconds} s took longer than half a second; 0.01 s are usual"
        );
        found.push(Condition::new(Kind::EtcdSlow, "etcd", message));
    }
}

fn units(look: &Look<'_>, found: &mut Vec<Condition>) {
    let units = &look.observed.host.units;
    let silent = units.iter().find_map(|(unit, probe)| match probe {
        Probe::Unreadable(why) => Some((unit, why)),
        _ => None,
    });
    if let Some((unit, why)) = silent {
        let message = format!("cannot ask systemd about {unit}: {why}");
        found.push(Condition::new(Kind::BusAway, "system bus", message));
    }
    for running in look.loops {
        let (kind, message) = match &running.end {
            Some(end) => (
                Kind::UnitCrashLoop,
                format!("{} restarts, last result {end}", running.restarts),
            ),
            None => (
                Kind::PodCrashLoop,
                format!("its container was restarted {} times", running.restarts),
            ),
        };
        let mut condition = Condition::new(kind, &running.name, message);
        condition.next_step = condition.next_step.replace("UNIT", &running.name);
        condition.log.clone_from(&running.log);
        found.push(condition);
    }
}

fn file_systems(look: &Look<'_>, found: &mut Vec<Condition>) {
    for (place, probe) in &look.observed.host.file_systems {
        let Probe::Seen(room) = probe else { continue };
        let was = |c: &Condition| c.kind == Kind::DiskFull && c.object == *place;
        if let Some(message) = short_of(room, look.before.iter().any(was)) {
            let full = Condition::new(Kind::DiskFull, place, message);
            found.push(if place.starts_with("/var") {
                full
            } else {
                full.next("this file system is in memory: delete the files that pods wrote there, or reboot")
            });
        }
    }
}

/// What it is short of, if anything. Once it was, twice the room ends it, so
/// that writing about it does not bring it back.
pub fn short_of(room: &Room, was: bool) -> Option<String> {
    let factor = if was { 2 } else { 1 };
    let enough = ROOM.min(room.bytes / PART) * factor;
    if room.free_bytes < enough {
        let mib = |bytes: u64| bytes >> 20;
        return Some(format!(
            "{} MiB of {} MiB left",
            mib(room.free_bytes),
            mib(room.bytes)
        ));
    }
    let files = room.free_files?;
    (files < FILES * factor).then(|| format!("room for {files} more files"))
}

fn ledger(look: &Look<'_>, found: &mut Vec<Condition>) {
    if let Some(first) = look.unreadable.first() {
        let message = match look.unreadable.len() {
            1 => first.clone(),
            n => format!("{first}, and {} more", n - 1),
        };
        found.push(
            Condition::new(Kind::StateUnreadable, "ledger", message).next(
                "the last good generation is in force; apply the config again. \
                 The damaged files are kept",
            ),
        );
    }
    if let Some(failure) = look.unwritable {
        let kind = disk_condition(failure.kind).unwrap_or(Kind::StateUnwritable);
        found.push(Condition::new(kind, "ledger", &failure.message));
    }
}

/// The condition for an error from a full or read-only file system.
fn disk_condition(error: ErrorKind) -> Option<Kind> {
    match error {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Kind::DiskFull),
        ErrorKind::ReadOnlyFilesystem => Some(Kind::DiskReadOnly),
        _ => None,
    }
}
