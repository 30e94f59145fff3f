//! Validates a worker's initial certificate: it must be issued to that worker, match its key, and
//! be signed by the machine CA.

use machine_pki::{inspect_certificate, is_issued_by, key_matches_certificate};

use super::check_single_pem_block;
use crate::document::IdentitySection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::secrets::{MACHINE_CERT_ORGANIZATION, WorkerCertAndKey};
use crate::types::Role;

/// Validates `machineIdentity` against the machine CA's certificate and the hostname, if they are
/// known.
pub(super) fn validate_worker_cert_and_key(
    section: IdentitySection,
    ca_certificate: Option<&str>,
    role: Option<Role>,
    hostname: Option<&str>,
    report: &mut ProblemReport<'_>,
) -> WorkerCertAndKey {
    let at = DocumentPath::root().key("machineIdentity");
    if let Some(role @ (Role::ControlPlane | Role::Etcd)) = role {
        let error = ValueError::new("only a worker may have a machineIdentity");
        let hint = match role {
            Role::Etcd => {
                "remove machineIdentity; a machine of role etcd issues its own certificate"
            }
            _ => "remove machineIdentity; a control plane issues its own certificate",
        };
        report.reject_key(&at, error.with_hint(hint));
    } else if let Err((field, error)) = check_identity(&section, ca_certificate, hostname) {
        report.reject_value(&at.key(field), error);
    }
    WorkerCertAndKey {
        certificate: section.certificate,
        key: section.key,
    }
}

fn check_identity(
    section: &IdentitySection,
    ca_certificate: Option<&str>,
    hostname: Option<&str>,
) -> Result<(), (&'static str, ValueError)> {
    const HINT: &str =
        "machinectl gen config generates a machineIdentity certificate for each worker";
    let certificate_error =
        |message: String| ("certificate", ValueError::new(message).with_hint(HINT));
    let pem = &section.certificate;
    check_single_pem_block(pem, "CERTIFICATE").map_err(|error| ("certificate", error))?;
    let facts = inspect_certificate(pem)
        .map_err(|_| certificate_error("is not a PEM certificate".to_owned()))?;
    if facts.is_ca
        || !facts
            .organizations
            .iter()
            .any(|o| o == MACHINE_CERT_ORGANIZATION)
    {
        return Err(certificate_error(format!(
            "must be a leaf certificate with the organization {MACHINE_CERT_ORGANIZATION}"
        )));
    }
    if let Some(name) = hostname.filter(|name| **name != facts.common_name) {
        let message = format!(
            "the certificate was issued for {:?}, but the hostname is {name:?}",
            facts.common_name
        );
        return Err(certificate_error(message));
    }
    if ca_certificate.is_some_and(|ca| !is_issued_by(pem, ca)) {
        return Err(certificate_error(
            "the worker's certificate is not signed by machineCA".to_owned(),
        ));
    }
    if !key_matches_certificate(pem, &section.key) {
        let error = ValueError::new("the private key does not match the worker's certificate");
        return Err(("key", error.with_hint(HINT)));
    }
    Ok(())
}
