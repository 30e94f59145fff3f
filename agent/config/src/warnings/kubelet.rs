//! Warnings about kubelet's settings.

use serde_json::Value;

use crate::machine::MachineConfig;
use crate::rules::fields_set_by_flags;

/// The signals for which kubelet has a default hard eviction threshold.
const DEFAULT_SIGNALS: [&str; 5] = [
    "memory.available",
    "nodefs.available",
    "nodefs.inodesFree",
    "imagefs.available",
    "imagefs.inodesFree",
];

/// Warns if the hard eviction thresholds lack some of kubelet's defaults. kubelet uses its defaults
/// only if no threshold is set. An empty map turns eviction off on purpose.
pub(super) fn lost_eviction_thresholds(config: &MachineConfig) -> Option<String> {
    let kubelet = config.kubelet();
    let flags = fields_set_by_flags(&kubelet.extra_args);
    let merges =
        kubelet.extra_config.get("mergeDefaultEvictionSettings") == Some(&Value::Bool(true));
    let (thresholds, field, advice) = match flags.get("evictionHard") {
        // The flag replaces the thresholds after kubelet has merged its defaults.
        Some(thresholds) => (
            thresholds,
            "extraArgs.eviction-hard",
            "list them too, or use extraConfig.evictionHard with mergeDefaultEvictionSettings: true",
        ),
        None if merges => return None,
        None => (
            kubelet.extra_config.get("evictionHard")?,
            "extraConfig.evictionHard",
            "list them too, or set extraConfig.mergeDefaultEvictionSettings to true",
        ),
    };
    let thresholds = thresholds.as_object().filter(|map| !map.is_empty())?;
    let is_lost = |signal: &&str| !thresholds.contains_key(*signal);
    let lost: Vec<_> = DEFAULT_SIGNALS.into_iter().filter(is_lost).collect();
    (!lost.is_empty()).then(|| {
        format!(
            "machine.kubelet.{field} turns off kubelet's default eviction thresholds for {}: \
             {advice}",
            lost.join(", ")
        )
    })
}
