//! The `rotate encryption-key` command, which rotates the key that encrypts Kubernetes Secrets in
//! etcd. Each run edits the local secrets and configs for one step.

use std::path::{Path, PathBuf};

use machine_config::generate::{
    KeyRotationStep, cluster_id_from_machine_ca, replace_encryption_keys_in_yaml,
};
use machine_config::{ConfigBundle, EncryptionKeys};
use machine_pki::Secret;

use crate::args::RotateEncryptionKeyArgs;
use crate::cluster_file::config_dir::read_valid_configs_in_dir;
use crate::cluster_file::documents::differs_only_by_secrets_change;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::{SecretsFile, SecretsKeyArgs, SecretsWrite};
use crate::{cluster_file, command};

pub(super) fn rotate_encryption_key(args: &RotateEncryptionKeyArgs) -> Result<(), Failure> {
    let cluster_file = cluster_file::find_in_dir(&args.folder);
    let secrets_path = match (&args.secrets, &cluster_file) {
        (Some(path), _) => path.clone(),
        (None, Some(file)) => {
            cluster_file::secrets_path(file, &cluster_file::read_definition(file, &args.keys)?)?
        }
        (None, None) => args.folder.join("secrets.yaml"),
    };
    let file = SecretsFile::read(&secrets_path, &args.keys)?;
    let secrets = &file.secrets;
    let id = cluster_id_from_machine_ca(secrets).unwrap_or_default();
    let control_planes: Vec<_> = read_valid_configs_in_dir(&args.folder)
        .filter(|(_, bundle)| {
            bundle.config.cluster_id() == id && bundle.config.role().is_control_plane()
        })
        .collect();
    // `--back` stays available, to undo a step that the control planes refused during a takeover.
    if !args.back {
        let definition = cluster_file
            .as_ref()
            .and_then(|path| cluster_file::read_definition(path, &args.keys).ok());
        super::takeover::check_no_takeover(definition.as_ref(), &control_planes, secrets)?;
    }
    let mut secrets_flag = String::new();
    if args.secrets.is_some() {
        secrets_flag = command!(" --secrets {}", secrets_path.display());
    }
    let apply = match &cluster_file {
        Some(path) => command!("machinectl apply -f {}", path.display()) + &secrets_flag,
        None => apply_command(&control_planes, &secrets_path)?,
    };
    let write_all = |keys: &EncryptionKeys| {
        write_keys(
            Some((&file, &args.keys)),
            configs_with_keys(&control_planes),
            keys,
        )
    };

    // The secrets file is written first, so a config with different keys means that the previous
    // step was interrupted.
    let current = &secrets.encryption;
    let is_outdated = |(_, bundle): &&(PathBuf, ConfigBundle)| {
        let stored = bundle.secrets.as_ref().map(|stored| &stored.encryption);
        stored.is_some_and(|stored| stored != current)
    };
    let outdated: Vec<_> = control_planes.iter().filter(is_outdated).collect();
    if !outdated.is_empty() {
        write_keys(
            None,
            outdated.into_iter().map(|(path, _)| path.as_path()),
            current,
        )?;
        crate::tell!(
            "the previous encryption key rotation step was incomplete; the configs above now have the same keys as {}",
            secrets_path.display()
        );
        crate::tell!("next: {apply}\nthen run this command again to continue the key rotation");
        return Ok(());
    }

    let rotate_command =
        command!("machinectl rotate encryption-key {}", args.folder.display()) + &secrets_flag;
    if let Some(old) = &args.read_with {
        let keys = with_decryption_key(current, old, &args.keys)?;
        write_all(&keys)?;
        let rewrite = keys.rewrite_command();
        // Drop `--wait`: a cluster that is about to be recovered will not settle.
        let apply = apply.replacen(" --wait", "", 1);
        crate::tell!(
            "the control planes will also decrypt Secrets with the encryption key from {}\nnext: \
             {apply}\nthen, once the old etcd data is restored: {rewrite}\nthen: \
             {rotate_command} --rewritten",
            old.display()
        );
        return Ok(());
    }
    let rewrite = current.rewrite_command();
    let (step, keys) = if args.back {
        match current.keys_before_last_rotation_step() {
            Some(keys) => (None, keys),
            None => {
                let message = "there is no rotation step to revert: the secrets contain only one encryption key";
                return Err(Failure::usage(message).with_next_step(
                    "the secrets from before the key rotation's final step are in the same \
                     directory, as secrets.yaml.oldN",
                ));
            }
        }
    } else {
        let following = current.next_rotation_step();
        let (step, keys) = following.map_err(|error| {
            Failure::failed(format!(
                "cannot generate a new key for encrypting Kubernetes Secrets: {error}"
            ))
        })?;
        (Some(step), keys)
    };
    if step == Some(KeyRotationStep::RemoveOldKey) && !args.rewritten {
        return Err(Failure::usage(
            "the final step removes the old encryption key: any Secret that has not been \
             rewritten with the new key would become unreadable",
        )
        .with_next_step(format!("{rewrite}\n  then: {rotate_command} --rewritten")));
    }
    write_all(&keys)?;
    let (done, then) = match step {
        None => (
            "reverted the previous step of the encryption key rotation",
            format!("\nthen: {rotate_command}"),
        ),
        Some(KeyRotationStep::AddNewKey) => (
            "key rotation step 1 of 3: the control planes add the new key for decryption",
            format!("\nthen: {rotate_command}"),
        ),
        // The cluster had no key before, so there is no old key to remove.
        Some(KeyRotationStep::UseNewKey) if keys.previous.is_none() => (
            "key rotation, final step: the control planes start encrypting Secrets with the key",
            format!("\nthen: {rewrite}"),
        ),
        Some(KeyRotationStep::UseNewKey) => (
            "key rotation step 2 of 3: the control planes encrypt Secrets with the new key",
            format!("\nthen: {rewrite}\nthen: {rotate_command} --rewritten"),
        ),
        Some(KeyRotationStep::RemoveOldKey) if current.imported_keys().next().is_some() => (
            "key rotation step 3 of 3: the control planes remove the old encryption key and the imported keys",
            String::new(),
        ),
        Some(KeyRotationStep::RemoveOldKey) => (
            "key rotation step 3 of 3: the control planes remove the old encryption key",
            String::new(),
        ),
    };
    crate::tell!("{done}\nnext: {apply}{then}");
    Ok(())
}

