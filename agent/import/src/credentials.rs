//! Collects proxy and registry credentials from the input. They go into the cluster secrets,
//! because a machine config has no fields for them.

use std::collections::BTreeMap;

use machine_config::checks::{check_registry_host, is_pem_certificate_and_key};
use machine_config::{ClusterSecrets, CredentialScope, RegistryCredentials, UserCredentials};
use machine_pki::Secret;
use percent_encoding::percent_decode_str;

/// Docker Hub's hostnames. Image names use `docker.io` instead.
const DOCKER_HUB_HOSTS: [&str; 2] = ["registry-1.docker.io", "index.docker.io"];

/// The proxy and registry credentials that were found in the imported files.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ImportedCredentials {
    proxy: Option<UserCredentials>,
    registries: BTreeMap<String, RegistryCredentials>,
}

impl ImportedCredentials {
    /// Adds the credentials that `secrets` does not have yet. Returns the names of the fields that
    /// changed.
    pub fn add_missing_to_secrets(&self, secrets: &mut ClusterSecrets) -> Vec<&'static str> {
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

    /// Describes each imported registry entry that was not added, because `secrets` has another one.
    pub fn describe_conflicts(&self, secrets: &ClusterSecrets) -> Vec<String> {
        let differs = |(host, own): &(&String, &RegistryCredentials)| {
            secrets.registries.get(*host) != Some(own)
        };
        let describe = |(host, _)| {
            format!(
                "the secrets already have other credentials or another scope for the registry \
                 {host}, and keep them; the imported ones need scope: host"
            )
        };
        self.registries
            .iter()
            .filter(differs)
            .map(describe)
            .collect()
    }

    /// Stores the credentials of a proxy URL, and returns the URL without them. Returns that URL as
    /// `Err` if the credentials are invalid or differ from those stored earlier.
    pub(super) fn take_proxy_url_credentials(
        &mut self,
        url: &str,
    ) -> Result<String, InvalidProxyCredentialsError> {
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
            return Err(InvalidProxyCredentialsError { bare_url: bare });
        };
        let password = Secret::new(password);
        let user = UserCredentials { username, password };
        let other = self.proxy.as_ref().is_some_and(|known| *known != user);
        if other || user.username.is_empty() || user.username.contains(':') {
            return Err(InvalidProxyCredentialsError { bare_url: bare });
        }
        self.proxy = Some(user);
        Ok(bare)
    }

    /// Stores the credentials for a registry. Returns `false` if the host is invalid, or if the
    /// certificate and key do not match.
    pub(super) fn add_registry(
        &mut self,
        host: &str,
        user: Option<UserCredentials>,
        certificate: Option<(String, Secret)>,
    ) -> bool {
        let host = if DOCKER_HUB_HOSTS.contains(&host) {
            "docker.io"
        } else {
            host
        };
        let paired = |pair: &(String, Secret)| is_pem_certificate_and_key(&pair.0, pair.1.expose());
        if check_registry_host(host).is_err() || !certificate.as_ref().is_none_or(paired) {
            return false;
        }
        let client = self.registries.entry(host.to_owned());
        let client = client.or_insert(RegistryCredentials {
            user: None,
            scope: None,
            certificate: None,
        });
        client.user = user.or(client.user.take());
        // Talos and containerd send a password only to the server that it is listed under.
        client.scope = client.user.is_some().then_some(CredentialScope::Host);
        client.certificate = certificate.or(client.certificate.take());
        true
    }
}

/// Builds credentials from a separate username and password, or from the base64 `username:password`
/// form of HTTP Basic authentication.
pub(super) fn parse_user_credentials(
    username: Option<String>,
    password: Option<String>,
    basic_auth: Option<&str>,
) -> Option<UserCredentials> {
    let basic_auth =
        basic_auth.and_then(|basic_auth| data_encoding::BASE64.decode(basic_auth.as_bytes()).ok());
    let basic_auth = basic_auth.and_then(|basic_auth| String::from_utf8(basic_auth).ok());
    let basic_auth = basic_auth
        .as_deref()
        .and_then(|basic_auth| basic_auth.split_once(':'));
    let (username, password) = match (username, password, basic_auth) {
        (Some(username), Some(password), _) => (username, password),
        (_, _, Some((username, password))) => (username.to_owned(), password.to_owned()),
        _ => return None,
    };
    let password = Secret::new(password);
    (!username.is_empty()).then_some(UserCredentials { username, password })
}

/// The credentials in a proxy URL are malformed, or differ from those in another proxy URL.
#[derive(Debug, thiserror::Error)]
#[error("cannot import the credentials of proxy {bare_url}")]
pub(super) struct InvalidProxyCredentialsError {
    pub(super) bare_url: String,
}
