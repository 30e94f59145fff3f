//! Renders containerd's config, its per-registry `hosts.toml` files and its environment file.

use std::collections::BTreeSet;

use machine_config::{ClusterSecrets, Containerd, MachineConfig, Mirror};
use serde_json::{Map, Value};
use toml::Table;

use super::cni::{CNI_BINARIES, CNI_BINARIES_OF_OTHERS, CNI_CONFIG};
use super::egress;
use crate::facts::HostFacts;
use crate::files::RenderedFile;

const CONFIG: &str = "/etc/containerd/config.toml";
/// The folder of the `hosts.toml` files. containerd reads them at each pull, so a change needs no restart.
pub(crate) const REGISTRIES: &str = "/etc/containerd/certs.d";

/// The first line of each `hosts.toml` that the agent writes. Add-ons such as Spegel write such files too, and those are never removed.
pub const HOSTS_MARKER: &str = "# Written by machined. Changes are overwritten.\n";

/// Renders the config for containerd 2.4, the environment file of its unit, and one `hosts.toml`
/// for each registry that has settings.
#[must_use]
pub fn containerd(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
) -> Vec<RenderedFile> {
    let wish = config.containerd();
    let mut files = vec![RenderedFile::public(
        CONFIG,
        with(&wish.extra_config, main_config(wish, binaries(config))),
    )];
    files.extend(egress::environment(config, facts, secrets));
    let known = secrets.map(|secrets| &secrets.registries);
    let clients = known.into_iter().flatten();
    let clients = clients.filter(|(_, client)| client.certificate.is_some());
    let clients = clients.map(|(host, _)| host);
    let registries: BTreeSet<_> = wish
        .registry_mirrors
        .keys()
        .chain(wish.registries.keys())
        .chain(clients)
        .collect();
    for registry in registries {
        let of = |host: &str| egress::registry(host, config, secrets);
        let (mut text, own) = of(registry);
        files.extend(own);
        // containerd uses `_default` for every registry that has no directory of its own.
        let folder = if registry.as_str() == "*" {
            "_default"
        } else {
            registry
        };
        let path = format!("{REGISTRIES}/{folder}/hosts.toml");
        if let Some(mirror) = wish.registry_mirrors.get(registry) {
            text.push_str(&hosts(mirror, |host| of(host).0));
        }
        files.push(RenderedFile::public(path, format!("{HOSTS_MARKER}{text}")));
    }
    files
}

/// The folders that containerd searches for CNI plugins, in order. An add-on cannot replace a plugin of the built-in network.
fn binaries(config: &MachineConfig) -> [&'static str; 2] {
    if config.network_addon().is_built_in() {
        [CNI_BINARIES, CNI_BINARIES_OF_OTHERS]
    } else {
        [CNI_BINARIES_OF_OTHERS, CNI_BINARIES]
    }
}

/// Renders `config.toml` without the user's extra settings.
///
/// The `opt` plugin is disabled because it creates a directory in the read-only root file system.
/// The OOM score makes containerd one of the last processes to be killed, because every container's
/// shim depends on it.
fn main_config(settings: &Containerd, binaries: [&str; 2]) -> String {
    let sandbox_image = quote(&settings.sandbox_image);
    let binaries = binaries.map(quote).join(", ");
    let disable_apparmor = !settings.app_armor;
    format!(
        r#"version = 4
root = "/var/lib/containerd"
state = "/run/containerd"
oom_score = -999
disabled_plugins = ["io.containerd.internal.v1.opt"]

[plugins."io.containerd.cri.v1.images"]
snapshotter = "overlayfs"

[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = {sandbox_image}

[plugins."io.containerd.cri.v1.images".registry]
config_path = "{REGISTRIES}"

[plugins."io.containerd.cri.v1.runtime"]
disable_apparmor = {disable_apparmor}

[plugins."io.containerd.cri.v1.runtime".cni]
bin_dirs = [{binaries}]
conf_dir = "{CNI_CONFIG}"

[plugins."io.containerd.cri.v1.runtime".containerd]
default_runtime_name = "runc"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc.options]
SystemdCgroup = true
"#
    )
}

