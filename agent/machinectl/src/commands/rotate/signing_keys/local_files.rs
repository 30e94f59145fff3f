//! The workstation's files in a rotation: the secrets, the next secrets, and the cluster file or
//! the machines' configs.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_cluster::file::ClusterDefinition;
use machine_config::generate::{
    GenerateError, cluster_id_from_machine_ca, generate_successor_secrets,
    replace_signing_keys_in_yaml, with_signing_keys_of,
};
use machine_config::{ClusterSecrets, ConfigBundle, MachineConfig, Role, RotationScope};
use machine_pki::Secret;

use crate::args::RotationFileArgs;
use crate::cluster_file::RolloutSection;
use crate::cluster_file::config_dir::read_valid_configs_in_dir;
use crate::cluster_file::documents::differs_only_by_secrets_change;
use crate::commands::rotate::takeover::check_no_takeover;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::secrets_file::{SecretsFile, SecretsWrite, next_secrets_path};
use crate::{cluster_file, command};

/// The new content of the files that still have an old key.
pub(super) struct FileEdits {
    secrets: Option<SecretsWrite>,
    configs: Vec<(PathBuf, Secret)>,
}

impl FileEdits {
    /// Writes the secrets file, and then the configs.
    pub fn write(self) -> Result<(), Failure> {
        if let Some(secrets) = self.secrets {
            secrets.replace()?;
        }
        for (path, text) in self.configs {
            files::write_atomically(&path, text.expose().as_bytes(), FilePermissions::Owner)?;
            crate::tell!("wrote {}", path.display());
        }
        Ok(())
    }
}

/// The secrets and configs of the cluster whose keys are rotated.
pub(super) struct RotationFiles<'a> {
    args: &'a RotationFileArgs,
    current: SecretsFile,
    pub next_path: PathBuf,
    /// The file that was at `next_path` when the command started.
    saved: Option<Box<SecretsFile>>,
    /// The secrets with the new keys, until `rotate finish` has moved those keys to `current`.
    next: Option<ClusterSecrets>,
    configs: Vec<(PathBuf, ConfigBundle)>,
    /// The directory's `cluster.yaml`, if it has one.
    pub definition: Option<ClusterDefinition>,
    /// That file's `rollout` section.
    pub rollout: RolloutSection,
}

impl<'a> RotationFiles<'a> {
    pub fn read(args: &'a RotationFileArgs) -> Result<Self, Failure> {
        let cluster_file = cluster_file::find_in_dir(&args.folder);
        let definition = (cluster_file.as_ref())
            .map(|path| cluster_file::read_definition(path, &args.keys))
            .transpose()?;
        let rollout = match cluster_file.as_ref().zip(definition.as_ref()) {
            Some((path, definition)) => RolloutSection::read(path, definition)?,
            None => RolloutSection::default(),
        };
        if let Some(warning) = rollout.scope_warning() {
            crate::tell!("warning: {warning}");
        }
        let path = match (&args.secrets, cluster_file.zip(definition.as_ref())) {
            (Some(path), _) => path.clone(),
            (None, Some((file, definition))) => cluster_file::secrets_path(&file, definition)?,
            (None, None) => args.folder.join("secrets.yaml"),
        };
        let current = SecretsFile::read(&path, &args.keys)?;
        let next_path = args.next_secrets.clone();
        let next_path = next_path.unwrap_or_else(|| next_secrets_path(&current.path));
        if next_path == Path::new("-") || is_same_file(&next_path, &current.path) {
            return Err(Failure::usage(
                "--next-secrets must name a file of its own, so that the new keys are saved before any machine uses them",
            ));
        }
        let next = (next_path.exists())
            .then(|| SecretsFile::read(&next_path, &args.keys))
            .transpose()?;
        let id = cluster_id_from_machine_ca(&current.secrets).unwrap_or_default();
        let machine_ca = |secrets: &ClusterSecrets| cluster_id_from_machine_ca(secrets).ok();
        let configs = read_valid_configs_in_dir(&args.folder).filter(|(_, bundle)| {
            bundle.config.cluster_id() == id
                || bundle.secrets.as_ref().and_then(machine_ca).as_ref() == Some(&id)
        });
        let files = Self {
            args,
            configs: configs.collect(),
            next: next.as_ref().map(|file| file.secrets.clone()),
            saved: next.map(Box::new),
            next_path,
            current,
            definition,
            rollout,
        };
        check_no_takeover(
            files.definition.as_ref(),
            &files.configs,
            files.current_secrets(),
        )?;
        files.check_next_secrets()?;
        Ok(files)
    }

