//! Derives the machine's conditions from the results of one reconcile pass. This module does no
//! I/O.

use std::io::ErrorKind;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_node::conditions::{Condition, ConditionKind};
use machine_node::ledger::WriteFailure;
use machine_plan::etcd::health::NOSPACE_ALARM;
use machine_plan::etcd::recovery::format_secret_names;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::FIREWALL_UNIT;
use machine_plan::reconcile::observed::{ObservedState, SlowWalSyncStats};
use machine_plan::reconcile::stage::Stage;
use machine_plan::render::find_manifest_config_key;
use machine_plan::storage::disk_space::FileSystemSpace;
use machine_plan::upgrade::minor_versions::KubernetesVersionMismatch;

use super::kernel::RejectedKernelSetting;
use crate::clock;
use crate::status::{StageStatus, StageVerdict};

/// A file system with fewer free bytes than this counts as full.
const MIN_FREE_BYTES: u64 = 100 << 20;
/// On a small file system, the free space threshold is lowered to its size divided by this.
const MIN_FREE_SIZE_DIVISOR: u64 = 30;
/// A file system with fewer free inodes than this counts as full.
const MIN_FREE_INODES: u64 = 1000;

/// How long etcd may be unhealthy before it is reported as down. This allows for startup and
/// defragmentation.
pub const ETCD_DOWN_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// How long the cluster endpoint may be unreachable before it is reported. This allows for a
/// failover, or for the restart of a single control plane.
const ENDPOINT_DOWN_GRACE_SECONDS: u64 = 60;

/// The inputs from which the machine's conditions are derived.
pub struct ConditionInputs<'a> {
    /// The state in which the reconcile pass found the machine.
    pub observed: &'a ObservedState,
    /// The result of each stage of the reconcile pass.
    pub stages: &'a [StageStatus],
    /// An error message for each ledger file that cannot be read.
    pub unreadable: &'a [String],
    /// The last error in writing the ledger, if writes are failing.
    pub unwritable: Option<&'a WriteFailure>,
    /// The units and static pods that are in a crash loop.
    pub crash_loops: &'a [CrashingComponent],
    /// How long etcd has been unhealthy although it should be running.
    pub etcd_downtime: Option<Duration>,
    /// The facts for deciding whether the system clock is wrong.
    pub clock: &'a clock::ClockCheckInputs,
    /// Set if the OS image does not include the Kubernetes version that the config specifies.
    pub kubernetes_version_mismatch: Option<KubernetesVersionMismatch>,
    /// The machine's active config.
    pub config: &'a MachineConfig,
    /// The cluster's control plane endpoint.
    pub endpoint: &'a str,
    /// The kernel and hardware settings that could not be applied.
    pub rejected_settings: &'a [RejectedKernelSetting],
    /// The conditions that were active before this pass.
    pub previous_conditions: &'a [Condition],
}

/// A systemd unit or static pod that is in a crash loop.
#[derive(Debug, Clone)]
pub struct CrashingComponent {
    /// The name of the systemd unit or static pod.
    pub name: String,
    /// The total number of restarts.
    pub restarts: u32,
    /// The result and exit status of a unit's last run. `None` for a static pod, whose exits only
    /// kubelet knows.
    pub last_exit: Option<String>,
    /// An excerpt from the end of the component's log.
    pub log: Vec<String>,
}

