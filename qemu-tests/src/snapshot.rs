//! Starts a machine from a saved QEMU state, for tests that are not about its first boot.
//!
//! The first test that needs a state boots a machine and saves it. The snapshot's key covers
//! everything that went into the state, so a changed image or config boots a new machine.

mod cache;
mod cluster;
mod routed;
mod stage;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use serde_json::json;

use self::cache::Cache;
pub(crate) use self::cache::Key;
pub use self::routed::RoutedStage;
pub use self::stage::Stage;
use crate::architecture::Architecture;
use crate::qmp::Channel;
use crate::vm::Resume;
use crate::{Deadline, Image, Machine, Spec, TestDir};

/// The code that decides which devices a machine has and what is done to it before it is saved.
const HARNESS: [&str; 7] = [
    include_str!("architecture.rs"),
    include_str!("emulation.rs"),
    include_str!("hypervisor.rs"),
    include_str!("lone.rs"),
    include_str!("shell.rs"),
    include_str!("snapshot.rs"),
    include_str!("vm.rs"),
];

const MEMORY: &str = "memory";
const DISK: &str = "disk.qcow2";
const CONSOLE: &str = "console.log";

/// Copies cached files into `home`. `generate` writes them into an empty folder if they are not cached.
///
/// Keys and certificates differ each time they are generated. A config that contains them matches
/// an earlier snapshot only if they come from here. `name` has to identify what `generate` does.
pub fn cached_files(
    home: &Path,
    name: &str,
    generate: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    files_by_key(home, Key::new(name), generate)
}

/// Like [`cached_files`], with a key that the caller has extended.
pub(crate) fn files_by_key(
    home: &Path,
    key: Key,
    generate: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let entry = Cache::files(home).get_or_create(key, generate)?;
    copy_directory(&entry.path(), home)
}

fn copy_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    let copied = Command::new("cp").arg("-aT").args([from, to]).status()?;
    ensure!(copied.success(), "cannot copy {}", from.display());
    Ok(())
}

/// Returns a running machine in the state that `prepare` brings a newly booted machine to.
///
/// `state` has to cover all inputs of `prepare`. The machine is always restored, also right after
/// the snapshot was made, so a test behaves the same with and without a cached snapshot.
pub(crate) fn restore(
    image: &Image,
    test_dir: &TestDir,
    spec: &Spec,
    state: Key,
    prepare: impl FnOnce(&Machine) -> anyhow::Result<()>,
) -> anyhow::Result<Machine> {
    let key = with_qemu(with_image(with_spec(state, spec)?, image)?)?;
    let key = HARNESS.iter().fold(key, Key::with);
    let entry = Cache::machines(test_dir.path()).get_or_create(key, |folder| {
        eprintln!(
            "no snapshot matches this image and config: booting {} to make one",
            spec.name
        );
        let machine = Machine::boot(image, test_dir, spec)?;
        prepare(&machine)?;
        save(machine, test_dir, spec, folder)
    })?;
    let started = Instant::now();
    match load(image, test_dir, spec, &entry.path()) {
        Ok(machine) => {
            let seconds = started.elapsed().as_secs_f64();
            eprintln!("restored {} from a snapshot in {seconds:.1} s", spec.name);
            Ok(machine)
        }
        Err(error) => {
            entry.remove()?;
            Err(error.context(
                "cannot restore the snapshot; it was deleted, and the next run makes a new one",
            ))
        }
    }
}

fn with_spec(key: Key, spec: &Spec) -> anyhow::Result<Key> {
    // No `..`: whoever adds a field has to decide here whether snapshots support it.
    let Spec {
        name,
        credentials,
        append,
        lan: None,
        tap: None,
        extra_disk: None,
        cdrom: None,
        cloud: None,
        data_disk: None,
        second_data_disk: None,
        clock: None,
        registry,
        storage,
        server: None,
        restarts,
        shell: true,
        hypervisor,
        forwarded_ports,
    } = spec
    else {
        bail!(
            "snapshots need a machine with a shell, one disk, one NIC, the host's clock and no firmware"
        );
    };
    if !forwarded_ports.is_empty() {
        bail!("snapshots need a machine without forwarded ports");
    }
    // The registry's port and the storage server's namespace change with every run, and the guest sees neither.
    let switches = [
        registry.is_some(),
        storage.is_some(),
        *restarts,
        *hypervisor,
    ];
    let key = key.with(name).with(append).with(switches.map(u8::from));
    let add = |key: Key, (name, content): &(String, Vec<u8>)| key.with(name).with(content);
    Ok(credentials.iter().fold(key, add))
}

fn with_image(mut key: Key, image: &Image) -> anyhow::Result<Key> {
    // The command line contains the dm-verity root hash, which identifies all of /usr.
    for part in ["cmdline", "vmlinuz", "initrd"] {
        key = key.with_file(&image.folder().join(part))?;
    }
    // The saved disk refers to this file by its path.
    let disk = image.folder().join("disk.raw").canonicalize()?;
    let modified = disk.metadata()?.modified()?;
    Ok(key.with(format!("{disk:?} {modified:?}")))
}

