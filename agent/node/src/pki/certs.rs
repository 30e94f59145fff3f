//! Inspects and issues this machine's leaf certificates. Keys are generated locally and signed with
//! the CAs that this machine holds.

mod error;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use machine_config::{ClusterSecrets, ConfigBundle};
use machine_pki::{
    CaKind, CertificateAuthority, Secret, inspect_certificate, is_issued_by,
    key_matches_certificate,
};
use machine_plan::formats::digest::digest;
use machine_plan::formats::yaml;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::ObservedLeafCertificate;
use machine_plan::render::{self, LeafLocation, LeafSpec};
use serde_json::Value;

use crate::durable;
use crate::{NodeError, files};
pub use error::CertificateError;

/// Caches the inspection result of each leaf certificate until its files change. Checking
/// signatures and keys is otherwise the main cost of a reconcile pass on a settled machine.
#[derive(Default)]
pub struct LeafInspectionCache(Mutex<BTreeMap<&'static str, (String, ObservedLeafCertificate)>>);

/// Reads and inspects each leaf certificate and its key on disk. Returns the results by certificate
/// name.
pub fn observe_leaf_certificates(
    leaves: &[LeafSpec],
    bundle: &ConfigBundle,
    cache: &LeafInspectionCache,
) -> BTreeMap<String, Probe<ObservedLeafCertificate>> {
    leaves
        .iter()
        .map(|leaf| (leaf.name.to_owned(), observe_leaf(leaf, bundle, cache)))
        .collect()
}

fn observe_leaf(
    leaf: &LeafSpec,
    bundle: &ConfigBundle,
    cache: &LeafInspectionCache,
) -> Probe<ObservedLeafCertificate> {
    let missing = |path: &str| !Path::new(path).exists();
    let found = match &leaf.place {
        LeafLocation::Pair { certificate, key } if missing(certificate) || missing(key) => {
            return Probe::Absent;
        }
        LeafLocation::Kubeconfig { path, .. } if missing(path) => return Probe::Absent,
        LeafLocation::Pair { certificate, key } => read_pair(certificate, key),
        LeafLocation::Kubeconfig { path, .. } => read_kubeconfig(path),
    };
    let observed = found.and_then(|found| cache.check(leaf, found, bundle));
    observed.map_or_else(|e| Probe::Unreadable(e.to_string()), Probe::Seen)
}

impl LeafInspectionCache {
    fn check(
        &self,
        leaf: &LeafSpec,
        stored: StoredLeaf,
        bundle: &ConfigBundle,
    ) -> Result<ObservedLeafCertificate, CertificateError> {
        let StoredLeaf {
            certificate,
            key,
            server,
            trusted_cas,
        } = stored;
        let ca = bundle.secrets.as_ref().and_then(|s| s.ca(leaf.authority));
        let authority = ca.map(|ca| ca.issuing_certificate.as_str());
        let trust_bundle = ca.map(|ca| ca.trust_bundle()).unwrap_or_default();
        let parts = [
            certificate.as_str(),
            key.expose(),
            authority.unwrap_or_default(),
            server.as_deref().unwrap_or_default(),
            trust_bundle.as_pem(),
            trusted_cas.as_deref().unwrap_or_default(),
        ];
        let fingerprint = digest_of(&parts);
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, observed)) = cache
            .get(leaf.name)
            .filter(|(cached_fingerprint, _)| *cached_fingerprint == fingerprint)
        {
            return Ok(observed.clone());
        }
        let observed = ObservedLeafCertificate {
            facts: inspect_certificate(&certificate)?,
            key_matches: key_matches_certificate(&certificate, &key),
            authority_matches: authority.is_some_and(|ca| is_issued_by(&certificate, ca)),
            is_from_previous_ca: ca.is_some_and(|ca| ca.is_from_previous_ca(&certificate)),
            has_outdated_trust_bundle: trusted_cas.is_some_and(|pem| pem != trust_bundle.as_pem()),
            authority_ends: authority
                .and_then(|ca| inspect_certificate(ca).ok())
                .map_or(0, |facts| facts.not_after),
            server,
        };
        cache.insert(leaf.name, (fingerprint, observed.clone()));
        Ok(observed)
    }
}

// Hash each part separately, so that two different lists cannot concatenate to the same text.
fn digest_of(parts: &[&str]) -> String {
    let each: Vec<_> = parts.iter().map(|part| digest(part.as_bytes())).collect();
    digest(each.join(" ").as_bytes())
}

