//! Validates the credentials for registries, the HTTP proxy and the S3 backup storage.

use std::collections::BTreeMap;

use super::{Holder, not_for};
use crate::document::{RegistryClientSection, StoreClientSection, UserSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::rules::runtime::registry_host;
use crate::secrets::{RegistryClient, User};
use crate::types::Role;

pub(super) fn registries(
    sections: BTreeMap<String, RegistryClientSection>,
    role: Option<Role>,
    report: &mut Report<'_>,
) -> BTreeMap<String, RegistryClient> {
    let root = Path::root().key("registries");
    if role == Some(Role::Etcd) && !sections.is_empty() {
        report.key(&root, not_for(Role::Etcd));
    }
    let mut clients = BTreeMap::new();
    for (host, section) in sections {
        let at = root.key(&host);
        if let Err(fault) = registry_host(&host) {
            // With wrong indentation, this key could be a secret, so the error does not include it.
            let place = report.place(&at);
            report.push(place, &root, fault);
            continue;
        }
        let user = match (section.username, section.password) {
            (Some(username), Some(password)) => Some(User { username, password }),
            (None, None) => None,
            (Some(_), None) => {
                report.value(&at, Fault::new("has a username but no password"));
                None
            }
            (None, Some(_)) => {
                let fault = Fault::new("has a password but no username");
                report.value(&at, fault.hint("add a username; with a token, many registries accept any name"));
                None
            }
        };
        let certificate = match (section.certificate, section.key) {
            (Some(certificate), Some(key)) if is_pair(&certificate, key.expose()) => {
                Some((certificate, key))
            }
            (None, None) => None,
            _ => {
                let fault = Fault::new("needs both a valid client certificate and its private key");
                report.value(&at, fault.hint("write certificate and key in PEM, each as a YAML block after |"));
                None
            }
        };
        clients.insert(host, RegistryClient { user, certificate });
    }
    clients
}

/// Whether `certificate` is a valid PEM certificate and `key` looks like a PEM private key. Does
/// not check that they match.
pub fn is_pair(certificate: &str, key: &str) -> bool {
    machine_pki::inspect(certificate).is_ok() && key.contains("PRIVATE KEY-----")
}

pub(super) fn proxy(section: Option<UserSection>, report: &mut Report<'_>) -> Option<User> {
    let UserSection { username, password } = section?;
    let at = Path::root().key("proxy");
    if username.is_empty() || username.contains(':') || username.chars().any(char::is_control) {
        report.value(
            &at.key("username"),
            Fault::new("the proxy username must not be empty, or contain a colon or control characters"),
        );
    }
    if password.expose().chars().any(char::is_control) {
        report.value(
            &at.key("password"),
            Fault::new("the proxy password must not contain control characters"),
        );
    }
    Some(User { username, password })
}

pub(super) fn backup_store(
    section: Option<StoreClientSection>,
    holder: &Holder,
    report: &mut Report<'_>,
) -> Option<User> {
    let at = Path::root().key("backupStore");
    let Some(section) = section else {
        if holder.sends_backups {
            let fault = Fault::new("is required because cluster.etcd.backup.s3 is set");
            report.value(
                &at,
                fault.hint("set accessKey and secretKey to the credentials from your S3 provider"),
            );
        }
        return None;
    };
    if holder.role == Some(Role::Worker) {
        report.key(&at, not_for(Role::Worker));
    }
    let plain = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    for (name, text) in [
        ("accessKey", section.access_key.as_str()),
        ("secretKey", section.secret_key.expose()),
    ] {
        if !plain(text) {
            let fault = Fault::new("must be non-empty printable ASCII without spaces");
            report.value(&at.key(name), fault.hint("copy the key exactly as your S3 provider issued it"));
        }
    }
    Some(User {
        username: section.access_key,
        password: section.secret_key,
    })
}
