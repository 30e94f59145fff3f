//! Imports Talos's `machine.registries` section and the registry documents that replace it.

use data_encoding::BASE64;
use machine_config::syntax::DocumentPath;
use machine_pki::Secret;

use super::super::credentials;
use super::super::draft::field_path;
use super::super::input::{InputSection, ValueOrigin};
use super::super::state::ImportState;

const UNUSABLE_AUTH_MESSAGE: &str = "these registry credentials are incomplete, invalid or of an unsupported type, so they are not imported";

pub(super) fn import_registries(section: &mut InputSection, state: &mut ImportState) {
    if let Some(mirrors) = section.take("mirrors") {
        for (host, mirror) in state.expect_mapping(mirrors) {
            state.import_section_with(Some(mirror), |state, section| {
                self::import_mirror(&host, section, state);
            });
        }
    }
    let Some(configs) = section.take("config") else {
        return;
    };
    for (host, config) in state.expect_mapping(configs) {
        state.import_section_with(Some(config), |state, section| {
            let tls = section.take("tls");
            state.import_section_with(tls, |state, section| {
                self::import_tls(&host, section, state)
            });
            let auth = section.take("auth");
            state.import_section_with(auth, |state, section| {
                self::import_auth(&host, section, state)
            });
        });
    }
}

fn containerd_path(part: &str, host: &str) -> DocumentPath {
    field_path(&["machine", "containerd", part]).key(host)
}

/// Imports the mirror of one registry. Each endpoint is either a URL or a mapping with a `url`
/// field.
pub(super) fn import_mirror(host: &str, section: &mut InputSection, state: &mut ImportState) {
    let mirror = containerd_path("registryMirrors", host);
    let to = mirror.key("endpoints");
    let mut endpoints = Vec::new();
    for entry in state.expect_list(section.take("endpoints")) {
        if let Some(text) = entry.text().map(str::to_owned) {
            endpoints.push((text, false, entry.origin));
            continue;
        }
        state.import_section_with(Some(entry), |state, section| {
            let overrides_path = take_override_path(section, state);
            if let Some(url) = section.take("url")
                && let Some(text) = state.expect_scalar(&url)
            {
                endpoints.push((text, overrides_path, url.origin));
            }
        });
    }
    let all = take_override_path(section, state);
    let all = all
        || endpoints
            .iter()
            .all(|(_, overrides_path, _)| *overrides_path);
    for (url, overrides_path, origin) in endpoints {
        let path = url
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('/'));
        let path = path.map(|(_, path)| path.trim_end_matches('/'));
        let has_custom_path =
            path.is_some_and(|path| path != "v2" && !format!("/{path}/").contains("/v2/"));
        if has_custom_path && all {
            let flag = mirror.key("overridePath");
            state.draft.set(flag, true, origin.clone());
        } else if has_custom_path && overrides_path {
            let message = "this registry mirror URL gets /v2 appended, because overridePath can only be set for all endpoints of a mirror";
            state.record_note(
                &origin,
                message,
                "write every endpoint's full path, and set overridePath: true",
            );
        }
        state.draft.append(to.clone(), url.into(), origin);
    }
    state.skip_unless_default(
        section.take("skipFallback"),
        &["false"],
        "skipFallback is not supported: containerd always falls back to the upstream registry \
         after the mirrors",
        "block access to the upstream registry with a proxy or firewall",
    );
}

/// Takes `overridePath`, and returns whether the URL's path is the complete path of the registry
/// API.
fn take_override_path(section: &mut InputSection, state: &mut ImportState) -> bool {
    let item = section.take("overridePath");
    item.is_some_and(|item| state.expect_boolean(&item) == Some(true))
}

pub(super) fn import_tls(host: &str, section: &mut InputSection, state: &mut ImportState) {
    let to = containerd_path("registries", host);
    if let Some(ca) = section.take("ca") {
        let text = state.expect_scalar(&ca).unwrap_or_default();
        let packed: String = text.split_whitespace().collect();
        let pem = BASE64.decode(packed.as_bytes()).ok();
        let pem = pem.and_then(|pem| String::from_utf8(pem).ok());
        state
            .draft
            .set(to.key("ca"), pem.unwrap_or(text), ca.origin);
    }
    if let Some(skip) = section.take("insecureSkipVerify")
        && state.expect_boolean(&skip) == Some(true)
    {
        state
            .draft
            .set(to.key("insecureSkipVerify"), true, skip.origin);
    }
    let Some(identity) = section.take("clientIdentity") else {
        return;
    };
    let origin = identity.origin.clone();
    let mut pair = None;
    state.import_section_with(Some(identity), |state, section| {
        let mut text = |name| {
            let item = section.take(name)?;
            let text = state.expect_scalar(&item)?;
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
        let stored = state.credentials.add_registry(host, None, pair);
        report_credentials(stored, &origin, state);
    }
}

/// Imports the username and password for one registry.
pub(super) fn import_auth(host: &str, section: &mut InputSection, state: &mut ImportState) {
    let names = ["username", "password", "auth", "identityToken"];
    let mut origin = None;
    let [username, password, basic_auth, token] = names.map(|name| {
        let item = section.take(name)?;
        let text = state.expect_scalar(&item).filter(|text| !text.is_empty())?;
        origin.get_or_insert(item.origin);
        Some(text)
    });
    let Some(origin) = origin else { return };
    let user = credentials::parse_user_credentials(username, password, basic_auth.as_deref());
    let stored =
        token.is_none() && user.is_some() && state.credentials.add_registry(host, user, None);
    report_credentials(stored, &origin, state);
}

/// Reports that the credentials were moved to the cluster secrets, or that the user must add them
/// there.
fn report_credentials(stored: bool, origin: &ValueOrigin, state: &mut ImportState) {
    if stored {
        state.record_note(
            origin,
            "these registry credentials are imported into the ClusterSecrets, under registries, \
             instead of into the config",
            "no action is needed",
        )
    } else {
        state.record_skipped(
            origin,
            UNUSABLE_AUTH_MESSAGE,
            "add the username and password to the ClusterSecrets, or a TLS client certificate \
             with its matching key, under a valid registry host",
        )
    }
}
