//! Checks the API server's admission and authentication configurations for the common mistakes that
//! would make it exit.

use std::collections::BTreeMap;

use super::program_files::{ADMISSION, AUTHENTICATION, Typed};
use crate::path::quote;
use crate::problem::Fault;
use crate::types::PROGRAM_FILES;
use crate::yaml::{self, Body, Node};

/// Checks the content of one configuration file. `files` has the component's other files, by name.
pub(super) fn judge(
    one: &Typed,
    text: &str,
    files: &BTreeMap<String, String>,
) -> Result<(), Fault> {
    let roots = yaml::parse_resolved(text, &mut Vec::new());
    let root = roots.iter().find(|root| !root.is_nothing());
    let entries = |root: &Node, name: &str| match root.get(name).map(|node| &node.body) {
        Some(Body::List(entries)) => entries.clone(),
        _ => Vec::new(),
    };
    let Some(root) = root else { return Ok(()) };
    if one.field == ADMISSION.field {
        for plugin in entries(root, "plugins") {
            plugin_file(&plugin, files)?;
            pod_security(&plugin)?;
        }
    } else if one.field == AUTHENTICATION.field {
        for authenticator in entries(root, "jwt") {
            issuer(&authenticator)?;
        }
    }
    Ok(())
}

/// Checks that an admission plugin's config file exists. A relative path is resolved against the
/// admission configuration's directory.
fn plugin_file(plugin: &Node, files: &BTreeMap<String, String>) -> Result<(), Fault> {
    let Some(path) = plugin.get("path").filter(|path| !path.is_nothing()) else {
        return Ok(());
    };
    let name = path.text().unwrap_or_default();
    let own = name
        .strip_prefix(PROGRAM_FILES)
        .and_then(|rest| rest.strip_prefix('/'));
    let own = own.unwrap_or(name);
    let own = own.trim_start_matches("./");
    if own.starts_with('/') || files.contains_key(own) {
        return Ok(());
    }
    let message = format!(
        "line {} of the admission configuration refers to {}, which does not exist",
        path.place.line,
        quote(name)
    );
    Err(Fault::new(message).hint(
        "add the file to cluster.apiServer.files under that name, or replace path: with an inline configuration:",
    ))
}

/// Checks the levels and versions in the `PodSecurity` plugin's defaults.
fn pod_security(plugin: &Node) -> Result<(), Fault> {
    const LEVELS: [&str; 3] = ["privileged", "baseline", "restricted"];
    let named = plugin.get("name").and_then(Node::text) == Some("PodSecurity");
    let defaults = plugin
        .get("configuration")
        .and_then(|own| own.get("defaults"));
    let Some(Body::Map(defaults)) = defaults.filter(|_| named).map(|node| &node.body) else {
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
            _ if text.is_empty() || value.is_nothing() => continue,
            "enforce" | "audit" | "warn" if !LEVELS.contains(&text) => LEVELS.join(", "),
            "enforce-version" | "audit-version" | "warn-version" if !version => {
                "use latest, or a minor version such as v1.33".to_owned()
            }
            _ => continue,
        };
        let line = value.place.line;
        let message = format!("line {line} of the admission configuration has an invalid value for {name}: {}", quote(text));
        return Err(Fault::new(message).hint(hint));
    }
    Ok(())
}

/// Checks a JWT authenticator's issuer and claim mappings.
fn issuer(authenticator: &Node) -> Result<(), Fault> {
    let line = authenticator.place.line;
    let fault = |what: &str| Fault::new(format!("the issuer on line {line} of the authentication configuration {what}"));
    let own = authenticator.get("issuer");
    let text = |name: &str| own.and_then(|own| own.get(name)).and_then(Node::text);
    if !text("url").unwrap_or_default().starts_with("https://") {
        return Err(fault("must have an https:// url")
            .hint("write the issuer like issuer: {url: https://sso.example, audiences: [kubernetes]}"));
    }
    let audiences = own.and_then(|own| own.get("audiences"));
    let audiences = match audiences.map(|node| &node.body) {
        Some(Body::List(entries)) => entries.len(),
        _ => 0,
    };
    if audiences == 0 {
        return Err(fault("must have at least one audience")
            .hint("list the client ID that the tokens are issued for, such as audiences: [kubernetes]"));
    }
    if audiences > 1 && text("audienceMatchPolicy") != Some("MatchAny") {
        return Err(fault("has several audiences, which requires a match policy").hint("add audienceMatchPolicy: MatchAny"));
    }
    let mappings = authenticator.get("claimMappings");
    for name in ["username", "groups"] {
        let mapping = mappings.and_then(|mappings| mappings.get(name));
        let said = |field: &str| mapping.and_then(|mapping| mapping.get(field));
        let given = |field| said(field).is_some_and(|node| !node.is_nothing());
        let (claim, expression) = (given("claim"), given("expression"));
        if !claim && !expression && name == "username" {
            return Err(fault("has no claim mapping for the username")
                .hint("add a mapping such as claimMappings: {username: {claim: email, prefix: 'sso:'}}"));
        }
        if claim && said("prefix").is_none_or(Node::is_nothing) {
            let message = format!("has no prefix in the claim mapping for {name}");
            return Err(fault(&message).hint("set prefix: '' if you want no prefix"));
        }
    }
    Ok(())
}
