//! Validates `machine.containerd.extraConfig` against containerd's configuration format.

use serde_json::{Map, Value};

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::suggest::closest_match;

const RUNTIME_PLUGIN: &str = "io.containerd.cri.v1.runtime";
const GRPC_PLUGIN: &str = "io.containerd.server.v1.grpc";
const IMAGES_PLUGIN: &str = "io.containerd.cri.v1.images";

/// The containerd fields that the agent manages, each with a hint for the user.
const MANAGED_FIELDS: &[(&[&str], &str)] = &[
    (&["version"], "the containerd config version is always 4"),
    (
        &["root"],
        "containerd's data stays on the machine's state partition",
    ),
    (
        &["state"],
        "containerd's state directory is fixed, and is cleared at each boot",
    ),
    (
        &["imports"],
        "put the imported file's settings directly in machine.containerd.extraConfig",
    ),
    (
        &["disabled_plugins"],
        "the agent disables the containerd plugins that the machine does not support",
    ),
    (
        &["required_plugins"],
        "the agent sets the containerd plugins that the machine requires",
    ),
    (
        &["plugins", GRPC_PLUGIN, "address"],
        "kubelet connects to containerd at a fixed socket path",
    ),
    (
        &["plugins", IMAGES_PLUGIN, "snapshotter"],
        "the embedded container images require the overlayfs snapshotter",
    ),
    (
        &["plugins", IMAGES_PLUGIN, "pinned_images", "sandbox"],
        "use machine.containerd.sandboxImage",
    ),
    (
        &["plugins", IMAGES_PLUGIN, "registry"],
        "use machine.containerd.registryMirrors and registries",
    ),
    (
        &["plugins", RUNTIME_PLUGIN, "cni"],
        "use cluster.networkAddon",
    ),
    (
        &[
            "plugins",
            RUNTIME_PLUGIN,
            "containerd",
            "runtimes",
            "runc",
            "runtime_type",
        ],
        "define an additional runtime instead of changing runc",
    ),
    (
        &[
            "plugins",
            RUNTIME_PLUGIN,
            "containerd",
            "runtimes",
            "runc",
            "options",
            "SystemdCgroup",
        ],
        "kubelet is configured for the systemd cgroup driver",
    ),
];

/// The name of the CRI plugin in containerd 1.x, whose settings have moved to other plugins.
const LEGACY_CRI_PLUGIN: &str = "io.containerd.grpc.v1.cri";

pub(super) fn validate_extra_config(
    config: &Map<String, Value>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    for (fields, hint) in MANAGED_FIELDS {
        let first = fields.first().and_then(|field| config.get(*field));
        let rest = fields.iter().skip(1);
        if rest.fold(first, |value, field| value?.get(field)).is_some() {
            let path = fields
                .iter()
                .fold(at.clone(), |path, field| path.key(field));
            report.reject_key(
                &path,
                ValueError::new("is managed by the agent and cannot be set").with_hint(*hint),
            );
        }
    }
    let plugins = config.get("plugins").and_then(Value::as_object);
    if let Some(Value::Object(cri)) = plugins.and_then(|plugins| plugins.get(LEGACY_CRI_PLUGIN)) {
        let new_plugin = |part: &str| match part {
            "containerd" | "cni" => Some(RUNTIME_PLUGIN),
            "registry" | "image_decryption" | "sandbox_image" => Some(IMAGES_PLUGIN),
            _ => None,
        };
        if let Some((part, new_plugin)) =
            cri.keys().find_map(|part| Some((part, new_plugin(part)?)))
        {
            let path = at.key("plugins").key(LEGACY_CRI_PLUGIN).key(part);
            let error = ValueError::new(
                "is a containerd 1.x setting, which has no effect under the legacy CRI plugin",
            );
            report.reject_subtree(
                &path,
                error.with_hint(format!(
                    "move the setting under the containerd plugin {new_plugin}"
                )),
            );
        }
    }
    let runtime = plugins.and_then(|plugins| plugins.get(RUNTIME_PLUGIN)?.get("containerd"));
    if let Some(name) = runtime.and_then(|runtime| runtime.get("default_runtime_name")) {
        let runtimes = runtime.and_then(|runtime| runtime.get("runtimes"));
        let is_defined =
            |name: &str| name == "runc" || runtimes.is_some_and(|all| all.get(name).is_some());
        if !name.as_str().is_some_and(is_defined) {
            let path = [
                "plugins",
                RUNTIME_PLUGIN,
                "containerd",
                "default_runtime_name",
            ];
            let path = path.iter().fold(at.clone(), |path, field| path.key(field));
            report.reject_value(
                &path,
                ValueError::new("is not the name of a configured container runtime")
                    .with_hint("use runc, or a runtime that is defined in runtimes"),
            );
        }
    }
    validate_fields(config, at, &mut Vec::new(), report);
}

