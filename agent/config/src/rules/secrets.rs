//! Validates the `ClusterSecrets` document: the secrets must be complete, consistent and allowed
//! for the machine's role.
//!
//! Messages in this module never include a secret value or a parser's error about one.

mod clients;
mod disk_recovery;
mod encryption;
mod etcd;
mod history;
mod identity;
mod token_keys;

pub use clients::is_pem_certificate_and_key;

use std::collections::HashMap;

use machine_pki::{
    CaKind, CertificateAuthority, CertificateFacts, PkiError, Secret, ServiceAccountKey,
    inspect_certificate, public_key_fingerprint,
};

use crate::document::{CaSection, SecretsDocument, ServiceAccountSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::secrets::{
    CaCertAndOptionalKey, ClusterSecrets, EncryptionKeys, ExternalEtcdCredentials,
    ServiceAccountKeyPair,
};
use crate::types::Role;

/// The machine that will receive the secrets. A field is `None` if its config value is invalid or
/// unknown.
#[derive(Default)]
pub(crate) struct SecretsValidationContext {
    pub(crate) role: Option<Role>,
    pub(crate) hostname: Option<String>,
    /// Whether the machine's cluster uses an external etcd.
    pub(crate) external_etcd: Option<bool>,
    /// Whether the config has `machine.encryption`.
    pub(crate) encrypts_disks: bool,
    /// Whether the machine uploads etcd backups to S3.
    pub(crate) uploads_backups: bool,
}

/// Validates the secrets for the given machine. If its role is unknown, only the secrets that are
/// present are checked.
pub(crate) fn validate(
    document: SecretsDocument,
    recipient: &SecretsValidationContext,
    report: &mut ProblemReport<'_>,
) -> Option<ClusterSecrets> {
    let root = DocumentPath::root();
    let (role, hostname) = (recipient.role, recipient.hostname.as_deref());
    etcd::require_etcd_ca_or_client_cert(&document, recipient, report);
    let external_etcd = document.external_etcd.map(|section| {
        etcd::validate_external_etcd_credentials(&section, report);
        ExternalEtcdCredentials {
            ca: section.ca,
            certificate: section.certificate,
            key: section.key,
        }
    });
    let mut seen = HashMap::<String, &str>::new();
    let mut ca = |section: Option<CaSection>, kind: CaKind, report: &mut ProblemReport<'_>| {
        let at = root.key(ca_field_name(kind));
        // `etcd::require_etcd_ca_or_client_cert` checks whether the etcd CA may be missing.
        if (kind != CaKind::Etcd || section.is_some())
            && !check_ca_presence(section.is_some(), kind, role, &at, report)
        {
            return None;
        }
        let section = section?;
        let facts = validate_ca(&section, kind, role, &at, report);
        let history = history::validate(
            section.cross_certificates.as_deref(),
            &section.retired,
            facts.as_ref().map(|facts| facts.spki_sha256.as_str()),
            &at,
            report,
        );
        let shares_key_with = section.shares_key_with.as_deref();
        let may_share = (kind == CaKind::Etcd).then_some(ca_field_name(CaKind::Kubernetes));
        if shares_key_with.is_some() && shares_key_with != may_share {
            let error = ValueError::new("only etcdCA may share a key, and only with kubernetesCA");
            report.reject_value(
                &at.key("sharesKeyWith"),
                error.with_hint("remove this field"),
            );
        }
        if let Some(facts) = facts {
            // If two CAs shared a key, the clients of one could authenticate to the other's
            // servers.
            match seen.get(&facts.spki_sha256) {
                Some(other) if shares_key_with == Some(*other) => {}
                Some(other) => {
                    let error = ValueError::new(format!(
                        "this CA has the same key as {other}, but CAs must not share a key"
                    ));
                    report.reject_value(
                        &at.key("certificate"),
                        error.with_hint("use a separate key for each CA"),
                    );
                }
                None => {
                    seen.insert(facts.spki_sha256, ca_field_name(kind));
                }
            }
        }
        Some(CaCertAndOptionalKey {
            history,
            ..CaCertAndOptionalKey::new(section.certificate, section.key)
        })
    };
    let machine_ca = ca(Some(document.machine_ca), CaKind::Machine, report);
    let kubernetes_ca = ca(document.kubernetes_ca, CaKind::Kubernetes, report);
    let etcd_ca = ca(document.etcd_ca, CaKind::Etcd, report);
    let front_proxy_ca = ca(document.front_proxy_ca, CaKind::FrontProxy, report);
    let service_account = validate_service_account(document.service_account, role, report);
    let machine_identity = document.machine_identity.map(|section| {
        let ca_certificate = machine_ca
            .as_ref()
            .map(|ca| ca.issuing_certificate.as_str());
        identity::validate_worker_cert_and_key(section, ca_certificate, role, hostname, report)
    });
    let can_join = machine_identity.is_some() || document.bootstrap_token.is_some();
    if role == Some(Role::Worker) && !can_join {
        let error = ValueError::new(
            "is missing, and so is bootstrapToken: the worker needs one of them to join",
        );
        report.reject_value(
            &root.key("machineIdentity"),
            error.with_hint(WORKER_SECRETS_HINT),
        );
    }
    if let Some(token) = &document.bootstrap_token {
        let at = root.key("bootstrapToken");
        if role == Some(Role::Etcd) {
            report.reject_key(&at, forbidden_for_role(Role::Etcd));
        } else if let Err(error) = check_token(token) {
            report.reject_value(&at, error);
        }
    }
    let encryption = EncryptionKeys {
        key: document.encryption_key,
        next: document.next_encryption_key,
        previous: document.previous_encryption_key,
        imported: encryption::parse_imported(document.imported_encryption.as_ref(), role, report),
    };
    encryption::validate(&encryption, role, report);
    let registries = clients::validate_registry_credentials(document.registries, role, report);
    let proxy = clients::validate_proxy_credentials(document.proxy, report);
    let backup_store =
        clients::validate_backup_s3_credentials(document.backup_store, recipient, report);
    Some(ClusterSecrets {
        disk_recovery: disk_recovery::validate(
            document.disk_recovery_secret,
            document.disk_recovery_key,
            recipient,
            report,
        ),
        registries,
        proxy,
        backup_store,
        machine_ca: machine_ca?,
        kubernetes_ca,
        etcd_ca,
        external_etcd,
        front_proxy_ca,
        service_account,
        machine_identity,
        bootstrap_token: document.bootstrap_token,
        encryption,
    })
}

