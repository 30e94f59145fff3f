//! Caches the finding that this host's `/dev/kvm` cannot run virtual machines.
//!
//! Only a test boot reveals a broken `/dev/kvm`, and that takes twenty seconds. [`KvmFailureCache`]
//! stores the result until the host reboots, and shares it between `machinectl cluster create` and
//! the QEMU tests.
//!
//! Only failures are cached. A successful test boot takes under two seconds, and also measures the
//! host's speed.
//!
//! Both users also select their QEMU binary with [`is_arm64_kernel`].

mod kernel;

use std::fs::Metadata;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

pub use kernel::is_arm64_kernel;

/// How long to wait for a test boot under KVM. With working KVM, a kernel without a disk exits
/// within a second or two.
pub const KVM_PROBE_TIMEOUT: Duration = Duration::from_secs(20);

const KVM_DEVICE: &str = "/dev/kvm";

/// A cache file larger than this is ignored. A valid file has a few short lines.
const MAX_CACHE_FILE_BYTES: u64 = 4096;

/// Counts this process's cache writes, to give each a unique temporary file name.
static WRITE_COUNTER: AtomicU32 = AtomicU32::new(0);

/// The cache file which records that KVM does not work on this host with a given QEMU binary.
#[derive(Debug)]
pub struct KvmFailureCache {
    path: PathBuf,
    /// The expected content of the cache file. It identifies the boot, the device, the QEMU binary
    /// and the user, so a change to any of them invalidates the cache.
    fingerprint: String,
}

impl KvmFailureCache {
    /// Returns the cache for the QEMU binary `program`, given by name or path. Returns `None` if
    /// the result cannot be cached on this host.
    #[must_use]
    pub fn for_qemu_binary(program: &str) -> Option<Self> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let program = find_in_path(program)?;
        // The device's ctime also changes when its permissions do.
        let device = Path::new(KVM_DEVICE).metadata().ok()?;
        Some(Self::in_directory(
            &cache_dir()?,
            boot.trim(),
            &device,
            &program,
        ))
    }

    fn in_directory(cache: &Path, boot: &str, device: &Metadata, program: &Path) -> Self {
        let user = Path::new("/proc/self")
            .metadata()
            .map_or(0, |own| own.uid());
        let program_stat = program.metadata().map(|file| (file.len(), file.mtime()));
        let (length, changed) = program_stat.unwrap_or_default();
        let name = program.display().to_string().replace('/', "-");
        Self {
            path: cache.join(format!("no-kvm{name}")),
            fingerprint: format!(
                "{KVM_DEVICE} runs no machines\nboot {boot}\ndevice {} {}.{}\nprogram {} {length} {changed}\nuser {user}\n",
                device.rdev(),
                device.ctime(),
                device.ctime_nsec(),
                program.display(),
            ),
        }
    }

    /// Whether an earlier test boot has shown that KVM cannot run virtual machines here.
    #[must_use]
    pub fn is_known_broken(&self) -> bool {
        let own = Path::new("/proc/self").metadata().map(|own| own.uid()).ok();
        let file = self.path.symlink_metadata().ok();
        let ours = file.is_some_and(|file| {
            file.is_file() && file.len() <= MAX_CACHE_FILE_BYTES && Some(file.uid()) == own
        });
        ours && std::fs::read(&self.path).is_ok_and(|text| text == self.fingerprint.as_bytes())
    }

    /// Records that the KVM test boot failed. `emulated` is how long the same kernel took to boot
    /// under emulation. KVM is at least five times faster, so a fast emulated boot rules out host
    /// load as the cause; otherwise nothing is recorded. If the write fails, the next run tests
    /// again.
    pub fn record_failure(&self, emulated: Duration) {
        if emulated < KVM_PROBE_TIMEOUT * 5 {
            let _ = self.write();
        }
    }

    fn write(&self) -> std::io::Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("."));
        std::fs::create_dir_all(directory)?;
        // Write atomically, so that readers never see a partial file. Concurrent writers write the
        // same content.
        let writer = WRITE_COUNTER.fetch_add(1, Ordering::Relaxed);
        let mut new = self.path.clone().into_os_string();
        new.push(format!(".{}.{writer}", std::process::id()));
        let mut file = std::fs::File::create(&new)?;
        file.write_all(self.fingerprint.as_bytes())?;
        std::fs::rename(&new, &self.path)
    }
}

