//! Inspects, writes and removes the files that the agent manages, and the per-boot notes in `/run`.
//! Writes are atomic and durable, and a file has its mode before it has any content.

use std::io::{ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use machine_pki::Secret;
use machine_plan::formats::digest::digest;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::ObservedFile;
use machine_plan::render::files::RenderedFile;
use machine_plan::render::{ETCD_DATA_DIR, MANAGED_HOSTS_TOML_HEADER};

use super::NodeError;
use crate::durable;

/// The directory of etcd's write-ahead log, which etcd creates once it has a member identity. Other
/// files in its data directory can exist earlier.
pub(crate) const ETCD_WAL_DIR: &str = "member/wal";

/// Reads a file's digest and permission bits.
pub fn probe_digest_and_mode(path: &str) -> Probe<ObservedFile> {
    let read = || -> std::io::Result<ObservedFile> {
        let mode = std::fs::metadata(path)?.permissions().mode() & 0o7777;
        Ok(ObservedFile {
            digest: digest(&std::fs::read(path)?),
            mode,
        })
    };
    to_probe(read())
}

/// Expands a path pattern with at most one `*`, which matches within one path component. The
/// returned paths do not necessarily exist.
pub fn expand_path_glob(pattern: &str) -> Vec<String> {
    let Some((before, after)) = pattern.split_once('*') else {
        return vec![pattern.to_owned()];
    };
    let (folder, first) = before.rsplit_once('/').unwrap_or_default();
    // Treat a missing or unreadable directory as containing none of the agent's files.
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names
        .filter_map(|name| match after.strip_prefix('/') {
            Some(file) => name
                .starts_with(first)
                .then(|| format!("{folder}/{name}/{file}")),
            None => (name.starts_with(first) && name.ends_with(after))
                .then(|| format!("{folder}/{name}")),
        })
        .collect()
}

/// Whether this is a containerd `hosts.toml` that the agent did not write.
pub fn is_unmanaged_containerd_hosts_toml(path: &str) -> bool {
    let has_marker = || {
        let mut start = [0; MANAGED_HOSTS_TOML_HEADER.len()];
        let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && start == MANAGED_HOSTS_TOML_HEADER.as_bytes()
    };
    path.ends_with("/hosts.toml") && !has_marker()
}

/// Reads at most 1 MiB of a file that add-ons edit too.
pub fn read_file_shared_with_addons(path: &str) -> Option<Secret> {
    let mut text = String::new();
    let file = std::fs::File::open(path).ok()?;
    file.take(1 << 20).read_to_string(&mut text).ok()?;
    Some(Secret::new(text))
}

/// Checks whether an etcd member has ever started on this machine, by looking for its write-ahead
/// log.
pub fn probe_local_etcd_data() -> Probe<()> {
    has_etcd_data(Path::new(ETCD_DATA_DIR))
}

/// Checks an etcd data directory for a write-ahead log. An empty read-only directory is
/// `Unreadable` and not `Absent`, because the disk with the data may be missing.
pub fn has_etcd_data(data: &Path) -> Probe<()> {
    let read_only = || {
        let stats = rustix::fs::statvfs(data);
        stats.is_ok_and(|stats| stats.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
    };
    match has_wal_file(&data.join(ETCD_WAL_DIR)) {
        Probe::Absent if read_only() => Probe::Unreadable(format!(
            "the etcd data directory {} is empty and read-only: its disk may be missing",
            data.display()
        )),
        found => found,
    }
}

/// Checks whether a directory contains an etcd write-ahead log file.
pub fn has_wal_file(folder: &Path) -> Probe<()> {
    let is_log = |entry: std::fs::DirEntry| entry.path().extension().is_some_and(|e| e == "wal");
    let found = std::fs::read_dir(folder).and_then(|entries| {
        for entry in entries {
            if is_log(entry?) {
                return Ok(());
            }
        }
        Err(ErrorKind::NotFound.into())
    });
    to_probe(found)
}

/// Writes a rendered file atomically and creates its directories with mode 0755. The immediate
/// parent of a private file, such as a key or a manifest, gets 0700.
pub fn write_atomically(file: &RenderedFile) -> Result<(), NodeError> {
    let path = Path::new(&file.path);
    let failed = |source| NodeError::File {
        operation: "write",
        path: file.path.clone(),
        source,
    };
    make_parent(path, file.mode).map_err(failed)?;
    durable::write_atomically(path, file.content.expose().as_bytes(), file.mode).map_err(failed)
}

/// Removes a file. Succeeds if the file does not exist.
pub fn remove_if_present(path: &str) -> Result<(), NodeError> {
    match durable::remove_without_sync(Path::new(path)) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(NodeError::File {
            operation: "remove",
            path: path.to_owned(),
            source,
        }),
        _ => Ok(()),
    }
}

/// Reads a note, a small file in `/run` that records something done in this boot. Returns `None` if
/// it was not written.
pub fn read_per_boot_note(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Writes a note that records something done in this boot. Notes are on tmpfs, so each boot starts
/// without any.
pub fn write_per_boot_note(path: &Path, text: &str) -> Result<(), NodeError> {
    let written = make_parent(path, 0o600)
        .and_then(|()| durable::write_atomically(path, text.as_bytes(), 0o600));
    let path = path.display().to_string();
    written.map_err(|source| NodeError::File {
        operation: "write",
        path,
        source,
    })
}

/// Empties a note, so that it still exists but no longer matches any expected content.
pub fn truncate_per_boot_note(path: &Path) -> Result<(), NodeError> {
    write_per_boot_note(path, "")
}

/// Removes a note, as if it had never been written.
pub fn remove_per_boot_note(path: &Path) -> Result<(), NodeError> {
    remove_if_present(&path.display().to_string())
}

pub(super) fn make_parent(path: &Path, file_mode: u32) -> std::io::Result<()> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let mode = if file_mode & 0o077 == 0 { 0o700 } else { 0o755 };
    // Only the immediate parent may be private, because pods read `/etc/kubernetes`.
    if let Some(parent) = directory.parent() {
        durable::make_directories(parent)?;
    }
    match durable::make_directory(directory, mode) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made,
    }
}