fn ca_field_name(kind: CaKind) -> &'static str {
    match kind {
        CaKind::Machine => "machineCA",
        CaKind::Kubernetes => "kubernetesCA",
        CaKind::Etcd => "etcdCA",
        CaKind::FrontProxy => "frontProxyCA",
    }
}

/// The hint for wrong worker secrets. It does not suggest editing, because the input may be the
/// only copy of the cluster's secrets.
const WORKER_SECRETS_HINT: &str =
    "machinectl gen config generates the subset of the secrets that a worker needs";

fn forbidden_for_role(role: Role) -> ValueError {
    match role {
        Role::Etcd => ValueError::new("a machine of role etcd must not have this secret")
            .with_hint(
                "machinectl gen config generates the subset of the secrets that an etcd machine \
                 needs",
            ),
        Role::Worker | Role::ControlPlane => {
            ValueError::new("a worker must not have this secret").with_hint(WORKER_SECRETS_HINT)
        }
    }
}

/// Returns whether a CA is present and allowed for the role. Reports a required CA that is missing,
/// and a forbidden CA that is present.
fn check_ca_presence(
    present: bool,
    kind: CaKind,
    role: Option<Role>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> bool {
    use CaKind::{Etcd, FrontProxy, Kubernetes, Machine};
    match (role, kind) {
        (Some(role @ Role::Worker), Etcd | FrontProxy)
        | (Some(role @ Role::Etcd), Kubernetes | FrontProxy)
            if present =>
        {
            report.reject_key(at, forbidden_for_role(role));
        }
        (Some(Role::Etcd), Kubernetes | FrontProxy) => return false,
        (Some(role @ Role::ControlPlane), _) if !present => {
            report.reject_value(at, missing_for_role(role))
        }
        // All remaining roles trust these two CAs, and the cluster's secrets file must have them
        // too.
        (_, Machine | Kubernetes) if !present => report.reject_value(
            at,
            ValueError::new("this required CA is missing from the ClusterSecrets"),
        ),
        _ => return present,
    }
    false
}

fn missing_for_role(role: Role) -> ValueError {
    let error = ValueError::new(
        "this secret is required for the machine's role, but is missing from the ClusterSecrets",
    );
    match role {
        Role::Etcd => error.with_hint("a machine of role etcd needs this secret"),
        Role::ControlPlane | Role::Worker => {
            error.with_hint("a control plane machine needs this secret")
        }
    }
}

fn validate_ca(
    section: &CaSection,
    kind: CaKind,
    role: Option<Role>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<CertificateFacts> {
    let (certificate_at, key_at) = (at.key("certificate"), at.key("key"));
    let facts = match check_ca_certificate(&section.certificate) {
        Ok(facts) => Some(facts),
        Err(fault) => {
            report.reject_subtree(&certificate_at, fault);
            None
        }
    };
    match (&section.key, role) {
        (Some(_), Some(Role::Worker)) => {
            let fault = ValueError::new("a worker must not have CA private keys");
            report.reject_key(&key_at, fault.with_hint(WORKER_SECRETS_HINT));
        }
        (None, Some(role @ (Role::ControlPlane | Role::Etcd))) => {
            report.reject_value(&key_at, missing_for_role(role));
        }
        (Some(key), _) if facts.is_some() => {
            if let Err(error) = CertificateAuthority::from_pem(kind, &section.certificate, key) {
                let (at, fault) = match error {
                    PkiError::NotACa { .. } | PkiError::UnsupportedCa { .. } => (
                        certificate_at,
                        ValueError::new(
                            "the CA certificate cannot be used to sign other certificates",
                        ),
                    ),
                    PkiError::KeyMismatch { .. } => (
                        key_at,
                        ValueError::new("the private key does not match the CA certificate"),
                    ),
                    _ => (key_at, invalid_key_error()),
                };
                report.reject_value(&at, fault);
            }
        }
        _ => {}
    }
    facts
}

fn invalid_key_error() -> ValueError {
    ValueError::new("is not a valid private key in PEM").with_hint(
        "write the private key as a YAML block after \"|\", including its BEGIN and END lines",
    )
}

fn check_ca_certificate(pem: &str) -> Result<CertificateFacts, ValueError> {
    const HINT: &str = "write the certificate as a YAML block after \"|\", including its BEGIN and END CERTIFICATE lines";
    if pem.contains("PRIVATE KEY") {
        return Err(
            ValueError::new("the certificate field must not contain a private key")
                .with_hint("put the private key in the key field"),
        );
    }
    check_single_pem_block(pem, "CERTIFICATE")?;
    let facts = inspect_certificate(pem)
        .map_err(|_| ValueError::new("is not a PEM certificate").with_hint(HINT))?;
    if !facts.is_ca {
        let error = ValueError::new("is not a CA certificate");
        return Err(error.with_hint("the certificate's basic constraints must have CA:TRUE"));
    }
    Ok(facts)
}

/// Rejects any text around the single PEM block. The field is not redacted, and wrong indentation
/// could make the next line, perhaps a token, part of it.
fn check_single_pem_block(pem: &str, label: &str) -> Result<(), ValueError> {
    let (begin, end) = (
        format!("-----BEGIN {label}-----"),
        format!("-----END {label}-----"),
    );
    if pem.matches(&begin).count() > 1 {
        return Err(ValueError::new("contains several PEM blocks")
            .with_hint("include exactly one PEM block"));
    }
    let text = pem.trim();
    if text.contains(&begin) && !(text.starts_with(&begin) && text.ends_with(&end)) {
        let error = ValueError::new("contains text outside of the PEM block");
        return Err(error.with_hint(format!("include only the lines from {begin} to {end}")));
    }
    Ok(())
}

fn validate_service_account(
    section: Option<ServiceAccountSection>,
    role: Option<Role>,
    report: &mut ProblemReport<'_>,
) -> Option<ServiceAccountKeyPair> {
    let at = DocumentPath::root().key("serviceAccount");
    let Some(section) = section else {
        if role == Some(Role::ControlPlane) {
            report.reject_value(&at, missing_for_role(Role::ControlPlane));
        }
        return None;
    };
    if let Some(role @ (Role::Worker | Role::Etcd)) = role {
        report.reject_key(&at, forbidden_for_role(role));
        return None;
    }
    if let Err(error) = check_single_pem_block(&section.public, "PUBLIC KEY") {
        report.reject_subtree(&at.key("public"), error);
    }
    match section.key.as_ref().map(ServiceAccountKey::from_pem) {
        Some(Ok(pair)) if pair.matches_public_key(&section.public) => {}
        Some(Ok(_)) => {
            let error =
                ValueError::new("the public key does not match the service account's private key");
            report.reject_value(
                &at.key("public"),
                error.with_hint(
                    "use the PUBLIC KEY block in PEM that matches the service account's private \
                     key",
                ),
            );
        }
        Some(Err(_)) => report.reject_value(&at.key("key"), invalid_key_error()),
        None if role.is_some() => {
            report.reject_value(&at.key("key"), missing_for_role(Role::ControlPlane))
        }
        None => {}
    }
    let own = public_key_fingerprint(&section.public);
    Some(ServiceAccountKeyPair {
        history: history::validate(None, &section.retired, own.as_deref(), &at, report),
        also_trusted: None,
        additional_public_keys: token_keys::validate_additional_public_keys(
            section
                .additional_public_keys
                .as_deref()
                .unwrap_or_default(),
            &at.key("additionalPublicKeys"),
            report,
        ),
        key: section.key,
        public: section.public,
    })
}

fn check_token(token: &Secret) -> Result<(), ValueError> {
    let word = |part: &str, length: usize| {
        part.len() == length
            && part
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    match token.expose().split_once('.') {
        Some((id, secret)) if word(id, 6) && word(secret, 16) => Ok(()),
        _ => Err(ValueError::new("is not a valid bootstrap token").with_hint(
            "a bootstrap token is 6 characters, a dot and 16 characters, all of a-z and 0-9; \
             machinectl gen secrets generates one",
        )),
    }
}