fn with_qemu(key: Key) -> anyhow::Result<Key> {
    let qemu = Command::new("qemu-system-x86_64").arg("--version").output();
    let key = key.with(qemu.context("run qemu-system-x86_64")?.stdout);
    Ok(key.with(crate::emulation::accelerator(Architecture::X86_64).join(" ")))
}

fn save(
    mut machine: Machine,
    test_dir: &TestDir,
    spec: &Spec,
    folder: &Path,
) -> anyhow::Result<()> {
    // `load` sets the clock through the shell, so the shell has to be running.
    machine.sh("true", 120)?;
    let mut monitor = Channel::monitor(&spec.file(test_dir, "monitor"))?;
    monitor.execute("stop", &json!({}))?;
    let command = format!("cat >{}", quoted(&folder.join(MEMORY)));
    start_saving_memory(&mut monitor, &command)?;
    wait_for_migration(&mut monitor, "the snapshot to be saved")?;
    monitor.send("quit", &json!({}))?;
    machine.wait_for_exit(60)?;
    for (extension, name) in [("qcow2", DISK), ("serial.log", CONSOLE)] {
        let file = spec.file(test_dir, extension);
        std::fs::copy(&file, folder.join(name))?;
        std::fs::remove_file(&file)?;
    }
    Ok(())
}

fn load(image: &Image, test_dir: &TestDir, spec: &Spec, folder: &Path) -> anyhow::Result<Machine> {
    std::fs::copy(folder.join(DISK), spec.file(test_dir, "qcow2"))?;
    let resume = Resume {
        memory_uri: format!("exec:cat {}", quoted(&folder.join(MEMORY))),
        console: std::fs::read(folder.join(CONSOLE))?,
    };
    let mut machine = Machine::launch(image, test_dir, spec, Some(resume))?;
    let mut monitor = Channel::monitor(&spec.file(test_dir, "monitor"))?;
    wait_for_migration(&mut monitor, "the snapshot to be loaded")?;
    monitor.execute("cont", &json!({}))?;
    // The guest's clock stopped when the snapshot was saved. Certificates issued since then would not be valid yet.
    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64();
    machine.sh(&format!("date -u -s @{now:.3}"), 60)?;
    Ok(machine)
}

/// Makes QEMU write the machine's state to the standard input of the shell command `command`.
fn start_saving_memory(monitor: &mut Channel, command: &str) -> anyhow::Result<()> {
    // QEMU's default limit is 128 MiB/s.
    let unlimited = json!({"max-bandwidth": 1_u64 << 40});
    monitor.execute("migrate-set-parameters", &unlimited)?;
    let uri = format!("exec:{command}");
    monitor.execute("migrate", &json!({ "uri": uri })).map(drop)
}

fn wait_for_migration(monitor: &mut Channel, subject: &str) -> anyhow::Result<()> {
    let deadline = Deadline::new(180, subject);
    loop {
        let migration = monitor.execute("query-migrate", &json!({}))?;
        match migration["status"].as_str() {
            Some("completed") => return Ok(()),
            Some("failed" | "cancelled") => bail!("waiting for {subject}: {migration}"),
            _ => drop(deadline.left()?),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Quotes a path for the shell that runs QEMU's `exec:` commands.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Server, put};

    fn spec() -> Spec {
        Spec {
            name: "cp1".to_owned(),
            shell: true,
            registry: Some(5001),
            credentials: vec![("anchor".to_owned(), b"one".to_vec())],
            ..Spec::default()
        }
    }

    #[test]
    fn snapshot_key_covers_guest_visible_settings_but_not_host_ports() {
        let key = |change: fn(&mut Spec)| {
            let mut spec = spec();
            change(&mut spec);
            with_spec(Key::new("test"), &spec).unwrap().finish()
        };
        let original = key(|_| {});
        assert_eq!(key(|spec| spec.registry = Some(5002)), original);
        assert_ne!(key(|spec| spec.registry = None), original);
        assert_ne!(key(|spec| spec.hypervisor = true), original);
        assert_ne!(key(|spec| spec.append.push_str("debug")), original);
        assert_ne!(key(|spec| spec.credentials[0].1.push(0)), original);
    }

    #[test]
    fn snapshot_key_changes_with_every_image_file() {
        let folder = tempfile::tempdir().unwrap();
        let parts =
            ["cmdline", "vmlinuz", "initrd", "disk.raw"].map(|name| folder.path().join(name));
        for part in &parts {
            put(part, "old").unwrap();
            let file = std::fs::File::open(part).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        let image = Image::open(folder.path()).unwrap();
        let key = || with_image(Key::new("test"), &image).unwrap().finish();
        for part in &parts {
            let before = key();
            assert_eq!(key(), before);
            put(part, "new").unwrap();
            assert_ne!(key(), before, "{}", part.display());
        }
    }

    #[test]
    fn rejects_snapshots_of_machines_with_uefi_firmware() {
        let spec = Spec {
            server: Some(Server::default()),
            ..spec()
        };
        assert!(with_spec(Key::new("test"), &spec).is_err());
    }
}
