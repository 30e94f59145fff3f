//! Validates the secrets that unlock encrypted disks without a TPM.

use data_encoding::BASE64;
use machine_pki::{RecoveryKey, Secret};

use super::{SecretsValidationContext, forbidden_for_role};
use crate::document::RecoveryKeySection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::secrets::{DiskRecoverySecrets, MachineRecoveryKey};
use crate::types::Role;

/// The length of `diskRecoverySecret` in bytes.
const SECRET_BYTES: usize = 32;

pub(super) fn validate(
    cluster_secret: Option<Secret>,
    section: Option<RecoveryKeySection>,
    recipient: &SecretsValidationContext,
    report: &mut ProblemReport<'_>,
) -> DiskRecoverySecrets {
    if let Some(secret) = &cluster_secret {
        validate_cluster_secret(secret, recipient.role, report);
    }
    let hostname = recipient.hostname.as_deref();
    let machine_key = match (section, &cluster_secret) {
        (Some(section), _) => validate_machine_key(section, hostname, report),
        _ if !recipient.encrypts_disks => None,
        // The cluster's whole secrets file was appended to a control plane's config.
        (None, Some(secret)) => hostname.map(|name| MachineRecoveryKey::derive(secret, name)),
        (None, None) => {
            let error = ValueError::new("is required because machine.encryption is set");
            let hint = format!("add the output of {}", print_command(hostname));
            let at = DocumentPath::root().key("diskRecoveryKey");
            report.reject_value(&at, error.with_hint(hint));
            None
        }
    };
    DiskRecoverySecrets {
        cluster_secret,
        machine_key,
    }
}

fn print_command(hostname: Option<&str>) -> String {
    let hostname = hostname.unwrap_or("HOSTNAME");
    format!("machinectl recovery-key {hostname} --secrets secrets.yaml --yaml")
}

fn validate_cluster_secret(secret: &Secret, role: Option<Role>, report: &mut ProblemReport<'_>) {
    let at = DocumentPath::root().key("diskRecoverySecret");
    let decoded = BASE64.decode(secret.expose().trim().as_bytes());
    if let Some(role @ (Role::Worker | Role::Etcd)) = role {
        report.reject_key(&at, forbidden_for_role(role));
    } else if !decoded.is_ok_and(|bytes| bytes.len() == SECRET_BYTES) {
        let error = ValueError::new("must be 32 bytes in base64");
        let hint = "restore the value from a backup of the secrets file: the machines' recovery keys are derived from it";
        report.reject_value(&at, error.with_hint(hint));
    }
}

fn validate_machine_key(
    section: RecoveryKeySection,
    hostname: Option<&str>,
    report: &mut ProblemReport<'_>,
) -> Option<MachineRecoveryKey> {
    let at = DocumentPath::root().key("diskRecoveryKey");
    let hint = format!(
        "replace diskRecoveryKey with the output of {}",
        print_command(hostname)
    );
    // Otherwise a config that was copied from another machine would have a key that
    // `machinectl recovery-key` does not print for this machine.
    if let Some(hostname) = hostname.filter(|hostname| *hostname != section.hostname) {
        let error = ValueError::new(format!(
            "the recovery key belongs to another machine than {hostname}"
        ));
        report.reject_value(&at.key("hostname"), error.with_hint(hint.clone()));
    }
    let key = RecoveryKey::parse(section.key.expose());
    if key.is_none() {
        let error = ValueError::new("is not a disk recovery key");
        report.reject_value(&at.key("key"), error.with_hint(hint));
    }
    Some(MachineRecoveryKey {
        hostname: section.hostname,
        key: key?,
    })
}
