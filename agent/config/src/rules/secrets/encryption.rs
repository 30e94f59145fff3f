//! Validates the keys that encrypt Kubernetes Secrets in etcd.

use data_encoding::BASE64;
use machine_pki::Secret;

use super::forbidden_for_role;
use crate::encryption_rules::EncryptionRules;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::secrets::EncryptionKeys;
use crate::types::Role;

/// Validates the encryption keys for a machine of this role. Only control planes may have them.
pub(super) fn validate(keys: &EncryptionKeys, role: Option<Role>, report: &mut ProblemReport<'_>) {
    let named = [
        ("encryptionKey", &keys.key),
        ("nextEncryptionKey", &keys.next),
        ("previousEncryptionKey", &keys.previous),
    ];
    let mut seen: Vec<(&str, &Secret)> = Vec::new();
    for (name, key) in named {
        let Some(key) = key else { continue };
        let at = DocumentPath::root().key(name);
        if let Some(role @ (Role::Worker | Role::Etcd)) = role {
            report.reject_key(&at, forbidden_for_role(role));
        } else if let Err(error) = check_key(key) {
            report.reject_value(&at, error);
        } else if let Some((other, _)) = seen.iter().find(|(_, other)| *other == key) {
            report.reject_value(
                &at,
                ValueError::new(format!("must be a different encryption key than {other}")),
            );
        }
        seen.push((name, key));
    }
    if keys.imported.is_some() && keys.key.is_none() {
        let error = ValueError::new("is required because importedEncryption is set");
        report.reject_value(
            &DocumentPath::root().key("encryptionKey"),
            error.with_hint("restore the key that machinectl import generated"),
        );
    }
    if keys.next.is_some() && keys.previous.is_some() {
        let error = ValueError::new("cannot be set together with previousEncryptionKey");
        let hint = "finish the current key rotation first: rewrite all Secrets, then remove previousEncryptionKey";
        report.reject_key(
            &DocumentPath::root().key("nextEncryptionKey"),
            error.with_hint(hint),
        );
    }
}

/// Parses `importedEncryption`, which only control planes may have.
pub(super) fn parse_imported(
    text: Option<&Secret>,
    role: Option<Role>,
    report: &mut ProblemReport<'_>,
) -> Option<EncryptionRules> {
    let at = DocumentPath::root().key("importedEncryption");
    match (role, EncryptionRules::parse(text?.expose())) {
        (Some(role @ (Role::Worker | Role::Etcd)), _) => {
            report.reject_key(&at, forbidden_for_role(role))
        }
        (_, Err(error)) => report.reject_value(&at, error),
        (_, Ok(rules)) => return Some(rules),
    }
    None
}

fn check_key(key: &Secret) -> Result<(), ValueError> {
    match BASE64.decode(key.expose().trim().as_bytes()) {
        Ok(bytes) if bytes.len() == 32 => Ok(()),
        _ => Err(ValueError::new(
            "the encryption key for Kubernetes Secrets must be 32 bytes in base64",
        )
        .with_hint(
            "machinectl gen secrets generates a valid encryption key for Kubernetes Secrets",
        )),
    }
}
