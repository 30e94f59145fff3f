//! Reads the restart counts and logs of static pods from kubelet's log directory. Each start of a
//! container has its own log file, named after its restart count. A crash loop can thus be detected
//! and quoted even while the API server itself is crashing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use machine_plan::formats::audit_log::contains_audit_event;
use machine_plan::render::STATIC_POD_DIR;
use machine_plan::render::files::RenderedFile;

pub(crate) const STATIC_POD_NAMES: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// How many bytes are read from the end of a container log.
const TAIL_BYTES: u64 = 16 * 1024;

/// Returns the restart count of each control plane container that has a log. Only the pod of the
/// current manifest counts, so that an earlier pod's crashes are not blamed on new settings.
pub fn static_pod_restart_counts(logs: &str, hostname: &str) -> BTreeMap<String, u32> {
    let count = |name: &str| {
        Some((
            name.to_owned(),
            newest_log(Path::new(logs), name, hostname, &current_uid(name)?)?.0,
        ))
    };
    STATIC_POD_NAMES.into_iter().filter_map(count).collect()
}

/// Returns the last lines that the container of the current manifest logged before it crashed.
pub fn last_log_lines(logs: &str, name: &str, hostname: &str) -> Vec<String> {
    let newest =
        current_uid(name).and_then(|uid| newest_log(Path::new(logs), name, hostname, &uid));
    newest
        .map(|(attempt, path)| last_crash_log(attempt, &path))
        .unwrap_or_default()
}

// A crash loop is detected when an attempt starts, so that attempt may not have logged its error yet.
fn last_crash_log(attempt: u32, newest: &Path) -> Vec<String> {
    let previous = tail(&newest.with_file_name(format!("{}.log", attempt.saturating_sub(1))));
    if previous.is_empty() {
        tail(newest)
    } else {
        previous
    }
}

pub(super) fn pod_name_of_manifest(path: &str) -> Option<&'static str> {
    STATIC_POD_NAMES
        .into_iter()
        .find(|name| manifest_path(name) == path)
}

/// Returns the UID in the named pod's manifest on disk.
pub(super) fn current_uid(name: &str) -> Option<String> {
    uid_in_manifest(&std::fs::read_to_string(manifest_path(name)).ok()?)
}

pub(super) fn uid_in_manifest(manifest: &str) -> Option<String> {
    manifest.lines().find_map(uid).map(str::to_owned)
}

fn manifest_path(name: &str) -> String {
    format!("{STATIC_POD_DIR}/{name}.yaml")
}

/// Whether the manifest on disk matches `desired`, apart from its UID, and kubelet has started a
/// container for that manifest.
pub(crate) fn has_static_pod_started_from_manifest(
    logs: &str,
    name: &str,
    hostname: &str,
    desired: &RenderedFile,
) -> bool {
    let written = std::fs::read_to_string(&desired.path).unwrap_or_default();
    // Ignore the UID, which changes whenever the pod's certificate is reissued.
    let without_uid = |text: &str| {
        text.lines()
            .filter(|line| uid(line).is_none())
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    without_uid(&written) == without_uid(desired.content.expose())
        && has_static_pod_started(logs, name, hostname, &desired.path)
}

/// Whether kubelet has started a container for the manifest that is now at `path`.
pub(crate) fn has_static_pod_started(logs: &str, name: &str, hostname: &str, path: &str) -> bool {
    let written = std::fs::read_to_string(path).unwrap_or_default();
    written.lines().find_map(uid).is_some_and(|uid| {
        let folder = Path::new(logs).join(format!("kube-system_{name}-{hostname}_{uid}/{name}"));
        std::fs::read_dir(folder).is_ok_and(|mut files| files.next().is_some())
    })
}

fn uid(line: &str) -> Option<&str> {
    Some(line.trim().strip_prefix("uid: ")?.trim_matches('"'))
}

fn newest_log(logs: &Path, name: &str, hostname: &str, uid: &str) -> Option<(u32, PathBuf)> {
    let files =
        std::fs::read_dir(logs.join(format!("kube-system_{name}-{hostname}_{uid}/{name}"))).ok()?;
    let numbered = |path: PathBuf| Some((path.file_stem()?.to_str()?.parse().ok()?, path));
    let files = files.filter_map(Result::ok).map(|f| f.path());
    files
        .filter(|path| path.extension().is_some_and(|e| e == "log"))
        .filter_map(numbered)
        .max_by_key(|(number, _)| *number)
}

fn tail(path: &Path) -> Vec<String> {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = read().unwrap_or_default();
    // A CRI log line has four fields: time, stream, F or P (full or partial), and text.
    // Readers see these lines, so the API server's audit log is left out.
    let is_api_server = path
        .parent()
        .is_some_and(|parent| parent.ends_with("kube-apiserver"));
    let text = |line: &str| {
        let [_, stream, _, text] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let is_audit = is_api_server && (stream != "stderr" || contains_audit_event(text));
        (!is_audit).then(|| text.to_owned())
    };
    String::from_utf8_lossy(&bytes)
        .lines()
        .filter_map(text)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_latest_static_pod_log_and_returns_its_last_lines() {
        let logs = tempfile::tempdir().unwrap();
        let folder = logs.path().join("kube-system_etcd-cp1_0123/etcd");
        std::fs::create_dir_all(&folder).unwrap();
        let put = |name: &str, text: &str| {
            crate::durable::write_atomically(&folder.join(name), text.as_bytes(), 0o644).unwrap();
        };
        put("9.log", "2026-01-01T00:00:00Z stderr F old\n");
        put(
            "10.log",
            "2026-01-01T00:00:01Z stderr F panic: no data\n2026-01-01T00:00:02Z stderr F bye\n",
        );
        put("10.log.gz", "junk");
        // A reverted manifest leaves a log directory that is newer than the current pod's.
        std::fs::create_dir_all(logs.path().join("kube-system_etcd-cp1_4567/etcd")).unwrap();
        let (count, path) = newest_log(logs.path(), "etcd", "cp1", "0123").unwrap();
        assert_eq!(count, 10);
        assert_eq!(tail(&path), ["panic: no data", "bye"]);
        assert_eq!(last_crash_log(count, &path), ["old"]);
        std::fs::remove_file(folder.join("9.log")).unwrap();
        assert_eq!(last_crash_log(count, &path), tail(&path));
        assert!(newest_log(logs.path(), "etcd", "cp2", "0123").is_none());
        assert!(newest_log(logs.path(), "kube-apiserver", "cp1", "0123").is_none());
    }

    #[test]
    fn crash_excerpt_of_the_api_server_has_no_audit_events() {
        let logs = tempfile::tempdir().unwrap();
        let path = logs.path().join("kube-apiserver/0.log");
        std::fs::create_dir(logs.path().join("kube-apiserver")).unwrap();
        let text = b"cut off in a request body\nT stdout F a request body\nT stderr F panic\n";
        crate::durable::write_atomically(&path, text, 0o644).unwrap();
        assert_eq!(tail(&path), ["panic"]);
    }
}
