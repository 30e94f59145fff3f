//! A worker's machine API certificates.
//!
//! A worker starts with the identity that it received at enrolment. It replaces that with a
//! long-lived identity whose key is generated locally and stored on disk. With either identity, it
//! requests short-lived server certificates from a control plane.

use std::path::Path;
use std::time::SystemTime;

use anyhow::Context;
use machine_config::{CaCertAndOptionalKey, ClusterSecrets, WorkerCertAndKey};
use machine_node::durable;
use machine_node::kube::{kubelet, kubelet_rotation};
use machine_node::ledger::ConfigEntry;
use machine_node::pki::signer::{self, MachineConnection};
use machine_pki::leaf::CertificateLifetime;
use machine_pki::{
    Secret, inspect_certificate, is_within_validity_period, key_matches_certificate,
};
use machined_proto::v1::CertificatePurpose;

use super::{credentials, secrets};
use crate::api::ServerCredentials;

/// Returns the credentials to serve with until a control plane signs a server certificate: the
/// stored identity or the one from enrolment. If neither is usable, returns an untrusted temporary
/// certificate, so that the agent keeps running and can report the problem on the console and in
/// the journal.
pub(super) fn initial_credentials(
    entry: &ConfigEntry,
    identity_file: &Path,
) -> anyhow::Result<ServerCredentials> {
    let secrets = secrets(entry)?;
    match select_identity(entry, secrets, identity_file, SystemTime::now()) {
        Some(identity) => Ok(credentials(secrets, identity.certificate, identity.key)),
        None => Ok(ServerCredentials {
            client_ca_pem: Some(secrets.machine_ca.trust_bundle().as_pem().to_owned()),
            ..ServerCredentials::temporary_for_enrolment(SystemTime::now())?
        }),
    }
}

/// Requests kubelet's client certificate from a control plane and writes it to kubelet's PKI
/// directory.
pub(super) async fn fetch_kubelet_certificate(
    entry: &ConfigEntry,
    identity_file: &Path,
    at: (&str, u16),
    pki_dir: &Path,
) -> anyhow::Result<()> {
    let (connection, _) = connect(entry, identity_file, at).await?;
    let name = entry.bundle.config.hostname().as_str();
    let secrets = secrets(entry)?;
    let signed = signer::request_kubelet_certificate(&connection, name, secrets).await?;
    if let Some(ca) = &secrets.kubernetes_ca {
        ensure_from_current_ca(ca, &signed, &connection)?;
    }
    let installed = if kubelet_rotation::outdated_certificates(pki_dir, Some(secrets)).client {
        kubelet::replace_client_certificate(pki_dir, &signed, SystemTime::now())
    } else {
        kubelet::install_client_certificate(pki_dir, name, &signed, SystemTime::now())
    };
    installed.with_context(|| {
        format!(
            "cannot write kubelet's client certificate to {}",
            pki_dir.display()
        )
    })
}

/// Requests a short-lived server certificate from a control plane. Also renews the worker's
/// identity if it is a month old, came from enrolment or is from a replaced CA, so that the machine can be powered off for
/// eleven months.
pub(super) async fn fetch_server_cert_and_renew_identity(
    entry: &ConfigEntry,
    identity_file: &Path,
    at: (&str, u16),
) -> anyhow::Result<ServerCredentials> {
    let (secrets, config) = (secrets(entry)?, &entry.bundle.config);
    let (now, (connection, identity)) =
        (SystemTime::now(), connect(entry, identity_file, at).await?);
    let name = config.hostname().as_str();
    if secrets.machine_identity.as_ref() == Some(&identity)
        || is_due_for_renewal(&identity.certificate, now)
        || (secrets.machine_ca).is_from_previous_ca(&identity.certificate)
    {
        let fresh =
            signer::request_certificate(&connection, name, CertificatePurpose::MachineIdentity)
                .await?;
        ensure_from_current_ca(&secrets.machine_ca, &fresh, &connection)?;
        if is_valid_for_machine(&fresh, secrets, name) {
            store_identity(identity_file, &fresh)?;
        }
    }
    let fresh =
        signer::request_certificate(&connection, name, CertificatePurpose::MachineApi).await?;
    anyhow::ensure!(
        is_valid_for_machine(&fresh, secrets, name),
        "control plane {} returned a machine API certificate that is not valid for this worker",
        connection.address
    );
    ensure_from_current_ca(&secrets.machine_ca, &fresh, &connection)?;
    Ok(credentials(secrets, fresh.certificate, fresh.key))
}

