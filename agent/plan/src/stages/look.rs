//! The input that every stage receives, and file helpers that several stages share.

use std::time::Duration;

use crate::action::Action;
use crate::desired::Desired;
use crate::files::RenderedFile;
use crate::observed::Observed;

/// The input of every stage in one reconcile pass: the desired state, the observed state and the
/// current time.
pub(crate) struct Look<'a> {
    pub desired: &'a Desired,
    pub observed: &'a Observed,
    /// The current time, in Unix seconds.
    pub now: i64,
}

impl Look<'_> {
    /// Returns the time since `then`, in Unix seconds. Returns zero if the clock was set back to
    /// before `then`.
    pub(crate) fn since(&self, then: i64) -> Duration {
        Duration::from_secs(u64::try_from(self.now - then).unwrap_or(0))
    }

    /// Whether less than `wait` has passed since `then`. Returns `false` if the clock was set back
    /// to before `then`, so that a clock change cannot prolong a wait.
    pub(crate) fn within(&self, wait: Duration, then: i64) -> bool {
        then <= self.now && self.since(then) < wait
    }
}

/// Returns a write action for each file whose content or mode differs from the desired state.
pub(crate) fn writes<'a>(
    observed: &Observed,
    files: impl IntoIterator<Item = &'a RenderedFile>,
) -> Vec<Action> {
    let differs = |f: &&RenderedFile| !observed.has_file(&f.path, &f.digest(), f.mode);
    files
        .into_iter()
        .filter(differs)
        .map(|f| Action::WriteFile { file: f.clone() })
        .collect()
}

/// Returns a remove action for each file under `directory` that an earlier config wrote and the
/// active config does not have.
pub(crate) fn removals(look: &Look<'_>, place: &str) -> Vec<Action> {
    let there = look.observed.host.files.iter();
    let there = there.filter(|(path, seen)| path.starts_with(place) && seen.seen().is_some());
    let stray = |path: &&String| look.desired.files().all(|f| f.path != **path);
    there
        .map(|(path, _)| path)
        .filter(stray)
        .map(|path| Action::RemoveFile { path: path.clone() })
        .collect()
}
