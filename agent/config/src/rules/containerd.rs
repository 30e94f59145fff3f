//! Validates `machine.containerd.extraConfig` against containerd's configuration format.

use serde_json::{Map, Value};

use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::suggest::nearest;

const RUNTIME: &str = "io.containerd.cri.v1.runtime";
const SERVER: &str = "io.containerd.server.v1.grpc";
const IMAGES: &str = "io.containerd.cri.v1.images";

/// The containerd fields that the agent manages, each with a hint for the user.
const OWNED: &[(&[&str], &str)] = &[
    (&["version"], "the containerd config version is always 4"),
    (
        &["root"],
        "containerd's data stays on the machine's state partition",
    ),
    (&["state"], "containerd's state directory is fixed, and is cleared at each boot"),
    (&["imports"], "put the imported file's settings directly in extraConfig"),
    (
        &["disabled_plugins"],
        "the agent disables the plugins that the machine does not support",
    ),
    (
        &["required_plugins"],
        "the agent sets the plugins that the machine requires",
    ),
    (
        &["plugins", SERVER, "address"],
        "kubelet connects to containerd at a fixed socket path",
    ),
    (
        &["plugins", IMAGES, "snapshotter"],
        "the embedded container images require the overlayfs snapshotter",
    ),
    (
        &["plugins", IMAGES, "pinned_images", "sandbox"],
        "use machine.containerd.sandboxImage",
    ),
    (
        &["plugins", IMAGES, "registry"],
        "use machine.containerd.registryMirrors and registries",
    ),
    (&["plugins", RUNTIME, "cni"], "use cluster.networkAddon"),
    (
        &[
            "plugins",
            RUNTIME,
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
            RUNTIME,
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
const EARLIER: &str = "io.containerd.grpc.v1.cri";

pub(super) fn extra_config(config: &Map<String, Value>, at: &Path, report: &mut Report<'_>) {
    for (fields, instead) in OWNED {
        let first = fields.first().and_then(|field| config.get(*field));
        let rest = fields.iter().skip(1);
        if rest.fold(first, |value, field| value?.get(field)).is_some() {
            let path = fields
                .iter()
                .fold(at.clone(), |path, field| path.key(field));
            report.key(&path, Fault::new("is managed by the agent and cannot be set").hint(*instead));
        }
    }
    let plugins = config.get("plugins").and_then(Value::as_object);
    if let Some(Value::Object(cri)) = plugins.and_then(|plugins| plugins.get(EARLIER)) {
        let now = |part: &str| match part {
            "containerd" | "cni" => Some(RUNTIME),
            "registry" | "image_decryption" | "sandbox_image" => Some(IMAGES),
            _ => None,
        };
        if let Some((part, now)) = cri.keys().find_map(|part| Some((part, now(part)?))) {
            let path = at.key("plugins").key(EARLIER).key(part);
            let fault = Fault::new("is a containerd 1.x setting, which has no effect under this plugin");
            report.wrong(&path, fault.hint(format!("move the setting under the plugin {now}")));
        }
    }
    let runtime = plugins.and_then(|plugins| plugins.get(RUNTIME)?.get("containerd"));
    if let Some(name) = runtime.and_then(|runtime| runtime.get("default_runtime_name")) {
        let runtimes = runtime.and_then(|runtime| runtime.get("runtimes"));
        let known =
            |name: &str| name == "runc" || runtimes.is_some_and(|all| all.get(name).is_some());
        if !name.as_str().is_some_and(known) {
            let path = ["plugins", RUNTIME, "containerd", "default_runtime_name"];
            let path = path.iter().fold(at.clone(), |path, field| path.key(field));
            report.value(
                &path,
                Fault::new("is not the name of a configured runtime").hint("use runc, or a runtime that is defined in runtimes"),
            );
        }
    }
    judge(config, at, &mut Vec::new(), report);
}

/// The path and type of every containerd config field. `*` matches any name. A test compares this
/// list with containerd.
const KNOWN: &str = include_str!("known/containerd.txt");

/// Rejects unknown fields and wrong types. containerd itself only logs a warning for an unknown
/// field.
fn judge(config: &Map<String, Value>, at: &Path, way: &mut Vec<String>, report: &mut Report<'_>) {
    for (field, value) in config {
        let at = at.key(field);
        if !report.sound(&at) {
            continue;
        }
        way.push(field.clone());
        match (known(way), value) {
            (_, Value::Null) => report.value(
                &at,
                Fault::new("has no value").hint("set a value, or remove the field"),
            ),
            (Some("any"), _) => {}
            (Some(""), Value::Object(inner)) => judge(inner, &at, way, report),
            (Some(""), _) => report.value(&at, Fault::new("must be a mapping of fields")),
            (Some(kind), value) if fits(kind, value) => {}
            (Some(kind), _) => report.value(&at, Fault::new(format!("must be of type {kind}"))),
            (None, _) => {
                let fault = Fault::new("is not a containerd setting");
                let beside = beside(&way[..way.len() - 1]);
                let meant = nearest(field, beside.into_iter());
                report.key(
                    &at,
                    match meant {
                        Some(meant) => fault.hint(format!("did you mean {meant}?")),
                        None => fault.hint("list all settings with: containerd config default"),
                    },
                );
            }
        }
        way.pop();
    }
}

/// Returns the type of the field at a path: `""` for a section, or `None` for an unknown field.
fn known(way: &[String]) -> Option<&'static str> {
    KNOWN.lines().find_map(|line| {
        let (fields, kind) = line.split_once(' ')?;
        let mut fields = fields.split('/');
        let leads = way
            .iter()
            .all(|name| matches!(fields.next(), Some(field) if field == "*" || field == name));
        leads.then(|| if fields.next().is_some() { "" } else { kind })
    })
}

fn beside(way: &[String]) -> Vec<&'static str> {
    let lines = KNOWN.lines().filter_map(|line| line.split(' ').next());
    let names = lines.filter_map(|line| {
        let mut fields = line.split('/');
        let leads = way
            .iter()
            .all(|name| matches!(fields.next(), Some(field) if field == "*" || field == name));
        fields.next().filter(|_| leads)
    });
    names.collect()
}

fn fits(kind: &str, value: &Value) -> bool {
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
