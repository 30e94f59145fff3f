//! Runs a component's check mode in a root directory that has the files which the component would see.
//!
//! Each check has a thread with its own mount namespace, and its root is a tmpfs in that namespace.
//! Everything disappears with the thread, so a killed check leaves nothing behind.

use std::io::{Read, Seek};
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use machine_pki::{CaKind, CertificateAuthority};
use machine_plan::render::client_cert_kubeconfig;
use machine_plan::render::settings_check::{CheckVerdict, Placeholder, SettingsCheck};
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{self, MountFlags, MountPropagationFlags};

/// The mount point of each check's root. The directory stays empty outside the checks' namespaces.
const ROOT: &str = "/run/machined-check";

/// The machine's paths that every pod has too. Kubernetes reads the CPUs and the cgroup version from `/sys`.
const STANDARD_PATHS: [&str; 5] = ["/dev", "/proc", "/sys", "/etc/ssl/certs", "/etc/hosts"];

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const PLAINTEXT_ENCRYPTION_CONFIG: &str = "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{identity: {}}]}]
";

/// Runs all checks at the same time with the binaries below `usr`, and returns their verdicts.
pub(super) fn run_all(
    checks: &[SettingsCheck],
    usr: &Path,
    timeout: Duration,
) -> Vec<CheckVerdict> {
    // If memory runs out, the kernel is to end a check before any pod. A check works without this too.
    let _ = write_file(Path::new("/proc/self/oom_score_adj"), "1000");
    std::thread::scope(|scope| {
        let start = |check| scope.spawn(move || run_in_this_thread(check, usr, timeout));
        let threads: Vec<_> = checks.iter().map(start).collect();
        let verdicts = threads.into_iter().map(|thread| match thread.join() {
            Ok(Ok(verdict)) => verdict,
            Ok(Err(error)) => CheckVerdict::not_checked(format!("{error:#}")),
            Err(_) => CheckVerdict::not_checked("the check's thread panicked"),
        });
        verdicts.collect()
    })
}

/// Changes the calling thread's root directory for good.
fn run_in_this_thread(
    check: &SettingsCheck,
    usr: &Path,
    timeout: Duration,
) -> anyhow::Result<CheckVerdict> {
    let program = check.program.as_deref().context(
        "cluster.image selects a registry, and only the OS image's binaries have a check mode",
    )?;
    enter_new_root(check, usr).context("cannot prepare the check's files")?;
    ensure!(
        Path::new(program).exists(),
        "the OS image has upstream's binaries, which have no check mode"
    );
    let mut output = std::fs::File::create_new("/verdict")?;
    let mut child = Command::new(program)
        .args(&check.arguments)
        .env_clear()
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(Stdio::null())
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let deadline = Instant::now() + timeout;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            bail!("no result within {} s", timeout.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let mut text = String::new();
    output.rewind()?;
    output.read_to_string(&mut text)?;
    let verdict = text
        .lines()
        .last()
        .and_then(|line| serde_json::from_str(line).ok());
    verdict.with_context(|| format!("the check ended without a result ({status})"))
}

fn enter_new_root(check: &SettingsCheck, usr: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(ROOT).with_context(|| format!("cannot create {ROOT}"))?;
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    mount::mount_change(
        "/",
        MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
    )?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount::mount("check", ROOT, "tmpfs", flags, c"size=32m,mode=0700")
        .with_context(|| format!("cannot mount a tmpfs on {ROOT}"))?;

    let authority = CertificateAuthority::generate(CaKind::Kubernetes, SystemTime::now())?;
    let (certificate, key) = (authority.certificate_pem(), authority.key_pem());
    let server = "https://127.0.0.1:6443";
    let kubeconfig =
        client_cert_kubeconfig("check", server, certificate, "check", certificate, key);
    for (path, placeholder) in &check.placeholders {
        let text = match placeholder {
            Placeholder::Certificate => certificate,
            Placeholder::PrivateKey => key.expose(),
            Placeholder::Kubeconfig => kubeconfig.expose(),
            Placeholder::EncryptionConfig => PLAINTEXT_ENCRYPTION_CONFIG,
        };
        write_file(&in_root(path)?, text)?;
    }
    for (path, text) in &check.files {
        write_file(&in_root(path)?, text)?;
    }

    let standard = STANDARD_PATHS.iter().map(|path| (*path, Path::new(path)));
    let volumes = (check.host_paths.iter()).map(|(path, host)| (path.as_str(), Path::new(host)));
    let mut mounts = Vec::new();
    // All mount points come first, so that none is created in one of the machine's directories.
    for (path, host) in [("/usr", usr)].into_iter().chain(standard).chain(volumes) {
        let target = in_root(path)?;
        match host.metadata() {
            Ok(found) if found.is_dir() => std::fs::create_dir_all(&target)?,
            Ok(_) => write_file(&target, "")?,
            Err(_) => continue,
        }
        mounts.push((host, target));
    }
    for (host, target) in mounts {
        let read_only = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID;
        mount::mount_bind_recursive(host, &target)
            .and_then(|()| mount::mount_remount(&target, read_only | locked_flags(&target), ""))
            .with_context(|| format!("cannot mount {}", host.display()))?;
    }
    rustix::process::chroot(ROOT)?;
    Ok(rustix::process::chdir("/")?)
}

/// Returns the restrictions of the mount at `path` that a user namespace may not lift.
fn locked_flags(path: &Path) -> MountFlags {
    let flags = rustix::fs::statvfs(path).map_or(0, |found| found.f_flag.bits());
    // These two flags have the same values in statvfs(3) and in mount(2).
    MountFlags::from_bits_truncate(u32::try_from(flags).unwrap_or(0))
        & (MountFlags::NODEV | MountFlags::NOEXEC)
}

fn in_root(path: &str) -> anyhow::Result<PathBuf> {
    let relative = Path::new(path.trim_start_matches('/'));
    let goes_up = relative
        .components()
        .any(|part| part == Component::ParentDir);
    ensure!(!goes_up, "the path {path} contains ..");
    Ok(Path::new(ROOT).join(relative))
}

#[expect(
    clippy::disallowed_methods,
    reason = "the file is in memory, and ends with the check"
)]
fn write_file(path: &Path, text: &str) -> anyhow::Result<()> {
    (path.parent().map_or(Ok(()), std::fs::create_dir_all))
        .and_then(|()| std::fs::write(path, text))
        .with_context(|| format!("cannot write {}", path.display()))
}
