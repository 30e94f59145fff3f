//! Provides the secrets for new machine configs.

use std::path::Path;
use std::time::SystemTime;

use machine_config::ClusterSecrets;
use machine_config::generate::{self as make, GenerateError};
use machine_pki::{CaKind, Secret};

use crate::failure::Failure;
use crate::secrets_file::{SecretsFile, SecretsKeyArgs};

pub(crate) fn generate_error_to_failure(error: GenerateError) -> Failure {
    match error {
        GenerateError::InvalidConfig { .. }
        | GenerateError::DuplicateHostname { .. }
        | GenerateError::InvalidPatch { .. } => Failure::refused(error.to_string()),
        GenerateError::IncompleteSecrets { .. } => Failure::refused(error.to_string())
            .with_next_step(match &error {
                GenerateError::IncompleteSecrets {
                    missing: "externalEtcd",
                } => {
                    "generate secrets that include the external etcd credentials: gen secrets \
                     --etcd-ca FILE --etcd-certificate FILE --etcd-key FILE"
                }
                _ => "use a secrets file created by `gen secrets` or `gen config`",
            }),
        GenerateError::Pki(ref cause) => Failure::failed(format!("{error}: {cause}")),
    }
}

/// Loads the cluster secrets from `given` or from an existing file at `default_path`, which is
/// never replaced. Otherwise generates new secrets and also returns their text for the caller to
/// save.
pub(crate) fn load_or_generate_secrets(
    given: Option<&Path>,
    default_path: &Path,
) -> Result<(Option<Secret>, ClusterSecrets), Failure> {
    if let Some(path) = given {
        return Ok((None, read_secrets_for_configs(path)?));
    }
    if default_path.symlink_metadata().is_ok() {
        crate::tell!("using the existing secrets in {}", default_path.display());
        return Ok((None, read_secrets_for_configs(default_path)?));
    }
    let text = make::generate_secrets_yaml(SystemTime::now()).map_err(generate_error_to_failure)?;
    let secrets =
        machine_config::parse_secrets_file(text.expose().as_bytes()).map_err(|problems| {
            Failure::failed(format!(
                "cannot parse the cluster secrets that were just generated: {problems}"
            ))
        })?;
    debug_assert!(secrets.signing_ca(CaKind::Machine).is_some());
    Ok((Some(text), secrets))
}

/// Reads secrets that are copied into machine configs, and warns if that undoes their encryption.
fn read_secrets_for_configs(path: &Path) -> Result<ClusterSecrets, Failure> {
    let file = SecretsFile::read(path, &SecretsKeyArgs::default())?;
    if file.is_encrypted() {
        crate::tell!(
            "warning: {} is encrypted, but generated machine configs contain private keys in \
             clear text; do not commit the configs, or use a cluster file instead: machinectl gen \
             cluster --help",
            path.display()
        );
    }
    Ok(file.secrets)
}
