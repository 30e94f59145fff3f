//! `rotate …`.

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

/// Writes every Secret as it is: the API server takes the key of today for it.
const REWRITE: &str = "kubectl get secrets -A -o json | kubectl replace -f -";

/// Runs `rotate …`.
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

    // The secrets go first: configs that differ from them were not reached by the step before.
    let now = &secrets.encryption;
    let behind = |(_, bundle): &&(PathBuf, Bundle)| {
        let held = bundle.secrets.as_ref().map(|held| &held.encryption);
        held.is_some_and(|held| held != now)
    };
    let late: Vec<_> = ours.iter().filter(behind).collect();
    if !late.is_empty() {
        write(late.into_iter().map(|(path, _)| path.as_path()), now)?;
        crate::tell!(
            "these configs were not as {}, and are now: the last step was not complete",
            kept.display()
        );
        crate::tell!("next: {apply}\nthen the same command again");
        return Ok(());
    }

    let again = command!("machinectl rotate encryption-key {}", args.folder.display());
    if let Some(old) = &args.read_with {
        let keys = reading_with(now, old)?;
        write(written(&kept, &ours), &keys)?;
        // A cluster that is about to be recovered settles on nothing.
        let apply = apply.replacen(" --wait", "", 1);
        crate::tell!(
            "control planes read with the key of {}, too\nnext: {apply}\nthen, once the old data is in place: {REWRITE}\nthen: {again} --rewritten",
            old.display()
        );
        return Ok(());
    }
    let (step, keys) = if args.back {
        match now.preceding() {
            Some(keys) => (None, keys),
            None => {
                let message = "the secrets know one key alone: no step can be taken back";
                return Err(Failure::usage(message).next(
                    "the secrets of before the last step are beside them, as secrets.yaml.oldN",
                ));
            }
        }
    } else {
        let following = now.following();
        let (step, keys) =
            following.map_err(|error| Failure::failed(format!("make a key: {error}")))?;
        (Some(step), keys)
    };
    if step == Some(Step::Forget) {
        if !args.rewritten {
            return Err(Failure::usage(
                "the last step forgets the key of before: Secrets that were not written anew since could not be read any more",
            )
            .next(format!("{REWRITE}\n  then: {again} --rewritten")));
        }
        files::set_aside(&kept, &[])?;
    }
    write(written(&kept, &ours), &keys)?;
    let (done, then) = match step {
        None => ("the last step is taken back", format!("\nthen: {again}")),
        Some(Step::Learn) => (
            "step 1 of 3: control planes learn to read with a new key",
            format!("\nthen: {again}"),
        ),
        // There was no key before.
        Some(Step::Use) if keys.previous.is_none() => (
            "the last step: control planes write with the key",
            format!("\nthen: {REWRITE}"),
        ),
        Some(Step::Use) => (
            "step 2 of 3: control planes write with the new key",
            format!("\nthen: {REWRITE}\nthen: {again} --rewritten"),
        ),
        Some(Step::Forget) => (
            "step 3 of 3: control planes forget the key of before",
            String::new(),
        ),
    };
    crate::tell!("{done}\nnext: {apply}{then}");
    Ok(())
}

/// The files that have the keys.
fn written<'a>(kept: &'a Path, ours: &'a [(PathBuf, Bundle)]) -> impl Iterator<Item = &'a Path> {
    let holders = ours.iter().filter(|(_, bundle)| bundle.secrets.is_some());
    std::iter::once(kept).chain(holders.map(|(path, _)| path.as_path()))
}

/// The keys of today, and that of older secrets.
fn reading_with(now: &EncryptionKeys, old: &Path) -> Result<EncryptionKeys, Failure> {
    let held = documents::read_secrets(old)?.encryption;
    // Kept before the last step of a change, it has both keys: what it was kept for is the one that went.
    let Some(key) = held.previous.or(held.key) else {
        return Err(Failure::usage(format!(
            "{} has no encryptionKey",
            old.display()
        )));
    };
    if now.all().any(|known| *known == key) {
        return Err(Failure::usage(format!(
            "the control planes read with the key of {} already",
            old.display()
        )));
    }
    if now.next.is_some() || now.previous.is_some() {
        return Err(Failure::usage(
            "another change of the key has begun, and control planes read with two at most",
        )
        .next("take it to its end, or back: machinectl rotate encryption-key --help"));
    }
    Ok(EncryptionKeys {
        previous: Some(key),
        ..now.clone()
    })
}

/// How the control planes get what is in their configs.
fn apply(ours: &[(PathBuf, Bundle)], kept: &Path) -> Result<String, Failure> {
    let Some((_, first)) = ours.first() else {
        return Err(
            Failure::usage("the folder has no config of a control plane of this cluster")
                .next("name the folder that gen config wrote"),
        );
    };
    let missing = first
        .config
        .control_planes()
        .len()
        .saturating_sub(ours.len());
    if missing > 0 {
        return Err(Failure::usage(format!(
            "the cluster has {} control planes, and the folder the configs of {}",
            first.config.control_planes().len(),
            ours.len()
        ))
        .next("put all of them there: one that is left out could not read what the others write"));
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
                "some of the control planes' configs have the secrets in them, and some do not";
            return Err(Failure::usage(message).next("have them in all of these, or in none"));
        }
    }
    Ok(command)
}

/// Writes the keys into files, and nothing else of them anew: into all or none.
fn write<'a>(paths: impl Iterator<Item = &'a Path>, keys: &EncryptionKeys) -> Result<(), Failure> {
    let new = paths.map(|path| Ok((path, changed(path, keys)?)));
    for (path, text) in new.collect::<Result<Vec<_>, Failure>>()? {
        files::write(path, text.expose().as_bytes(), Access::Owner)?;
        crate::tell!("wrote {}", path.display());
    }
    Ok(())
}

/// What a file says with other keys.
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
            "{}: its keys are not on lines of their own",
            path.display()
        ))
        .next("write encryptionKey as gen secrets does, at the beginning of a line with its value behind it"));
    }
    Ok(new)
}