/// Merges the user's extra settings into the config. Also sets `required_plugins`: otherwise
/// containerd would keep running without the CRI plugin if that rejects its settings, and kubelet
/// would fail instead.
fn with(extra: &Map<String, Value>, text: String) -> String {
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
                table.extend(toml(value).map(|value| (name.clone(), value)));
            }
        }
    }
}

/// Converts a JSON value to TOML. Returns `None` for null, which TOML cannot represent.
fn toml(value: &Value) -> Option<toml::Value> {
    Some(match value {
        Value::Null => return None,
        Value::Bool(is) => (*is).into(),
        Value::Number(number) => match number.as_i64() {
            Some(whole) => whole.into(),
            None => number.as_f64()?.into(),
        },
        Value::String(text) => text.as_str().into(),
        Value::Array(all) => toml::Value::Array(all.iter().filter_map(toml).collect()),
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
fn hosts(mirror: &Mirror, known: impl Fn(&str) -> String) -> String {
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
        text.push_str(&known(host.split('/').next().unwrap_or_default()));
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

    const FOLDERS: [&str; 2] = [CNI_BINARIES, CNI_BINARIES_OF_OTHERS];

    #[test]
    fn apparmor_is_off_unless_the_config_turns_it_on() {
        for (setting, disabled) in [("", true), (", containerd: {appArmor: true}", false)] {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1{setting}}}\n\
                 cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: v1.37.0}}\n"
            );
            let config = machine_config::read(text.as_bytes()).unwrap().config;
            let parsed: Table = main_config(config.containerd(), FOLDERS).parse().unwrap();
            let runtime = &parsed["plugins"]["io.containerd.cri.v1.runtime"];
            assert_eq!(runtime["disable_apparmor"].as_bool(), Some(disabled));
        }
    }

    #[test]
    fn is_toml_with_the_sandbox_image_in_it() {
        let settings = Containerd {
            sandbox_image: "odd\"name\\:1".to_owned(),
            ..Containerd::default()
        };
        let parsed: toml::Table = main_config(&settings, FOLDERS).parse().unwrap();
        let images = &parsed["plugins"]["io.containerd.cri.v1.images"];
        let sandbox = &images["pinned_images"]["sandbox"];
        assert_eq!(sandbox.as_str(), Some("odd\"name\\:1"));
        let runtime = &parsed["plugins"]["io.containerd.cri.v1.runtime"];
        let runc = &runtime["containerd"]["runtimes"]["runc"]["options"];
        assert_eq!(runc["SystemdCgroup"].as_bool(), Some(true));
    }

    #[test]
    fn a_documents_fields_are_merged_and_what_is_ours_stays() {
        let text = main_config(&Containerd::default(), FOLDERS);
        assert_eq!(with(&Map::new(), text.clone()), text);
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
        let merged: Table = with(extra.as_object().unwrap(), text).parse().unwrap();
        assert_eq!(merged["oom_score"].as_integer(), Some(-500));
        let runtime = &merged["plugins"][runtime];
        assert_eq!(
            runtime["device_ownership_from_security_context"].as_bool(),
            Some(true)
        );
        assert_eq!(runtime["cni"]["bin_dirs"][0].as_str(), Some(CNI_BINARIES));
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
    fn override_path_is_passed_to_containerd() {
        for override_path in [false, true] {
            let endpoints = vec!["https://cache.example/dockerhub".to_owned()];
            let text = hosts(
                &Mirror {
                    endpoints,
                    override_path,
                },
                |_| String::new(),
            );
            assert_eq!(text.contains("override_path = true"), override_path);
        }
    }

    #[test]
    fn mirrors_keep_their_order() {
        let hosts = |endpoints: &[&str]| {
            let endpoints: Vec<_> = endpoints.iter().map(|one| (*one).to_owned()).collect();
            let mirror = Mirror {
                endpoints,
                ..Mirror::default()
            };
            hosts(&mirror, |_| String::new())
        };
        let text = hosts(&[
            "https://b.example",
            "http://a.example:5000",
            "https://b.example",
        ]);
        let below = hosts(&["https://harbor.example/v2/proxy"]);
        assert!(below.contains("override_path = true") && !text.contains("override_path"));
        let parsed: toml::Table = text.parse().unwrap();
        let hosts = parsed["host"].as_table().unwrap();
        assert_eq!(hosts.len(), 2);
        assert!(text.find("b.example") < text.find("a.example"));
    }
}
