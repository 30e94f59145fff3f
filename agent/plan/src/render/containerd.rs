//! Renders containerd's config, its per-registry `hosts.toml` files and its environment file.

use std::collections::BTreeSet;

use machine_config::{
    ClusterSecrets, ContainerdSettings, EMBEDDED_CONTAINER_IMAGE_NAME, MachineConfig,
    RegistryMirror,
};
use serde_json::{Map, Value, json};
use toml::Table;

use super::cni::{ADDON_CNI_BIN_DIR, CNI_BIN_DIR, CNI_CONFIG_DIR};
use super::egress;
use crate::facts::HostFacts;
use crate::render::files::RenderedFile;

const CONFIG_PATH: &str = "/etc/containerd/config.toml";
/// The directory of the `hosts.toml` files. containerd reads them at each pull, so a change needs
/// no restart.
pub(crate) const REGISTRY_HOSTS_DIR: &str = "/etc/containerd/certs.d";

/// Whether containerd reads the file for each pull, so that a change needs no restart. That holds for
/// a registry's `hosts.toml` and certificates, but not for the passwords beside the certificates.
pub(crate) fn is_read_at_each_pull(path: &str) -> bool {
    let tls_file = path.strip_prefix(super::REGISTRY_TLS_DIR);
    path.starts_with(REGISTRY_HOSTS_DIR) || tls_file.is_some_and(|name| name != "/credentials.toml")
}

const TRANSFER_PLUGIN: &str = "io.containerd.transfer.v1.local";

/// The first line of each `hosts.toml` that the agent writes. Add-ons such as Spegel write such files too, and those are never removed.
pub const MANAGED_HOSTS_TOML_HEADER: &str = "# Written by machined. Changes are overwritten.\n";

/// Renders the config for containerd 2.4, the environment file of its unit, and one `hosts.toml`
/// for each registry that has settings.
#[must_use]
pub fn containerd_files(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
) -> Vec<RenderedFile> {
    let settings = config.containerd();
    let mut text = main_config(settings, cni_bin_dirs(config));
    // The passwords have their own file, because the machine API can read the main config.
    let credentials = egress::host_credentials_file(secrets);
    // Without `imports`, containerd would let add-ons' files in /etc/containerd/conf.d override the config.
    let imports = credentials.as_ref().map(|file| quote(&file.path));
    text.insert_str(0, &format!("imports = [{}]\n", imports.unwrap_or_default()));
    let text = with_extra_config(&runtime_handlers(facts), text);
    let text = with_extra_config(&settings.extra_config, text);
    let mut files = vec![RenderedFile::world_readable(CONFIG_PATH, text)];
    files.extend(credentials);
    files.extend(egress::containerd_env_file(config, facts, secrets));
    let registry_secrets = secrets.map(|secrets| &secrets.registries);
    let clients = registry_secrets.into_iter().flatten();
    let clients = clients.filter(|(_, client)| client.certificate.is_some());
    let clients = clients.map(|(host, _)| host);
    let registries: BTreeSet<_> = settings
        .registry_mirrors
        .keys()
        .chain(settings.registries.keys())
        .chain(clients)
        .collect();
    for registry in registries {
        let tls_settings = |host: &str| egress::registry_tls_lines_and_files(host, config, secrets);
        let (mut text, own) = tls_settings(registry);
        files.extend(own);
        // containerd uses `_default` for every registry that has no directory of its own.
        let folder = if registry.as_str() == "*" {
            "_default"
        } else {
            registry
        };
        let path = format!("{REGISTRY_HOSTS_DIR}/{folder}/hosts.toml");
        if let Some(mirror) = settings.registry_mirrors.get(registry) {
            text.push_str(&mirror_sections(mirror, |host| tls_settings(host).0));
        }
        files.push(RenderedFile::world_readable(
            path,
            format!("{MANAGED_HOSTS_TOML_HEADER}{text}"),
        ));
    }
    files
}

/// Returns the settings that add the runtime handlers of the active extensions.
fn runtime_handlers(facts: &HostFacts) -> Map<String, Value> {
    let handlers = facts
        .extensions
        .runtime_handlers
        .iter()
        .map(|(name, handler)| {
            let runtime =
                json!({ "runtime_type": handler.runtime_type, "options": handler.options });
            (name.clone(), runtime)
        });
    let runtimes: Map<_, _> = handlers.collect();
    if runtimes.is_empty() {
        return Map::new();
    }
    let plugins =
        json!({ "io.containerd.cri.v1.runtime": { "containerd": { "runtimes": runtimes } } });
    Map::from_iter([("plugins".to_owned(), plugins)])
}

/// The directories that containerd searches for CNI plugins, in order. An add-on cannot replace a
/// plugin of the built-in network.
fn cni_bin_dirs(config: &MachineConfig) -> [&'static str; 2] {
    if config.network_addon().is_built_in() {
        [CNI_BIN_DIR, ADDON_CNI_BIN_DIR]
    } else {
        [ADDON_CNI_BIN_DIR, CNI_BIN_DIR]
    }
}

