//! Warns about registry passwords that can reach a server for which they were not meant.

use crate::machine::MachineConfig;
use crate::secrets::ClusterSecrets;

/// Returns a warning for each password without a `scope` that both a registry and its mirror receive.
#[must_use]
pub fn registry_credential_warnings(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
) -> Vec<String> {
    let settings = config.containerd();
    let entries = secrets.registries.iter();
    let entries = entries.filter(|(_, entry)| entry.user.is_some() && entry.scope.is_none());
    let warnings = entries.filter_map(|(registry, entry)| {
        // containerd uses the mirrors of `*` only for a registry without settings of its own.
        let has_settings =
            settings.registries.contains_key(registry) || entry.certificate.is_some();
        let for_all = settings.registry_mirrors.get("*").filter(|_| !has_settings);
        let mirror = settings.registry_mirrors.get(registry).or(for_all)?;
        let mut hosts = mirror
            .endpoints
            .iter()
            .filter_map(|url| url.split('/').nth(2));
        let other = hosts.find(|host| host != registry)?;
        Some(format!(
            "the password of registries.{registry} in the secrets is sent to both {registry} and \
             its mirror {other}: list each password under its own server with scope: host, or set \
             scope: images to keep this"
        ))
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn password_without_a_scope_gets_a_warning_if_a_mirror_receives_it_too() {
        let generated = crate::generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        for (mirrored, mirror, scope, count) in [
            ("docker.io", "cache.example", "", 1),
            ("'*'", "cache.example", "", 1),
            ("docker.io", "cache.example", ", scope: host", 0),
            ("docker.io", "cache.example", ", scope: images", 0),
            ("quay.io", "cache.example", "", 0),
            ("'*'", "docker.io", "", 0),
        ] {
            let config = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1,\n  \
                 containerd: {{registryMirrors: {{{mirrored}: {{endpoints: ['https://{mirror}/v2/a']}}}}}}}}\n\
                 cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10,\n  \
                 kubernetesVersion: v1.37.0}}\n"
            );
            let config = crate::parse_and_validate(config.as_bytes()).unwrap().config;
            let entry = format!("docker.io: {{username: a, password: hidden{scope}}}");
            let text = format!("{}\nregistries: {{{entry}}}\n", generated.expose());
            let secrets = crate::parse_secrets_file(text.as_bytes()).unwrap();
            let found = registry_credential_warnings(&config, &secrets);
            assert_eq!(found.len(), count, "{mirrored} {mirror} {scope}: {found:?}");

            let written = crate::generate::render_secrets_yaml(&secrets);
            let again = crate::parse_secrets_file(written.expose().as_bytes()).unwrap();
            assert_eq!(again.registries, secrets.registries);
        }
    }
}
