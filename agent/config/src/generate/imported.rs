//! Builds the cluster secrets from the keys of a kubeadm or Talos cluster.

#[cfg(test)]
mod tests;

use std::fmt;
use std::time::SystemTime;

use machine_pki::{
    CaKind, CertificateAuthority, Secret, ServiceAccountKey, extract_public_key,
    inspect_certificate, is_issued_by, is_within_validity_period, key_matches_certificate,
    split_certificates,
};

use super::secrets::{generate_secrets, render_secrets_yaml};
use crate::encryption_rules::EncryptionRules;
use crate::secrets::{CaCertAndOptionalKey, ExternalEtcdCredentials, ServiceAccountKeyPair};
use crate::signing_keys::KeyHistory;

const COPY_HINT: &str = "copy all certificates and keys again, from one working control plane";

/// A CA of the old cluster, in PEM format.
#[derive(Debug, Clone)]
pub struct ImportedCa {
    pub certificate: String,
    /// `None` if the key was not found, which the import reports.
    pub key: Option<Secret>,
}

/// The keys of the old cluster, as they were read.
#[derive(Debug, Clone)]
pub struct ImportedKeys {
    pub kubernetes_ca: ImportedCa,
    pub front_proxy_ca: ImportedCa,
    /// Required unless etcd is external.
    pub etcd_ca: Option<ImportedCa>,
    pub external_etcd: Option<ExternalEtcdCredentials>,
    pub service_account_key: Secret,
    /// The PEM blocks with which the old API servers verify service account tokens. They
    /// must include the signing key.
    pub service_account_public: Option<String>,
    /// The text of the old API servers' `EncryptionConfiguration`.
    pub encryption_config: Option<Secret>,
}

/// The part of [`ImportedKeys`] that an error is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportedInput {
    Ca(CaKind),
    ServiceAccountKey,
    ExternalEtcd,
    EncryptionConfig,
    All,
}

impl ImportedInput {
    fn error(self, problem: impl fmt::Display, hint: &str) -> ImportedKeysError {
        ImportedKeysError {
            input: self,
            problem: problem.to_string(),
            hint: hint.to_owned(),
        }
    }
}

impl fmt::Display for ImportedInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ca(kind) => write!(f, "the {kind} CA"),
            Self::ServiceAccountKey => f.write_str("the service account key"),
            Self::ExternalEtcd => f.write_str("the credentials for the external etcd"),
            Self::EncryptionConfig => f.write_str("the encryption keys"),
            Self::All => f.write_str("the cluster's keys"),
        }
    }
}

/// The reason why the old cluster's keys cannot be used. It contains no key material.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot import {input}: {problem}")]
pub struct ImportedKeysError {
    pub input: ImportedInput,
    pub problem: String,
    /// The remedy that is shown to the operator.
    pub hint: String,
}

/// Returns a validated `ClusterSecrets` document with the old cluster's keys. The machine CA and
/// the remaining secrets are generated.
///
/// # Errors
///
/// Fails if a key is missing, unsupported or does not match its certificate, if a certificate is
/// not valid at `now`, or if the old cluster trusts keys that the document cannot hold.
pub fn generate_secrets_from_imported(
    keys: &ImportedKeys,
    now: SystemTime,
) -> Result<Secret, ImportedKeysError> {
    let mut secrets = generate_secrets(None, now).map_err(|error| {
        ImportedInput::All.error(error, "check this computer's clock, and try again")
    })?;
    secrets.kubernetes_ca = Some(import_ca(CaKind::Kubernetes, &keys.kubernetes_ca, now)?);
    secrets.front_proxy_ca = Some(import_ca(CaKind::FrontProxy, &keys.front_proxy_ca, now)?);
    (secrets.etcd_ca, secrets.external_etcd) = match (&keys.etcd_ca, &keys.external_etcd) {
        (_, Some(client)) => (None, Some(import_etcd_client(client, now)?)),
        (Some(ca), None) => (Some(import_ca(CaKind::Etcd, ca, now)?), None),
        (None, None) => {
            return Err(
                ImportedInput::Ca(CaKind::Etcd).error("the certificate is missing", COPY_HINT)
            );
        }
    };
    secrets.service_account = Some(import_service_account(keys)?);
    if let Some(text) = &keys.encryption_config {
        let rules = EncryptionRules::parse(text.expose()).map_err(|error| {
            ImportedInput::EncryptionConfig
                .error(&error.message, error.hint.as_deref().unwrap_or(COPY_HINT))
        })?;
        secrets.encryption.imported = Some(rules.clone());
        // An empty provider list would select the generated key, which the old API servers lack.
        if !rules.can_read_writes_of(&secrets.encryption.api_server_rules(true)) {
            return Err(
                ImportedInput::EncryptionConfig.error("a resource has no providers", COPY_HINT)
            );
        }
    }
    let text = render_secrets_yaml(&secrets);
    crate::parse_secrets_file(text.expose().as_bytes()).map_err(|problems| {
        ImportedInput::All.error(
            problems.without_positions(),
            "correct this in the old cluster, then import again",
        )
    })?;
    Ok(text)
}