/// The path and type of every containerd config field. `*` matches any name. A test compares this
/// list with containerd.
const FIELD_TABLE: &str = include_str!("known/containerd.txt");

/// Rejects unknown fields and wrong types. containerd itself only logs a warning for an unknown
/// field.
fn validate_fields(
    config: &Map<String, Value>,
    at: &DocumentPath,
    field_path: &mut Vec<String>,
    report: &mut ProblemReport<'_>,
) {
    for (field, value) in config {
        let at = at.key(field);
        if !report.is_path_valid(&at) {
            continue;
        }
        field_path.push(field.clone());
        match (field_type(field_path), value) {
            (_, Value::Null) => report.reject_value(
                &at,
                ValueError::new("has no value")
                    .with_hint("give the containerd setting a value, or remove it"),
            ),
            (Some("any"), _) => {}
            (Some(""), Value::Object(inner)) => validate_fields(inner, &at, field_path, report),
            (Some(""), _) => report.reject_value(
                &at,
                ValueError::new("this containerd config section must be a mapping of fields"),
            ),
            (Some(kind), value) if has_type(kind, value) => {}
            (Some(kind), _) => report.reject_value(
                &at,
                ValueError::new(format!("the containerd setting must be of type {kind}")),
            ),
            (None, _) => {
                let error = ValueError::new("is not a containerd setting");
                let siblings = child_field_names(&field_path[..field_path.len() - 1]);
                let suggestion = closest_match(field, siblings.into_iter());
                report.reject_key(
                    &at,
                    match suggestion {
                        Some(suggestion) => error.with_hint(format!("did you mean {suggestion}?")),
                        None => {
                            error.with_hint("list all settings with: containerd config default")
                        }
                    },
                );
            }
        }
        field_path.pop();
    }
}

/// Returns the type of the field at a path: `""` for a section, or `None` for an unknown field.
fn field_type(field_path: &[String]) -> Option<&'static str> {
    FIELD_TABLE.lines().find_map(|line| {
        let (fields, kind) = line.split_once(' ')?;
        let mut fields = fields.split('/');
        let is_prefix = field_path
            .iter()
            .all(|name| matches!(fields.next(), Some(field) if field == "*" || field == name));
        is_prefix.then(|| if fields.next().is_some() { "" } else { kind })
    })
}

fn child_field_names(field_path: &[String]) -> Vec<&'static str> {
    let lines = FIELD_TABLE
        .lines()
        .filter_map(|line| line.split(' ').next());
    let names = lines.filter_map(|line| {
        let mut fields = line.split('/');
        let is_prefix = field_path
            .iter()
            .all(|name| matches!(fields.next(), Some(field) if field == "*" || field == name));
        fields.next().filter(|_| is_prefix)
    });
    names.collect()
}

fn has_type(kind: &str, value: &Value) -> bool {
    match kind {
        "bool" => value.is_boolean(),
        "int" => value.is_i64(),
        "float" => value.is_number(),
        "text" => value.is_string(),
        "list" => value
            .as_array()
            .is_some_and(|all| !all.contains(&Value::Null)),
        _ => true,
    }
}
