//! Mocks the A/B slots, the boot loader and the units that write to them. A slot holds only a
//! version number, and the agent binary stays the same. VM tests cover the real components.

use std::path::Path;

use anyhow::Context;
use qemu_tests::put;
use serde_json::{Value, json};

/// The directory of the mock slot state, which exists only if a test has set it up. It holds the
/// files `running`, `other`, `next` (while a switch is pending), `broken` (if the next version must
/// fail to boot), and `has-VERSION` (the Kubernetes and etcd entries of that version's os-release).
const SLOTS: &str = "/var/slots";

const RECEIVED: &str = "/var/lib/machined/release/received.json";
const STAGED: &str = "/var/lib/machined/release/ready.json";
const TRIAL: &str = "/var/lib/machined/trial";

fn slot(name: &str) -> Option<String> {
    std::fs::read_to_string(Path::new(SLOTS).join(name)).ok()
}

fn set(name: &str, version: &str) -> anyhow::Result<()> {
    put(&Path::new(SLOTS).join(name), version)
}

fn read(path: &str) -> anyhow::Result<Value> {
    let bytes = std::fs::read(path).with_context(|| format!("read {path}"))?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// Selects the version to boot, and writes the files that the firmware, the boot loader and udev
/// would leave for the agent.
pub(crate) fn boot() -> anyhow::Result<()> {
    let Some(mut running) = slot("running") else {
        return Ok(());
    };
    if let Some(next) = slot("next").filter(|_| slot("broken").is_none()) {
        set("other", &std::mem::replace(&mut running, next))?;
        set("running", &running)?;
    }
    let _ = std::fs::remove_file(Path::new(SLOTS).join("next"));
    for (path, text) in [
        (
            "/run/os-release",
            format!(
                "IMAGE_VERSION={running}\n{}",
                slot(&format!("has-{running}")).unwrap_or_default()
            )
            .as_str(),
        ),
        (
            "/sys/firmware/efi/efivars/LoaderDevicePartUUID-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f",
            "attributes",
        ),
        ("/sys/block/vda/esp/dev", "1:1"),
        ("/sys/block/vda/usr/dev", "1:2"),
        ("/sys/class/block/.keep", ""),
        ("/run/udev/data/b1:1", ""),
        ("/dev/machined/esp", ""),
    ] {
        std::fs::create_dir_all(
            Path::new(path)
                .parent()
                .context("the path has no parent directory")?,
        )?;
        put(Path::new(path), text)?;
    }
    std::os::unix::fs::symlink("/sys/block/vda/esp", "/sys/class/block/esp")?;
    slot("other").map_or(Ok(()), |other| set_inactive_slot(&other))
}

fn set_inactive_slot(version: &str) -> anyhow::Result<()> {
    set("other", version)?;
    put(
        Path::new("/run/udev/data/b1:2"),
        &format!("E:ID_PART_ENTRY_NAME=usr-{version}\n"),
    )
}

/// Does the work of a `machined-release@.service` instance. Returns `None` for other units.
pub(crate) fn run_release_unit(unit: &str) -> Option<anyhow::Result<()>> {
    Some(match unit.strip_prefix("machined-release@")? {
        "write.service" => write(),
        "start.service" => start(),
        _ => Ok(()),
    })
}

fn write() -> anyhow::Result<()> {
    set_inactive_slot(
        read(RECEIVED)?["version"]
            .as_str()
            .context("the received release has no version")?,
    )?;
    std::fs::copy(RECEIVED, STAGED)?;
    put(
        Path::new("/run/machined/release"),
        &json!({ "step": "prepared", "percent": 100 }).to_string(),
    )
}

fn start() -> anyhow::Result<()> {
    let to = read("/run/machined/release-order")?["version"].clone();
    let boot = std::fs::read_to_string("/run/boot_id")?;
    let trial = json!({ "version": 1, "number": 1, "from": slot("running"), "to": to, "boot": boot.trim() });
    put(Path::new(TRIAL), &trial.to_string())?;
    set(
        "next",
        to.as_str().context("the release request has no version")?,
    )
}