fn import_ca(
    kind: CaKind,
    ca: &ImportedCa,
    now: SystemTime,
) -> Result<CaCertAndOptionalKey, ImportedKeysError> {
    let input = ImportedInput::Ca(kind);
    let key = ca.key.as_ref().map(normalize_key).ok_or_else(|| {
        let hint = "control planes issue their own certificates and need the CA key; if the key \
                    is kept offline, add it to the copied files";
        input.error("the private key is missing", hint)
    })?;
    let bundle = normalize_certificates(&ca.certificate);
    // A bundle may have several certificates for the key, if the CA certificate was renewed.
    let own = bundle.iter().max_by_key(|pem| {
        let expiry = inspect_certificate(pem).ok().map(|facts| facts.not_after);
        (
            key_matches_certificate(pem, &key),
            is_within_validity_period(pem, now),
            expiry,
        )
    });
    let own = own.ok_or_else(|| input.error("no PEM certificate was found", COPY_HINT))?;
    CertificateAuthority::from_pem(kind, own, &key)
        .map_err(|error| input.error(error, COPY_HINT))?;
    check_validity(input, own, now)?;

    // Go and rustls accept an intermediate CA as a trust anchor, so its issuers can be omitted.
    // Pods also read the Kubernetes CA, and OpenSSL needs the root, so that is the operator's choice.
    let mut others: Vec<_> = bundle
        .iter()
        .filter(|pem| is_within_validity_period(pem, now) && !key_matches_certificate(pem, &key))
        .collect();
    let mut child = own;
    while kind != CaKind::Kubernetes
        && let Some(index) = others.iter().position(|pem| is_issued_by(child, pem))
    {
        child = others.remove(index);
    }
    if let Some(other) = others.first() {
        let name = inspect_certificate(other)
            .map(|facts| facts.common_name)
            .unwrap_or_default();
        let problem = format!(
            "the bundle also contains the CA {name:?}, but the new control planes would trust and publish only the CA that signs"
        );
        let hint = "finish any CA rotation in the old cluster. If no client certificate or pod \
                    depends on the other CA, remove it from the copied file. Pods that use \
                    OpenSSL need the root of an intermediate CA";
        return Err(input.error(problem, hint));
    }
    Ok(CaCertAndOptionalKey::new(own.clone(), Some(key)))
}

fn import_etcd_client(
    client: &ExternalEtcdCredentials,
    now: SystemTime,
) -> Result<ExternalEtcdCredentials, ImportedKeysError> {
    let input = ImportedInput::ExternalEtcd;
    let mut cas = normalize_certificates(&client.ca);
    cas.retain(|pem| is_within_validity_period(pem, now));
    if cas.is_empty() {
        return Err(input.error(
            "the CA certificate is missing, expired or not valid yet",
            COPY_HINT,
        ));
    }
    let certificate = normalize_certificates(&client.certificate).concat();
    check_validity(input, &certificate, now)?;
    let key = normalize_key(&client.key);
    if !key_matches_certificate(&certificate, &key) {
        return Err(input.error(
            "the private key does not match the client certificate",
            COPY_HINT,
        ));
    }
    Ok(ExternalEtcdCredentials {
        ca: cas.concat(),
        certificate,
        key,
    })
}

fn import_service_account(keys: &ImportedKeys) -> Result<ServiceAccountKeyPair, ImportedKeysError> {
    let input = ImportedInput::ServiceAccountKey;
    let pair = ServiceAccountKey::from_pem(&normalize_key(&keys.service_account_key))
        .map_err(|error| input.error(error, COPY_HINT))?;
    let text = keys.service_account_public.as_deref().unwrap_or_default();
    let mut trusted = Vec::new();
    for block in text
        .split("-----BEGIN ")
        .skip(1)
        .filter(|block| !block.starts_with("EC PARAMETERS"))
    {
        let block = Secret::new(format!("-----BEGIN {block}"));
        let public = extract_public_key(&block).ok_or_else(|| {
            input.error(
                "a PEM block among the trusted keys is damaged or has an unsupported format",
                "replace the block in your copy with the output of openssl pkey -pubout",
            )
        })?;
        if !trusted.contains(&public) {
            trusted.push(public);
        }
    }
    let (own, additional_public_keys): (Vec<_>, Vec<_>) = trusted
        .into_iter()
        .partition(|public| pair.matches_public_key(public));
    if own.is_empty() && !additional_public_keys.is_empty() {
        let problem = "the signing key matches none of the public keys that the old API servers \
                       trust, so they would reject the new API servers' tokens";
        return Err(input.error(problem, COPY_HINT));
    }
    Ok(ServiceAccountKeyPair {
        key: Some(pair.key),
        public: pair.public_pem,
        additional_public_keys,
        history: KeyHistory::default(),
        also_trusted: None,
    })
}

fn check_validity(
    input: ImportedInput,
    pem: &str,
    now: SystemTime,
) -> Result<(), ImportedKeysError> {
    let facts = inspect_certificate(pem).map_err(|error| input.error(error, COPY_HINT))?;
    if is_within_validity_period(pem, now) {
        return Ok(());
    }
    let [from, until] = [facts.not_before, facts.not_after]
        .map(|seconds| jiff::Timestamp::from_second(seconds).unwrap_or(jiff::Timestamp::MAX));
    Err(if now < SystemTime::from(from) {
        input.error(
            format!("the certificate is not valid before {from}"),
            "check this computer's clock",
        )
    } else {
        input.error(
            format!("the certificate expired at {until}"),
            "renew the certificate in the old cluster, then import again",
        )
    })
}

/// Splits a bundle into certificates, without carriage returns and the text between them.
fn normalize_certificates(pem: &str) -> Vec<String> {
    split_certificates(pem)
        .map(|one| one.replace('\r', "") + "\n")
        .collect()
}

/// Replaces the PEM label that Talos uses for Ed25519 keys, which are ordinary PKCS#8.
fn normalize_key(key: &Secret) -> Secret {
    Secret::new(
        key.expose()
            .replace(" ED25519 PRIVATE KEY-----", " PRIVATE KEY-----"),
    )
}
