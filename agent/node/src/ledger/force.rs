//! Computes which generation is active, as a pure function of the entries and the current time.
//!
//! A `try` timeout is measured with `CLOCK_BOOTTIME` of the boot that accepted the config, so a
//! wrong wall clock cannot shorten or extend it. A reboot for any reason ends the try, and the
//! machine comes back with the last confirmed generation.

use std::sync::Arc;
use std::time::Duration;

use machine_plan::judge::{Evidence, Terms};

use super::Witnesses;
use super::entry::{Entry, Mode, State};
use crate::boot::Now;

pub(super) fn state(entry: &Entry, now: &Now) -> State {
    let this_boot = entry.generation.boot_id == now.boot_id;
    match entry.generation.mode {
        _ if entry.reverted => State::Reverted,
        _ if entry.confirmed => State::Confirmed,
        Mode::Staged if this_boot => State::Staged,
        Mode::Auto | Mode::Staged => State::Confirmed,
        Mode::Try { .. } => {
            match trial(entry, now).map(|(terms, passed)| terms.judge(&UNCONFIRMED, passed)) {
                Some(None) => State::Trying,
                _ => State::Reverted,
            }
        }
    }
}

const UNCONFIRMED: Evidence = Evidence::Silence(String::new());

/// Returns the time limits and the elapsed time of a `try` that was accepted in this boot.
fn trial(entry: &Entry, now: &Now) -> Option<(Terms, Duration)> {
    let Mode::Try { timeout_ms } = entry.generation.mode else {
        return None;
    };
    let passed = now.boottime_ms.saturating_sub(entry.generation.boottime_ms);
    (entry.generation.boot_id == now.boot_id).then(|| {
        (
            Terms::confirmation(Duration::from_millis(timeout_ms)),
            Duration::from_millis(passed),
        )
    })
}

/// Returns the milliseconds until an unconfirmed `try` expires, or 0 for any other generation.
pub(super) fn left(entry: &Entry, now: &Now) -> u64 {
    let left = trial(entry, now).map(|(terms, passed)| terms.left(&UNCONFIRMED, passed));
    u64::try_from(left.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Returns the newest generation that is neither reverted nor waiting for the next boot.
pub(super) fn current<'a>(entries: &'a [Arc<Entry>], now: &Now) -> Option<&'a Arc<Entry>> {
    let in_force = |e: &&Arc<Entry>| matches!(state(e, now), State::Confirmed | State::Trying);
    entries.iter().rev().find(in_force)
}

/// A config generation that was active before the current one.
#[derive(Debug, Clone)]
pub struct Earlier {
    pub entry: Arc<Entry>,
    /// When another generation replaced this one, in milliseconds since the Unix epoch.
    pub until_ms: i64,
    /// Whether the generation was replaced during this boot.
    pub this_boot: bool,
    /// Whether objects that the replacing generation omits are deleted from the cluster.
    pub takes_objects_back: bool,
}

/// The longest time that a generation stays active before a failed network trial reverts it.
const UNPROVEN_MS: u64 = 600_000;

/// Lists the previously active generations, oldest first. A generation to which a `try` fell back
/// can appear twice.
pub(super) fn earlier(entries: &[Arc<Entry>], now: &Now) -> Vec<Earlier> {
    let mut all = Vec::new();
    let mut before: Option<&Arc<Entry>> = None;
    for entry in entries {
        let generation = &entry.generation;
        let mut follows = |before: &Arc<Entry>, until_ms| {
            all.push(Earlier {
                entry: Arc::clone(before),
                until_ms,
                this_boot: generation.boot_id == now.boot_id,
                takes_objects_back: generation.takes_objects_back,
            });
        };
        let (state, begun) = (state(entry, now), generation.accepted_ms);
        if state == State::Staged {
            continue;
        }
        if let Some(before) = before {
            follows(before, begun);
        }
        if state == State::Reverted {
            let lasted = match generation.mode {
                Mode::Try { timeout_ms } => timeout_ms,
                _ => UNPROVEN_MS,
            };
            follows(entry, begun.saturating_add_unsigned(lasted));
        } else {
            before = Some(entry);
        }
    }
    all
}

pub(super) fn trying(entries: &[Arc<Entry>], now: &Now) -> Option<u64> {
    let entry = current(entries, now)?;
    (state(entry, now) == State::Trying).then_some(entry.generation.number)
}

/// Returns the active generation if it is in a network trial and there is a confirmed generation to
/// roll back to.
pub(super) fn unproven(entries: &[Arc<Entry>], now: &Now) -> Option<(u64, Witnesses)> {
    let entry = current(entries, now)?;
    let number = entry.generation.number;
    let witnesses = entry.unproven.filter(|_| !entry.confirmed)?;
    let before = entries.iter().filter(|e| e.generation.number < number);
    let before = before
        .map(|e| state(e, now))
        .any(|state| state == State::Confirmed);
    before.then_some((number, witnesses))
}

pub(super) fn expired(entries: &[Arc<Entry>], now: &Now) -> Vec<u64> {
    let over = |e: &&Arc<Entry>| !e.reverted && state(e, now) == State::Reverted;
    entries
        .iter()
        .filter(over)
        .map(|e| e.generation.number)
        .collect()
}

/// Returns the newest confirmed generation, to which every `try` falls back.
pub(super) fn last_confirmed(entries: &[Arc<Entry>], now: &Now) -> Option<u64> {
    let sure = |e: &&Arc<Entry>| state(e, now) == State::Confirmed;
    entries.iter().rev().find(sure).map(|e| e.generation.number)
}
