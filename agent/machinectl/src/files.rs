//! Local file and terminal I/O: reads with readable errors, atomic writes, file locks, and output
//! with control characters removed.

use std::fs::{File, TryLockError};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use atomic_write_file::OpenOptions;
use atomic_write_file::unix::OpenOptionsExt as _;
use machine_config::ConfigValidationError;

use crate::failure::Failure;

/// The permissions for a new file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilePermissions {
    /// Accessible only to the owner, for files that contain secrets.
    Owner,
    /// Readable by all users.
    Everyone,
}

/// Reads a file, or standard input for `-`, up to one byte more than the config size limit.
pub fn read_up_to_config_limit(path: &Path) -> Result<Vec<u8>, Failure> {
    // One byte over the machine's limit is enough to report that the file is too large.
    let limit = u64::try_from(machined_proto::DOCUMENT_LIMIT).unwrap_or(u64::MAX) + 1;
    read_limited(limit, path)
}

/// Reads at most `limit` bytes of a file, or of standard input for `-`.
pub(crate) fn read_limited(limit: u64, path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let outcome = if path == Path::new("-") {
        std::io::stdin().lock().take(limit).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
    };
    outcome.map_err(|error| {
        Failure::usage(format!(
            "cannot read {}: {}",
            path.display(),
            describe_io_error(&error)
        ))
    })?;
    Ok(machine_config::decode_to_utf8(bytes))
}

/// The size limit for text files, which is larger than any file that the CLI reads and rewrites.
const MAX_TEXT_FILE_BYTES: u64 = 16 * 1024 * 1024;

/// Reads a whole file as UTF-8 text. A file over 16 MiB is rejected rather than truncated, because
/// writing it back would lose data.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let bytes = read_limited(MAX_TEXT_FILE_BYTES + 1, path)?;
    if bytes.len() as u64 > MAX_TEXT_FILE_BYTES {
        let why = format!(
            "cannot read {}: the file is larger than 16 MiB",
            path.display()
        );
        return Err(Failure::usage(why));
    }
    String::from_utf8(bytes).map_err(|_| {
        Failure::usage(format!(
            "cannot read {}: the file is not valid UTF-8",
            path.display()
        ))
    })
}

/// Returns the path to write to, following symlinks so that they are preserved. Fails if the path
/// is a directory, device, pipe or dangling symlink.
fn resolve_write_path(path: &Path) -> Result<PathBuf, Failure> {
    let Ok(metadata) = path.symlink_metadata() else {
        return Ok(path.to_owned());
    };
    let fail = |why: &str| {
        let message = format!("cannot write {}: {why}", path.display());
        Err(Failure::usage(message).with_next_step("choose another name for the output file"))
    };
    let place = if metadata.is_symlink() {
        std::fs::canonicalize(path)
    } else {
        Ok(path.to_owned())
    };
    match place {
        Ok(place) if place.is_file() => Ok(place),
        Ok(place) if place.is_dir() => fail("the path is a directory"),
        Ok(_) => fail("the path is not a regular file"),
        Err(_) => fail("the path is a dangling symlink"),
    }
}

/// Writes a file atomically and durably: temporary file, fsync, rename, then fsync of the
/// directory.
pub fn write_atomically(
    path: &Path,
    content: &[u8],
    access: FilePermissions,
) -> Result<(), Failure> {
    let mode = match access {
        FilePermissions::Owner => 0o600,
        FilePermissions::Everyone => 0o644,
    };
    let fail = |error: std::io::Error| write_error(path, &error);
    if let Some(parent) = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        create_dirs(parent, access)?;
    }
    // Do not preserve the old mode, because a world-readable file would stay world-readable.
    let mut file = OpenOptions::new()
        .preserve_mode(false)
        .mode(mode)
        .open(resolve_write_path(path)?)
        .map_err(fail)?;
    file.write_all(content).map_err(fail)?;
    file.commit().map_err(fail)
}

/// Writes a file atomically. Fails if the file already exists, unless `force` is set.
pub fn write_if_absent_or_forced(
    path: &Path,
    content: &[u8],
    access: FilePermissions,
    force: bool,
) -> Result<(), Failure> {
    ensure_absent(path, force)?;
    write_atomically(path, content, access)
}

/// A file that is written incrementally and appears at its path only after [`AtomicFile::commit`].
/// Until then it is unnamed if the file system supports that, so nothing is left behind if the
/// process is killed.
pub struct AtomicFile {
    path: PathBuf,
    file: atomic_write_file::AtomicWriteFile,
}

impl AtomicFile {
    /// Starts a new file that only its owner can read. Fails if the path already exists, unless
    /// `force` is set.
    pub fn create_owner_only(path: &Path, force: bool) -> Result<Self, Failure> {
        ensure_absent(path, force)?;
        let mut options = OpenOptions::new();
        let options = options.preserve_mode(false).mode(0o600);
        let file = options.open(resolve_write_path(path)?);
        let path = path.to_owned();
        match file {
            Ok(file) => Ok(Self { path, file }),
            Err(error) => Err(write_error(&path, &error)),
        }
    }

