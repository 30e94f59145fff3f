//! Imports the extra command line arguments and host path volumes of components, in the formats of
//! all kubeadm API versions.

use std::path::Path;

use machine_config::checks::{is_managed_flag, normalized_list_value};
use machine_config::syntax::DocumentPath;
use machine_config::{ComponentKind, ValueError};
use serde_json::json;

use super::files;
use super::input::{InputSection, InputValue};
use super::state::ImportState;
use super::subnets;
use super::volumes::{self, MISSING_HOST_PATH_HINT};

/// One command line argument from the input.
pub(super) struct InputArg {
    pub(super) name: String,
    pub(super) value: String,
    /// The input value that the argument was read from, with its position.
    pub(super) item: InputValue,
}

/// Reads `extraArgs`, which is a mapping up to kubeadm v1beta3 and a list of names and values since
/// v1beta4.
pub(super) fn read_extra_args(item: Option<InputValue>, state: &mut ImportState) -> Vec<InputArg> {
    let Some(item) = item else { return Vec::new() };
    if !matches!(item.node.body, machine_config::syntax::YamlValue::List(_)) {
        let fields = state.expect_mapping(item);
        let mut written = Vec::new();
        for (name, item) in fields {
            // Talos uses a list of values for an argument that is repeated.
            let several = state.is_talos
                && matches!(item.node.body, machine_config::syntax::YamlValue::List(_));
            let items = if several {
                state.expect_list(Some(item))
            } else {
                vec![item]
            };
            for item in items {
                if let Some(value) = value(&item, state) {
                    let name = name.clone();
                    written.push(InputArg { name, value, item });
                }
            }
        }
        return written;
    }
    let mut written = Vec::new();
    for entry in state.expect_list(Some(item)) {
        let part = |name: &str| {
            entry
                .node
                .get(name)
                .and_then(machine_config::syntax::YamlNode::text)
        };
        let (Some(name), Some(value)) = (part("name"), part("value")) else {
            match read_shorthand_arg(&entry) {
                Ok(found) => {
                    let message = "has no name and value fields, so its content is imported as the argument's name and value";
                    let shape = "- {name: authorization-mode, value: \"Node,RBAC\"}";
                    state.record_note(&entry.origin, message, shape);
                    written.extend(found);
                }
                Err(error) => state.record_error(&entry.origin, error),
            }
            continue;
        };
        let (name, value) = (name.to_owned(), value.to_owned());
        let origin = entry.origin.clone();
        let node = entry.node;
        let whole = InputValue {
            origin: origin.clone(),
            node: machine_config::syntax::YamlNode {
                place: node.place,
                bytes: node.bytes.clone(),
                body: machine_config::syntax::YamlValue::Scalar {
                    text: value.clone(),
                    plain: false,
                },
            },
        };
        state.import_section_with(Some(InputValue { origin, node }), |_, section| {
            let _ = (section.take("name"), section.take("value"));
        });
        written.push(InputArg {
            name,
            value,
            item: whole,
        });
    }
    written
}

/// Reads a list entry without `name` and `value` fields: either in the older mapping style (`- v:
/// "2"`) or in shell style (`- --v=2`).
fn read_shorthand_arg(entry: &InputValue) -> Result<Vec<InputArg>, ValueError> {
    let written = |name: &str, value: &str, place| {
        let node = machine_config::syntax::YamlNode {
            place,
            bytes: 0..0,
            body: machine_config::syntax::YamlValue::Scalar {
                text: value.to_owned(),
                plain: false,
            },
        };
        InputArg {
            name: name.to_owned(),
            value: value.to_owned(),
            item: InputValue {
                origin: entry.origin.clone(),
                node,
            },
        }
    };
    let error = || {
        ValueError::new("is not a valid command line argument")
            .with_hint("set the name and value fields of the argument")
    };
    match &entry.node.body {
        machine_config::syntax::YamlValue::Map(fields) if !fields.is_empty() => {
            let each = fields.iter().map(|(key, value)| {
                let name = key
                    .text
                    .as_deref()
                    .filter(|name| !matches!(*name, "name" | "value"));
                let text = value.text().filter(|_| !value.is_null());
                let (Some(name), Some(text)) = (name, text) else {
                    return Err(error());
                };
                Ok(written(name, text, value.place))
            });
            each.collect()
        }
        machine_config::syntax::YamlValue::Scalar { text, .. } => {
            let pair = text.trim_start_matches("--").split_once('=');
            let (name, value) = pair.ok_or_else(error)?;
            Ok(vec![written(name, value, entry.node.place)])
        }
        _ => Err(error()),
    }
}

fn value(item: &InputValue, state: &mut ImportState) -> Option<String> {
    if item.node.is_null() {
        let error = ValueError::new("the component's command line argument has no value");
        state.record_error(
            &item.origin,
            error.with_hint("write \"\" to pass an empty value to the argument"),
        );
        return None;
    }
    state.expect_scalar(item)
}

