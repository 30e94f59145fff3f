//! A worker's machine API certificates.
//!
//! A worker starts with the identity that it received at enrolment. It replaces that with a
//! long-lived identity whose key is generated locally and stored on disk. With either identity, it
//! requests short-lived server certificates from a control plane.

use std::path::Path;
use std::time::SystemTime;

use anyhow::Context;
use machine_config::{ClusterSecrets, MachineIdentity};
use machine_node::durable;
use machine_node::kube::kubelet;
use machine_node::ledger::Entry;
use machine_node::pki::signer::{self, Link};
use machine_pki::leaf::Lifetime;
use machine_pki::{Secret, inspect, is_current, issued_by, key_matches};
use machined_proto::v1::CertificatePurpose;

use super::{credentials, secrets};
use crate::api::Credentials;

/// Returns the credentials to serve with until a control plane signs a server certificate: the
/// stored identity or the one from enrolment. If neither is usable, returns an untrusted temporary
/// certificate, so that the agent keeps running and can report the problem on the console and in
/// the journal.
pub(super) fn first(entry: &Entry, kept: &Path) -> anyhow::Result<Credentials> {
    let secrets = secrets(entry)?;
    match own(entry, secrets, kept, SystemTime::now()) {
        Some(own) => Ok(credentials(secrets, own.certificate, own.key)),
        None => Ok(Credentials {
            client_authority_pem: Some(secrets.machine_ca.certificate.clone()),
            ..Credentials::ephemeral(SystemTime::now())?
        }),
    }
}

/// Requests kubelet's client certificate from a control plane and writes it to kubelet's PKI
/// directory.
pub(super) async fn ask_for_kubelet(
    entry: &Entry,
    kept: &Path,
    at: (&str, u16),
    folder: &Path,
) -> anyhow::Result<()> {
    let (link, _) = connect(entry, kept, at).await?;
    let name = entry.bundle.config.hostname().as_str();
    let signed = signer::sign(&link, name, CertificatePurpose::KubeletClient).await?;
    kubelet::keep(folder, name, &signed, SystemTime::now())
        .with_context(|| format!("cannot write kubelet's client certificate to {}", folder.display()))
}

/// Requests a short-lived server certificate from a control plane. Also renews the worker's
/// identity if it is a month old or came from enrolment, so that the machine can be powered off for
/// eleven months.
pub(super) async fn ask(
    entry: &Entry,
    kept: &Path,
    at: (&str, u16),
) -> anyhow::Result<Credentials> {
    let (secrets, config) = (secrets(entry)?, &entry.bundle.config);
    let (now, (link, own)) = (SystemTime::now(), connect(entry, kept, at).await?);
    let name = config.hostname().as_str();
    if secrets.machine_identity.as_ref() == Some(&own) || is_old(&own.certificate, now) {
        let fresh = signer::sign(&link, name, CertificatePurpose::MachineIdentity).await?;
        if fits(&fresh, secrets, name) {
            keep(kept, &fresh)?;
        }
    }
    let fresh = signer::sign(&link, name, CertificatePurpose::MachineApi).await?;
    anyhow::ensure!(
        fits(&fresh, secrets, name),
        "control plane {} returned a certificate that does not match the request",
        link.at
    );
    Ok(credentials(secrets, fresh.certificate, fresh.key))
}

async fn connect(
    entry: &Entry,
    kept: &Path,
    at: (&str, u16),
) -> anyhow::Result<(Link, MachineIdentity)> {
    let secrets = secrets(entry)?;
    let own = own(entry, secrets, kept, SystemTime::now())
        .ok_or_else(|| anyhow::anyhow!("this worker's secrets have no machineIdentity"))?;
    Ok((signer::connect(at, secrets, &own).await?, own))
}

/// Returns the stored identity if it is valid, otherwise the identity from enrolment. An identity
/// that appears expired is still tried, because the clock may be wrong.
fn own(
    entry: &Entry,
    secrets: &ClusterSecrets,
    kept: &Path,
    now: SystemTime,
) -> Option<MachineIdentity> {
    let name = entry.bundle.config.hostname().as_str();
    let good = |own: &MachineIdentity| fits(own, secrets, name);
    let kept = load(kept).filter(good);
    let enrolled = secrets.machine_identity.clone().filter(good);
    // Prefer a newer identity from the config: it was sent deliberately, possibly with different
    // names.
    let later = |own: &MachineIdentity| inspect(&own.certificate).map_or(0, |f| f.not_before);
    let newest = match (kept, enrolled) {
        (Some(kept), Some(enrolled)) if later(&enrolled) > later(&kept) => {
            [Some(enrolled), Some(kept)]
        }
        (kept, enrolled) => [kept, enrolled],
    };
    let current = newest
        .iter()
        .flatten()
        .find(|own| is_current(&own.certificate, now));
    current.or(newest.iter().flatten().next()).cloned()
}

fn fits(own: &MachineIdentity, secrets: &ClusterSecrets, name: &str) -> bool {
    issued_by(&own.certificate, &secrets.machine_ca.certificate)
        && key_matches(&own.certificate, &own.key)
        && inspect(&own.certificate).is_ok_and(|facts| facts.common_name == name)
}

fn is_old(certificate: &str, now: SystemTime) -> bool {
    let end = now.checked_add(Lifetime::LEAF / 12 * 11);
    end.is_none_or(|end| !is_current(certificate, end))
}

// Certificate and key share one file, so that they are always replaced together.
fn keep(path: &Path, own: &MachineIdentity) -> anyhow::Result<()> {
    let text = Secret::new(format!("{}{}", own.certificate, own.key.expose()));
    durable::replace(path, text.expose().as_bytes(), 0o600)
        .map_err(|e| anyhow::anyhow!("cannot store this machine's identity in {}: {e}", path.display()))
}

fn load(path: &Path) -> Option<MachineIdentity> {
    let text = Secret::new(std::fs::read_to_string(path).ok()?);
    let at = text.expose().find("-----BEGIN PRIVATE KEY-----")?;
    let (certificate, key) = text.expose().split_at(at);
    Some(MachineIdentity {
        certificate: certificate.to_owned(),
        key: Secret::new(key.to_owned()),
    })
}

#[cfg(test)]
mod tests;
