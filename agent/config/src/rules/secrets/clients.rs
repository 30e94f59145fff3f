//! Validates the credentials for registries, the HTTP proxy and the S3 backup storage.

use std::collections::BTreeMap;

use super::{SecretsValidationContext, forbidden_for_role};
use crate::document::{RegistryClientSection, StoreClientSection, UserSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::rules::runtime::check_registry_host;
use crate::secrets::{RegistryCredentials, UserCredentials};
use crate::types::Role;

pub(super) fn validate_registry_credentials(
    sections: BTreeMap<String, RegistryClientSection>,
    role: Option<Role>,
    report: &mut ProblemReport<'_>,
) -> BTreeMap<String, RegistryCredentials> {
    let root = DocumentPath::root().key("registries");
    if role == Some(Role::Etcd) && !sections.is_empty() {
        report.reject_key(&root, forbidden_for_role(Role::Etcd));
    }
    let mut clients = BTreeMap::new();
    for (host, section) in sections {
        let at = root.key(&host);
        if let Err(error) = check_registry_host(&host) {
            // With wrong indentation, this key could be a secret, so the error does not include it.
            let position = report.position_of(&at);
            report.push_problem(position, &root, error);
            continue;
        }
        let user = match (section.username, section.password) {
            (Some(username), Some(password)) => Some(UserCredentials { username, password }),
            (None, None) => None,
            (Some(_), None) => {
                report.reject_value(
                    &at,
                    ValueError::new("the registry entry has a username but no password"),
                );
                None
            }
            (None, Some(_)) => {
                let error = ValueError::new("the registry entry has a password but no username");
                report.reject_value(
                    &at,
                    error
                        .with_hint("add a username; with a token, many registries accept any name"),
                );
                None
            }
        };
        let certificate = match (section.certificate, section.key) {
            (Some(certificate), Some(key))
                if is_pem_certificate_and_key(&certificate, key.expose()) =>
            {
                Some((certificate, key))
            }
            (None, None) => None,
            _ => {
                let error = ValueError::new(
                    "the registry entry needs both a valid client certificate and its private key",
                );
                report.reject_value(
                    &at,
                    error.with_hint(
                        "write the registry client certificate and key in PEM, each as a YAML \
                         block after |",
                    ),
                );
                None
            }
        };
        let scope = section.scope;
        clients.insert(
            host,
            RegistryCredentials {
                user,
                scope,
                certificate,
            },
        );
    }
    clients
}

/// Whether `certificate` is a valid PEM certificate and `key` looks like a PEM private key. Does
/// not check that they match.
pub fn is_pem_certificate_and_key(certificate: &str, key: &str) -> bool {
    machine_pki::inspect_certificate(certificate).is_ok() && key.contains("PRIVATE KEY-----")
}

pub(super) fn validate_proxy_credentials(
    section: Option<UserSection>,
    report: &mut ProblemReport<'_>,
) -> Option<UserCredentials> {
    let UserSection { username, password } = section?;
    let at = DocumentPath::root().key("proxy");
    if username.is_empty() || username.contains(':') || username.chars().any(char::is_control) {
        report.reject_value(
            &at.key("username"),
            ValueError::new(
                "the proxy username must not be empty, or contain a colon or control characters",
            ),
        );
    }
    if password.expose().chars().any(char::is_control) {
        report.reject_value(
            &at.key("password"),
            ValueError::new("the proxy password must not contain control characters"),
        );
    }
    Some(UserCredentials { username, password })
}

pub(super) fn validate_backup_s3_credentials(
    section: Option<StoreClientSection>,
    recipient: &SecretsValidationContext,
    report: &mut ProblemReport<'_>,
) -> Option<UserCredentials> {
    let at = DocumentPath::root().key("backupStore");
    let Some(section) = section else {
        if recipient.uploads_backups {
            let error = ValueError::new("is required because cluster.etcd.backup.s3 is set");
            report.reject_value(
                &at,
                error.with_hint(
                    "set accessKey and secretKey to the credentials from your S3 provider",
                ),
            );
        }
        return None;
    };
    if recipient.role == Some(Role::Worker) {
        report.reject_key(&at, forbidden_for_role(Role::Worker));
    }
    let plain = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    for (name, text) in [
        ("accessKey", section.access_key.as_str()),
        ("secretKey", section.secret_key.expose()),
    ] {
        if !plain(text) {
            let error =
                ValueError::new("must be an S3 key of non-empty printable ASCII without spaces");
            report.reject_value(
                &at.key(name),
                error.with_hint("copy the key exactly as your S3 provider issued it"),
            );
        }
    }
    Some(UserCredentials {
        username: section.access_key,
        password: section.secret_key,
    })
}
