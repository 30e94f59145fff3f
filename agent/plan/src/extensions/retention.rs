//! Decides how much space extensions may take, and when a build is deleted.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{ExtensionState, StoredExtension};

/// Besides the levels of its own OS versions, a control plane keeps this many of the most recently
/// received levels for other machines. Other machines keep one, for an upgrade that is on its way.
const SHARED_LEVELS: usize = 4;

/// Replaces [`SHARED_LEVELS`] in a cluster with two CPU architectures. Each architecture has its own
/// levels, and the two OS versions of the other architecture are not among a control plane's own.
const SHARED_LEVELS_IN_MIXED_CLUSTER: usize = 2 * SHARED_LEVELS + 2;

/// kubelet evicts pods when less than a tenth of the state partition is free.
const EVICTION_THRESHOLD_DIVISOR: u64 = 10;
const RESERVED_BYTES: u64 = 256 << 20;

/// Returns a message if storing `bytes` would nearly fill the state partition, or make kubelet start to
/// evict pods. A machine that evicts pods already may still get its drivers.
pub fn insufficient_space_for_extension(bytes: u64, free: u64, total: u64) -> Option<String> {
    let threshold = Some(total / EVICTION_THRESHOLD_DIVISOR).filter(|threshold| free >= *threshold);
    let needed = bytes.saturating_add(threshold.unwrap_or(0).max(RESERVED_BYTES));
    (free < needed).then(|| {
        format!(
            "storing {} MB of extensions needs {} MB on the state partition, so that kubelet \
             evicts no pods, but only {} MB are free: machinectl health shows what uses the space",
            bytes.div_ceil(1_000_000),
            needed / 1_000_000,
            free / 1_000_000
        )
    })
}

impl ExtensionState {
    /// Returns the stored builds that no boot of this machine and no other machine will need.
    /// `inactive_level` is the level of the OS version in the inactive slot.
    pub fn unused_builds(
        &self,
        inactive_level: &str,
        is_control_plane: bool,
    ) -> Vec<&StoredExtension> {
        let mut newest_first: Vec<_> = self.stored.iter().collect();
        newest_first.sort_by_key(|build| Reverse((build.received_ms, &build.id)));
        let mut levels = BTreeSet::from([self.level.as_str(), inactive_level]);
        let shared = if self.stored.iter().any(|build| build.is_foreign) {
            SHARED_LEVELS_IN_MIXED_CLUSTER
        } else {
            SHARED_LEVELS
        };
        let limit = levels.len() + if is_control_plane { shared } else { 1 };
        for build in &newest_first {
            if levels.len() < limit {
                levels.insert(&build.level);
            }
        }
        let sets = self.working_sets.values().map(|working| &working.set);
        let sets = sets.chain(self.report.iter().map(|report| &report.set));
        let sets = sets.chain(self.trial.iter().map(|trial| &trial.set));
        let in_sets: BTreeSet<_> = sets.flat_map(|set| set.0.values()).collect();
        let is_needed = |build: &StoredExtension| {
            let is_sibling =
                |other: &&&StoredExtension| other.name == build.name && other.level == build.level;
            let siblings = || newest_first.iter().filter(is_sibling);
            let requested = siblings().filter_map(|other| other.requested_ms).max();
            let is_preferred = siblings()
                .next()
                .is_some_and(|newest| newest.id == build.id)
                || (requested.is_some() && requested == build.requested_ms);
            in_sets.contains(&build.id) || (is_preferred && levels.contains(build.level.as_str()))
        };
        self.stored
            .iter()
            .filter(|build| !is_needed(build))
            .collect()
    }

    /// Returns the builds that this machine needs from those that a control plane offers.
    ///
    /// A control plane takes every build that it would keep. That includes a build that it already has,
    /// if an operator has sent that build again since.
    pub fn builds_to_fetch<'a>(
        &self,
        offered: &'a [StoredExtension],
        inactive_level: &str,
        is_control_plane: bool,
    ) -> Vec<&'a StoredExtension> {
        let is_news = |build: &&StoredExtension| {
            let mut own = self.stored.iter();
            !own.any(|own| own.id == build.id && own.received_ms >= build.received_ms)
        };
        let news: Vec<_> = offered.iter().filter(is_news).collect();
        let mut with_news = self.clone();
        with_news
            .stored
            .retain(|own| news.iter().all(|build| build.id != own.id));
        with_news.stored.extend(news.iter().copied().cloned());
        let unused = with_news.unused_builds(inactive_level, true);
        let (missing, next) = (self.missing_names(), with_news.next_set());
        let next = next.unwrap_or_else(|missing| missing.found);
        let is_needed = |build: &&StoredExtension| {
            (is_control_plane && !unused.contains(build))
                || (missing.contains(&build.name) && next.0.get(&build.name) == Some(&build.id))
                || self.lost_ids().any(|id| *id == build.id)
        };
        news.into_iter().filter(is_needed).collect()
    }
}
