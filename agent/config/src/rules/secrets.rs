//! Validates the `ClusterSecrets` document: the secrets must be complete, consistent and allowed
//! for the machine's role.
//!
//! Messages in this module never include a secret value or a parser's error about one.

mod clients;
mod encryption;
mod etcd;
mod identity;

pub use clients::is_pair;

use std::collections::HashMap;

use machine_pki::{
    Authority, AuthorityKind, CertificateFacts, PkiError, Secret, ServiceAccountKey, inspect,
};

use crate::document::{CaSection, SecretsDocument, ServiceAccountSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::secrets::{CaPair, ClusterSecrets, EncryptionKeys, EtcdClient, ServiceAccount};
use crate::types::Role;

/// The machine that will receive the secrets. A field is `None` if its config value is invalid or
/// unknown.
#[derive(Default)]
pub(crate) struct Holder {
    pub(crate) role: Option<Role>,
    pub(crate) hostname: Option<String>,
    /// Whether the machine's cluster uses an external etcd.
    pub(crate) external_etcd: Option<bool>,
    /// Whether the machine uploads etcd backups to S3.
    pub(crate) sends_backups: bool,
}

/// Validates the secrets for the given machine. If its role is unknown, only the secrets that are
/// present are checked.
pub(crate) fn judge(
    document: SecretsDocument,
    holder: &Holder,
    report: &mut Report<'_>,
) -> Option<ClusterSecrets> {
    let root = Path::root();
    let (role, hostname) = (holder.role, holder.hostname.as_deref());
    etcd::whose(&document, holder, report);
    let external_etcd = document.external_etcd.map(|section| {
        etcd::judge(&section, report);
        EtcdClient {
            ca: section.ca,
            certificate: section.certificate,
            key: section.key,
        }
    });
    let mut seen = HashMap::new();
    let mut ca = |section: Option<CaSection>, kind: AuthorityKind, report: &mut Report<'_>| {
        let at = root.key(field(kind));
        // `etcd::validate_presence` checks whether the etcd CA may be missing.
        if (kind != AuthorityKind::Etcd || section.is_some())
            && !wanted(section.is_some(), kind, role, &at, report)
        {
            return None;
        }
        let section = section?;
        let facts = judge_ca(&section, kind, role, &at, report);
        if let Some(facts) = facts {
            // If two CAs shared a key, the clients of one could authenticate to the other's
            // servers.
            match seen.get(&facts.spki_sha256) {
                Some(other) => {
                    let fault = Fault::new(format!("this CA has the same key as {other}"));
                    report.value(
                        &at.key("certificate"),
                        fault.hint("use a separate key for each CA"),
                    );
                }
                None => {
                    seen.insert(facts.spki_sha256, field(kind));
                }
            }
        }
        Some(CaPair {
            certificate: section.certificate,
            key: section.key,
        })
    };
    let machine_ca = ca(Some(document.machine_ca), AuthorityKind::Machine, report);
    let kubernetes_ca = ca(document.kubernetes_ca, AuthorityKind::Kubernetes, report);
    let etcd_ca = ca(document.etcd_ca, AuthorityKind::Etcd, report);
    let front_proxy_ca = ca(document.front_proxy_ca, AuthorityKind::FrontProxy, report);
    let service_account = service_account(document.service_account, role, report);
    let machine_identity = document.machine_identity.map(|section| {
        let authority = machine_ca.as_ref().map(|ca| ca.certificate.as_str());
        identity::judge(section, authority, role, hostname, report)
    });
    let proves = machine_identity.is_some() || document.bootstrap_token.is_some();
    if role == Some(Role::Worker) && !proves {
        let fault = Fault::new("is missing, and so is bootstrapToken: the worker needs one of them to join");
        report.value(&root.key("machineIdentity"), fault.hint(WORKERS_PART));
    }
    if let Some(token) = &document.bootstrap_token {
        let at = root.key("bootstrapToken");
        if role == Some(Role::Etcd) {
            report.key(&at, not_for(Role::Etcd));
        } else if let Err(fault) = check_token(token) {
            report.value(&at, fault);
        }
    }
    let encryption = EncryptionKeys {
        key: document.encryption_key,
        next: document.next_encryption_key,
        previous: document.previous_encryption_key,
    };
    encryption::judge(&encryption, role, report);
    let registries = clients::registries(document.registries, role, report);
    let proxy = clients::proxy(document.proxy, report);
    let backup_store = clients::backup_store(document.backup_store, holder, report);
    Some(ClusterSecrets {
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

fn field(kind: AuthorityKind) -> &'static str {
    match kind {
        AuthorityKind::Machine => "machineCA",
        AuthorityKind::Kubernetes => "kubernetesCA",
        AuthorityKind::Etcd => "etcdCA",
        AuthorityKind::FrontProxy => "frontProxyCA",
    }
}

/// The hint for wrong worker secrets. It does not suggest editing, because the input may be the
/// only copy of the cluster's secrets.
const WORKERS_PART: &str = "machinectl gen config generates the subset of the secrets that a worker needs";

fn not_for(role: Role) -> Fault {
    match role {
        Role::Etcd => Fault::new("a machine of role etcd must not have this secret")
            .hint("machinectl gen config generates the subset of the secrets that an etcd machine needs"),
        Role::Worker | Role::ControlPlane => {
            Fault::new("a worker must not have this secret").hint(WORKERS_PART)
        }
    }
}

/// Returns whether a CA is present and allowed for the role. Reports a required CA that is missing,
/// and a forbidden CA that is present.
fn wanted(
    present: bool,
    kind: AuthorityKind,
    role: Option<Role>,
    at: &Path,
    report: &mut Report<'_>,
) -> bool {
    use AuthorityKind::{Etcd, FrontProxy, Kubernetes, Machine};
    match (role, kind) {
        (Some(role @ Role::Worker), Etcd | FrontProxy)
        | (Some(role @ Role::Etcd), Kubernetes | FrontProxy)
            if present =>
        {
            report.key(at, not_for(role));
        }
        (Some(Role::Etcd), Kubernetes | FrontProxy) => return false,
        (Some(role @ Role::ControlPlane), _) if !present => report.value(at, missing(role)),
        // All remaining roles trust these two CAs, and the cluster's secrets file must have them
        // too.
        (_, Machine | Kubernetes) if !present => report.value(at, Fault::new("this required CA is missing")),
        _ => return present,
    }
    false
}

fn missing(role: Role) -> Fault {
    let fault = Fault::new("this required secret is missing");
    match role {
        Role::Etcd => fault.hint("a machine of role etcd needs this secret"),
        Role::ControlPlane | Role::Worker => fault.hint("a control plane machine needs this secret"),
    }
}

fn judge_ca(
    section: &CaSection,
    kind: AuthorityKind,
    role: Option<Role>,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<CertificateFacts> {
    let (certificate_at, key_at) = (at.key("certificate"), at.key("key"));
    let facts = match check_certificate(&section.certificate) {
        Ok(facts) => Some(facts),
        Err(fault) => {
            report.wrong(&certificate_at, fault);
            None
        }
    };
    match (&section.key, role) {
        (Some(_), Some(Role::Worker)) => {
            let fault = Fault::new("a worker must not have CA private keys");
            report.key(&key_at, fault.hint(WORKERS_PART));
        }
        (None, Some(role @ (Role::ControlPlane | Role::Etcd))) => {
            report.value(&key_at, missing(role));
        }
        (Some(key), _) if facts.is_some() => {
            if let Err(error) = Authority::from_pem(kind, &section.certificate, key) {
                let (at, fault) = match error {
                    PkiError::NotAnAuthority { .. } | PkiError::Unusable { .. } => {
                        (certificate_at, Fault::new("the certificate cannot be used to sign other certificates"))
                    }
                    PkiError::KeyMismatch { .. } => (
                        key_at,
                        Fault::new("the private key does not match the CA certificate"),
                    ),
                    _ => (key_at, unreadable_key()),
                };
                report.value(&at, fault);
            }
        }
        _ => {}
    }
    facts
}

fn unreadable_key() -> Fault {
    Fault::new("is not a valid private key in PEM")
        .hint("write the key as a YAML block after \"|\", including its BEGIN and END lines")
}

fn check_certificate(pem: &str) -> Result<CertificateFacts, Fault> {
    const SHAPE: &str = "write the certificate as a YAML block after \"|\", including its BEGIN and END CERTIFICATE lines";
    if pem.contains("PRIVATE KEY") {
        return Err(Fault::new("the certificate field must not contain a private key").hint("put the private key in the key field"));
    }
    only_section(pem, "CERTIFICATE")?;
    let facts = inspect(pem).map_err(|_| Fault::new("is not a PEM certificate").hint(SHAPE))?;
    if !facts.is_ca {
        let fault = Fault::new("is not a CA certificate");
        return Err(fault.hint("the certificate's basic constraints must have CA:TRUE"));
    }
    Ok(facts)
}

/// Rejects any text around the single PEM block. The field is not redacted, and wrong indentation
/// could make the next line, perhaps a token, part of it.
fn only_section(pem: &str, label: &str) -> Result<(), Fault> {
    let (begin, end) = (
        format!("-----BEGIN {label}-----"),
        format!("-----END {label}-----"),
    );
    if pem.matches(&begin).count() > 1 {
        return Err(Fault::new("contains several PEM blocks").hint("include exactly one PEM block"));
    }
    let text = pem.trim();
    if text.contains(&begin) && !(text.starts_with(&begin) && text.ends_with(&end)) {
        let fault = Fault::new("contains text outside of the PEM block");
        return Err(fault.hint(format!("include only the lines from {begin} to {end}")));
    }
    Ok(())
}

fn service_account(
    section: Option<ServiceAccountSection>,
    role: Option<Role>,
    report: &mut Report<'_>,
) -> Option<ServiceAccount> {
    let at = Path::root().key("serviceAccount");
    let Some(section) = section else {
        if role == Some(Role::ControlPlane) {
            report.value(&at, missing(Role::ControlPlane));
        }
        return None;
    };
    if let Some(role @ (Role::Worker | Role::Etcd)) = role {
        report.key(&at, not_for(role));
        return None;
    }
    if let Err(fault) = only_section(&section.public, "PUBLIC KEY") {
        report.wrong(&at.key("public"), fault);
    }
    match section.key.as_ref().map(ServiceAccountKey::from_pem) {
        Some(Ok(pair)) if pair.matches(&section.public) => {}
        Some(Ok(_)) => {
            let fault = Fault::new("the public key does not match the service account's private key");
            report.value(&at.key("public"), fault.hint("use the matching PUBLIC KEY block in PEM"));
        }
        Some(Err(_)) => report.value(&at.key("key"), unreadable_key()),
        None if role.is_some() => report.value(&at.key("key"), missing(Role::ControlPlane)),
        None => {}
    }
    Some(ServiceAccount {
        key: section.key,
        public: section.public,
    })
}

fn check_token(token: &Secret) -> Result<(), Fault> {
    let word = |part: &str, length: usize| {
        part.len() == length
            && part
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    match token.expose().split_once('.') {
        Some((id, secret)) if word(id, 6) && word(secret, 16) => Ok(()),
        _ => Err(Fault::new("is not a valid bootstrap token")
            .hint("a token is 6 characters, a dot and 16 characters, all of a-z and 0-9; machinectl gen secrets generates one")),
    }
}
