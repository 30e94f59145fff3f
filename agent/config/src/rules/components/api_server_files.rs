//! Checks the API server's admission and authentication configurations for the common mistakes that
//! would make it exit.

use std::collections::BTreeMap;

use super::component_files::{ADMISSION_FILE_SPEC, AUTHENTICATION_FILE_SPEC, ConfigFileSpec};
use crate::path::quote_and_truncate;
use crate::problem::ValueError;
use crate::types::COMPONENT_FILES_DIR;
use crate::yaml::{self, YamlNode, YamlValue};

/// Checks the content of one configuration file. `files` has the component's other files, by name.
pub(super) fn check_config_file_content(
    spec: &ConfigFileSpec,
    text: &str,
    files: &BTreeMap<String, String>,
) -> Result<(), ValueError> {
    let roots = yaml::parse_expanding_aliases(text, &mut Vec::new());
    let root = roots.iter().find(|root| !root.is_null());
    let entries = |root: &YamlNode, name: &str| match root.get(name).map(|node| &node.body) {
        Some(YamlValue::List(entries)) => entries.clone(),
        _ => Vec::new(),
    };
    let Some(root) = root else { return Ok(()) };
    if spec.field == ADMISSION_FILE_SPEC.field {
        for plugin in entries(root, "plugins") {
            check_plugin_file(&plugin, files)?;
            check_pod_security(&plugin)?;
        }
    } else if spec.field == AUTHENTICATION_FILE_SPEC.field {
        for authenticator in entries(root, "jwt") {
            check_jwt_authenticator(&authenticator)?;
        }
        if let Some(anonymous) = root.get("anonymous").filter(|node| !node.is_null()) {
            check_probes_are_allowed(anonymous, &entries(anonymous, "conditions"))?;
        }
    }
    Ok(())
}

/// Checks that kubelet and the load balancers can probe the API server, which they do without
/// credentials. The API server starts without that access, so its own check cannot find this mistake.
fn check_probes_are_allowed(
    anonymous: &YamlNode,
    conditions: &[YamlNode],
) -> Result<(), ValueError> {
    let enabled = anonymous.get("enabled").and_then(YamlNode::text);
    let is_enabled =
        enabled.is_some_and(|text| ["true", "yes", "on", "y"].contains(&&*text.to_lowercase()));
    let is_listed = |path| {
        let mut paths = conditions.iter().filter_map(|one| one.get("path")?.text());
        conditions.is_empty() || paths.any(|listed| listed == path)
    };
    let mut probes = ["/livez", "/readyz"].into_iter();
    match probes.find(|path| !is_enabled || !is_listed(*path)) {
        None => Ok(()),
        Some(path) => Err(ValueError::new(format!(
            "line {} of the authentication configuration does not allow anonymous access to \
             {path}, so the API server would fail its health probes",
            anonymous.place.line
        ))
        .with_hint(
            "set anonymous.enabled to true, and add {path: /livez} and {path: /readyz} to \
             anonymous.conditions",
        )),
    }
}

/// Checks that an admission plugin's config file exists. A relative path is resolved against the
/// admission configuration's directory.
fn check_plugin_file(
    plugin: &YamlNode,
    files: &BTreeMap<String, String>,
) -> Result<(), ValueError> {
    let Some(path) = plugin.get("path").filter(|path| !path.is_null()) else {
        return Ok(());
    };
    let name = path.text().unwrap_or_default();
    let own = name
        .strip_prefix(COMPONENT_FILES_DIR)
        .and_then(|rest| rest.strip_prefix('/'));
    let own = own.unwrap_or(name);
    let own = own.trim_start_matches("./");
    if own.starts_with('/') || files.contains_key(own) {
        return Ok(());
    }
    let message = format!(
        "line {} of the admission configuration refers to {}, which does not exist",
        path.place.line,
        quote_and_truncate(name)
    );
    Err(ValueError::new(message).with_hint(
        "add the admission plugin's file to cluster.apiServer.files under that name, or replace \
         path: with an inline configuration:",
    ))
}