/// A leaf certificate and its key in PEM format, as read from disk.
struct StoredLeaf {
    certificate: String,
    key: Secret,
    /// The API server's URL, if the certificate is in a kubeconfig.
    server: Option<String>,
    /// The PEM certificates of the trusted CAs, if the certificate is in a kubeconfig.
    trusted_cas: Option<String>,
}

fn read_pair(certificate: &str, key: &str) -> Result<StoredLeaf, CertificateError> {
    let read = |path: &str| {
        std::fs::read_to_string(path).map_err(|error| CertificateError::ReadFile {
            path: path.to_owned(),
            error,
        })
    };
    Ok(StoredLeaf {
        certificate: read(certificate)?,
        key: Secret::new(read(key)?),
        server: None,
        trusted_cas: None,
    })
}

fn read_kubeconfig(path: &str) -> Result<StoredLeaf, CertificateError> {
    let text = Secret::new(std::fs::read_to_string(path).map_err(|error| {
        CertificateError::ReadKubeconfig {
            path: path.to_owned(),
            error,
        }
    })?);
    let config = yaml::parse_single_document(text.expose()).map_err(|_| {
        CertificateError::MalformedKubeconfig {
            path: path.to_owned(),
        }
    })?;
    let field = |pointer: &str| {
        let value = config.pointer(pointer).and_then(Value::as_str);
        value.ok_or_else(|| CertificateError::MissingField {
            path: path.to_owned(),
            pointer: pointer.to_owned(),
        })
    };
    let decode = |pointer: &str| {
        let bytes = data_encoding::BASE64.decode(field(pointer)?.as_bytes());
        let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
        text.ok_or_else(|| CertificateError::InvalidBase64 {
            path: path.to_owned(),
            pointer: pointer.to_owned(),
        })
    };
    let certificate = decode("/users/0/user/client-certificate-data")?;
    let key = Secret::new(decode("/users/0/user/client-key-data")?);
    Ok(StoredLeaf {
        certificate,
        key,
        server: Some(field("/clusters/0/cluster/server")?.to_owned()),
        trusted_cas: Some(decode("/clusters/0/cluster/certificate-authority-data")?),
    })
}

/// Generates a key, issues a leaf certificate for it, and writes both to disk.
pub fn issue_and_write_leaf(
    leaf: &LeafSpec,
    bundle: &ConfigBundle,
    now: SystemTime,
) -> Result<(), NodeError> {
    let fail = |why: String| NodeError::Leaf {
        leaf: leaf.name.to_owned(),
        why,
    };
    let secrets = bundle.secrets.as_ref().ok_or_else(|| {
        fail(
            "this machine's config has no cluster secrets, so there is no CA to sign the \
             certificate"
                .into(),
        )
    })?;
    let authority = load_ca(secrets, leaf.authority).map_err(|e| fail(e.to_string()))?;
    let issued = authority
        .issue(&leaf.request, now)
        .map_err(|e| fail(e.to_string()))?;
    let written = match &leaf.place {
        // Write the key first. After a power failure between the two writes, the key and
        // certificate do not match, and the next reconcile pass reissues them.
        LeafLocation::Pair { certificate, key } => write_file(key, issued.key.expose(), 0o600)
            .and_then(|()| write_file(certificate, &issued.certificate_pem, 0o644)),
        LeafLocation::Kubeconfig {
            path,
            server,
            user,
            cluster,
        } => {
            let trusted = secrets.ca(leaf.authority).map(|ca| ca.trust_bundle());
            let text = render::client_cert_kubeconfig(
                cluster,
                server,
                trusted.unwrap_or_default().as_pem(),
                user,
                &issued.certificate_pem,
                &issued.key,
            );
            write_file(path, text.expose(), 0o600)
        }
    };
    written.map_err(|e| fail(e.to_string()))
}

fn write_file(path: &str, text: &str, mode: u32) -> std::io::Result<()> {
    let path = Path::new(path);
    // Certificate directories are world-readable because pods mount them.
    files::make_parent(path, 0o644)?;
    durable::write_atomically(path, text.as_bytes(), mode)
}

/// Loads the CA of the given kind for signing, with its cross certificates. Fails if this machine
/// does not hold the CA's private key.
pub fn load_ca(
    secrets: &ClusterSecrets,
    kind: CaKind,
) -> Result<CertificateAuthority, CertificateError> {
    let pair = secrets.ca(kind);
    let pair = pair.ok_or(CertificateError::MissingCa { kind })?;
    let key = pair
        .key
        .as_ref()
        .ok_or(CertificateError::MissingCaKey { kind })?;
    let ca = CertificateAuthority::from_pem(kind, &pair.issuing_certificate, key)?;
    Ok(ca.with_cross_certificates(&pair.history.cross_certificates))
}
