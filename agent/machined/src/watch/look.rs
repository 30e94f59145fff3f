//! Derives the machine's conditions from the results of one reconcile pass. This module does no
//! I/O.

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

/// A file system with fewer free bytes than this counts as full.
const ROOM: u64 = 100 << 20;
/// On a small file system, the free space threshold is lowered to its size divided by this.
const PART: u64 = 30;
/// A file system with fewer free inodes than this counts as full.
const FILES: u64 = 1000;

/// How long etcd may be unhealthy before it is reported as down. This allows for startup and
/// defragmentation.
pub const ETCD_SILENCE: Duration = Duration::from_secs(60);

/// How long the cluster endpoint may be unreachable before it is reported. This allows for a
/// failover, or for the restart of a single control plane.
const ENDPOINT_SILENCE: u64 = 60;

/// The inputs from which the machine's conditions are derived.
pub struct Look<'a> {
    /// The state in which the reconcile pass found the machine.
    pub observed: &'a Observed,
    /// The result of each stage of the reconcile pass.
    pub stages: &'a [StageStatus],
    /// An error message for each ledger file that cannot be read.
    pub unreadable: &'a [String],
    /// The last error in writing the ledger, if writes are failing.
    pub unwritable: Option<&'a WriteFailure>,
    /// The units and static pods that are in a crash loop.
    pub loops: &'a [Looping],
    /// How long etcd has been unhealthy although it should be running.
    pub etcd_silent: Option<Duration>,
    /// The facts for deciding whether the system clock is wrong.
    pub clock: &'a clock::View,
    /// Set if the OS image does not include the Kubernetes version that the config specifies.
    pub misfit: Option<Misfit>,
    /// The machine's active config.
    pub config: &'a MachineConfig,
    /// The cluster's control plane endpoint.
    pub endpoint: &'a str,
    /// The kernel and hardware settings that could not be applied.
    pub refused: &'a [KernelRefusal],
    /// The conditions that were active before this pass.
    pub before: &'a [Condition],
}

/// A systemd unit or static pod that is in a crash loop.
#[derive(Debug, Clone)]
pub struct Looping {
    /// The name of the systemd unit or static pod.
    pub name: String,
    /// The total number of restarts.
    pub restarts: u32,
    /// The result and exit status of a unit's last run. `None` for a static pod, whose exits only
    /// kubelet knows.
    pub end: Option<String>,
    /// An excerpt from the end of the component's log.
    pub log: Vec<String>,
}

/// Returns a condition for every problem in `inputs`, in no particular order.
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
            Probe::Unreadable(why) => format!("etcd's health check fails: {why}"),
            _ => "nothing is listening on etcd's health port".to_owned(),
        };
        let down = Condition::new(Kind::EtcdDown, "etcd", message);
        found.push(if look.observed.host.units.contains_key(ETCD) {
            down.next("see machinectl logs etcd; etcd's data is in /var/lib/etcd")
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
            "kube-apiserver is not ready, because these Secrets are encrypted with a key that is missing from the config: {}",
            named(&locked)
        );
        found.push(Condition::new(Kind::SecretsLocked, "config", message));
    }
    if let Some(silence) = &look.observed.kube.endpoint_silence
        && silence.seconds >= ENDPOINT_SILENCE
    {
        let message = format!(
            "no API server of this cluster responds at the control plane endpoint: {}",
            silence.why
        );
        found.push(Condition::new(Kind::EndpointSilent, look.endpoint, message));
    }
    if let Some(Misfit { why, instead }) = &look.misfit {
        let next = format!("set cluster.kubernetesVersion to {instead}, and apply the config");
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

/// Adds conditions for a nearly full database and for slow disk writes of the local etcd member.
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
        let writes = if full { ", and etcd rejects writes" } else { "" };
        let message = format!("etcd's database uses {used} MiB of its {quota} MiB quota{writes}");
        found.push(Condition::new(Kind::EtcdFull, "etcd", message));
    }
    if let Some(writes) = &observed.etcd.slow_writes {
        let SlowWrites { slow, all, seconds } = writes;
        let message = format!(
            "{slow} of {all} writes to etcd's write-ahead log in {seconds} s took longer than 0.5 s; about 0.01 s is normal"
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
        let message = format!("cannot query systemd for the state of {unit}: {why}");
        found.push(Condition::new(Kind::BusAway, "system bus", message));
    }
    for running in look.loops {
        let (kind, message) = match &running.end {
            Some(end) => (
                Kind::UnitCrashLoop,
                format!("the unit was restarted {} times; last result: {end}", running.restarts),
            ),
            None => (
                Kind::PodCrashLoop,
                format!("the static pod's container was restarted {} times", running.restarts),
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

/// Returns a message if the file system is low on free space or inodes. If `was_full` is set, the
/// thresholds are doubled, so that logging the recovery does not bring the condition back.
pub fn short_of(room: &Room, was: bool) -> Option<String> {
    let factor = if was { 2 } else { 1 };
    let enough = ROOM.min(room.bytes / PART) * factor;
    if room.free_bytes < enough {
        let mib = |bytes: u64| bytes >> 20;
        return Some(format!(
            "only {} MiB of {} MiB are free",
            mib(room.free_bytes),
            mib(room.bytes)
        ));
    }
    let files = room.free_files?;
    (files < FILES * factor).then(|| format!("only {files} inodes are free"))
}

fn ledger(look: &Look<'_>, found: &mut Vec<Condition>) {
    if let Some(first) = look.unreadable.first() {
        let message = match look.unreadable.len() {
            1 => first.clone(),
            n => format!("{first}, and {} more unreadable files", n - 1),
        };
        found.push(
            Condition::new(Kind::StateUnreadable, "ledger", message).next(
                "the last readable config generation is active; apply the config again. The damaged files are kept",
            ),
        );
    }
    if let Some(failure) = look.unwritable {
        let kind = disk_condition(failure.kind).unwrap_or(Kind::StateUnwritable);
        found.push(Condition::new(kind, "ledger", &failure.message));
    }
}

/// Returns the condition kind for an I/O error that indicates a full or read-only file system.
fn disk_condition(error: ErrorKind) -> Option<Kind> {
    match error {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Kind::DiskFull),
        ErrorKind::ReadOnlyFilesystem => Some(Kind::DiskReadOnly),
        _ => None,
    }
}
