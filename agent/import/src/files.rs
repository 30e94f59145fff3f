//! Handles component arguments that refer to files on the original machine.

use std::path::Path;

use machine_config::checks::{
    is_managed_flag, is_os_provided_or_generated_path, refers_to_missing_file,
};
use machine_config::syntax::DocumentPath;
use machine_config::{COMPONENT_FILES_DIR, ComponentKind};
use serde_json::{Value, json};

use super::args::InputArg;
use super::input::ValueOrigin;
use super::state::ImportState;

/// Argument values that require a config file, as (argument, values, argument that names the file).
const VALUES_NEEDING_FILE: [(&str, &[&str], &str); 3] = [
    (
        "authorization-mode",
        &["Webhook"],
        "authorization-webhook-config-file",
    ),
    (
        "cloud-provider",
        &["azure", "openstack", "vsphere"],
        "cloud-config",
    ),
    (
        "enable-admission-plugins",
        &["EventRateLimit", "ImagePolicyWebhook"],
        "admission-control-config-file",
    ),
];

/// Arguments whose file content has a dedicated config field, as (argument, field).
const FILE_ARG_FIELDS: [(&str, &str); 6] = [
    ("admission-control-config-file", "admissionConfiguration"),
    ("audit-policy-file", "auditPolicy"),
    ("authentication-config", "authenticationConfiguration"),
    ("authorization-config", "authorizationConfiguration"),
    ("tracing-config-file", "tracingConfiguration"),
    ("config", "config"),
];

/// Embeds the file that `arg` refers to in the config, if it was given with `--file`, and returns
/// whether it did. Removes a volume that mounted only that file.
pub(super) fn embed_provided_file(
    arg: &InputArg,
    volumes: &mut Vec<(Value, ValueOrigin)>,
    to: &DocumentPath,
    state: &mut ImportState,
) -> bool {
    let text = state.files.get(&arg.value).cloned();
    let Some(text) = text.filter(|_| !is_output_path_arg(&arg.name)) else {
        return false;
    };
    state.used_files.insert(arg.value.clone());
    volumes.retain(|(volume, _)| volume["mountPath"] != arg.value.as_str());
    let origin = arg.item.origin.clone();
    if let Some((_, field)) = FILE_ARG_FIELDS.iter().find(|(name, _)| *name == arg.name) {
        state.draft.set(to.key(field), text, origin);
        return true;
    }
    let name = arg.value.rsplit('/').next().unwrap_or_default();
    state
        .draft
        .set(to.key("files").key(name), text, origin.clone());
    let value = format!("{COMPONENT_FILES_DIR}/{name}");
    let arg = json!({ "name": arg.name, "value": value });
    state
        .draft
        .append_if_valid(to.key("extraArgs"), arg, origin);
    true
}

/// Whether the argument names a path that the component writes to. Such a path does not need to
/// exist or be imported.
pub(super) fn is_output_path_arg(name: &str) -> bool {
    !refers_to_missing_file(name, "/-", |_| false)
}

/// Removes arguments that refer to a file whose content is already a document of the input.
pub(super) fn drop_file_args_with_inline_documents(
    args: &mut Vec<InputArg>,
    component: ComponentKind,
    state: &mut ImportState,
) {
    args.retain(|arg| {
        let given = state.inline_files.iter();
        let mut given = given.filter(|(of, flag, _)| *of == component && *flag == arg.name);
        let Some((.., kind)) = given.next() else {
            return true;
        };
        let why = format!(
            "the argument refers to a file, but the {kind} document in the input is used instead"
        );
        state.record_skipped(
            &arg.item.origin,
            &why,
            "no action is needed: the imported document replaces the argument's file",
        );
        false
    });
}

/// Reports files that were given with `--file` but that no argument reads.
pub(super) fn report_unused_files(state: &mut ImportState) {
    let all = state.files.keys();
    let unused: Vec<_> = all
        .filter(|path| !state.used_files.contains(*path))
        .cloned()
        .collect();
    for path in unused {
        let why = format!("no component argument in the imported config reads the file {path}");
        state.record_skipped(
            &ValueOrigin::Flag("--file"),
            &why,
            "remove this unused --file option from the import command",
        );
    }
}

/// Whether an argument makes the component read a file that will not exist on the machine.
pub(super) fn reads_missing_file(
    component: ComponentKind,
    arg: &InputArg,
    volumes: &[(Value, ValueOrigin)],
) -> bool {
    // Arguments that the agent sets are rejected later for that reason, whatever their path.
    if is_managed_flag(component, &arg.name) {
        return false;
    }
    refers_to_missing_file(&arg.name, &arg.value, |path| {
        let inside = |(volume, _): &&(Value, ValueOrigin)| {
            let mounted = volume["mountPath"].as_str();
            mounted.is_some_and(|mounted| path.starts_with(mounted))
        };
        // Translate a path inside a volume mount to its host path.
        let mounted = volumes.iter().find(inside).map(|(volume, _)| {
            let [from, to] =
                ["hostPath", "mountPath"].map(|name| volume[name].as_str().unwrap_or_default());
            Path::new(from).join(path.strip_prefix(to).unwrap_or(Path::new("")))
        });
        mounted.map_or_else(
            || is_os_provided_or_generated_path(path),
            |path| is_os_provided_or_generated_path(&path),
        )
    })
}

/// Removes argument values that depend on a skipped file argument. The component would not start
/// without the file.
pub(super) fn drop_values_needing_skipped_file(
    args: &mut Vec<InputArg>,
    skipped: &[String],
    state: &mut ImportState,
) {
    for (name, readers, file) in VALUES_NEEDING_FILE {
        if !skipped.iter().any(|skipped| skipped == file) {
            continue;
        }
        args.retain_mut(|arg| {
            let values = arg.value.split(',').map(str::trim);
            let (reading, rest): (Vec<_>, Vec<_>) = values.partition(|word| readers.contains(word));
            if arg.name != name || reading.is_empty() {
                return true;
            }
            let why = format!(
                "the argument value {} needs the file given by --{file}, which was not imported",
                reading.join(",")
            );
            state.record_skipped(
                &arg.item.origin,
                &why,
                "after the import, add the argument value again, with its file under /var",
            );
            let rest = rest.join(",");
            arg.value = rest;
            !arg.value.is_empty()
        });
    }
}