    fn check_next_secrets(&self) -> Result<(), Failure> {
        let (current, new) = (&self.current.secrets, self.new_secrets());
        let mut keys = RotationScope::ALL
            .into_iter()
            .flat_map(|scope| current.signing_keys(scope));
        let foreign = keys.find(|(kind, old)| {
            let new = new.signing_key(*kind);
            !new.is_some_and(|new| new.fingerprint() == old.fingerprint() || new.replaces(old))
        });
        let Some((kind, _)) = foreign else {
            return Ok(());
        };
        Err(Failure::refused(format!(
            "the {kind} in {} does not replace the {kind} in the cluster's secrets: the file is \
             from an earlier rotation or from another cluster",
            self.next_path.display()
        ))
        .with_next_step("move that file elsewhere, or name the right file with --next-secrets"))
    }

    /// Returns the content of the secrets file, which has the old keys until `rotate finish`.
    pub fn current_secrets(&self) -> &ClusterSecrets {
        &self.current.secrets
    }

    /// Returns the secrets that have the new keys.
    pub fn new_secrets(&self) -> &ClusterSecrets {
        self.next.as_ref().unwrap_or(&self.current.secrets)
    }

    /// Returns the scopes that are being rotated. Once the secrets file has the new keys, these are
    /// all scopes that have ever been rotated; machines skip the passes that they have completed.
    pub fn scopes(&self) -> Vec<RotationScope> {
        let new = self.new_secrets();
        let replaced = new.keys_retired_in(&self.current.secrets);
        let is_rotated = |scope: &RotationScope| {
            let mut keys = new.signing_keys(*scope).into_iter();
            keys.any(|(kind, key)| {
                replaced.contains(&kind) || (replaced.is_empty() && !key.history.retired.is_empty())
            })
        };
        RotationScope::ALL.into_iter().filter(is_rotated).collect()
    }

    pub fn require_rotation(&self) -> Result<(), Failure> {
        if !self.scopes().is_empty() {
            return Ok(());
        }
        let message = format!(
            "no rotation has been started: {} does not exist or has no new keys",
            self.next_path.display()
        );
        Err(Failure::usage(message).with_next_step(command!(
            "machinectl rotate start {}",
            self.args.folder.display()
        )))
    }

    /// Whether an earlier run has left a file with next secrets.
    pub fn has_saved_keys(&self) -> bool {
        self.saved.is_some()
    }

    pub fn secrets_file_has_new_keys(&self) -> bool {
        self.new_secrets()
            .keys_retired_in(&self.current.secrets)
            .is_empty()
    }

    /// Fails if `--only` selects other keys than the rotation that is continued.
    pub fn check_scope(&self, only: Option<RotationScope>) -> Result<(), Failure> {
        match only {
            Some(only) if !self.secrets_file_has_new_keys() && self.scopes() != [only] => {
                Err(Failure::usage(format!(
                    "--only {} does not match the rotation that {} belongs to",
                    only.as_str(),
                    self.next_path.display()
                ))
                .with_next_step("omit --only to continue that rotation"))
            }
            _ => Ok(()),
        }
    }

