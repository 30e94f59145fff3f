//! The `rotate encryption-key` command, which rotates the key that encrypts Kubernetes Secrets in
//! etcd. Each run edits the local secrets and configs for one step.

use std::path::{Path, PathBuf};

use machine_config::generate::{Step, cluster_id, with_encryption};
use machine_config::{Bundle, ClusterSecrets, EncryptionKeys};
use machine_pki::Secret;

use super::generate::checks;
use crate::args::{EncryptionKeyArgs, RotateCommand};
use crate::command;
use crate::documents;
use crate::failure::Failure;
use crate::files::{self, Access};

/// The command that rewrites every Secret unchanged, so that the API server re-encrypts it with the
/// current key.
const REWRITE: &str = "kubectl get secrets -A -o json | kubectl replace -f -";

/// Runs a `rotate` subcommand.
pub(super) fn run(command: &RotateCommand) -> Result<(), Failure> {
    match command {
        RotateCommand::EncryptionKey(args) => encryption_key(args),
    }
}

fn encryption_key(args: &EncryptionKeyArgs) -> Result<(), Failure> {
    let kept = args.folder.join("secrets.yaml");
    let secrets = documents::read_secrets(&kept)?;
    let id = cluster_id(&secrets).unwrap_or_default();
    let ours: Vec<_> = checks::configs(&args.folder)
        .filter(|(_, bundle)| {
            bundle.config.cluster_id() == id && bundle.config.role().is_control_plane()
        })
        .collect();
    let apply = apply(&ours, &kept)?;

    // The secrets file is written first, so a config with different keys means that the previous
    // step was interrupted.
    let now = &secrets.encryption;
    let behind = |(_, bundle): &&(PathBuf, Bundle)| {
        let held = bundle.secrets.as_ref().map(|held| &held.encryption);
        held.is_some_and(|held| held != now)
    };
    let late: Vec<_> = ours.iter().filter(behind).collect();
    if !late.is_empty() {
        write(late.into_iter().map(|(path, _)| path.as_path()), now)?;
        crate::tell!(
            "the previous rotation step was incomplete; the configs above now match {}",
            kept.display()
        );
        crate::tell!("next: {apply}\nthen run this command again");
        return Ok(());
    }

    let again = command!("machinectl rotate encryption-key {}", args.folder.display());
    if let Some(old) = &args.read_with {
        let keys = reading_with(now, old)?;
        write(written(&kept, &ours), &keys)?;
        // Drop `--wait`: a cluster that is about to be recovered will not settle.
        let apply = apply.replacen(" --wait", "", 1);
        crate::tell!(
            "the control planes will also decrypt with the key from {}\nnext: {apply}\nthen, once \
             the old etcd data is restored: {REWRITE}\nthen: {again} --rewritten",
            old.display()
        );
        return Ok(());
    }
    let (step, keys) = if args.back {
        match now.preceding() {
            Some(keys) => (None, keys),
            None => {
                let message = "there is no rotation step to revert: the secrets contain only one encryption key";
                return Err(Failure::usage(message).next(
                    "the secrets from before the final step are in the same directory, as secrets.yaml.oldN",
                ));
            }
        }
    } else {
        let following = now.following();
        let (step, keys) =
            following.map_err(|error| Failure::failed(format!("cannot generate an encryption key: {error}")))?;
        (Some(step), keys)
    };
    if step == Some(Step::Forget) {
        if !args.rewritten {
            return Err(Failure::usage(
                "the final step removes the old encryption key: any Secret that has not been rewritten with the new key would become unreadable",
            )
            .next(format!("{REWRITE}\n  then: {again} --rewritten")));
        }
        files::set_aside(&kept, &[])?;
    }
    write(written(&kept, &ours), &keys)?;
    let (done, then) = match step {
        None => ("reverted the previous key rotation step", format!("\nthen: {again}")),
        Some(Step::Learn) => (
            "step 1 of 3: the control planes add the new key for decryption",
            format!("\nthen: {again}"),
        ),
        // The cluster had no key before, so there is no old key to remove.
        Some(Step::Use) if keys.previous.is_none() => (
            "final step: the control planes start encrypting Secrets with the key",
            format!("\nthen: {REWRITE}"),
        ),
        Some(Step::Use) => (
            "step 2 of 3: the control planes encrypt Secrets with the new key",
            format!("\nthen: {REWRITE}\nthen: {again} --rewritten"),
        ),
        Some(Step::Forget) => (
            "step 3 of 3: the control planes remove the old encryption key",
            String::new(),
        ),
    };
    crate::tell!("{done}\nnext: {apply}{then}");
    Ok(())
}