    /// Appends bytes to the file.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.file.write_all(bytes);
        written.map_err(|error| write_error(&self.path, &error))
    }

    /// Makes the file visible at its path: fsync, rename, then fsync of the directory.
    pub fn commit(self) -> Result<(), Failure> {
        let committed = self.file.commit();
        committed.map_err(|error| write_error(&self.path, &error))
    }
}

/// Saves an existing file as `<path>.oldN` if it is about to be replaced with different content,
/// and prints the backup's name.
pub fn back_up_if_changed(path: &Path, new: &[u8]) -> Result<(), Failure> {
    let Ok(place) = resolve_write_path(path) else {
        return Ok(());
    };
    let old = std::fs::read(&place).unwrap_or_default();
    if old.is_empty() || old == new {
        return Ok(());
    }
    for number in 1..1000 {
        let mut name = place.clone().into_os_string();
        name.push(format!(".old{number}"));
        // A hard link keeps the original in place at all times and preserves its permissions.
        match std::fs::hard_link(&place, &name) {
            Ok(()) => {
                crate::tell!(
                    "saved a backup of the file that is being replaced as {}",
                    Path::new(&name).display()
                );
                return Ok(());
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            // The file system may not support hard links, so copy the file instead.
            Err(_) => {
                write_atomically(Path::new(&name), &old, FilePermissions::Owner)?;
                crate::tell!(
                    "saved a backup of the file that is being replaced as {}",
                    Path::new(&name).display()
                );
                return Ok(());
            }
        }
    }
    Err(Failure::usage(format!(
        "cannot back up {} before replacing it: the file already has 999 backups",
        path.display()
    ))
    .with_next_step("delete the file's .oldN backups"))
}

fn write_error(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(format!(
        "cannot write {}: {}",
        path.display(),
        describe_io_error(error)
    ))
}

fn ensure_absent(path: &Path, force: bool) -> Result<(), Failure> {
    if !force && path.symlink_metadata().is_ok() {
        Err(Failure::usage(format!("{} already exists", path.display()))
            .with_next_step("choose another name, or pass --force to replace the file"))
    } else {
        Ok(())
    }
}

/// How long to wait for a file lock. Another process's update of a small file never takes longer.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes an exclusive file lock, which is released when the returned file is dropped or the process
/// exits.
pub fn lock(path: &Path) -> Result<File, Failure> {
    let fail = |why: String| Failure::failed(format!("cannot lock {}: {why}", path.display()));
    if let Some(parent) = path.parent() {
        create_dirs(parent, FilePermissions::Owner)?;
    }
    let mut options = std::fs::OpenOptions::new();
    options.create(true).truncate(false).write(true).mode(0o600);
    let file = options
        .open(path)
        .map_err(|error| fail(describe_io_error(&error)))?;
    let started = Instant::now();
    // Poll, because the kernel's blocking lock has no timeout.
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) if started.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(TryLockError::WouldBlock) => {
                let seconds = LOCK_TIMEOUT.as_secs();
                return Err(fail(format!(
                    "another machinectl process has held the lock file for {seconds} s"
                )));
            }
            Err(TryLockError::Error(error)) => return Err(fail(describe_io_error(&error))),
        }
    }
}

/// Creates a directory and its missing parents, with the permissions given by `access`.
pub fn create_dirs(path: &Path, access: FilePermissions) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt;
    let mode = match access {
        FilePermissions::Owner => 0o700,
        FilePermissions::Everyone => 0o755,
    };
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path)
        .map_err(|error| {
            Failure::failed(format!(
                "cannot create directory {}: {}",
                path.display(),
                describe_io_error(&error)
            ))
        })
}

/// Writes text to standard output. A broken pipe, as with `| head`, is not an error.
pub fn print_to_stdout(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match out
        .write_all(printable(text).as_bytes())
        .and_then(|()| out.flush())
    {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::failed(format!(
                "cannot write to standard output: {}",
                describe_io_error(&error)
            )))
        }
        _ => Ok(()),
    }
}

/// Prints a message for the user to standard error. Write errors are ignored, so that a closed pipe
/// or full disk does not abort the command.
pub fn print_to_stderr(text: std::fmt::Arguments<'_>) {
    let _ = writeln!(
        std::io::stderr(),
        "{}",
        printable(&crate::name::insert_program_name_and_context(
            crate::key_redaction::without_private_keys(&text.to_string())
        ))
    );
}

/// Replaces control characters other than tabs and line endings, so that text from machines,
/// clusters and files cannot send escape sequences to the terminal.
fn printable(text: &str) -> String {
    let harmless = |(at, c): (usize, char)| {
        let layout = matches!(c, '\t' | '\n') || text[at..].starts_with("\r\n");
        if c.is_control() && !layout {
            char::REPLACEMENT_CHARACTER
        } else {
            c
        }
    };
    text.char_indices().map(harmless).collect()
}