    /// Prints the fingerprints of each key that the secrets file has yet to replace, and of its successor.
    pub fn print_fingerprints(&self) {
        let (old, new) = (self.current_secrets(), self.new_secrets());
        for kind in new.keys_retired_in(old) {
            if let Some((old, new)) = old.signing_key(kind).zip(new.signing_key(kind)) {
                crate::tell!(
                    "{} public key, SHA-256:\n  old: {}\n  new: {}",
                    kind.field_name(),
                    old.fingerprint(),
                    new.fingerprint()
                );
            }
        }
        let pair = new.service_account.as_ref();
        if pair.is_some_and(|pair| !pair.additional_public_keys.is_empty())
            && self.scopes().contains(&RotationScope::Kubernetes)
        {
            crate::tell!(
                "warning: a rotation does not replace serviceAccount.additionalPublicKeys, so \
                 tokens from those keys stay valid; to revoke them, remove the field from the \
                 secrets file after rotate finish, and apply the secrets to all control planes"
            );
        }
    }

    /// Generates new keys in memory, in place of any saved keys.
    pub fn generate_keys(&mut self, only: Option<RotationScope>) -> Result<(), Failure> {
        let scopes = only.map_or(RotationScope::ALL.to_vec(), |only| vec![only]);
        let next = generate_successor_secrets(&self.current.secrets, &scopes, SystemTime::now());
        self.next = Some(next.map_err(|error| generate_failure(&error))?);
        // Fail now if `rotate finish` could not edit a file later.
        self.edited_files().map(drop)
    }

    pub fn save_new_keys(&self) -> Result<(), Failure> {
        let write = self.secrets_file_with_new_keys(&self.next_path)?;
        if self.has_saved_keys() {
            write.replace()?;
        } else {
            write.create()?;
        }
        crate::tell!(
            "wrote the new keys to {}; keep this file as safe as the secrets, because the rotation cannot be finished without it",
            self.next_path.display()
        );
        Ok(())
    }

    /// Returns the role of a machine according to the cluster file, or else the directory's configs.
    pub fn role_in_configs(&self, hostname: &str) -> Option<Role> {
        if let Some(definition) = &self.definition {
            let mut machines = definition.present_machines();
            return Some(machines.find(|machine| machine.name == hostname)?.role);
        }
        let mut configs = self.configs.iter().map(|(_, bundle)| &bundle.config);
        let config = configs.find(|config| config.hostname().as_str() == hostname)?;
        Some(config.role())
    }

    /// The current secrets supply every other field, because they may have changed since `rotate start`.
    fn secrets_file_with_new_keys(&self, path: &Path) -> Result<SecretsWrite, Failure> {
        let current = &self.current;
        let text = self.text_with_new_keys(&current.path, &current.text, &current.secrets, None)?;
        // With secrets from standard input, only the saved file shows how the keys are encrypted.
        let saved = self.saved.as_deref();
        let model = saved.filter(|saved| current.is_stdin() && saved.is_encrypted());
        SecretsWrite::like(model.unwrap_or(current), path, &text, &self.args.keys)
    }

    fn text_with_new_keys(
        &self,
        path: &Path,
        text: &Secret,
        own: &ClusterSecrets,
        config: Option<&MachineConfig>,
    ) -> Result<Secret, Failure> {
        let new = with_signing_keys_of(own, config, self.new_secrets(), SystemTime::now());
        let new = new.map_err(|error| generate_failure(&error))?;
        let edited = replace_signing_keys_in_yaml(text, &new);
        if differs_only_by_secrets_change(text, &edited, |secrets| *secrets = new.clone()) {
            return Ok(edited);
        }
        // A secrets file has no other document, so it can be written again as a whole.
        if config.is_none() {
            return Ok(machine_config::generate::render_secrets_yaml(&new));
        }
        Err(Failure::refused(format!(
            "cannot write the new keys into {}: its ClusterSecrets are not in the format that \
             machinectl writes",
            path.display()
        ))
        .with_next_step("start each top-level field of that document on a line of its own"))
    }

