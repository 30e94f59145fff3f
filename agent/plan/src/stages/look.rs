//! What every stage is given, and what of it several ask for.

use std::time::Duration;

use crate::action::Action;
use crate::desired::Desired;
use crate::files::RenderedFile;
use crate::observed::Observed;

/// What every stage is given.
pub(crate) struct Look<'a> {
    pub desired: &'a Desired,
    pub observed: &'a Observed,
    /// Unix seconds.
    pub now: i64,
}

impl Look<'_> {
    /// How long ago that was; nothing where the clock was set back to before it.
    pub(crate) fn since(&self, then: i64) -> Duration {
        Duration::from_secs(u64::try_from(self.now - then).unwrap_or(0))
    }

    /// Whether that was less than so long ago. A clock that was set back to before it does not make it last.
    pub(crate) fn within(&self, wait: Duration, then: i64) -> bool {
        then <= self.now && self.since(then) < wait
    }
}

/// Writes for those files that are not as desired.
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

/// Removals of what an earlier document had in this folder.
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
