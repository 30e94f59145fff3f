//! Updates the credentials that kubelet manages itself when the Kubernetes CA is rotated. kubelet
//! looks at neither the issuer of its certificates nor the CA data in its kubeconfig.

use std::path::Path;
use std::time::SystemTime;

use machine_config::{CaCertAndOptionalKey, ClusterSecrets, WorkerCertAndKey};
use machine_pki::leaf::CertificateLifetime;
use machine_pki::{
    CaKind, CertificateAuthority, LeafCertificateSpec, PkiError, Secret, TlsUsage,
    inspect_certificate,
};
use machine_plan::reconcile::observed::OutdatedKubeletCertificates;

use super::kubeconfig::parse_kubeconfig;
use super::kubelet::{CLIENT_CERT_LINK, SERVING_CERT_LINK, store_certificate};
use crate::{NodeError, durable, files};

fn read(path: &Path) -> Option<Secret> {
    std::fs::read_to_string(path).ok().map(Secret::new)
}

fn rotated_ca(secrets: Option<&ClusterSecrets>) -> Option<&CaCertAndOptionalKey> {
    let ca = secrets?.kubernetes_ca.as_ref();
    ca.filter(|ca| ca.is_rotating_or_rotated())
}

/// Returns which certificates in kubelet's store `folder` are from a replaced CA.
pub fn outdated_certificates(
    folder: &Path,
    secrets: Option<&ClusterSecrets>,
) -> OutdatedKubeletCertificates {
    let Some(ca) = rotated_ca(secrets) else {
        return OutdatedKubeletCertificates::default();
    };
    OutdatedKubeletCertificates {
        client: read(&folder.join(CLIENT_CERT_LINK)).is_some_and(|chain| {
            ca.is_from_previous_ca(chain.expose())
                || !ca.trust_bundle().is_root_of_chain(chain.expose())
        }),
        serving: read(&folder.join(SERVING_CERT_LINK))
            .is_some_and(|chain| ca.is_from_previous_ca(chain.expose())),
    }
}

/// Replaces the outdated certificates in kubelet's store. Call this just before kubelet starts.
///
/// A control plane signs the replacements itself, because the leading controller manager may still
/// sign with the old CA. A worker removes its serving certificate, so that kubelet requests a new
/// one. A worker's client certificate comes from a control plane's agent instead.
pub(crate) fn replace_outdated_certificates(
    folder: &Path,
    secrets: &ClusterSecrets,
    now: SystemTime,
) -> Result<(), NodeError> {
    let outdated = outdated_certificates(folder, Some(secrets));
    let links = [
        (CLIENT_CERT_LINK, TlsUsage::Client, outdated.client),
        (SERVING_CERT_LINK, TlsUsage::Server, outdated.serving),
    ];
    for (link, usage, _) in links.into_iter().filter(|(.., is_outdated)| *is_outdated) {
        let failed = |why: String| NodeError::Leaf {
            leaf: link.to_owned(),
            why,
        };
        let path = folder.join(link);
        let result = match (
            secrets.signing_ca_with_chain(CaKind::Kubernetes),
            read(&path),
        ) {
            (Some(ca), Some(old)) => {
                let new = reissue(&ca, old.expose(), usage, now);
                store_certificate(folder, link, &new.map_err(|e| failed(e.to_string()))?, now)
            }
            (None, _) if usage == TlsUsage::Server => durable::remove_without_sync(&path).map(drop),
            _ => Ok(()),
        };
        result.map_err(|error| failed(error.to_string()))?;
    }
    Ok(())
}

fn reissue(
    ca: &CertificateAuthority,
    old: &str,
    usage: TlsUsage,
    now: SystemTime,
) -> Result<WorkerCertAndKey, PkiError> {
    let old = inspect_certificate(old)?;
    let request = LeafCertificateSpec {
        common_name: old.common_name,
        organizations: old.organizations,
        usage,
        dns: old.dns,
        ips: old.ips,
        lifetime: CertificateLifetime::LEAF,
    };
    let issued = ca.issue(&request, now)?;
    Ok(WorkerCertAndKey {
        certificate: issued.certificate_pem,
        key: issued.key,
    })
}

/// Removes a worker's kubeconfig if it trusts other CAs than the machine does. kubelet then writes
/// the file again from its bootstrap kubeconfig, as it does after every boot.
pub(crate) fn remove_outdated_kubeconfig(
    path: &str,
    secrets: &ClusterSecrets,
) -> Result<(), NodeError> {
    let Some((ca, text)) = rotated_ca(Some(secrets)).zip(read(Path::new(path))) else {
        return Ok(());
    };
    match parse_kubeconfig(path, &text) {
        Ok(kubeconfig) if kubeconfig.ca_pem == ca.trust_bundle().as_pem() => Ok(()),
        _ => files::remove_if_present(path),
    }
}

#[cfg(test)]
mod tests;