/// Returns the user's machined cache directory, which the image build scripts also use.
fn cache_dir() -> Option<PathBuf> {
    let directory = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let cache = directory("XDG_CACHE_HOME").or_else(|| Some(directory("HOME")?.join(".cache")))?;
    Some(cache.join("machined"))
}

/// Resolves a program name through `PATH` to a canonical file path.
fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path);
    // `join` leaves an absolute path unchanged.
    let mut files = directories.map(|directory| directory.join(program));
    files.find(|file| file.is_file())?.canonicalize().ok()
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    reason = "test files need no atomic writes"
)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const FAST_EMULATED_BOOT: Duration = Duration::from_secs(9);

    fn host(cache: &Path, boot: &str) -> KvmFailureCache {
        // Any device will do.
        let device = Path::new("/dev/null").metadata().unwrap();
        KvmFailureCache::in_directory(cache, boot, &device, &cache.join("qemu"))
    }

    #[test]
    fn cached_kvm_failure_applies_only_to_the_same_boot_qemu_and_device() {
        let folder = tempfile::tempdir().unwrap();
        let cache = folder.path();
        std::fs::write(cache.join("qemu"), "one").unwrap();
        assert!(!host(cache, "b1").is_known_broken());
        // A slow emulated boot means that the host was busy, so nothing is cached.
        host(cache, "b1").record_failure(Duration::from_secs(150));
        assert!(!host(cache, "b1").is_known_broken());
        host(cache, "b1").record_failure(FAST_EMULATED_BOOT);
        assert!(host(cache, "b1").is_known_broken());
        assert!(!host(cache, "b2").is_known_broken(), "another boot");
        let other = Path::new("/dev/zero").metadata().unwrap();
        assert!(
            !KvmFailureCache::in_directory(cache, "b1", &other, &cache.join("qemu"))
                .is_known_broken(),
            "another device"
        );
        std::fs::write(cache.join("qemu"), "another").unwrap();
        assert!(!host(cache, "b1").is_known_broken(), "another QEMU binary");
    }

    #[test]
    fn corrupt_or_symlinked_cache_file_is_ignored() {
        let folder = tempfile::tempdir().unwrap();
        let host = host(folder.path(), "b1");
        host.record_failure(FAST_EMULATED_BOOT);
        let whole = std::fs::read(&host.path).unwrap();
        for wrong in [
            &b""[..],
            &whole[..whole.len() - 1],
            &[whole.as_slice(), b"more"].concat(),
        ] {
            std::fs::write(&host.path, wrong).unwrap();
            assert!(!host.is_known_broken());
        }
        let elsewhere = folder.path().join("elsewhere");
        std::fs::write(&elsewhere, &whole).unwrap();
        std::fs::remove_file(&host.path).unwrap();
        symlink(&elsewhere, &host.path).unwrap();
        assert!(!host.is_known_broken(), "a symlink must be ignored");
        host.record_failure(FAST_EMULATED_BOOT);
        assert!(host.is_known_broken());
    }

    #[test]
    fn concurrent_writers_leave_one_complete_cache_file() {
        let folder = tempfile::tempdir().unwrap();
        let cache = folder.path();
        std::thread::scope(|threads| {
            for _ in 0..8 {
                threads.spawn(|| host(cache, "b1").record_failure(FAST_EMULATED_BOOT));
            }
        });
        assert!(host(cache, "b1").is_known_broken());
        assert_eq!(cache.read_dir().unwrap().count(), 1);
    }
}
