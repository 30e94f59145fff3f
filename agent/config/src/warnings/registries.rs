//! Warns about registry passwords that reach a server for which they were not meant, or miss their own.

use crate::machine::MachineConfig;
use crate::secrets::{ClusterSecrets, CredentialScope, RegistryCredentials, registry_server_name};
use crate::types::{ContainerdSettings, RegistryMirror};

/// Returns the warnings about the registry passwords in `secrets`, given the mirrors in `config`.
#[must_use]
pub fn registry_credential_warnings(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
) -> Vec<String> {
    let entries = || {
        secrets
            .registries
            .iter()
            .filter(|(_, entry)| entry.user.is_some())
    };
    let warnings = entries().filter_map(|(host, entry)| match entry.scope {
        None => unscoped_password_warning(config.containerd(), host, entry),
        Some(CredentialScope::Images) => None,
        Some(CredentialScope::Host) => {
            let (other, _) = entries().find(|(other, twin)| {
                *other > host && twin.scope == entry.scope && is_same_server(other, host)
            })?;
            Some(format!(
                "registries.{host} and registries.{other} in the secrets name the same server: \
                 remove one"
            ))
        }
    });
    warnings.collect()
}

fn unscoped_password_warning(
    settings: &ContainerdSettings,
    host: &str,
    entry: &RegistryCredentials,
) -> Option<String> {
    // kubelet uses this name for Docker Hub's images too.
    let registry = if host == "index.docker.io" {
        "docker.io"
    } else {
        host
    };
    // containerd uses the mirrors of `*` only for a registry without settings of its own.
    let has_settings = settings.registries.contains_key(registry) || entry.certificate.is_some();
    let for_all = settings.registry_mirrors.get("*").filter(|_| !has_settings);
    let own = settings.registry_mirrors.get(registry).or(for_all);
    if let Some(other) = own
        .into_iter()
        .flat_map(hosts_of)
        .find(|other| !is_same_server(other, host))
    {
        return Some(format!(
            "the password of registries.{host} in the secrets is sent to both {host} and its \
             mirror {other}: list each password under its own server with scope: host, or set \
             scope: images to keep this"
        ));
    }
    let mut mirrors = settings.registry_mirrors.iter();
    let is_mirror = mirrors.any(|(mirrored, mirror)| {
        !is_same_server(mirrored, host) && hosts_of(mirror).any(|other| is_same_server(other, host))
    });
    is_mirror.then(|| {
        format!(
            "the password of registries.{host} in the secrets is not used when {host} serves as a \
             mirror: set scope: host to use it, or scope: images to keep this"
        )
    })
}

fn hosts_of(mirror: &RegistryMirror) -> impl Iterator<Item = &str> {
    mirror
        .endpoints
        .iter()
        .filter_map(|url| url.split('/').nth(2))
}

fn is_same_server(one: &str, other: &str) -> bool {
    registry_server_name(one) == registry_server_name(other)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn password_that_reaches_another_server_or_misses_its_own_gets_a_warning() {
        let generated = crate::generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        let twins = "docker.io: {PASSWORD, scope: host}, index.docker.io: {PASSWORD, scope: host}";
        for (mirrored, mirror, entry, expected) in [
            (
                "docker.io",
                "cache.example",
                "docker.io: {PASSWORD}",
                "sent to both",
            ),
            (
                "docker.io",
                "cache.example",
                "index.docker.io: {PASSWORD}",
                "sent to both",
            ),
            (
                "'*'",
                "cache.example",
                "docker.io: {PASSWORD}",
                "sent to both",
            ),
            (
                "'*'",
                "cache.example:443",
                "cache.example: {PASSWORD}",
                "is not used",
            ),
            ("docker.io", "cache.example", twins, "the same server"),
            (
                "docker.io",
                "cache.example",
                "docker.io: {PASSWORD, scope: host}",
                "",
            ),
            (
                "docker.io",
                "cache.example",
                "docker.io: {PASSWORD, scope: images}",
                "",
            ),
            (
                "docker.io",
                "registry-1.docker.io",
                "docker.io: {PASSWORD}",
                "",
            ),
            ("quay.io", "cache.example", "docker.io: {PASSWORD}", ""),
        ] {
            let config = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1,\n  \
                 containerd: {{registryMirrors: {{{mirrored}: {{endpoints: ['https://{mirror}/v2/a']}}}}}}}}\n\
                 cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10,\n  \
                 kubernetesVersion: v1.37.0}}\n"
            );
            let config = crate::parse_and_validate(config.as_bytes()).unwrap().config;
            let entry = entry.replace("PASSWORD", "username: a, password: hidden");
            let text = format!("{}\nregistries: {{{entry}}}\n", generated.expose());
            let secrets = crate::parse_secrets_file(text.as_bytes()).unwrap();
            let found = registry_credential_warnings(&config, &secrets);
            assert_eq!(
                found.len(),
                usize::from(!expected.is_empty()),
                "{entry}: {found:?}"
            );
            assert!(found.concat().contains(expected), "{entry}: {found:?}");

            let written = crate::generate::render_secrets_yaml(&secrets);
            let again = crate::parse_secrets_file(written.expose().as_bytes()).unwrap();
            assert_eq!(again.registries, secrets.registries);
        }
    }
}
