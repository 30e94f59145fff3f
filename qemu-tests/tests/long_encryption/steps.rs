//! The steps that the disk encryption tests share.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::disk_rig::{Rig, config_key_line, disk_contains};
use qemu_tests::{Deadline, Machine, create_seed_iso, kubectl, run};

pub const PROMPT: &str = "type the recovery key";

pub const CONFIG_MAP_VALUE: &str = "a-value-that-only-etcd-has";

/// Returns a machine's recovery key and the key's ID.
pub fn recovery_key(rig: &Rig, hostname: &str) -> anyhow::Result<(String, String)> {
    let args = ["recovery-key", hostname, "--secrets", &rig.secrets_path()];
    let output = run(Path::new(&std::env::var("MACHINECTL")?), &args, &[], 60)?;
    let (_, id) = output
        .stderr
        .trim()
        .rsplit_once("with ID ")
        .context(output.stderr.clone())?;
    Ok((
        output.stdout.trim().to_owned(),
        id.trim_end_matches(':').to_owned(),
    ))
}

/// Gives the machine, which must be off, a TPM that it has never used.
pub fn clear_tpm(rig: &Rig) -> anyhow::Result<()> {
    Ok(std::fs::remove_dir_all(rig.home().join("cp1.tpm"))?)
}

/// Waits until the machine reports that it has unlocked this many volumes with `method`, and has
/// tested the key that `machinectl recovery-key` prints on each.
pub fn wait_for_tested_keys(
    rig: &Rig,
    machine: &Machine,
    method: &str,
    volumes: usize,
) -> anyhow::Result<()> {
    let (_, id) = recovery_key(rig, "cp1")?;
    let deadline = Deadline::new(
        600,
        format!("recovery key {id} to be tested on {volumes} volumes"),
    );
    loop {
        let status = rig.run(machine, &["status", "-o=json"])?;
        let count =
            |field: &str, value: &str| status.matches(&format!("\"{field}\": \"{value}\"")).count();
        ensure!(
            count("name", "disk-key-failed") + count("name", "volume-missing") == 0,
            "{status}"
        );
        if count("recoveryKeyId", &id) == volumes {
            ensure!(count("unlockedBy", method) == volumes, "{status}");
            return Ok(());
        }
        deadline.left().context(status)?;
        std::thread::sleep(Duration::from_secs(5));
    }
}

/// Stores [`CONFIG_MAP_VALUE`] in etcd, and flushes the machine's disks.
pub fn create_config_map(kubeconfig: &Path, machine: &mut Machine) -> anyhow::Result<()> {
    let value = format!("--from-literal=key={CONFIG_MAP_VALUE}");
    kubectl(kubeconfig, &["create", "configmap", "marker", &value], 120)?;
    machine.sh("sync", 300).map(drop)
}

/// Searches a disk, and returns the names of the secrets that it has in clear text.
pub fn find_secrets_on(disk: &Path, config: &Path) -> anyhow::Result<Vec<&'static str>> {
    let text = std::fs::read_to_string(config)?;
    let cluster_id = text.lines().find_map(|line| line.strip_prefix("  id: "));
    let cluster_id = cluster_id
        .context("the config has no cluster ID")?
        .trim_matches('"');
    let mut found = Vec::new();
    for (name, sample) in [
        ("the CA key", config_key_line(config)?.as_str()),
        ("the config", cluster_id),
        ("the ConfigMap", CONFIG_MAP_VALUE),
    ] {
        if disk_contains(disk, sample)? {
            found.push(name);
        }
    }
    Ok(found)
}

pub fn assert_no_secrets_on(disks: &[&Path], config: &Path) -> anyhow::Result<()> {
    for disk in disks {
        let found = find_secrets_on(disk, config)?;
        ensure!(found.is_empty(), "{} has {found:?}", disk.display());
    }
    Ok(())
}

/// Writes the image and a seed partition to the first disk, as docs/operations/servers.md does for
/// a rented server.
pub fn write_image_with_seed(rig: &Rig) -> anyhow::Result<()> {
    const SCRIPT: &str = r#"
        cp --sparse=always "$1" "$2.raw"
        truncate -s 12G "$2.raw"
        sfdisk --quiet --relocate gpt-bak-std "$2.raw"
        echo 'size=4MiB, name=seed, type=EBD0A0A2-B9E5-4433-87C0-68B6B72699C7' | sfdisk --quiet --append "$2.raw"
        start=$(sfdisk --json "$2.raw" | jq '.partitiontable.partitions[-1].start')
        dd if="$3" of="$2.raw" seek="$start" conv=notrunc status=none
        qemu-img convert -O qcow2 "$2.raw" "$2"
        rm "$2.raw""#;
    let iso = rig.home().join("seed.iso");
    create_seed_iso(&iso, &rig.config)?;
    let paths = [&rig.image.folder().join("disk.raw"), &rig.first.file, &iso];
    let [image, disk, iso] = paths.map(|path| path.display().to_string());
    let output = run(
        Path::new("sh"),
        &["-ec", SCRIPT, "sh", &image, &disk, &iso],
        &[],
        300,
    )?;
    ensure!(output.code == 0, "{}", output.stderr);
    Ok(())
}