fn ensure_from_current_ca(
    ca: &CaCertAndOptionalKey,
    signed: &WorkerCertAndKey,
    connection: &MachineConnection,
) -> anyhow::Result<()> {
    anyhow::ensure!(
        !ca.is_from_previous_ca(&signed.certificate),
        "control plane {} still signs with the CA that is being replaced",
        connection.address
    );
    Ok(())
}

pub(super) async fn connect(
    entry: &ConfigEntry,
    identity_file: &Path,
    at: (&str, u16),
) -> anyhow::Result<(MachineConnection, WorkerCertAndKey)> {
    let secrets = secrets(entry)?;
    let identity =
        select_identity(entry, secrets, identity_file, SystemTime::now()).ok_or_else(|| {
            anyhow::anyhow!(
                "cannot request a certificate: this worker's secrets have no machineIdentity that \
                 is valid for its hostname and the machine CA"
            )
        })?;
    Ok((
        signer::connect_machine_api(at, secrets, &identity).await?,
        identity,
    ))
}

/// Returns the stored identity if it is valid, otherwise the identity from enrolment. An identity
/// that appears expired is still tried, because the clock may be wrong.
fn select_identity(
    entry: &ConfigEntry,
    secrets: &ClusterSecrets,
    stored: &Path,
    now: SystemTime,
) -> Option<WorkerCertAndKey> {
    let name = entry.bundle.config.hostname().as_str();
    let is_valid = |identity: &WorkerCertAndKey| is_valid_for_machine(identity, secrets, name);
    let stored = load_identity(stored).filter(is_valid);
    let enrolled = secrets.machine_identity.clone().filter(is_valid);
    // Prefer a newer identity from the config: it was sent deliberately, possibly with different
    // names.
    let not_before = |identity: &WorkerCertAndKey| {
        inspect_certificate(&identity.certificate).map_or(0, |f| f.not_before)
    };
    let newest = match (stored, enrolled) {
        (Some(stored), Some(enrolled)) if not_before(&enrolled) > not_before(&stored) => {
            [Some(enrolled), Some(stored)]
        }
        (stored, enrolled) => [stored, enrolled],
    };
    let current = newest
        .iter()
        .flatten()
        .find(|identity| is_within_validity_period(&identity.certificate, now));
    current.or(newest.iter().flatten().next()).cloned()
}

fn is_valid_for_machine(identity: &WorkerCertAndKey, secrets: &ClusterSecrets, name: &str) -> bool {
    secrets
        .machine_ca
        .trust_bundle()
        .is_root_of_chain(&identity.certificate)
        && key_matches_certificate(&identity.certificate, &identity.key)
        && inspect_certificate(&identity.certificate).is_ok_and(|facts| facts.common_name == name)
}

fn is_due_for_renewal(certificate: &str, now: SystemTime) -> bool {
    let end = now.checked_add(CertificateLifetime::LEAF / 12 * 11);
    end.is_none_or(|end| !is_within_validity_period(certificate, end))
}

// Certificate and key share one file, so that they are always replaced together.
fn store_identity(path: &Path, identity: &WorkerCertAndKey) -> anyhow::Result<()> {
    let text = Secret::new(format!("{}{}", identity.certificate, identity.key.expose()));
    durable::write_atomically(path, text.expose().as_bytes(), 0o600).map_err(|e| {
        anyhow::anyhow!(
            "cannot store this machine's identity certificate and key in {}: {e}",
            path.display()
        )
    })
}

fn load_identity(path: &Path) -> Option<WorkerCertAndKey> {
    let text = Secret::new(std::fs::read_to_string(path).ok()?);
    let at = text.expose().find("-----BEGIN PRIVATE KEY-----")?;
    let (certificate, key) = text.expose().split_at(at);
    Some(WorkerCertAndKey {
        certificate: certificate.to_owned(),
        key: Secret::new(key.to_owned()),
    })
}

#[cfg(test)]
mod tests;