/// Formats a message like `format!` and prints it with
/// [`files::print_to_stderr`](crate::files::print_to_stderr).
#[macro_export]
macro_rules! tell {
    ($($text:tt)*) => { $crate::files::print_to_stderr(format_args!($($text)*)) };
}

/// Formats an I/O error as a short lowercase message without the OS error number.
pub fn describe_io_error(error: &std::io::Error) -> String {
    use std::io::ErrorKind as E;
    match error.kind() {
        E::NotFound => "no such file or directory".into(),
        E::PermissionDenied => "permission denied".into(),
        E::IsADirectory => "the path is a directory".into(),
        E::StorageFull => "the disk is full".into(),
        _ => {
            let text = error.to_string();
            text.split(" (os error")
                .next()
                .unwrap_or_default()
                .to_lowercase()
        }
    }
}

/// Builds a failure that lists one problem per line, as `file:line:column path: message (hint)`.
pub fn problems_to_failure(path: &Path, problems: &[(PathBuf, ConfigValidationError)]) -> Failure {
    let mut text = match problems.len() {
        1 => format!("{}: 1 problem", path.display()),
        count => format!("{}: {count} problems", path.display()),
    };
    for (path, problem) in problems {
        let space = if problem.line == 0 { " " } else { "" };
        text.push_str(&format!("\n  {}:{space}{problem}", path.display()));
    }
    Failure::refused(text)
}

/// Prints a warning if a file that contains a private key is accessible to other users.
pub fn warn_if_readable_by_others(path: &Path) {
    use std::os::unix::fs::PermissionsExt;
    let exposed = path.metadata().is_ok_and(|meta| {
        meta.is_file() && meta.len() > 0 && meta.permissions().mode() & 0o077 != 0
    });
    if exposed {
        let chmod = crate::command!("chmod 600 {}", path.display());
        crate::tell!(
            "warning: {} contains a private key and other users can read it; restrict it with: {chmod}",
            path.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn mode(path: &Path) -> u32 {
        path.metadata()
            .expect("the file exists")
            .permissions()
            .mode()
            & 0o777
    }

    #[test]
    fn secret_file_is_owner_only_even_if_it_replaces_a_public_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/secrets.yaml");
        write_atomically(&path, b"a", FilePermissions::Owner).unwrap();
        assert_eq!(mode(&path), 0o600);
        assert_eq!(mode(path.parent().unwrap()), 0o700);
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)).unwrap();
        write_atomically(&path, b"b", FilePermissions::Owner).unwrap();
        assert_eq!(
            (mode(&path), std::fs::read(&path).unwrap()),
            (0o600, b"b".to_vec())
        );
    }

    #[test]
    fn an_existing_file_is_kept_unless_forced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets.yaml");
        write_if_absent_or_forced(&path, b"first", FilePermissions::Owner, false).unwrap();
        let failure =
            write_if_absent_or_forced(&path, b"second", FilePermissions::Owner, false).unwrap_err();
        assert!(failure.message.contains("already exists"), "{failure}");
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        write_if_absent_or_forced(&path, b"second", FilePermissions::Owner, true).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"second");
    }

    #[test]
    fn write_follows_symlinks_and_refuses_non_regular_files() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("mine"), dir.path().join("link"));
        write_atomically(&file, b"old", FilePermissions::Owner).unwrap();
        std::os::unix::fs::symlink("mine", &link).unwrap();
        write_atomically(&link, b"new", FilePermissions::Owner).unwrap();
        assert!(link.symlink_metadata().unwrap().is_symlink());
        assert_eq!(std::fs::read(&file).unwrap(), b"new");
        let nowhere = dir.path().join("nowhere");
        std::os::unix::fs::symlink("not-there", &nowhere).unwrap();
        let pipe = dir.path().join("pipe");
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
        for (path, why) in [
            (Path::new("/dev/null"), "not a regular file"),
            (&pipe, "not a regular file"),
            (&nowhere, "a dangling symlink"),
            (dir.path(), "a directory"),
        ] {
            let refused =
                write_if_absent_or_forced(path, b"new", FilePermissions::Owner, true).unwrap_err();
            assert!(refused.message.contains(why), "{refused}");
            assert!(AtomicFile::create_owner_only(path, true).is_err());
        }
    }

    #[test]
    fn reading_a_text_file_over_16_mib_fails() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        let file = File::create(&path).unwrap();
        file.set_len(MAX_TEXT_FILE_BYTES).unwrap();
        assert_eq!(read_text(&path).unwrap().len() as u64, MAX_TEXT_FILE_BYTES);
        file.set_len(MAX_TEXT_FILE_BYTES + 1).unwrap();
        assert!(read_text(&path).unwrap_err().message.contains("16 MiB"));
    }

    #[test]
    fn missing_file_error_includes_the_path() {
        let failure = read_up_to_config_limit(Path::new("/nowhere/at/all.yaml")).unwrap_err();
        assert_eq!(
            failure.message,
            "cannot read /nowhere/at/all.yaml: no such file or directory"
        );
    }
}