fn to_probe<T>(result: std::io::Result<T>) -> Probe<T> {
    match result {
        Ok(value) => Probe::Seen(value),
        Err(e) if e.kind() == ErrorKind::NotFound => Probe::Absent,
        Err(e) => Probe::Unreadable(e.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;

    #[test]
    fn path_pattern_expands_its_wildcard_without_checking_existence() {
        let scratch = Scratch::new();
        let root = scratch.path().display().to_string();
        for name in ["10-ours-0.network", "10-ours-a.network", "20-x.network"] {
            durable::write_atomically(&scratch.path().join(name), b"", 0o600).unwrap();
        }
        std::fs::create_dir(scratch.path().join("registry.example")).unwrap();
        let found = |shape: &str| {
            let mut found = expand_path_glob(&format!("{root}/{shape}"));
            found.sort();
            let prefix = format!("{root}/");
            let short = found.iter().map(|path| path.replacen(&prefix, "", 1));
            short.collect::<Vec<_>>()
        };
        let ours = ["10-ours-0.network", "10-ours-a.network"];
        assert_eq!(found("10-ours-*.network"), ours);
        assert_eq!(found("one.conf"), ["one.conf"]);
        assert!(found("registry*/hosts.toml").contains(&"registry.example/hosts.toml".to_owned()));
        assert_eq!(found("nowhere/10-*"), [""; 0]);
    }

    #[test]
    fn containerd_hosts_toml_without_the_machined_marker_counts_as_foreign() {
        let folder = tempfile::tempdir().unwrap();
        let spegel = "[host.'http://192.0.2.21:30020']\ncapabilities = ['pull', 'resolve']\n";
        for (name, text, expected) in [
            ("hosts.toml", spegel, true),
            ("hosts.toml", "", true),
            (
                "hosts.toml",
                &format!("{MANAGED_HOSTS_TOML_HEADER}{spegel}"),
                false,
            ),
            ("proxy.env", "", false),
        ] {
            let path = folder.path().join(name);
            durable::write_atomically(&path, text.as_bytes(), 0o644).unwrap();
            assert_eq!(
                is_unmanaged_containerd_hosts_toml(path.to_str().unwrap()),
                expected,
                "{text}"
            );
        }
    }
}
