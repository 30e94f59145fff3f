//! Validates the keys that encrypt Kubernetes Secrets in etcd.

use data_encoding::BASE64;
use machine_pki::Secret;

use super::not_for;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::secrets::EncryptionKeys;
use crate::types::Role;

/// Validates the encryption keys for a machine of this role. Only control planes may have them.
pub(super) fn judge(keys: &EncryptionKeys, role: Option<Role>, report: &mut Report<'_>) {
    let named = [
        ("encryptionKey", &keys.key),
        ("nextEncryptionKey", &keys.next),
        ("previousEncryptionKey", &keys.previous),
    ];
    let mut seen: Vec<(&str, &Secret)> = Vec::new();
    for (name, key) in named {
        let Some(key) = key else { continue };
        let at = Path::root().key(name);
        if let Some(role @ (Role::Worker | Role::Etcd)) = role {
            report.key(&at, not_for(role));
        } else if let Err(fault) = check(key) {
            report.value(&at, fault);
        } else if let Some((other, _)) = seen.iter().find(|(_, other)| *other == key) {
            report.value(&at, Fault::new(format!("must be a different key than {other}")));
        }
        seen.push((name, key));
    }
    if keys.next.is_some() && keys.previous.is_some() {
        let fault = Fault::new("cannot be set together with previousEncryptionKey");
        let hint = "finish the current key rotation first: rewrite all Secrets, then remove previousEncryptionKey";
        report.key(&Path::root().key("nextEncryptionKey"), fault.hint(hint));
    }
}

fn check(key: &Secret) -> Result<(), Fault> {
    match BASE64.decode(key.expose().trim().as_bytes()) {
        Ok(bytes) if bytes.len() == 32 => Ok(()),
        _ => Err(Fault::new("the encryption key must be 32 bytes in base64").hint("machinectl gen secrets generates a key")),
    }
}