/// Returns the files that contain the encryption keys: the secrets file, then each config with
/// embedded secrets.
fn written<'a>(kept: &'a Path, ours: &'a [(PathBuf, Bundle)]) -> impl Iterator<Item = &'a Path> {
    let holders = ours.iter().filter(|(_, bundle)| bundle.secrets.is_some());
    std::iter::once(kept).chain(holders.map(|(path, _)| path.as_path()))
}

/// Returns the current keys plus the key from an older secrets file, which is added for decryption
/// only.
fn reading_with(now: &EncryptionKeys, old: &Path) -> Result<EncryptionKeys, Failure> {
    let held = documents::read_secrets(old)?.encryption;
    // A file saved before the final step of a rotation has both keys. The key that is needed is the
    // one that the step removed.
    let Some(key) = held.previous.or(held.key) else {
        return Err(Failure::usage(format!(
            "{} has no encryptionKey",
            old.display()
        )));
    };
    if now.all().any(|known| *known == key) {
        return Err(Failure::usage(format!(
            "the control planes already decrypt with the key from {}",
            old.display()
        )));
    }
    if now.next.is_some() || now.previous.is_some() {
        return Err(Failure::usage(
            "a key rotation is already in progress, and the control planes can hold at most two encryption keys",
        )
        .next("finish or revert the rotation first; see machinectl rotate encryption-key --help"));
    }
    Ok(EncryptionKeys {
        previous: Some(key),
        ..now.clone()
    })
}

/// Builds the `apply-config` command that sends the changed configs to all control planes.
fn apply(ours: &[(PathBuf, Bundle)], kept: &Path) -> Result<String, Failure> {
    let Some((_, first)) = ours.first() else {
        return Err(
            Failure::usage("the directory contains no control plane config for this cluster")
                .next("specify the directory that `gen config` wrote"),
        );
    };
    let missing = first
        .config
        .control_planes()
        .len()
        .saturating_sub(ours.len());
    if missing > 0 {
        return Err(Failure::usage(format!(
            "the cluster has {} control planes, but the directory contains configs for only {}",
            first.config.control_planes().len(),
            ours.len()
        ))
        .next("put every control plane's config in the directory: a control plane that is left out could not decrypt the Secrets that the others write"));
    }
    let mut command = "machinectl apply-config --wait".to_owned();
    for (path, _) in ours {
        command.push_str(&command!(" -f {}", path.display()));
    }
    let apart = ours.iter().filter(|(_, bundle)| bundle.secrets.is_none());
    match apart.count() {
        0 => {}
        all if all == ours.len() => {
            command.push_str(&command!(" --secrets {}", kept.display()));
        }
        _ => {
            let message =
                "some control plane configs contain the cluster secrets and others do not";
            return Err(Failure::usage(message).next("include the secrets in all control plane configs, or in none"));
        }
    }
    Ok(command)
}

/// Replaces the encryption keys in the files and leaves the rest of their text unchanged. Writes
/// nothing unless every file can be edited.
fn write<'a>(paths: impl Iterator<Item = &'a Path>, keys: &EncryptionKeys) -> Result<(), Failure> {
    let new = paths.map(|path| Ok((path, changed(path, keys)?)));
    for (path, text) in new.collect::<Result<Vec<_>, Failure>>()? {
        files::write(path, text.expose().as_bytes(), Access::Owner)?;
        crate::tell!("wrote {}", path.display());
    }
    Ok(())
}

/// Returns the file's text with the keys replaced, after checking that nothing else changed.
fn changed(path: &Path, keys: &EncryptionKeys) -> Result<Secret, Failure> {
    let text = Secret::new(files::read_text(path)?);
    let new = with_encryption(&text, keys);
    let expected = |old: Option<ClusterSecrets>| {
        old.map(|old| ClusterSecrets {
            encryption: keys.clone(),
            ..old
        })
    };
    let read = |text: &Secret| {
        let bytes = text.expose().as_bytes();
        if machine_config::holds_secrets_alone(bytes) {
            return machine_config::read_secrets(bytes)
                .ok()
                .map(|secrets| (None, Some(secrets)));
        }
        let bundle = machine_config::read(bytes).ok()?;
        Some((Some(bundle.config), bundle.secrets))
    };
    let was = read(&text).map(|(config, secrets)| (config, expected(secrets)));
    if was.is_none() || read(&new) != was {
        return Err(Failure::refused(format!(
            "cannot edit {}: its encryption keys are not on separate lines",
            path.display()
        ))
        .next("format encryptionKey as `gen secrets` does: at the start of a line, followed by its value"));
    }
    Ok(new)
}
