//! Collects proxy and registry credentials from the input. They go into the cluster secrets,
//! because a machine config has no fields for them.

use std::collections::BTreeMap;

use machine_config::checks::{is_pair, registry_host};
use machine_config::{ClusterSecrets, RegistryClient, User};
use machine_pki::Secret;
use percent_encoding::percent_decode_str;

use super::draft::Draft;

/// Docker Hub's hostnames. Image names use `docker.io` instead.
const HUB: [&str; 2] = ["registry-1.docker.io", "index.docker.io"];

/// The proxy and registry credentials that were found in the imported files.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Credentials {
    proxy: Option<User>,
    registries: BTreeMap<String, RegistryClient>,
}

impl Credentials {
    /// Adds the credentials that `secrets` does not have yet. Returns the names of the fields that
    /// changed.
    pub fn add_to(&self, secrets: &mut ClusterSecrets) -> Vec<&'static str> {
        let mut fields = Vec::new();
        if secrets.proxy.is_none() && self.proxy.is_some() {
            secrets.proxy.clone_from(&self.proxy);
            fields.push("proxy");
        }
        let mut added = false;
        for (host, client) in &self.registries {
            if !secrets.registries.contains_key(host) {
                secrets.registries.insert(host.clone(), client.clone());
                added = true;
            }
        }
        fields.extend(added.then_some("registries"));
        fields
    }

    /// Stores the credentials of a proxy URL, and returns the URL without them. Returns that URL as
    /// `Err` if the credentials are invalid or differ from those stored earlier.
    pub(super) fn proxy(&mut self, url: &str) -> Result<String, String> {
        let Some((scheme, rest)) = url.split_once("://") else {
            return Ok(url.to_owned());
        };
        // Split at the last `@`, because an unescaped password may contain special characters.
        let Some((user, host)) = rest.rsplit_once('@') else {
            return Ok(url.to_owned());
        };
        let bare = format!("{scheme}://{host}");
        let (username, password) = user.split_once(':').unwrap_or((user, ""));
        let decoded = |text: &str| {
            let text = percent_decode_str(text).decode_utf8();
            text.ok()
                .filter(|text| !text.chars().any(char::is_control))
                .map(|text| text.into_owned())
        };
        let (Some(username), Some(password)) = (decoded(username), decoded(password)) else {
            return Err(bare);
        };
        let password = Secret::new(password);
        let user = User { username, password };
        let other = self.proxy.as_ref().is_some_and(|known| *known != user);
        if other || user.username.is_empty() || user.username.contains(':') {
            return Err(bare);
        }
        self.proxy = Some(user);
        Ok(bare)
    }

    /// Stores the credentials for a registry. Returns `false` if the host is invalid, or if the
    /// certificate and key do not match.
    pub(super) fn registry(
        &mut self,
        host: &str,
        user: Option<User>,
        certificate: Option<(String, Secret)>,
    ) -> bool {
        let host = if HUB.contains(&host) {
            "docker.io"
        } else {
            host
        };
        let paired = |pair: &(String, Secret)| is_pair(&pair.0, pair.1.expose());
        if registry_host(host).is_err() || !certificate.as_ref().is_none_or(paired) {
            return false;
        }
        let client = self.registries.entry(host.to_owned());
        let client = client.or_insert(RegistryClient {
            user: None,
            certificate: None,
        });
        client.user = user.or(client.user.take());
        client.certificate = certificate.or(client.certificate.take());
        true
    }

    /// Copies a mirror's credentials to the registry that it mirrors. Machines look up credentials
    /// by the registry in the image name.
    pub(super) fn behind_mirrors(&mut self, draft: &Draft) {
        let mut more = Vec::new();
        for (host, url) in draft.mirrors() {
            let mirror = url.split_once("://").map_or(url, |(_, rest)| rest);
            let mirror = mirror.split('/').next().unwrap_or_default();
            let known = self.registries.contains_key(host) || registry_host(host).is_err();
            if let Some(client) = self.registries.get(mirror).filter(|_| !known) {
                more.push((host.to_owned(), client.clone()));
            }
        }
        self.registries.extend(more);
    }
}

impl Draft {
    /// Returns a (registry host, mirror URL) pair for each mirror in the draft.
    fn mirrors(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|entry| {
            let [_, _, part, machine_config::syntax::Step::Key(host), _] = entry.at.steps() else {
                return None;
            };
            let mirrors = *part == machine_config::syntax::Step::Key("registryMirrors".to_owned());
            let url = entry.value.as_str().filter(|_| mirrors)?;
            Some((host.as_str(), url))
        })
    }
}

/// Builds credentials from a separate username and password, or from the base64 `username:password`
/// form of HTTP Basic authentication.
pub(super) fn user(
    username: Option<String>,
    password: Option<String>,
    both: Option<&str>,
) -> Option<User> {
    let both = both.and_then(|both| data_encoding::BASE64.decode(both.as_bytes()).ok());
    let both = both.and_then(|both| String::from_utf8(both).ok());
    let both = both.as_deref().and_then(|both| both.split_once(':'));
    let (username, password) = match (username, password, both) {
        (Some(username), Some(password), _) => (username, password),
        (_, _, Some((username, password))) => (username.to_owned(), password.to_owned()),
        _ => return None,
    };
    let password = Secret::new(password);
    (!username.is_empty()).then_some(User { username, password })
}
