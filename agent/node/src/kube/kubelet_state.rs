//! Runs before each start of kubelet, and deletes its stored CPU and memory assignments if the
//! related settings or the machine's size have changed, or if the OS was rolled back.
//!
//! kubelet refuses to start with such stale state, and there is no shell with which a user could
//! delete it. After the deletion, kubelet assigns exclusive CPUs and memory again.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::reconcile::desired::DesiredUnit;
use serde_json::{Map, Value};

use crate::durable;

const KUBELET_DIR: &str = "/var/lib/kubelet";
const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";

/// The state files of kubelet's CPU manager and memory manager.
const MANAGER_STATE_FILES: [&str; 2] = ["cpu_manager_state", "memory_manager_state"];

/// The file that records the settings and hardware with which the state files were created.
const FINGERPRINT_FILE: &str = "managers.json";

/// The file that records the OS version under which kubelet last started.
const OS_VERSION_FILE: &str = "managers.os-version";

/// The fields of kubelet's configuration on which the state files depend.
const MANAGER_SETTINGS: [&str; 8] = [
    "cpuManagerPolicy",
    "cpuManagerPolicyOptions",
    "evictionHard",
    "kubeReserved",
    "memoryManagerPolicy",
    "reservedMemory",
    "reservedSystemCPUs",
    "systemReserved",
];

/// Deletes kubelet's CPU and memory manager state if the settings or the hardware have changed.
pub fn reset_stale_cpu_and_memory_state() -> anyhow::Result<()> {
    if remove_state_of_newer_os(Path::new(KUBELET_DIR), crate::host::image::os_version())? {
        tracing::info!(
            "deleted kubelet's stored CPU and memory assignments because a newer OS version wrote them"
        );
    }
    if remove_stale_state(Path::new(KUBELET_DIR), &hardware_summary())? {
        tracing::info!(
            "deleted kubelet's stored CPU and memory assignments because the settings or the hardware changed"
        );
    }
    Ok(())
}

/// Whether starting kubelet with the desired config resets exclusive CPU or memory assignments.
/// That requires a manager policy other than `none`, before or after the change.
pub fn will_reset_cpu_or_memory_assignments(desired: &DesiredUnit) -> bool {
    let config = desired
        .files
        .iter()
        .find(|file| file.path == KUBELET_CONFIG);
    config.is_some_and(|file| {
        affects_assignments(
            Path::new(KUBELET_DIR),
            file.content.expose(),
            &hardware_summary(),
        )
    })
}

fn affects_assignments(folder: &Path, config: &str, hardware: &[String]) -> bool {
    let before = std::fs::read(folder.join(FINGERPRINT_FILE)).unwrap_or_default();
    let Ok(current) = fingerprint(config, hardware) else {
        return false;
    };
    let exclusive = |settings: &[u8]| {
        let settings: Value = serde_json::from_slice(settings).unwrap_or_default();
        let policies = ["cpuManagerPolicy", "memoryManagerPolicy"];
        let policies = policies.iter().filter_map(|name| settings[name].as_str());
        policies
            .into_iter()
            .any(|policy| !policy.eq_ignore_ascii_case("none"))
    };
    before != current && (exclusive(&before) || exclusive(&current))
}

/// Returns the machine's online CPUs and its total memory.
fn hardware_summary() -> [String; 2] {
    let cpus = std::fs::read_to_string("/sys/devices/system/cpu/online").unwrap_or_default();
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let memory = memory.lines().next().unwrap_or_default();
    [cpus.trim().to_owned(), memory.to_owned()]
}

/// Deletes the state files if the fingerprint has changed. Returns whether any file was deleted.
fn remove_stale_state(folder: &Path, hardware: &[String]) -> anyhow::Result<bool> {
    let config = match std::fs::read_to_string(folder.join("config.yaml")) {
        // kubelet does not start without its configuration either.
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(false),
        config => config.context("cannot read kubelet's configuration")?,
    };
    let current = fingerprint(&config, hardware)?;
    if std::fs::read(folder.join(FINGERPRINT_FILE)).is_ok_and(|before| before == current) {
        return Ok(false);
    }
    let deleted_any = remove_state_files(folder)?;
    // Write the fingerprint last, so that the cleanup is repeated after a power cut.
    let path = folder.join(FINGERPRINT_FILE);
    durable::write_atomically(&path, &current, 0o644)
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(deleted_any)
}

