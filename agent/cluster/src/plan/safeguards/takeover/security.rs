//! Finds the authentication, authorization, admission, audit and feature settings of an old API
//! server that a new API server would lack. The contents of the old server's files cannot be observed.

use machine_config::{COMPONENT_FILES_DIR, ComponentSettings, TakeoverSource};
use serde_json::Value;

use super::settings::API_SERVER;
use super::{Blocker, BlockerKind, blocker};
use crate::kube_objects::{items, text};
use crate::survey::takeover::LiveNode;

const EXTRA_ARGS: &str = "extraArgs";

/// The flags whose paths may differ, each with the field of `cluster.apiServer` that sets the flag.
const PATH_FLAGS: [(&str, &str); 11] = [
    ("admission-control-config-file", "admissionConfiguration"),
    ("audit-log-path", EXTRA_ARGS),
    ("audit-policy-file", "auditPolicy"),
    ("audit-webhook-config-file", EXTRA_ARGS),
    ("authentication-config", "authenticationConfiguration"),
    ("authentication-token-webhook-config-file", EXTRA_ARGS),
    ("authorization-config", "authorizationConfiguration"),
    ("authorization-webhook-config-file", EXTRA_ARGS),
    ("kubelet-certificate-authority", EXTRA_ARGS),
    ("oidc-ca-file", EXTRA_ARGS),
    ("token-auth-file", EXTRA_ARGS),
];

/// Talos sets these flags even if their files contain only defaults.
const ALWAYS_SET_BY_TALOS: [&str; 2] = ["admission-control-config-file", "authorization-config"];

/// The flags that must keep an old API server's explicit value, each with a new server's default.
const VALUE_FLAGS: [(&str, &str); 17] = [
    ("allow-privileged", "true"),
    ("audit-log-mode", "blocking"),
    ("audit-webhook-mode", "batch"),
    ("enable-bootstrap-token-auth", "true"),
    ("oidc-client-id", ""),
    ("oidc-groups-claim", ""),
    ("oidc-groups-prefix", ""),
    ("oidc-issuer-url", ""),
    ("oidc-required-claim", ""),
    ("oidc-signing-algs", "RS256"),
    ("oidc-username-claim", "sub"),
    ("oidc-username-prefix", ""),
    ("requestheader-allowed-names", "front-proxy-client"),
    ("service-account-extend-token-expiration", "true"),
    ("service-account-lookup", "true"),
    ("service-account-max-token-expiration", ""),
    ("tls-min-version", "VersionTLS12"),
];

pub(super) fn check(
    new: &ComponentSettings,
    old: &LiveNode,
    source: TakeoverSource,
) -> Vec<Blocker> {
    let servers = ServerPair { old, new };
    let mut found = servers.check_flags(source);
    found.extend(servers.check_admission_plugins());
    found.extend(servers.check_api_features());
    found.extend(servers.check_authorizers());
    found.extend(servers.check_anonymous_access());
    found
}

struct ServerPair<'a> {
    old: &'a LiveNode,
    new: &'a ComponentSettings,
}