    /// Returns the new content of each file that still has an old key.
    /// Secrets from standard input go to the next secrets' file instead.
    pub fn edited_files(&self) -> Result<FileEdits, Failure> {
        let is_outdated = |own| !self.new_secrets().keys_retired_in(own).is_empty();
        let mut edits = FileEdits {
            secrets: None,
            configs: Vec::new(),
        };
        if is_outdated(&self.current.secrets) {
            let path = if self.current.is_stdin() {
                &self.next_path
            } else {
                &self.current.path
            };
            edits.secrets = Some(self.secrets_file_with_new_keys(path)?);
        }
        for (path, bundle) in &self.configs {
            if let Some(own) = bundle.secrets.as_ref().filter(|own| is_outdated(own)) {
                let text = Secret::new(files::read_text(path)?);
                let text = self.text_with_new_keys(path, &text, own, Some(&bundle.config))?;
                edits.configs.push((path.clone(), text));
            }
        }
        Ok(edits)
    }

    /// Removes the next secrets' file, unless it is the only copy of the new keys.
    pub fn remove_next_secrets(&self) -> Result<(), Failure> {
        let path = self.next_path.display();
        if self.next.is_none() {
            return Ok(());
        }
        if self.current.is_stdin() {
            crate::tell!(
                "replace your stored secrets with the content of {path}, and then delete that file and its .oldN backups"
            );
            return Ok(());
        }
        std::fs::remove_file(&self.next_path).map_err(|error| {
            let why = files::describe_io_error(&error);
            Failure::failed(format!("cannot remove {path}: {why}"))
                .with_next_step("the rollout has started; delete the file yourself")
        })
    }

    /// Lists the confidential fields of the secrets that this rotation leaves as they are.
    pub fn unrotated_fields(&self) -> Vec<&'static str> {
        unrotated_fields(&self.current.secrets, &self.scopes())
    }
}

fn unrotated_fields(secrets: &ClusterSecrets, rotated: &[RotationScope]) -> Vec<&'static str> {
    let pair = secrets.service_account.as_ref();
    let other_scopes = RotationScope::ALL
        .into_iter()
        .filter(|scope| !rotated.contains(scope));
    let keys = other_scopes.flat_map(|scope| secrets.signing_keys(scope).into_keys());
    let others = [
        ("encryptionKey", secrets.encryption.key.is_some()),
        (
            "serviceAccount.additionalPublicKeys",
            pair.is_some_and(|pair| !pair.additional_public_keys.is_empty()),
        ),
        ("diskRecoverySecret", true),
        ("bootstrapToken", secrets.bootstrap_token.is_some()),
        ("externalEtcd", secrets.external_etcd.is_some()),
        ("registries", !secrets.registries.is_empty()),
        ("proxy", secrets.proxy.is_some()),
        ("backupStore", secrets.backup_store.is_some()),
    ];
    let others = others
        .into_iter()
        .filter_map(|(name, is_set)| is_set.then_some(name));
    keys.map(|kind| kind.field_name()).chain(others).collect()
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let both = one.canonicalize().ok().zip(other.canonicalize().ok());
    both.is_some_and(|(one, other)| one == other)
}

fn generate_failure(error: &GenerateError) -> Failure {
    match error {
        GenerateError::IncompleteSecrets { missing } => Failure::refused(format!(
            "cannot rotate the keys: the secrets have no {missing}"
        ))
        .with_next_step("use the cluster's full secrets file"),
        GenerateError::Pki(cause) => {
            Failure::failed(format!("cannot generate the new keys: {cause}"))
        }
        other => Failure::failed(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additional_token_keys_are_listed_as_unrotated() {
        let text = machine_config::generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        let mut secrets = machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap();
        let is_listed = |secrets: &ClusterSecrets| {
            let fields = unrotated_fields(secrets, &RotationScope::ALL);
            fields.contains(&"serviceAccount.additionalPublicKeys")
        };
        assert!(!is_listed(&secrets));
        let pair = secrets.service_account.as_mut().unwrap();
        pair.additional_public_keys.push(pair.public.clone());
        assert!(is_listed(&secrets));
    }
}
