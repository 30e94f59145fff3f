//! Handles component arguments that refer to files on the original machine.

use std::path::Path;

use machine_config::checks::{is_owned, is_there, reads_missing};
use machine_config::syntax::Path as Place;
use machine_config::{PROGRAM_FILES, Program};
use serde_json::{Value, json};

use super::account::Account;
use super::args::Written;
use super::input::Origin;

/// Argument values that require a config file, as (argument, values, argument that names the file).
const READERS: [(&str, &[&str], &str); 3] = [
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
const FIELDS: [(&str, &str); 6] = [
    ("admission-control-config-file", "admissionConfiguration"),
    ("audit-policy-file", "auditPolicy"),
    ("authentication-config", "authenticationConfiguration"),
    ("authorization-config", "authorizationConfiguration"),
    ("tracing-config-file", "tracingConfiguration"),
    ("config", "config"),
];

/// Embeds the file that `arg` refers to in the config, if it was given with `--file`, and returns
/// whether it did. Removes a volume that mounted only that file.
pub(super) fn brought(
    arg: &Written,
    volumes: &mut Vec<(Value, Origin)>,
    to: &Place,
    account: &mut Account,
) -> bool {
    let text = account.files.get(&arg.value).cloned();
    let Some(text) = text.filter(|_| !is_written(&arg.name)) else {
        return false;
    };
    account.used.insert(arg.value.clone());
    volumes.retain(|(volume, _)| volume["mountPath"] != arg.value.as_str());
    let origin = arg.item.origin.clone();
    if let Some((_, field)) = FIELDS.iter().find(|(name, _)| *name == arg.name) {
        account.draft.set(to.key(field), text, origin);
        return true;
    }
    let name = arg.value.rsplit('/').next().unwrap_or_default();
    account
        .draft
        .set(to.key("files").key(name), text, origin.clone());
    let value = format!("{PROGRAM_FILES}/{name}");
    let arg = json!({ "name": arg.name, "value": value });
    account.draft.try_add(to.key("extraArgs"), arg, origin);
    true
}

/// Whether the argument names a path that the component writes to. Such a path does not need to
/// exist or be imported.
pub(super) fn is_written(name: &str) -> bool {
    !reads_missing(name, "/-", |_| false)
}

/// Removes arguments that refer to a file whose content is already a document of the input.
pub(super) fn drop_given(args: &mut Vec<Written>, program: Program, account: &mut Account) {
    args.retain(|arg| {
        let given = account.given.iter();
        let mut given = given.filter(|(of, flag, _)| *of == program && *flag == arg.name);
        let Some((.., kind)) = given.next() else {
            return true;
        };
        let why = format!("refers to a file, but the {kind} document in the input is used instead");
        account.leave(&arg.item.origin, &why, "no action is needed");
        false
    });
}

/// Reports files that were given with `--file` but that no argument reads.
pub(super) fn unused(account: &mut Account) {
    let all = account.files.keys();
    let unused: Vec<_> = all
        .filter(|path| !account.used.contains(*path))
        .cloned()
        .collect();
    for path in unused {
        let why = format!("no argument in the input reads the file {path}");
        account.leave(&Origin::Flag("--file"), &why, "remove this --file option");
    }
}

/// Whether an argument makes the component read a file that will not exist on the machine.
pub(super) fn lacks(program: Program, arg: &Written, volumes: &[(Value, Origin)]) -> bool {
    // Arguments that the agent sets are rejected later for that reason, whatever their path.
    if is_owned(program, &arg.name) {
        return false;
    }
    reads_missing(&arg.name, &arg.value, |path| {
        let inside = |(volume, _): &&(Value, Origin)| {
            let mounted = volume["mountPath"].as_str();
            mounted.is_some_and(|mounted| path.starts_with(mounted))
        };
        // Translate a path inside a volume mount to its host path.
        let mounted = volumes.iter().find(inside).map(|(volume, _)| {
            let [from, to] =
                ["hostPath", "mountPath"].map(|name| volume[name].as_str().unwrap_or_default());
            Path::new(from).join(path.strip_prefix(to).unwrap_or(Path::new("")))
        });
        mounted.map_or_else(|| is_there(path), |path| is_there(&path))
    })
}

/// Removes argument values that depend on a skipped file argument. The component would not start
/// without the file.
pub(super) fn drop_readers(args: &mut Vec<Written>, left: &[String], account: &mut Account) {
    for (name, readers, file) in READERS {
        if !left.iter().any(|left| left == file) {
            continue;
        }
        args.retain_mut(|arg| {
            let words = arg.value.split(',').map(str::trim);
            let (reading, rest): (Vec<_>, Vec<_>) = words.partition(|word| readers.contains(word));
            if arg.name != name || reading.is_empty() {
                return true;
            }
            let why = format!(
                "{} needs the file given by --{file}, which was not imported",
                reading.join(",")
            );
            account.leave(
                &arg.item.origin,
                &why,
                "configure this feature again, with a file under /var",
            );
            let rest = rest.join(",");
            arg.value = rest;
            !arg.value.is_empty()
        });
    }
}