/// Adds the arguments to the draft, except for those that machines already set to the same value.
pub(super) fn import_non_default_args(
    args: Vec<InputArg>,
    defaults: &[(&str, &str)],
    to: &DocumentPath,
    state: &mut ImportState,
) {
    for InputArg { name, value, item } in args {
        let bare = normalized_list_value(&name, &value);
        if bare.is_some() {
            let message = "the argument is imported without the spaces around commas, because the \
                           component would treat a space as part of a name";
            state.record_note(
                &item.origin,
                message,
                "no action is needed: the argument is imported without the spaces",
            );
        }
        let value = bare.unwrap_or(value);
        if !defaults.contains(&(name.as_str(), value.as_str())) {
            let arg = json!({ "name": name, "value": value });
            state.draft.append_if_valid(to.clone(), arg, item.origin);
        }
    }
}

/// Imports the `extraArgs`, `extraVolumes` and `extraEnvs` of one control plane component.
pub(super) fn import_extra_args_volumes_envs(
    section: &mut InputSection,
    component: ComponentKind,
    defaults: &[(&str, &str)],
    to: &DocumentPath,
    state: &mut ImportState,
) {
    let args = read_extra_args(section.take("extraArgs"), state);
    // kubeadm has no `extraVolumes` for etcd.
    let mounted = (component != ComponentKind::Etcd).then(|| section.take("extraVolumes"));
    import_args_and_volumes(args, mounted.flatten(), component, defaults, to, state);
    let environment = section.take("extraEnvs");
    let proxies = environment.as_ref().is_some_and(|item| {
        let names = item
            .node
            .list_entries()
            .iter()
            .filter_map(|one| one.get("name")?.text());
        names
            .into_iter()
            .any(|name| name.to_ascii_uppercase().ends_with("_PROXY"))
    });
    state.skip_unless_default(
        environment,
        &[],
        "environment variables for individual components are not supported",
        if proxies {
            "set machine.proxy instead of proxy environment variables; it applies to the whole \
             machine"
        } else {
            "use extraArgs if the component has a flag equivalent to the environment variable"
        },
    );
}

/// Imports a component's arguments, the files that they name, and its list of `extraVolumes`.
pub(super) fn import_args_and_volumes(
    mut args: Vec<InputArg>,
    mounted: Option<InputValue>,
    component: ComponentKind,
    defaults: &[(&str, &str)],
    to: &DocumentPath,
    state: &mut ImportState,
) {
    args.retain(|arg| !subnets::move_subnet_arg_to_config_field(component, arg, state));
    files::drop_file_args_with_inline_documents(&mut args, component, state);
    let written = args
        .iter()
        .filter(|arg| files::is_output_path_arg(&arg.name));
    let written: Vec<_> = written.map(|arg| arg.value.clone()).collect();
    let mut volumes = volumes::read_volumes(mounted, &written, state);
    args.retain(|arg| !files::embed_provided_file(arg, &mut volumes.kept, to, state));
    // Skip arguments that refer to a missing file, because the component would not start.
    let mut skipped = Vec::new();
    args.retain(|arg| {
        let given = defaults.contains(&(arg.name.as_str(), arg.value.as_str()));
        let inside = |path: &String| Path::new(&arg.value).starts_with(path);
        let lost =
            !files::is_output_path_arg(&arg.name) && volumes.skipped_mounts.iter().any(inside);
        // Arguments that the agent sets are rejected later for that reason, whatever their path.
        let reads = !given
            && !is_managed_flag(component, &arg.name)
            && (lost || files::reads_missing_file(component, arg, &volumes.kept));
        if reads {
            // A path under `/usr` is a directory that the component writes to.
            let instead = if Path::new(&arg.value).starts_with("/usr") {
                MISSING_HOST_PATH_HINT.to_owned()
            } else {
                format!(
                    "pass --file {}=FILE to import the file's content, or remove the argument",
                    arg.value
                )
            };
            state.record_skipped(
                &arg.item.origin,
                "the argument refers to a file that exists only on the original machine",
                instead,
            );
            if component == ComponentKind::ApiServer && !files::is_output_path_arg(&arg.name) {
                let missing = (arg.item.origin.clone(), arg.value.clone());
                state.missing_api_server_files.push(missing);
            }
            skipped.push((arg.name.clone(), arg.value.clone()));
        }
        !reads
    });
    volumes.drop_volumes_of_skipped_args(&skipped, &args, state);
    let names: Vec<_> = skipped.into_iter().map(|(name, _)| name).collect();
    files::drop_values_needing_skipped_file(&mut args, &names, state);
    import_non_default_args(args, defaults, &to.key("extraArgs"), state);
    for (volume, origin) in volumes.kept {
        state
            .draft
            .append_if_valid(to.key("extraVolumes"), volume, origin);
    }
}
