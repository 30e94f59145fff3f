//! Generates the successors of a cluster's CAs and service account key, and writes them into
//! existing documents.

use std::time::SystemTime;

use machine_pki::{
    CaKind, CertificateAuthority, Secret, ServiceAccountKey, join_pem, split_certificates,
};

use super::fields::replace_top_level_fields;
use super::secrets::{
    issue_worker_identity, require_complete_secrets_and_load_ca, write_cas,
    write_service_account_and_identity,
};
use super::{GenerateError, replace_disk_recovery_in_yaml};
use crate::machine::MachineConfig;
use crate::secrets::ClusterSecrets;
use crate::signing_keys::{KeyHistory, RotationScope, SigningKey, SigningKeyKind};
use crate::write::YamlWriter;

/// How many cross certificates a CA keeps, which is the number of rotations that a client survives
/// without a new CA certificate. Some TLS libraries accept at most six intermediates.
const MAX_CROSS_CERTIFICATES: usize = 3;

/// Returns the cluster's secrets with new keys for the given scopes.
///
/// # Errors
///
/// Fails if the secrets lack a private key, or if a CA is not valid at `now`.
pub fn generate_successor_secrets(
    current: &ClusterSecrets,
    scopes: &[RotationScope],
    now: SystemTime,
) -> Result<ClusterSecrets, GenerateError> {
    require_complete_secrets_and_load_ca(current)?;
    let mut next = current.clone();
    // An old secrets file derives the recovery secret from the machine CA's key.
    next.disk_recovery.cluster_secret = current.effective_disk_recovery_secret();
    for (kind, old) in scopes.iter().flat_map(|scope| current.signing_keys(*scope)) {
        // An unused etcd CA may lack its key in a cluster with an external etcd.
        let Some(old_private) = &old.private else {
            continue;
        };
        let (public, private, cross_certificates) = match kind.ca_kind() {
            Some(kind) => successor_ca(kind, &old, old_private, now)?,
            None => {
                let pair = ServiceAccountKey::generate()?;
                (pair.public_pem, pair.key, String::new())
            }
        };
        let new = SigningKey {
            public,
            private: Some(private),
            history: KeyHistory {
                cross_certificates,
                retired: [old.history.retired.as_slice(), &[old.fingerprint()]].concat(),
            },
        };
        next.replace_signing_key(kind, new, None);
    }
    Ok(next)
}

/// Returns the new CA's certificate, key and cross certificates.
fn successor_ca(
    kind: CaKind,
    old: &SigningKey,
    old_private: &Secret,
    now: SystemTime,
) -> Result<(String, Secret, String), GenerateError> {
    let (new, cross) =
        CertificateAuthority::from_pem(kind, &old.public, old_private)?.generate_successor(now)?;
    let chain = cross.map_or_else(String::new, |cross| {
        let all = cross + &old.history.cross_certificates;
        join_pem(split_certificates(&all).take(MAX_CROSS_CERTIFICATES)) + "\n"
    });
    Ok((
        new.certificate_pem().to_owned(),
        new.key_pem().clone(),
        chain,
    ))
}

/// Returns `own` with the signing keys of `cluster`. `own` is the secrets file, or the secrets of
/// the machine with `config`. A worker gets a new identity if the machine CA changes.
///
/// # Errors
///
/// Fails if a worker's identity cannot be issued.
pub fn with_signing_keys_of(
    own: &ClusterSecrets,
    config: Option<&MachineConfig>,
    cluster: &ClusterSecrets,
    now: SystemTime,
) -> Result<ClusterSecrets, GenerateError> {
    let mut new = own.clone();
    for kind in SigningKeyKind::ALL {
        if let Some(key) = cluster.signing_key(kind) {
            new.replace_signing_key(kind, key, None);
        }
    }
    match config {
        None => new.disk_recovery.cluster_secret = own.effective_disk_recovery_secret(),
        Some(config) if own.machine_identity.is_some() && new.machine_ca != own.machine_ca => {
            let sans = config.machine_api_cert_sans().iter();
            let sans: Vec<_> = sans.map(ToString::to_string).collect();
            let ca = require_complete_secrets_and_load_ca(cluster)?;
            let hostname = config.hostname().as_str();
            new.machine_identity = Some(issue_worker_identity(&ca, hostname, &sans, now)?);
        }
        Some(_) => {}
    }
    Ok(new)
}

/// Writes the fields that a rotation changes into a document stream, and leaves all other lines
/// unchanged. The caller must parse the result to verify it, because a field that does not start a
/// line is not found.
#[must_use]
pub fn replace_signing_keys_in_yaml(text: &Secret, secrets: &ClusterSecrets) -> Secret {
    let mut out = YamlWriter::empty();
    write_cas(&mut out, secrets);
    write_service_account_and_identity(&mut out, secrets);
    let names = SigningKeyKind::ALL.map(SigningKeyKind::field_name);
    let names = [names.as_slice(), &["machineIdentity"]].concat();
    let text = replace_top_level_fields(text, &names, &Secret::new(out.finish()));
    replace_disk_recovery_in_yaml(&text, &secrets.disk_recovery)
}