/// Returns a condition for every problem in `inputs`, in no particular order.
pub fn detect_conditions(inputs: &ConditionInputs<'_>) -> Vec<Condition> {
    let mut conditions = Vec::new();
    add_unit_conditions(inputs, &mut conditions);
    add_file_system_conditions(inputs, &mut conditions);
    add_ledger_conditions(inputs, &mut conditions);
    if let Some(why) = clock::find_clock_problem(inputs.clock) {
        conditions.push(Condition::new(ConditionKind::ClockWrong, "clock", why));
    }
    if inputs
        .etcd_downtime
        .is_some_and(|s| s >= ETCD_DOWN_GRACE_PERIOD)
    {
        let message = match &inputs.observed.etcd.health {
            Probe::Unreadable(why) => format!("etcd's health check fails: {why}"),
            _ => "nothing is listening on etcd's health port".to_owned(),
        };
        conditions.push(Condition::new(ConditionKind::EtcdDown, "etcd", message));
    }
    add_etcd_conditions(inputs.observed, &mut conditions);
    let locked: Vec<_> = inputs
        .observed
        .kube
        .locked_secrets
        .iter()
        .map(String::as_str)
        .collect();
    if !locked.is_empty() {
        let message = format!(
            "kube-apiserver is not ready, because these Secrets are encrypted with a key that is missing from the config: {}",
            format_secret_names(&locked)
        );
        conditions.push(Condition::new(
            ConditionKind::SecretsLocked,
            "config",
            message,
        ));
    }
    if let Some(outage) = &inputs.observed.kube.endpoint_silence
        && outage.seconds >= ENDPOINT_DOWN_GRACE_SECONDS
    {
        let message = format!(
            "no API server of this cluster responds at the control plane endpoint: {}",
            outage.why
        );
        conditions.push(Condition::new(
            ConditionKind::EndpointUnreachable,
            inputs.endpoint,
            message,
        ));
    }
    if let Some(KubernetesVersionMismatch {
        reason: why,
        suggested_version: suggested,
    }) = &inputs.kubernetes_version_mismatch
    {
        let next = format!("set cluster.kubernetesVersion to {suggested}, and apply the config");
        let condition = Condition::new(ConditionKind::KubernetesVersion, "config", why);
        conditions.push(condition.with_next_step(next));
    }
    for RejectedKernelSetting { name, why } in inputs.rejected_settings {
        conditions.push(Condition::new(ConditionKind::KernelRefused, name, why));
    }
    for stage in inputs
        .stages
        .iter()
        .filter(|s| s.verdict == StageVerdict::Failed)
    {
        let own = if stage.name == Stage::Firewall.as_str() && !is_only_tunnel_missing(inputs) {
            ConditionKind::FirewallNotLoaded
        } else {
            ConditionKind::StageFailed
        };
        let kind = stage.io_error.and_then(disk_condition).unwrap_or(own);
        let condition = Condition::new(kind, stage.name, stage.message.clone());
        let object = stage.unapplied_object.as_ref();
        conditions.push(
            match object.and_then(|object| find_manifest_config_key(inputs.config, object)) {
                Some(manifest_path) => condition
                    .with_next_step(format!("correct {manifest_path}, and apply the config")),
                None => condition,
            },
        );
    }
    conditions
}

/// Whether the `firewall` stage has loaded rules, but has not created the tunnel device.
fn is_only_tunnel_missing(inputs: &ConditionInputs<'_>) -> bool {
    let host = &inputs.observed.host;
    let firewall = host.units.get(FIREWALL_UNIT).and_then(|unit| unit.seen());
    inputs.config.uses_pod_tunnel()
        && host.tunnel.seen().is_none()
        && firewall.is_some_and(|unit| unit.active_state == "active")
}

/// Adds conditions for a nearly full database and for slow disk writes of the local etcd member.
fn add_etcd_conditions(observed: &ObservedState, conditions: &mut Vec<Condition>) {
    let own = observed
        .etcd
        .membership
        .seen()
        .map(|membership| membership.id);
    let member_status = own.and_then(|own| observed.etcd.told.get(&own));
    let full = observed
        .etcd
        .alarms
        .iter()
        .any(|(_, alarm)| alarm == NOSPACE_ALARM);
    if let Some(member_status) =
        member_status.filter(|member_status| full || member_status.is_data_near_quota())
    {
        let [used, quota] =
            [member_status.db_bytes_in_use, member_status.quota()].map(|bytes| bytes >> 20);
        let writes = if full {
            ", and etcd rejects writes"
        } else {
            ""
        };
        let message = format!("etcd's database uses {used} MiB of its {quota} MiB quota{writes}");
        conditions.push(Condition::new(ConditionKind::EtcdFull, "etcd", message));
    }
    if let Some(writes) = &observed.etcd.slow_writes {
        let SlowWalSyncStats { slow, all, seconds } = writes;
        let message = format!(
            "{slow} of {all} writes to etcd's write-ahead log in {seconds} s took longer than 0.5 s; about 0.01 s is normal"
        );
        conditions.push(Condition::new(ConditionKind::EtcdSlow, "etcd", message));
    }
}

