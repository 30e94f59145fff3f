//! Who machines are to registries, to their proxy, and to the storage of copies.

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
            // With a slip of indentation the key is a secret: it is not named.
            let place = report.place(&at);
            report.push(place, &root, fault);
            continue;
        }
        let user = match (section.username, section.password) {
            (Some(username), Some(password)) => Some(User { username, password }),
            (None, None) => None,
            (Some(_), None) => {
                report.value(&at, Fault::new("has a username and no password"));
                None
            }
            (None, Some(_)) => {
                let fault = Fault::new("has a password and no username");
                report.value(&at, fault.hint("with a token any name will often do"));
                None
            }
        };
        let certificate = match (section.certificate, section.key) {
            (Some(certificate), Some(key)) if is_pair(&certificate, key.expose()) => {
                Some((certificate, key))
            }
            (None, None) => None,
            _ => {
                let fault = Fault::new("has no client certificate with its key");
                report.value(&at, fault.hint("certificate and key, each PEM, after |"));
                None
            }
        };
        clients.insert(host, RegistryClient { user, certificate });
    }
    clients
}

/// Whether both are what they are said to be.
pub fn is_pair(certificate: &str, key: &str) -> bool {
    machine_pki::inspect(certificate).is_ok() && key.contains("PRIVATE KEY-----")
}

pub(super) fn proxy(section: Option<UserSection>, report: &mut Report<'_>) -> Option<User> {
    let UserSection { username, password } = section?;
    let at = Path::root().key("proxy");
    if username.is_empty() || username.contains(':') || username.chars().any(char::is_control) {
        report.value(
            &at.key("username"),
            Fault::new("is not a name that a proxy is told"),
        );
    }
    if password.expose().chars().any(char::is_control) {
        report.value(
            &at.key("password"),
            Fault::new("contains control characters"),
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
            let fault = Fault::new("is missing, and cluster.etcd.backup.s3 needs it");
            report.value(
                &at,
                fault.hint("accessKey and secretKey, from who runs that storage"),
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
            let fault = Fault::new("is empty, or has blanks or other than ASCII characters");
            report.value(&at.key(name), fault.hint("write it as it was given to you"));
        }
    }
    Some(User {
        username: section.access_key,
        password: section.secret_key,
    })
}