/// Checks the levels and versions in the `PodSecurity` plugin's defaults.
fn check_pod_security(plugin: &YamlNode) -> Result<(), ValueError> {
    const LEVELS: [&str; 3] = ["privileged", "baseline", "restricted"];
    let named = plugin.get("name").and_then(YamlNode::text) == Some("PodSecurity");
    let defaults = plugin
        .get("configuration")
        .and_then(|own| own.get("defaults"));
    let Some(YamlValue::Map(defaults)) = defaults.filter(|_| named).map(|node| &node.body) else {
        return Ok(());
    };
    for (key, value) in defaults {
        let (name, text) = (
            key.text.as_deref().unwrap_or_default(),
            value.text().unwrap_or_default(),
        );
        let minor = text.strip_prefix("v1.");
        let version = minor.is_some_and(|minor| minor.parse::<u16>().is_ok()) || text == "latest";
        let hint = match name {
            _ if text.is_empty() || value.is_null() => continue,
            "enforce" | "audit" | "warn" if !LEVELS.contains(&text) => LEVELS.join(", "),
            "enforce-version" | "audit-version" | "warn-version" if !version => {
                "use latest, or a minor version such as v1.33, as the PodSecurity version"
                    .to_owned()
            }
            _ => continue,
        };
        let line = value.place.line;
        let message = format!(
            "line {line} of the admission configuration has an invalid value for {name}: {}",
            quote_and_truncate(text)
        );
        return Err(ValueError::new(message).with_hint(hint));
    }
    Ok(())
}

/// Checks a JWT authenticator's issuer and claim mappings.
fn check_jwt_authenticator(authenticator: &YamlNode) -> Result<(), ValueError> {
    let line = authenticator.place.line;
    let error = |problem: &str| {
        ValueError::new(format!(
            "the issuer on line {line} of the authentication configuration {problem}"
        ))
    };
    let own = authenticator.get("issuer");
    let text = |name: &str| own.and_then(|own| own.get(name)).and_then(YamlNode::text);
    if !text("url").unwrap_or_default().starts_with("https://") {
        return Err(error("must have an https:// url").with_hint(
            "write the JWT issuer like issuer: {url: https://sso.example, audiences: [kubernetes]}",
        ));
    }
    let audiences = own.and_then(|own| own.get("audiences"));
    let audiences = match audiences.map(|node| &node.body) {
        Some(YamlValue::List(entries)) => entries.len(),
        _ => 0,
    };
    if audiences == 0 {
        return Err(error("must have at least one audience").with_hint(
            "list the OIDC client ID that the tokens are issued for, such as audiences: \
             [kubernetes]",
        ));
    }
    if audiences > 1 && text("audienceMatchPolicy") != Some("MatchAny") {
        return Err(
            error("has several JWT audiences, which requires an audienceMatchPolicy")
                .with_hint("add audienceMatchPolicy: MatchAny"),
        );
    }
    let mappings = authenticator.get("claimMappings");
    for name in ["username", "groups"] {
        let mapping = mappings.and_then(|mappings| mappings.get(name));
        let mapping_field = |field: &str| mapping.and_then(|mapping| mapping.get(field));
        let is_set = |field| mapping_field(field).is_some_and(|node| !node.is_null());
        let (claim, expression) = (is_set("claim"), is_set("expression"));
        if !claim && !expression && name == "username" {
            return Err(error("has no claim mapping for the username").with_hint(
                "add a mapping such as claimMappings: {username: {claim: email, prefix: 'sso:'}}",
            ));
        }
        if claim && mapping_field("prefix").is_none_or(YamlNode::is_null) {
            let message = format!("has no prefix in the claim mapping for {name}");
            return Err(error(&message).with_hint(
                "set prefix: '' in the claim mapping if you want no prefix for the JWT claim's \
                 values",
            ));
        }
    }
    Ok(())
}