fn add_unit_conditions(inputs: &ConditionInputs<'_>, conditions: &mut Vec<Condition>) {
    let units = &inputs.observed.host.units;
    let unreadable_unit = units.iter().find_map(|(unit, probe)| match probe {
        Probe::Unreadable(why) => Some((unit, why)),
        _ => None,
    });
    if let Some((unit, why)) = unreadable_unit {
        let message = format!("cannot query systemd for the state of {unit}: {why}");
        conditions.push(Condition::new(
            ConditionKind::BusUnavailable,
            "system bus",
            message,
        ));
    }
    for crash_loop in inputs.crash_loops {
        let (kind, message) = match &crash_loop.last_exit {
            Some(end) => (
                ConditionKind::UnitCrashLoop,
                format!(
                    "the unit was restarted {} times; last result: {end}",
                    crash_loop.restarts
                ),
            ),
            None => (
                ConditionKind::PodCrashLoop,
                format!(
                    "the static pod's container was restarted {} times",
                    crash_loop.restarts
                ),
            ),
        };
        let mut condition = Condition::new(kind, &crash_loop.name, message);
        condition.next_step = condition.next_step.replace("UNIT", &crash_loop.name);
        condition.log.clone_from(&crash_loop.log);
        conditions.push(condition);
    }
}

fn add_file_system_conditions(inputs: &ConditionInputs<'_>, conditions: &mut Vec<Condition>) {
    for (mount_point, probe) in &inputs.observed.host.file_systems {
        let Probe::Seen(usage) = probe else { continue };
        let was = |c: &Condition| c.kind == ConditionKind::DiskFull && c.object == *mount_point;
        if let Some(message) = low_space_message(usage, inputs.previous_conditions.iter().any(was))
        {
            let full = Condition::new(ConditionKind::DiskFull, mount_point, message);
            conditions.push(if mount_point.starts_with("/var") {
                full
            } else {
                full.with_next_step(
                    "this file system is in memory: delete the files that pods wrote there, or \
                     reboot",
                )
            });
        }
    }
}

/// Returns a message if the file system is low on free space or inodes. If `was_full` is set, the
/// thresholds are doubled, so that logging the recovery does not bring the condition back.
pub fn low_space_message(usage: &FileSystemSpace, was_full: bool) -> Option<String> {
    let factor = if was_full { 2 } else { 1 };
    let enough = MIN_FREE_BYTES.min(usage.bytes / MIN_FREE_SIZE_DIVISOR) * factor;
    if usage.free_bytes < enough {
        let mib = |bytes: u64| bytes >> 20;
        return Some(format!(
            "only {} MiB of {} MiB are free on this file system",
            mib(usage.free_bytes),
            mib(usage.bytes)
        ));
    }
    let files = usage.free_files?;
    (files < MIN_FREE_INODES * factor).then(|| format!("only {files} inodes are free"))
}

fn add_ledger_conditions(inputs: &ConditionInputs<'_>, conditions: &mut Vec<Condition>) {
    if let Some(first) = inputs.unreadable.first() {
        let message = match inputs.unreadable.len() {
            1 => first.clone(),
            n => format!("{first}, and {} more unreadable files in the ledger", n - 1),
        };
        conditions.push(
            Condition::new(ConditionKind::StateUnreadable, "ledger", message).with_next_step(
                "the last readable config generation is active; apply the config again. The \
                 damaged ledger files are kept",
            ),
        );
    }
    if let Some(failure) = inputs.unwritable {
        let kind = disk_condition(failure.kind).unwrap_or(ConditionKind::StateUnwritable);
        conditions.push(Condition::new(kind, "ledger", &failure.message));
    }
}

/// Returns the condition kind for an I/O error that indicates a full or read-only file system.
fn disk_condition(error: ErrorKind) -> Option<ConditionKind> {
    match error {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(ConditionKind::DiskFull),
        ErrorKind::ReadOnlyFilesystem => Some(ConditionKind::DiskReadOnly),
        _ => None,
    }
}
