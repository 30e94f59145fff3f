//! Validates a worker's initial certificate: it must be issued to that worker, match its key, and
//! be signed by the machine CA.

use machine_pki::{inspect, issued_by, key_matches};

use super::only_section;
use crate::document::IdentitySection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::secrets::{MACHINE_GROUP, MachineIdentity};
use crate::types::Role;

/// Validates `machineIdentity` against the machine CA's certificate and the hostname, if they are
/// known.
pub(super) fn judge(
    section: IdentitySection,
    authority: Option<&str>,
    role: Option<Role>,
    hostname: Option<&str>,
    report: &mut Report<'_>,
) -> MachineIdentity {
    let at = Path::root().key("machineIdentity");
    if let Some(role @ (Role::ControlPlane | Role::Etcd)) = role {
        let fault = Fault::new("only a worker may have a machineIdentity");
        let hint = match role {
            Role::Etcd => "remove the field; a machine of role etcd issues its own certificate",
            _ => "remove the field; a control plane issues its own certificate",
        };
        report.key(&at, fault.hint(hint));
    } else if let Err((field, fault)) = check(&section, authority, hostname) {
        report.value(&at.key(field), fault);
    }
    MachineIdentity {
        certificate: section.certificate,
        key: section.key,
    }
}

fn check(
    section: &IdentitySection,
    authority: Option<&str>,
    hostname: Option<&str>,
) -> Result<(), (&'static str, Fault)> {
    const MADE: &str = "machinectl gen config generates a certificate for each worker";
    let wrong = |message: String| ("certificate", Fault::new(message).hint(MADE));
    let pem = &section.certificate;
    only_section(pem, "CERTIFICATE").map_err(|fault| ("certificate", fault))?;
    let facts = inspect(pem).map_err(|_| wrong("is not a PEM certificate".to_owned()))?;
    if facts.is_ca || !facts.organizations.iter().any(|o| o == MACHINE_GROUP) {
        return Err(wrong(format!("must be a leaf certificate with the organization {MACHINE_GROUP}")));
    }
    if let Some(name) = hostname.filter(|name| **name != facts.common_name) {
        let message = format!("the certificate was issued for {:?}, but the hostname is {name:?}", facts.common_name);
        return Err(wrong(message));
    }
    if authority.is_some_and(|ca| !issued_by(pem, ca)) {
        return Err(wrong("the certificate is not signed by machineCA".to_owned()));
    }
    if !key_matches(pem, &section.key) {
        let fault = Fault::new("the private key does not match the worker's certificate");
        return Err(("key", fault.hint(MADE)));
    }
    Ok(())
}
