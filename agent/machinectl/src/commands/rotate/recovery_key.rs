//! `machinectl rotate recovery-key`, which works on local files only.

use std::path::{Path, PathBuf};

use machine_config::generate::{cluster_id_from_machine_ca, replace_disk_recovery_in_yaml};
use machine_config::{ConfigBundle, DiskRecoverySecrets, MachineRecoveryKey};
use machine_pki::{Secret, random_encryption_key};

use crate::cluster_file::config_dir::read_valid_configs_in_dir;
use crate::cluster_file::documents::differs_only_by_secrets_change;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::recovery::{cluster_fields, cluster_recovery_secret, machine_fields};
use crate::secrets_file::{SecretsFile, SecretsKeyArgs, SecretsWrite};
use crate::{cluster_file, command};

fn generate_recovery_secret() -> Result<Secret, Failure> {
    random_encryption_key()
        .map_err(|error| Failure::failed(format!("cannot generate a new recovery secret: {error}")))
}

fn write_recovery_secret(
    file: &SecretsFile,
    secret: Secret,
    keys: &SecretsKeyArgs,
) -> Result<(), Failure> {
    let text = text_with_fields(&file.path, &file.text, cluster_fields(secret))?;
    SecretsWrite::like(file, &file.path, &text, keys)?.replace()
}

/// Gives the secrets of a cluster file a new recovery secret, from which `apply` derives the keys.
pub(crate) fn rotate_secret_of_cluster_file(
    path: &Path,
    keys: &SecretsKeyArgs,
) -> Result<(), Failure> {
    let definition = cluster_file::read_definition(path, keys)?;
    let file = SecretsFile::read(&cluster_file::secrets_path(path, &definition)?, keys)?;
    write_recovery_secret(&file, generate_recovery_secret()?, keys)?;
    crate::tell!(
        "keep the previous secrets file, because a machine has its previous key until its config is applied"
    );
    crate::tell!(
        "next: {}",
        command!("machinectl apply -f {}", path.display())
    );
    Ok(())
}

/// Gives the cluster in `folder` a new recovery secret, and its encrypted machines new keys.
pub(crate) fn rotate_recovery_keys(folder: &Path, keys: &SecretsKeyArgs) -> Result<(), Failure> {
    let secrets_path = folder.join("secrets.yaml");
    let file = SecretsFile::read(&secrets_path, keys)?;
    let id = cluster_id_from_machine_ca(&file.secrets).unwrap_or_default();
    let machines: Vec<_> = read_valid_configs_in_dir(folder)
        .filter(|(_, bundle)| bundle.config.cluster_id() == id && bundle.config.encrypts_disks())
        .collect();
    refuse_invalid_encrypted_configs(folder)?;
    if machines.is_empty() {
        crate::tell!(
            "note: {} has no config with machine.encryption for this cluster, so only the secrets file changes",
            folder.display()
        );
    }
    // The secrets file is written first, so a config with another key means that the previous run
    // was interrupted.
    let mut edits = edit_outdated_configs(&machines, &cluster_recovery_secret(&file.secrets)?)?;
    if edits.is_empty() {
        let secret = generate_recovery_secret()?;
        edits = edit_outdated_configs(&machines, &secret)?;
        write_recovery_secret(&file, secret, keys)?;
    } else {
        crate::tell!(
            "finishing the previous rotation, which did not reach all configs; the recovery secret is not replaced again"
        );
    }
    for (path, text) in edits {
        files::write_atomically(path, text.expose().as_bytes(), FilePermissions::Owner)?;
        crate::tell!("wrote {}", path.display());
    }
    crate::tell!(
        "update every copy of {}, and keep the previous file: a machine has its previous key until its config is applied",
        secrets_path.display()
    );
    for has_secrets in [true, false] {
        let group = machines
            .iter()
            .filter(|(_, bundle)| bundle.secrets.is_some() == has_secrets);
        let files: String = group
            .map(|(path, _)| command!(" -f {}", path.display()))
            .collect();
        if files.is_empty() {
            continue;
        }
        let mut apply = "machinectl apply-config".to_owned() + &files;
        if !has_secrets {
            apply.push_str(&command!(" --secrets {}", secrets_path.display()));
        }
        crate::tell!("next: {apply}");
    }
    Ok(())
}

/// Fails if a config with a recovery key is invalid, because its machine would keep the old key.
fn refuse_invalid_encrypted_configs(folder: &Path) -> Result<(), Failure> {
    let paths = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    for path in
        paths.filter(|path| path.is_file() && path.extension().is_some_and(|kind| kind == "yaml"))
    {
        let text = Secret::new(files::read_text(&path).unwrap_or_default());
        let text = text.expose();
        if text.contains("diskRecoveryKey")
            && machine_config::parse_and_validate(text.as_bytes()).is_err()
        {
            let message = format!(
                "cannot replace the recovery key in {}, because the config is not valid",
                path.display()
            );
            return Err(Failure::refused(message)
                .with_next_step(command!("machinectl validate {}", path.display())));
        }
    }
    Ok(())
}

/// Returns the new text of each config whose recovery key is not derived from `secret`.
fn edit_outdated_configs<'a>(
    machines: &'a [(PathBuf, ConfigBundle)],
    secret: &Secret,
) -> Result<Vec<(&'a Path, Secret)>, Failure> {
    let mut edits = Vec::new();
    for (path, bundle) in machines {
        let key = MachineRecoveryKey::derive(secret, bundle.config.hostname().as_str());
        if bundle.disk_recovery_key().is_some_and(|own| *own != key) {
            edits.push((path.as_path(), read_with_fields(path, machine_fields(key))?));
        }
    }
    Ok(edits)
}

fn read_with_fields(path: &Path, fields: DiskRecoverySecrets) -> Result<Secret, Failure> {
    text_with_fields(path, &Secret::new(files::read_text(path)?), fields)
}

/// Returns a file's text with the recovery fields replaced, after checking that nothing else changed.
fn text_with_fields(
    path: &Path,
    old: &Secret,
    fields: DiskRecoverySecrets,
) -> Result<Secret, Failure> {
    let new = replace_disk_recovery_in_yaml(old, &fields);
    if differs_only_by_secrets_change(old, &new, |secrets| secrets.disk_recovery = fields) {
        return Ok(new);
    }
    let message = format!(
        "cannot edit {}: its ClusterSecrets are not in the format that machinectl writes",
        path.display()
    );
    Err(Failure::refused(message)
        .with_next_step("start each top-level field of that document on a line of its own"))
}