/// Deletes the state files after a rollback of the OS, because they may be from a newer kubelet minor
/// version with another file format. No container has survived the reboot, so nothing is lost.
fn remove_state_of_newer_os(folder: &Path, running: OsVersion) -> anyhow::Result<bool> {
    let path = folder.join(OS_VERSION_FILE);
    let last = std::fs::read_to_string(&path).ok();
    let last = last.and_then(|text| text.parse::<OsVersion>().ok());
    if last == Some(running) || !folder.exists() {
        return Ok(false);
    }
    let deleted_any = last > Some(running) && remove_state_files(folder)?;
    durable::write_atomically(&path, running.to_string().as_bytes(), 0o644)
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(deleted_any)
}

/// Returns whether any state file existed.
fn remove_state_files(folder: &Path) -> anyhow::Result<bool> {
    let mut deleted_any = false;
    for name in MANAGER_STATE_FILES {
        match std::fs::remove_file(folder.join(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            removed => {
                removed
                    .with_context(|| format!("cannot remove kubelet's stale state file {name}"))?;
                deleted_any = true;
            }
        }
    }
    Ok(deleted_any)
}

fn fingerprint(config: &str, hardware: &[String]) -> anyhow::Result<Vec<u8>> {
    let document = machine_plan::formats::yaml::parse_single_document(config)
        .map_err(|_| anyhow::anyhow!("kubelet's configuration is not valid YAML"))?;
    let fields = document.as_object();
    let field_entry = |name: &&str| Some(((*name).to_owned(), fields?.get(*name)?.clone()));
    let mut settings: Map<String, Value> =
        MANAGER_SETTINGS.iter().filter_map(field_entry).collect();
    settings.insert("machine".to_owned(), hardware.into());
    Ok(serde_json::to_vec(&settings)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_and_memory_manager_state_is_removed_once_when_settings_change() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let put =
            |name: &str, text: &str| durable::write_atomically(&at(name), text.as_bytes(), 0o600);
        let machine = ["0-3", "MemTotal: 4 kB"].map(str::to_owned);
        assert!(
            !remove_stale_state(folder.path(), &machine).unwrap(),
            "no kubelet yet"
        );

        put("config.yaml", "kind: KubeletConfiguration\nmaxPods: 110\n").unwrap();
        // State left by an earlier release, which did not record its settings.
        put("cpu_manager_state", "{\"policyName\":\"none\"}").unwrap();
        assert!(remove_stale_state(folder.path(), &machine).unwrap());
        assert!(!at("cpu_manager_state").exists());

        put("cpu_manager_state", "{\"policyName\":\"none\"}").unwrap();
        put("config.yaml", "kind: KubeletConfiguration\nmaxPods: 50\n").unwrap();
        assert!(
            !remove_stale_state(folder.path(), &machine).unwrap(),
            "maxPods does not affect the state"
        );
        assert!(at("cpu_manager_state").exists());

        let changes = |config: &str| affects_assignments(folder.path(), config, &machine);
        let exclusive = "cpuManagerPolicy: static\n";
        assert!(
            !changes("cpuManagerPolicy: none\n"),
            "no pod has exclusive CPUs"
        );
        assert!(changes(exclusive));
        put("config.yaml", exclusive).unwrap();
        assert!(remove_stale_state(folder.path(), &machine).unwrap());
        assert!(!changes(exclusive));
        assert!(
            changes("maxPods: 5\n"),
            "pods with exclusive CPUs lose them"
        );
        let smaller = ["0-1", "MemTotal: 4 kB"].map(str::to_owned);
        put("memory_manager_state", "{}").unwrap();
        assert!(!remove_stale_state(folder.path(), &machine).unwrap());
        assert!(remove_stale_state(folder.path(), &smaller).unwrap());
        assert!(
            !at("memory_manager_state").exists(),
            "the machine has fewer CPUs than before"
        );
    }

    #[test]
    fn cpu_manager_state_survives_an_os_upgrade_but_not_a_rollback() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("cpu_manager_state");
        for (version, is_kept) in [
            ("1.1.0", true),
            ("1.2.0", true),
            ("1.2.0", true),
            ("1.1.0", false),
            ("1.1.0", true),
        ] {
            durable::write_atomically(&state, b"{}", 0o600).unwrap();
            remove_state_of_newer_os(folder.path(), version.parse().unwrap()).unwrap();
            assert_eq!(state.exists(), is_kept, "{version}");
        }
    }
}