impl ServerPair<'_> {
    fn check_flags(&self, source: TakeoverSource) -> Vec<Blocker> {
        let authentication = self.new_file("authentication-config");
        let issuers = self.old_values("oidc-issuer-url");
        let has_issuer = items(&authentication["jwt"])
            .any(|entry| issuers.contains(&text(&entry["issuer"]["url"])));
        let is_exempt = |flag: &str| {
            self.old_values(flag).is_empty()
                || (has_issuer && flag.starts_with("oidc-"))
                || (source == TakeoverSource::Talos && ALWAYS_SET_BY_TALOS.contains(&flag))
        };
        let mut found = Vec::new();
        for (flag, field) in PATH_FLAGS {
            if !is_exempt(flag) && self.new_values(flag, "").is_empty() {
                found.push(missing(&format!("--{flag}"), field));
            }
        }
        for (flag, default) in VALUE_FLAGS {
            let old = self.old_values(flag);
            if !is_exempt(flag) && old != self.new_values(flag, default) {
                found.push(missing(&format!("--{flag}={}", old.join(",")), EXTRA_ARGS));
            }
        }
        found
    }

    fn check_admission_plugins(&self) -> Vec<Blocker> {
        let mut found = Vec::new();
        let enabled = self.new_values("enable-admission-plugins", "NodeRestriction");
        for plugin in self.old_values("enable-admission-plugins") {
            if !enabled.contains(&plugin) {
                found.push(missing(
                    &format!("{plugin} in --enable-admission-plugins"),
                    EXTRA_ARGS,
                ));
            }
        }
        let disabled = self.old_values("disable-admission-plugins");
        for plugin in self.new_values("disable-admission-plugins", "") {
            if !disabled.contains(&plugin) {
                found.push(blocker(
                    BlockerKind::TakeoverSecurity,
                    format!(
                        "the API server does not disable the admission plugin {plugin}, but a new \
                         API server would"
                    ),
                    "remove the plugin from disable-admission-plugins in \
                     cluster.apiServer.extraArgs until the takeover is finished",
                ));
            }
        }
        found
    }

    /// An API server drops the fields of a disabled feature from the objects that it writes.
    fn check_api_features(&self) -> Vec<Blocker> {
        let mut found = Vec::new();
        for flag in ["feature-gates", "runtime-config"] {
            let new = self.new_values(flag, "");
            let lost = self
                .old_values(flag)
                .into_iter()
                .filter(|old| !new.iter().any(|new| new.eq_ignore_ascii_case(old)));
            found.extend(lost.map(|entry| missing(&format!("{entry} in --{flag}"), EXTRA_ARGS)));
        }
        found
    }

    /// The order matters, because the first authorizer that allows or denies a request decides.
    fn check_authorizers(&self) -> Option<Blocker> {
        let old = self.old_values("authorization-mode");
        let file = self.new_file("authorization-config");
        let mut new: Vec<_> = items(&file["authorizers"])
            .map(|entry| text(&entry["type"]))
            .collect();
        if new.is_empty() {
            new = self.new_values("authorization-mode", "Node,RBAC");
        }
        (!old.is_empty() && old != new).then(|| {
            missing(
                &format!("--authorization-mode={}", old.join(",")),
                EXTRA_ARGS,
            )
        })
    }

    /// Validation turns `anonymous-auth=false` into a list of paths that stay open for health checks.
    fn check_anonymous_access(&self) -> Option<Blocker> {
        let is_off = matches!(
            self.old_values("anonymous-auth").pop(),
            Some("false" | "f" | "F" | "0")
        );
        let file = self.new_file("authentication-config");
        let is_limited = items(&file["anonymous"]["conditions"]).next().is_some();
        (is_off && !is_limited).then(|| missing("--anonymous-auth=false", EXTRA_ARGS))
    }

    fn old_values(&self, flag: &str) -> Vec<&str> {
        normalize(self.old.flag_values(API_SERVER, flag))
    }

    fn new_values(&self, flag: &str, default: &'static str) -> Vec<&str> {
        let args = self.new.extra_args.iter().filter(|arg| arg.name == flag);
        let mut values: Vec<_> = args.map(|arg| arg.value.as_str()).collect();
        if values.is_empty() {
            values.push(default);
        }
        normalize(values)
    }

    /// Parses the embedded file that a flag of the new API server names. Returns null if there is none.
    fn new_file(&self, flag: &str) -> Value {
        self.new_values(flag, "")
            .pop()
            .and_then(|path| path.strip_prefix(COMPONENT_FILES_DIR))
            .and_then(|name| self.new.files.get(name.trim_start_matches('/')))
            .and_then(|content| serde_saphyr::from_str::<Value>(content).ok())
            .unwrap_or_default()
    }
}

/// Splits comma-separated lists, and unifies the spellings of booleans.
fn normalize(values: Vec<&str>) -> Vec<&str> {
    values
        .into_iter()
        .flat_map(|list| list.split(','))
        .filter_map(|value| match value.trim() {
            "" => None,
            "True" | "TRUE" => Some("true"),
            "False" | "FALSE" => Some("false"),
            other => Some(other),
        })
        .collect()
}

fn missing(setting: &str, field: &str) -> Blocker {
    blocker(
        BlockerKind::TakeoverSecurity,
        format!("the API server runs with {setting}, but a new API server would not"),
        format!(
            "add the setting to cluster.apiServer.{field}, or remove it from the old API servers first"
        ),
    )
}
