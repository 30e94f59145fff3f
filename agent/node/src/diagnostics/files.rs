//! Lists and reads the files on an allow list.

mod allow_list;

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use machine_config::SecretScrubber;
use machine_pki::REDACTED;
use machined_proto::v1::{HostFile, ListHostFilesResponse, ReadHostFileResponse};
use rustix::fs::{AtFlags, FileType};

use super::{DiagnosticError, no_follow, truncate_list};
use allow_list::{is_listable, is_readable};

const MAX_FILE_BYTES: usize = 1 << 20;

const MAX_PATH_BYTES: usize = 1024;

/// Returns the start of an allowed file, without the cluster's secrets. `root` is the machine's root
/// directory. Blocks on disk I/O.
pub fn read_file(
    root: &Path,
    requested: &str,
    scrubber: &SecretScrubber,
) -> Result<ReadHostFileResponse, DiagnosticError> {
    let path = parse_path(requested)?;
    let target = resolve_links(root, &path, is_readable)?;
    let file = no_follow::open_regular_file(root, &target).map_err(|e| io_error(&path, &e))?;
    // The kernel marks its own secrets, such as the TCP Fast Open key, as readable only by root.
    let mode = file.metadata().map_err(|e| io_error(&path, &e))?.mode();
    if target.starts_with("proc/sys") && mode & 0o004 == 0 {
        return Err(not_allowed(&path));
    }
    let mut bytes = Vec::new();
    let read = file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|e| io_error(&path, &e))?;
    let mut warnings = Vec::new();
    if bytes.len() > MAX_FILE_BYTES {
        // Cutting at the end of a line cannot split a secret.
        let last_newline = bytes[..MAX_FILE_BYTES]
            .iter()
            .rposition(|byte| *byte == b'\n');
        bytes.truncate(last_newline.map_or(0, |at| at + 1));
        warnings.push("only the lines in the file's first 1 MiB are shown".to_owned());
    }
    let mut content = scrubber.scrub(String::from_utf8_lossy(&bytes).into_owned());
    if target == Path::new("proc/cmdline") {
        content = redact_kernel_arguments(&content);
    }
    Ok(ReadHostFileResponse { content, warnings })
}

/// Lists the allowed entries of a directory, or a single allowed file. Blocks on disk I/O.
pub fn list_directory(
    root: &Path,
    requested: &str,
) -> Result<ListHostFilesResponse, DiagnosticError> {
    let path = parse_path(requested)?;
    let target = resolve_links(root, &path, is_listable)?;
    let list = || {
        let mut response = ListHostFilesResponse::default();
        let (directory, names) = match target.parent().zip(target.file_name()) {
            Some((parent, name)) if !root.join(&target).is_dir() => (
                no_follow::open_directory(root, parent)?,
                vec![name.to_string_lossy().into_owned()],
            ),
            _ => {
                let directory = no_follow::open_directory(root, &target)?;
                let mut names = no_follow::entry_names(&directory)?;
                truncate_list(&mut names, "directory entries", &mut response.warnings);
                let total = names.len();
                names.retain(|name| is_listable(&path.join(name)));
                if names.len() < total {
                    let hidden = total - names.len();
                    response.warnings.push(format!(
                        "entries that are not on the allow list are omitted: {hidden} of {total}"
                    ));
                }
                (directory, names)
            }
        };
        response.files.extend(names.into_iter().filter_map(|name| {
            let stat = rustix::fs::statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            let link_target =
                rustix::fs::readlinkat(&directory, &name, Vec::new()).unwrap_or_default();
            let kind = match FileType::from_raw_mode(stat.st_mode) {
                FileType::RegularFile => "file",
                FileType::Directory => "directory",
                FileType::Symlink => "link",
                FileType::BlockDevice | FileType::CharacterDevice => "device",
                _ => "other",
            };
            Some(HostFile {
                name,
                kind: kind.to_owned(),
                bytes: stat.st_size.unsigned_abs(),
                link_target: link_target.to_string_lossy().into_owned(),
            })
        }));
        io::Result::Ok(response)
    };
    list().map_err(|error| io_error(&path, &error))
}

/// Returns the requested absolute path relative to the root directory.
fn parse_path(requested: &str) -> Result<PathBuf, DiagnosticError> {
    let is_plain = |path: &&Path| {
        path.components()
            .all(|part| matches!(part, Component::Normal(_)))
    };
    let relative = Path::new(requested).strip_prefix("/").ok().filter(is_plain);
    let relative = relative.filter(|_| requested.len() <= MAX_PATH_BYTES);
    relative
        .map(|path| path.components().collect())
        .ok_or_else(|| {
            DiagnosticError::InvalidRequest(format!(
                "the path must be absolute, contain no \"..\" and have at most {MAX_PATH_BYTES} \
                 bytes"
            ))
        })
}

/// Returns the path without links. A link may lead only to another allowed path, except for the
/// links that the kernel provides within sysfs and for `/proc/net`.
fn resolve_links(
    root: &Path,
    path: &Path,
    is_allowed: fn(&Path) -> bool,
) -> Result<PathBuf, DiagnosticError> {
    if !is_allowed(path) {
        return Err(not_allowed(path));
    }
    let target = root
        .join(path)
        .canonicalize()
        .map_err(|error| io_error(path, &error))?;
    let target = target.strip_prefix(root).ok().filter(|target| {
        is_allowed(target)
            || path.starts_with("sys") && target.starts_with("sys")
            || path.starts_with("proc/net") && target.starts_with("proc")
    });
    target.map(Path::to_owned).ok_or_else(|| {
        DiagnosticError::NotAllowed(format!(
            "/{} is a link to a path that is not on the allow list",
            path.display()
        ))
    })
}

/// Redacts the values that can hold a config or give access to one: systemd credentials and URLs.
fn redact_kernel_arguments(cmdline: &str) -> String {
    let mut is_quoted = false;
    let arguments = cmdline.trim_end().split(|c| {
        is_quoted ^= c == '"';
        c == ' ' && !is_quoted
    });
    let arguments = arguments.map(|argument| match argument.split_once('=') {
        Some((name, value)) if name.contains("credential") || value.contains("://") => {
            format!("{name}={REDACTED}")
        }
        _ => argument.to_owned(),
    });
    arguments.collect::<Vec<_>>().join(" ") + "\n"
}

fn not_allowed(path: &Path) -> DiagnosticError {
    let hint = if is_listable(path) {
        "can be listed with machinectl host ls, but not read"
    } else if path.starts_with("var/log") {
        "is not on the allow list; read logs with machinectl logs"
    } else if path.starts_with("proc") && (path.ends_with("mounts") || path.ends_with("mountinfo"))
    {
        "is not on the allow list, because mount options can contain credentials; use machinectl host disks"
    } else {
        "is not on the allow list; machinectl host ls shows the allowed entries of a directory"
    };
    DiagnosticError::NotAllowed(format!("/{} {hint}", path.display()))
}

fn io_error(path: &Path, error: &io::Error) -> DiagnosticError {
    match error.kind() {
        io::ErrorKind::NotFound => {
            DiagnosticError::NotFound(format!("/{} does not exist", path.display()))
        }
        _ => anyhow::anyhow!("cannot read /{}: {error}", path.display()).into(),
    }
}

#[cfg(test)]
mod tests;