/// Returns the configs that have embedded secrets.
fn configs_with_keys(control_planes: &[(PathBuf, ConfigBundle)]) -> impl Iterator<Item = &Path> {
    let holders = control_planes
        .iter()
        .filter(|(_, bundle)| bundle.secrets.is_some());
    holders.map(|(path, _)| path.as_path())
}

/// Returns the current keys plus the key from an older secrets file, which is added for decryption
/// only. If the imported keys were retired, that file's imported keys are restored too.
fn with_decryption_key(
    current: &EncryptionKeys,
    old: &Path,
    keys: &SecretsKeyArgs,
) -> Result<EncryptionKeys, Failure> {
    let stored = SecretsFile::read(old, keys)?.secrets.encryption;
    let restores_imported =
        current.imported_keys().next().is_none() && stored.imported_keys().next().is_some();
    let imported = if restores_imported {
        stored.imported
    } else {
        current.imported.clone()
    };
    // A file saved before the final step of a rotation has both keys. The key that is needed is the
    // one that the step removed.
    let Some(key) = stored.previous.or(stored.key) else {
        return Err(Failure::usage(format!(
            "the --read-with secrets file {} has no encryptionKey",
            old.display()
        )));
    };
    if current
        .all_decryption_keys()
        .any(|existing| *existing == key)
    {
        if restores_imported {
            return Ok(EncryptionKeys {
                imported,
                ..current.clone()
            });
        }
        return Err(Failure::usage(format!(
            "nothing to add: the control planes already decrypt Secrets with the encryption key from {}",
            old.display()
        )));
    }
    if current.next.is_some() || current.previous.is_some() {
        return Err(Failure::usage(
            "cannot add the --read-with key: a key rotation is already in progress, and the \
             control planes can hold at most two encryption keys",
        )
        .with_next_step(
            "finish or revert the rotation first; see machinectl rotate encryption-key --help",
        ));
    }
    Ok(EncryptionKeys {
        previous: Some(key),
        imported,
        ..current.clone()
    })
}

