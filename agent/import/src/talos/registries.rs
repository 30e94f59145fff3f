//! Imports Talos's `machine.registries` section and the registry documents that replace it.

use data_encoding::BASE64;
use machine_config::syntax::Path;
use machine_pki::Secret;

use super::super::account::Account;
use super::super::credentials;
use super::super::draft::at;
use super::super::input::{Origin, Section};

const SECRET: &str = "these registry credentials cannot be imported; they belong under registries in the ClusterSecrets";

pub(super) fn registries(section: &mut Section, account: &mut Account) {
    if let Some(mirrors) = section.take("mirrors") {
        for (host, mirror) in account.fields(mirrors) {
            account.section(Some(mirror), |account, section| {
                self::mirror(&host, section, account);
            });
        }
    }
    let Some(configs) = section.take("config") else {
        return;
    };
    for (host, config) in account.fields(configs) {
        account.section(Some(config), |account, section| {
            let tls = section.take("tls");
            account.section(tls, |account, section| self::tls(&host, section, account));
            let auth = section.take("auth");
            account.section(auth, |account, section| self::auth(&host, section, account));
        });
    }
}

fn containerd(part: &str, host: &str) -> Path {
    at(&["machine", "containerd", part]).key(host)
}

/// Imports the mirror of one registry. Each endpoint is either a URL or a mapping with a `url`
/// field.
pub(super) fn mirror(host: &str, section: &mut Section, account: &mut Account) {
    let mirror = containerd("registryMirrors", host);
    let to = mirror.key("endpoints");
    let mut endpoints = Vec::new();
    for entry in account.entries(section.take("endpoints")) {
        if let Some(text) = entry.text().map(str::to_owned) {
            endpoints.push((text, false, entry.origin));
            continue;
        }
        account.section(Some(entry), |account, section| {
            let whole = is_whole(section, account);
            if let Some(url) = section.take("url")
                && let Some(text) = account.text(&url)
            {
                endpoints.push((text, whole, url.origin));
            }
        });
    }
    let all = is_whole(section, account);
    let all = all || endpoints.iter().all(|(_, whole, _)| *whole);
    for (url, whole, origin) in endpoints {
        let path = url
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('/'));
        let path = path.map(|(_, path)| path.trim_end_matches('/'));
        let below = path.is_some_and(|path| path != "v2" && !format!("/{path}/").contains("/v2/"));
        if below && all {
            let flag = mirror.key("overridePath");
            account.draft.set(flag, true, origin.clone());
        } else if below && whole {
            let what =
                "gets /v2 appended, because overridePath can only be set for all endpoints of a mirror";
            account.note(
                &origin,
                what,
                "write every endpoint's full path, and set overridePath: true",
            );
        }
        account.draft.add(to.clone(), url.into(), origin);
    }
    account.leave_unless(
        section.take("skipFallback"),
        &["false"],
        "containerd always falls back to the upstream registry after the mirrors",
        "block access to the upstream registry with a proxy or firewall",
    );
}

/// Takes `overridePath`, and returns whether the URL's path is the complete path of the registry
/// API.
fn is_whole(section: &mut Section, account: &mut Account) -> bool {
    let item = section.take("overridePath");
    item.is_some_and(|item| account.flag(&item) == Some(true))
}

pub(super) fn tls(host: &str, section: &mut Section, account: &mut Account) {
    let to = containerd("registries", host);
    if let Some(ca) = section.take("ca") {
        let text = account.text(&ca).unwrap_or_default();
        let packed: String = text.split_whitespace().collect();
        let pem = BASE64.decode(packed.as_bytes()).ok();
        let pem = pem.and_then(|pem| String::from_utf8(pem).ok());
        account
            .draft
            .set(to.key("ca"), pem.unwrap_or(text), ca.origin);
    }
    if let Some(skip) = section.take("insecureSkipVerify")
        && account.flag(&skip) == Some(true)
    {
        account
            .draft
            .set(to.key("insecureSkipVerify"), true, skip.origin);
    }
    let Some(identity) = section.take("clientIdentity") else {
        return;
    };
    let origin = identity.origin.clone();
    let mut pair = None;
    account.section(Some(identity), |account, section| {
        let mut text = |name| {
            let item = section.take(name)?;
            let text = account.text(&item)?;
            let packed: String = text.split_whitespace().collect();
            let plain = BASE64.decode(packed.as_bytes()).ok();
            Some(
                plain
                    .and_then(|plain| String::from_utf8(plain).ok())
                    .unwrap_or(text),
            )
        };
        let certificate = text("crt").or_else(|| text("cert"));
        let key = text("key");
        pair = certificate.zip(key.map(Secret::new));
    });
    if pair.is_some() {
        let known = account.credentials.registry(host, None, pair);
        placed(known, &origin, account);
    }
}

/// Imports the username and password for one registry.
pub(super) fn auth(host: &str, section: &mut Section, account: &mut Account) {
    let names = ["username", "password", "auth", "identityToken"];
    let mut origin = None;
    let [username, password, both, token] = names.map(|name| {
        let item = section.take(name)?;
        let text = account.text(&item).filter(|text| !text.is_empty())?;
        origin.get_or_insert(item.origin);
        Some(text)
    });
    let Some(origin) = origin else { return };
    let user = credentials::user(username, password, both.as_deref());
    let known = token.is_none() && user.is_some() && account.credentials.registry(host, user, None);
    placed(known, &origin, account);
}

/// Reports that the credentials were moved to the cluster secrets, or that the user must add them
/// there.
fn placed(known: bool, origin: &Origin, account: &mut Account) {
    if known {
        account.note(
            origin,
            "these credentials are stored under registries in the ClusterSecrets instead of in the config",
            "no action is needed",
        )
    } else {
        account.leave(origin, SECRET, "add the username and password to the ClusterSecrets")
    }
}
