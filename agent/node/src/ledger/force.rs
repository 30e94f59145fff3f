//! Which generation is in force: pure, from the entries and the present moment.
//!
//! A try counts in CLOCK_BOOTTIME of the boot that accepted it, so a wrong wall
//! clock neither shortens nor prolongs it, and a new boot ends it: whatever
//! made the machine restart, it comes back with the last confirmed generation.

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

/// The terms of a try of this boot, and how long it has lasted.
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

/// Milliseconds until an unconfirmed try is over; 0 for anything else.
pub(super) fn left(entry: &Entry, now: &Now) -> u64 {
    let left = trial(entry, now).map(|(terms, passed)| terms.left(&UNCONFIRMED, passed));
    u64::try_from(left.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// The newest one that is neither reverted nor waiting for the next boot.
pub(super) fn current<'a>(entries: &'a [Arc<Entry>], now: &Now) -> Option<&'a Arc<Entry>> {
    let in_force = |e: &&Arc<Entry>| matches!(state(e, now), State::Confirmed | State::Trying);
    entries.iter().rev().find(in_force)
}

/// A generation that was in force before the one that is.
#[derive(Debug, Clone)]
pub struct Earlier {
    /// It.
    pub entry: Arc<Entry>,
    /// When another took its place, in milliseconds since the epoch.
    pub until_ms: i64,
    /// Whether that was in this boot.
    pub this_boot: bool,
    /// Whether objects that the other left out go from the cluster.
    pub takes_objects_back: bool,
}

/// How long one that nobody answers any more is in force at most.
const UNPROVEN_MS: u64 = 600_000;

/// Oldest first; one that a try went back to is there twice.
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

/// The one in force, if it has to prove itself and there is one to go back to.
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

/// What every try falls back to.
pub(super) fn last_confirmed(entries: &[Arc<Entry>], now: &Now) -> Option<u64> {
    let sure = |e: &&Arc<Entry>| state(e, now) == State::Confirmed;
    entries.iter().rev().find(sure).map(|e| e.generation.number)
}
