//! Records the agent's last change to each static pod manifest in this boot. The record survives a
//! restart of the agent, and so do the timeouts and the restart limit of the `static-pods` stage.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::pods;
use crate::paths::per_boot_note_path;
use crate::time::now_ms;
use crate::{NodeError, boot, files};

const NOTE_NAME: &str = "static-pod-changes";

const KUBELET_START_NOTE_NAME: &str = "kubelet-restarted-at";

const MAX_EARLIER_UIDS: usize = 4;

/// The last change to each manifest, by pod name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ManifestChanges(pub BTreeMap<String, ManifestChange>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ManifestChange {
    /// The pod UID in the new manifest, or `None` if the manifest was removed.
    pub uid: Option<String>,
    /// The UIDs in the manifests before that, newest first.
    pub earlier_uids: Vec<String>,
    /// The time of the change in Unix milliseconds, for comparison with containerd's timestamps.
    pub changed_ms: i64,
    /// The uptime from which the timeouts are measured.
    pub waiting_since: Duration,
    pub replaced_since_kubelet_start: bool,
}

impl ManifestChanges {
    pub(super) fn read() -> Self {
        let text = files::read_per_boot_note(&per_boot_note_path(NOTE_NAME));
        text.and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default()
    }

    fn add(&mut self, name: &str, uid: Option<String>, uptime: Duration) {
        let change = self.0.entry(name.to_owned()).or_default();
        change.replaced_since_kubelet_start |= change.uid.is_some() && change.uid != uid;
        if let Some(earlier) = change
            .uid
            .take_if(|earlier| Some(&*earlier) != uid.as_ref())
        {
            change.earlier_uids.insert(0, earlier);
            change.earlier_uids.truncate(MAX_EARLIER_UIDS);
        }
        (change.uid, change.changed_ms, change.waiting_since) = (uid, now_ms(), uptime);
    }

    fn reset_for_new_kubelet(&mut self, uptime: Duration) {
        for change in self.0.values_mut() {
            (change.waiting_since, change.replaced_since_kubelet_start) = (uptime, false);
        }
    }
}

/// Records that `path` is about to get `content` or to be removed, if `path` is a manifest.
pub(crate) fn record_if_manifest(path: &str, content: Option<&str>) -> Result<(), NodeError> {
    let Some(name) = pods::pod_name_of_manifest(path) else {
        return Ok(());
    };
    update(|changes| {
        changes.add(
            name,
            content.and_then(pods::uid_in_manifest),
            boot::uptime(),
        )
    })
}

/// Returns the UIDs in the named pod's current manifest and in its last manifests of this boot.
pub(crate) fn recent_uids(name: &str) -> Vec<String> {
    let mut uids = ManifestChanges::read()
        .0
        .remove(name)
        .unwrap_or_default()
        .earlier_uids;
    uids.extend(pods::current_uid(name));
    uids
}

/// Records that kubelet is about to start, and will know only the current manifests.
pub(crate) fn record_kubelet_start() -> Result<(), NodeError> {
    let path = per_boot_note_path(KUBELET_START_NOTE_NAME);
    let restarted_at = files::read_per_boot_note(&path).map(|_| boot::uptime());
    files::write_per_boot_note(&path, &serde_json::json!(restarted_at).to_string())?;
    update(|changes| changes.reset_for_new_kubelet(boot::uptime()))
}

/// Returns the uptime of kubelet's last start, unless that was the first start of this boot.
pub(crate) fn kubelet_restarted_at() -> Option<Duration> {
    let text = files::read_per_boot_note(&per_boot_note_path(KUBELET_START_NOTE_NAME))?;
    serde_json::from_str(&text).ok()?
}

/// Restarts the timeout of a component whose outdated pod the agent has stopped.
pub(super) fn record_pod_stop(name: &str) -> Result<(), NodeError> {
    update(|changes| {
        if let Some(change) = changes.0.get_mut(name) {
            change.waiting_since = boot::uptime();
        }
    })
}

// Needs no lock, because all actions run in the reconciler's task and this function never yields.
fn update(edit: impl FnOnce(&mut ManifestChanges)) -> Result<(), NodeError> {
    let mut changes = ManifestChanges::read();
    edit(&mut changes);
    if changes.0.is_empty() {
        return Ok(());
    }
    files::write_per_boot_note(
        &per_boot_note_path(NOTE_NAME),
        &serde_json::json!(changes).to_string(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_restart_is_allowed_only_if_kubelet_may_know_an_earlier_manifest() {
        let allows_restart_after = |changes: &mut ManifestChanges, uid: Option<&str>| {
            changes.add("etcd", uid.map(str::to_owned), Duration::ZERO);
            changes.0["etcd"].replaced_since_kubelet_start
        };
        let mut changes = ManifestChanges::default();
        assert!(!allows_restart_after(&mut changes, Some("a")));
        assert!(!allows_restart_after(&mut changes, Some("a")));
        assert!(allows_restart_after(&mut changes, None));
        assert!(allows_restart_after(&mut changes, Some("b")));

        changes.reset_for_new_kubelet(Duration::from_secs(7));
        assert_eq!(changes.0["etcd"].waiting_since.as_secs(), 7);
        assert!(!allows_restart_after(&mut changes, Some("b")));
        assert!(allows_restart_after(&mut changes, Some("a")));
        assert_eq!(changes.0["etcd"].earlier_uids, ["b", "a"]);
    }
}