/// Renders `config.toml` without the user's extra settings.
///
/// The `opt` plugin is disabled because it creates a directory in the read-only root file system.
/// The OOM score makes containerd one of the last processes to be killed, because every container's
/// shim depends on it.
fn main_config(settings: &ContainerdSettings, bin_dirs: [&str; 2]) -> String {
    let sandbox_image = quote(&settings.sandbox_image);
    // kubelet never deletes a pinned image. The embedded image cannot be pulled again, so it stays
    // pinned if another image is the sandbox image.
    let embedded_pin = if settings.sandbox_image == EMBEDDED_CONTAINER_IMAGE_NAME {
        String::new()
    } else {
        format!("\nembedded = {}", quote(EMBEDDED_CONTAINER_IMAGE_NAME))
    };
    let bin_dirs = bin_dirs.map(quote).join(", ");
    // Otherwise a power cut soon after a pull leaves empty files in an image that counts as complete.
    // The setting bypasses the transfer plugin, so a config for that plugin moves the sync there.
    let plugins = settings.extra_config.get("plugins");
    let sync_pulls = plugins.is_none_or(|plugins| plugins.get(TRANSFER_PLUGIN).is_none());
    let transfer_sync = if sync_pulls {
        String::new()
    } else {
        format!("\n[plugins.\"{TRANSFER_PLUGIN}\"]\nsync_fs = true\n")
    };
    let disable_apparmor = !settings.app_armor;
    format!(
        r#"version = 4
root = "/var/lib/containerd"
state = "/run/containerd"
oom_score = -999
disabled_plugins = ["io.containerd.internal.v1.opt"]

[plugins."io.containerd.cri.v1.images"]
snapshotter = "overlayfs"
image_pull_with_sync_fs = {sync_pulls}

[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = {sandbox_image}{embedded_pin}

[plugins."io.containerd.cri.v1.images".registry]
config_path = "{REGISTRY_HOSTS_DIR}"

[plugins."io.containerd.cri.v1.runtime"]
disable_apparmor = {disable_apparmor}

[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = [{bin_dirs}]
conf_dir = "{CNI_CONFIG_DIR}"

[plugins."io.containerd.cri.v1.runtime".containerd]
default_runtime_name = "runc"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
SystemdCgroup = true
{transfer_sync}"#
    )
}

/// Merges the user's extra settings into the config. Also sets `required_plugins`: otherwise
/// containerd would keep running without the CRI plugin if that rejects its settings, and kubelet
/// would fail instead.
fn with_extra_config(extra: &Map<String, Value>, text: String) -> String {
    let (false, Ok(mut config)) = (extra.is_empty(), text.parse::<Table>()) else {
        return text;
    };
    let required = ["io.containerd.grpc.v1.cri"].map(toml::Value::from);
    config.insert("required_plugins".to_owned(), required.to_vec().into());
    merge(&mut config, extra);
    config.to_string()
}

fn merge(table: &mut Table, fields: &Map<String, Value>) {
    for (name, value) in fields {
        match (table.get_mut(name), value) {
            (Some(toml::Value::Table(own)), Value::Object(fields)) => merge(own, fields),
            _ => {
                table.extend(json_to_toml(value).map(|value| (name.clone(), value)));
            }
        }
    }
}

/// Converts a JSON value to TOML. Returns `None` for null, which TOML cannot represent.
fn json_to_toml(value: &Value) -> Option<toml::Value> {
    Some(match value {
        Value::Null => return None,
        Value::Bool(flag) => (*flag).into(),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => integer.into(),
            None => number.as_f64()?.into(),
        },
        Value::String(text) => text.as_str().into(),
        Value::Array(all) => toml::Value::Array(all.iter().filter_map(json_to_toml).collect()),
        Value::Object(fields) => {
            let mut table = Table::new();
            merge(&mut table, fields);
            table.into()
        }
    })
}

/// Renders the mirror sections of a `hosts.toml`, in the user's order. There is no `server` line,
/// so the registry itself is tried last.
///
/// `host_settings` returns the additional lines for a mirror's host.
fn mirror_sections(mirror: &RegistryMirror, host_settings: impl Fn(&str) -> String) -> String {
    let endpoints = &mirror.endpoints;
    let mut text = String::new();
    for (index, endpoint) in endpoints.iter().enumerate() {
        // Skip duplicates, because TOML does not allow the same table twice.
        if endpoints[..index].contains(endpoint) {
            continue;
        }
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(&format!(
            "[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\n",
            quote(endpoint)
        ));
        // Without `override_path`, containerd appends "/v2" to the path, but Harbor's project URLs
        // already contain it.
        if mirror.override_path || endpoint.contains("/v2/") {
            text.push_str("override_path = true\n");
        }
        let host = endpoint.split("://").nth(1).unwrap_or_default();
        text.push_str(&host_settings(host.split('/').next().unwrap_or_default()));
    }
    text
}

/// Quotes text as a TOML basic string. JSON quoting works because its escapes are a subset of
/// TOML's.
fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CNI_DIRS: [&str; 2] = [CNI_BIN_DIR, ADDON_CNI_BIN_DIR];

    #[test]
    fn apparmor_is_off_unless_the_config_turns_it_on() {
        for (setting, disabled) in [("", true), (", containerd: {appArmor: true}", false)] {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1{setting}}}\n\
                 cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: v1.37.0}}\n"
            );
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            let parsed: Table = main_config(config.containerd(), CNI_DIRS).parse().unwrap();
            let runtime = &parsed["plugins"]["io.containerd.cri.v1.runtime"];
            assert_eq!(runtime["disable_apparmor"].as_bool(), Some(disabled));
        }
    }

    #[test]
    fn pulls_are_synced_by_the_transfer_plugin_if_the_config_uses_it() {
        let mut settings = ContainerdSettings::default();
        assert!(main_config(&settings, CNI_DIRS).contains("image_pull_with_sync_fs = true"));
        let plugins = json!({ TRANSFER_PLUGIN: { "max_concurrent_downloads": 9 } });
        settings.extra_config.insert("plugins".to_owned(), plugins);
        let text = with_extra_config(&settings.extra_config, main_config(&settings, CNI_DIRS));
        assert!(text.contains("image_pull_with_sync_fs = false"));
        let transfer = &text.parse::<Table>().unwrap()["plugins"][TRANSFER_PLUGIN];
        assert_eq!(transfer["sync_fs"].as_bool(), Some(true));
        assert_eq!(transfer["max_concurrent_downloads"].as_integer(), Some(9));
    }

    #[test]
    fn config_is_valid_toml_with_escaped_sandbox_image() {
        let settings = ContainerdSettings {
            sandbox_image: "odd\"name\\:1".to_owned(),
            ..ContainerdSettings::default()
        };
        let parsed: toml::Table = main_config(&settings, CNI_DIRS).parse().unwrap();
        let images = &parsed["plugins"]["io.containerd.cri.v1.images"];
        let embedded = &images["pinned_images"]["embedded"];
        assert_eq!(embedded.as_str(), Some(EMBEDDED_CONTAINER_IMAGE_NAME));
        let sandbox = &images["pinned_images"]["sandbox"];
        assert_eq!(sandbox.as_str(), Some("odd\"name\\:1"));
        let runtime = &parsed["plugins"]["io.containerd.cri.v1.runtime"];
        let runc = &runtime["containerd"]["runtimes"]["runc"]["options"];
        assert_eq!(runc["SystemdCgroup"].as_bool(), Some(true));
    }

    #[test]
    fn extra_config_is_merged_without_losing_defaults() {
        let text = main_config(&ContainerdSettings::default(), CNI_DIRS);
        assert_eq!(with_extra_config(&Map::new(), text.clone()), text);
        let runtime = "io.containerd.cri.v1.runtime";
        let extra = serde_json::json!({
            "oom_score": -500,
            "plugins": {
                runtime: {
                    "device_ownership_from_security_context": true,
                    "containerd": {"runtimes": {"odd \"one\"": {"runtime_type": "io.containerd.runc.v2", "pod_annotations": ["a.*"]}}},
                },
            },
        });
        let merged: Table = with_extra_config(extra.as_object().unwrap(), text)
            .parse()
            .unwrap();
        assert_eq!(merged["oom_score"].as_integer(), Some(-500));
        let runtime = &merged["plugins"][runtime];
        assert_eq!(
            runtime["device_ownership_from_security_context"].as_bool(),
            Some(true)
        );
        assert_eq!(runtime["cni"]["bin_dirs"][0].as_str(), Some(CNI_BIN_DIR));
        let runtimes = &runtime["containerd"]["runtimes"];
        assert_eq!(
            runtimes["runc"]["options"]["SystemdCgroup"].as_bool(),
            Some(true)
        );
        assert_eq!(
            runtimes["odd \"one\""]["pod_annotations"][0].as_str(),
            Some("a.*")
        );
    }

    #[test]
    fn mirror_hosts_toml_sets_override_path_if_the_mirror_enables_it() {
        for override_path in [false, true] {
            let endpoints = vec!["https://cache.example/dockerhub".to_owned()];
            let text = mirror_sections(
                &RegistryMirror {
                    endpoints,
                    override_path,
                },
                |_| String::new(),
            );
            assert_eq!(text.contains("override_path = true"), override_path);
        }
    }

    #[test]
    fn mirror_endpoints_keep_order_are_deduplicated_and_set_override_path_for_v2_paths() {
        let hosts = |endpoints: &[&str]| {
            let endpoints: Vec<_> = endpoints
                .iter()
                .map(|endpoint| (*endpoint).to_owned())
                .collect();
            let mirror = RegistryMirror {
                endpoints,
                ..RegistryMirror::default()
            };
            mirror_sections(&mirror, |_| String::new())
        };
        let text = hosts(&[
            "https://b.example",
            "http://a.example:5000",
            "https://b.example",
        ]);
        let with_path = hosts(&["https://harbor.example/v2/proxy"]);
        assert!(with_path.contains("override_path = true") && !text.contains("override_path"));
        let parsed: toml::Table = text.parse().unwrap();
        let hosts = parsed["host"].as_table().unwrap();
        assert_eq!(hosts.len(), 2);
        assert!(text.find("b.example") < text.find("a.example"));
    }
}