/// Builds the `apply-config` command that sends the changed configs to all control planes.
fn apply_command(
    control_planes: &[(PathBuf, ConfigBundle)],
    secrets_path: &Path,
) -> Result<String, Failure> {
    let Some((_, first)) = control_planes.first() else {
        return Err(Failure::usage(
            "cannot rotate the encryption key: the directory contains no control plane config for \
             this cluster",
        )
        .with_next_step("specify the directory that `gen config` wrote"));
    };
    let missing = first
        .config
        .control_plane_addresses()
        .len()
        .saturating_sub(control_planes.len());
    if missing > 0 {
        return Err(Failure::usage(format!(
            "cannot rotate the encryption key: the cluster has {} control planes, but the \
             directory contains configs for only {}",
            first.config.control_plane_addresses().len(),
            control_planes.len()
        ))
        .with_next_step(
            "put every control plane's config in the directory: a control plane that is left out \
             could not decrypt the Secrets that the others write",
        ));
    }
    let mut command = "machinectl apply-config --wait".to_owned();
    for (path, _) in control_planes {
        command.push_str(&command!(" -f {}", path.display()));
    }
    let without_secrets = control_planes
        .iter()
        .filter(|(_, bundle)| bundle.secrets.is_none());
    match without_secrets.count() {
        0 => {}
        all if all == control_planes.len() => {
            command.push_str(&command!(" --secrets {}", secrets_path.display()));
        }
        _ => {
            let message = "cannot rotate the encryption key: some control plane configs contain the cluster secrets and others do not";
            return Err(Failure::usage(message)
                .with_next_step("include the secrets in all control plane configs, or in none"));
        }
    }
    Ok(command)
}

/// Replaces the encryption keys in the secrets file and then in the configs, and leaves the rest of
/// their text unchanged. Writes nothing unless every file can be edited. Secrets from standard
/// input go to standard output.
fn write_keys<'a>(
    secrets: Option<(&'a SecretsFile, &SecretsKeyArgs)>,
    configs: impl Iterator<Item = &'a Path>,
    keys: &EncryptionKeys,
) -> Result<(), Failure> {
    let mut edits = Vec::new();
    for path in configs {
        let text = text_with_keys(path, &Secret::new(files::read_text(path)?), keys)?;
        edits.push((path, text));
    }
    if let Some((file, key_args)) = secrets {
        let text = text_with_keys(&file.path, &file.text, keys)?;
        SecretsWrite::like(file, &file.path, &text, key_args)?.replace()?;
    }
    for (path, text) in edits {
        files::write_atomically(path, text.expose().as_bytes(), FilePermissions::Owner)?;
        crate::tell!("wrote {}", path.display());
    }
    Ok(())
}

/// Returns the file's text with the keys replaced, after checking that nothing else changed.
fn text_with_keys(path: &Path, text: &Secret, keys: &EncryptionKeys) -> Result<Secret, Failure> {
    let new = replace_encryption_keys_in_yaml(text, keys);
    if !differs_only_by_secrets_change(text, &new, |secrets| secrets.encryption = keys.clone()) {
        return Err(Failure::refused(format!(
            "cannot edit {}: its encryption keys are not on separate lines",
            path.display()
        ))
        .with_next_step(
            "format encryptionKey as `gen secrets` does: at the start of a line, followed by its \
             value",
        ));
    }
    Ok(new)
}
