//! Applies the settings of LVM and multipath, and checks their units and the listed volume groups.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use machine_plan::extensions::ActivationReport;
use machine_plan::extensions::storage::{
    SETTINGS_HEADER, StoragePlan, StorageProblem, check_volume_group,
};

use super::{COMMAND_TIMEOUT, capture};
use crate::durable;
use crate::host::programs;

const LVM_FILE: &str = "/etc/lvm/lvmlocal.conf";
const MULTIPATH_FILE: &str = "/etc/multipath/conf.d/90-machined.conf";

/// Each extension with the unit without which its volumes are unavailable.
const UNITS: [(&str, &str); 2] = [
    ("multipath", "multipathd.service"),
    ("lvm", "lvm-activate.service"),
];

/// Writes the config files. This must precede the activation, in which udev activates volume groups.
pub(crate) fn write_storage_settings(plan: &StoragePlan) -> anyhow::Result<()> {
    for (path, text) in [
        (LVM_FILE, &plan.lvm_conf),
        (MULTIPATH_FILE, &plan.multipath_conf),
    ] {
        let shipped = std::fs::read_to_string(format!("/usr/share/factory{path}")).ok();
        write_or_restore(Path::new(path), text.as_deref(), shipped.as_deref())
            .with_context(|| format!("cannot write {path}"))?;
    }
    Ok(())
}

/// Writes `text`. Without it, replaces a file from an earlier config with the extension's own file.
fn write_or_restore(path: &Path, text: Option<&str>, shipped: Option<&str>) -> io::Result<()> {
    let current = std::fs::read_to_string(path).unwrap_or_default();
    if text.is_none() && !current.starts_with(SETTINGS_HEADER) {
        return Ok(());
    }
    let Some(text) = text.or(shipped) else {
        return durable::remove_without_sync(path);
    };
    durable::make_directories(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    durable::write_atomically(path, text.as_bytes(), 0o644)
}

#[derive(Default)]
pub(super) struct DeviceMapperMonitor {
    /// The extensions that have accepted their settings.
    configured: BTreeSet<&'static str>,
    /// A group is activated only when it appears, because a CSI driver may deactivate its volumes.
    activated_groups: BTreeSet<String>,
}

impl DeviceMapperMonitor {
    pub(super) async fn check(
        &mut self,
        plan: &StoragePlan,
        activation: &ActivationReport,
    ) -> Vec<StorageProblem> {
        let mut problems = Vec::new();
        for (name, unit) in UNITS {
            let mut units = activation
                .merged
                .get(name)
                .into_iter()
                .flat_map(|merged| &merged.units);
            if !units.any(|one| one == unit) {
                continue;
            }
            if run("systemctl", &["is-active", unit]).await.is_err()
                && run("systemctl", &["start", unit]).await.is_err()
            {
                let hint = format!("see machinectl logs {unit}");
                problems.push(StorageProblem::missing(
                    unit,
                    "the unit has failed, so its volumes may be unavailable",
                    &hint,
                ));
            }
            if self.configured.insert(name) {
                let result = if name == "lvm" {
                    validate_lvm().await
                } else {
                    reload_multipath().await
                };
                if let Err(error) = result {
                    self.configured.remove(name);
                    let field = format!("machine.storage.{name}");
                    problems.push(StorageProblem::warning(
                        &field,
                        &format!("{error:#}"),
                        "correct the setting, and apply the config again",
                    ));
                }
            }
        }
        // An extension that is not merged has its own condition and taint.
        for group in plan
            .volume_groups
            .iter()
            .filter(|_| activation.merged.contains_key("lvm"))
        {
            if let Err(error) = self.activate(group).await {
                self.activated_groups.remove(group);
                let hint = "attach the group's disks, or correct machine.storage.lvm";
                problems.push(StorageProblem::missing(
                    &format!("volume group {group}"),
                    &format!("{error:#}"),
                    hint,
                ));
            }
        }
        problems
    }

    async fn activate(&mut self, group: &str) -> anyhow::Result<()> {
        let listing = run(
            "lvm",
            &["vgs", "--noheadings", "-o", "vg_name,vg_missing_pv_count"],
        )
        .await?;
        check_volume_group(group, &listing).map_err(anyhow::Error::msg)?;
        if self.activated_groups.insert(group.to_owned()) {
            run("lvm", &["vgchange", "--activate", "ay", group]).await?;
        }
        Ok(())
    }
}

async fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    programs::run(program, arguments, "", COMMAND_TIMEOUT).await
}

async fn validate_lvm() -> anyhow::Result<()> {
    let output = capture("lvm", &["config", "--validate"], COMMAND_TIMEOUT).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "LVM rejects a setting: {}",
        stderr.lines().next().unwrap_or_default().trim()
    );
    Ok(())
}

/// multipath only logs an invalid setting, and succeeds.
async fn reload_multipath() -> anyhow::Result<()> {
    let output = capture("multipath", &["-t"], COMMAND_TIMEOUT).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if let Some((_, why)) = stderr
        .lines()
        .find_map(|line| line.split_once(MULTIPATH_FILE))
    {
        anyhow::bail!("multipath rejects a setting: {}", why.trim());
    }
    run("multipathd", &["reconfigure"]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_settings_restore_the_file_of_the_extension() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lvm/lvmlocal.conf");
        for (text, shipped, expected) in [
            (Some(SETTINGS_HEADER), None, Some(SETTINGS_HEADER)),
            (None, None, None),
            (Some(SETTINGS_HEADER), Some("own"), Some(SETTINGS_HEADER)),
            (None, Some("own"), Some("own")),
            (None, None, Some("own")),
        ] {
            write_or_restore(&path, text, shipped).unwrap();
            assert_eq!(std::fs::read_to_string(&path).ok().as_deref(), expected);
        }
    }
}
