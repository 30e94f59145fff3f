//! The input that every stage receives, and file helpers that several stages share.

use std::time::Duration;

use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::ObservedState;
use crate::render::files::RenderedFile;

/// The input of every stage in one reconcile pass: the desired state, the observed state and the
/// current time.
pub(crate) struct StageContext<'a> {
    pub desired: &'a DesiredState,
    pub observed: &'a ObservedState,
    /// The current time, in Unix seconds.
    pub now: i64,
}

impl StageContext<'_> {
    /// Returns the time elapsed since the Unix timestamp `then`. Returns zero if the clock was set
    /// back to before `then`.
    pub(crate) fn elapsed_since(&self, then: i64) -> Duration {
        Duration::from_secs(u64::try_from(self.now - then).unwrap_or(0))
    }

    /// Whether less than `wait` has passed since `then`. Returns `false` if the clock was set back
    /// to before `then`, so that a clock change cannot prolong a wait.
    pub(crate) fn is_within_period_since(&self, wait: Duration, then: i64) -> bool {
        then <= self.now && self.elapsed_since(then) < wait
    }
}

/// Returns a write action for each file whose content or mode differs from the desired state.
pub(crate) fn plan_changed_file_writes<'a>(
    observed: &ObservedState,
    files: impl IntoIterator<Item = &'a RenderedFile>,
) -> Vec<Action> {
    let differs =
        |f: &&RenderedFile| !observed.has_file_with_digest_and_mode(&f.path, &f.digest(), f.mode);
    files
        .into_iter()
        .filter(differs)
        .map(|f| Action::WriteFile { file: f.clone() })
        .collect()
}

/// Returns a remove action for each file under `directory` that an earlier config wrote and the
/// active config does not have.
pub(crate) fn plan_stale_file_removals(ctx: &StageContext<'_>, directory: &str) -> Vec<Action> {
    let existing = ctx.observed.host.files.iter();
    let existing =
        existing.filter(|(path, seen)| path.starts_with(directory) && seen.seen().is_some());
    let is_stale = |path: &&String| ctx.desired.files().all(|f| f.path != **path);
    existing
        .map(|(path, _)| path)
        .filter(is_stale)
        .map(|path| Action::RemoveFile { path: path.clone() })
        .collect()
}
