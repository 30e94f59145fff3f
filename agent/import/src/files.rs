//! Files of the old machine that arguments name.

use std::path::Path;

use machine_config::checks::{is_owned, is_there, reads_missing};
use machine_config::syntax::Path as Place;
use machine_config::{PROGRAM_FILES, Program};
use serde_json::{Value, json};

use super::account::Account;
use super::args::Written;
use super::input::Origin;

/// Arguments that have a program read what another one names, the words that do, and the other one.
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

/// Arguments whose file has a field of its own.
const FIELDS: [(&str, &str); 6] = [
    ("admission-control-config-file", "admissionConfiguration"),
    ("audit-policy-file", "auditPolicy"),
    ("authentication-config", "authenticationConfiguration"),
    ("authorization-config", "authorizationConfiguration"),
    ("tracing-config-file", "tracingConfiguration"),
    ("config", "config"),
];

/// Puts the file that an argument names into the config, if somebody has brought what is in it. What was mounted for it alone
/// is not needed then.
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

/// Whether a program writes what the argument names: that may be missing, and nobody brings it.
pub(super) fn is_written(name: &str) -> bool {
    !reads_missing(name, "/-", |_| false)
}

/// Takes out arguments that name what is a document of the input.
pub(super) fn drop_given(args: &mut Vec<Written>, program: Program, account: &mut Account) {
    args.retain(|arg| {
        let given = account.given.iter();
        let mut given = given.filter(|(of, flag, _)| *of == program && *flag == arg.name);
        let Some((.., kind)) = given.next() else {
            return true;
        };
        let why = format!("names a file, and the input has its {kind}");
        account.leave(&arg.item.origin, &why, "nothing is needed");
        false
    });
}

/// Tells of files that were brought and that no argument reads.
pub(super) fn unused(account: &mut Account) {
    let all = account.files.keys();
    let unused: Vec<_> = all
        .filter(|path| !account.used.contains(*path))
        .cloned()
        .collect();
    for path in unused {
        let why = format!("{path} is named by no argument that reads it");
        account.leave(&Origin::Flag("--file"), &why, "leave it out");
    }
}

/// Whether an argument names a file to read that no machine of ours has.
pub(super) fn lacks(program: Program, arg: &Written, volumes: &[(Value, Origin)]) -> bool {
    // What the agent sets is refused for that, wherever it leads.
    if is_owned(program, &arg.name) {
        return false;
    }
    reads_missing(&arg.name, &arg.value, |path| {
        let inside = |(volume, _): &&(Value, Origin)| {
            let mounted = volume["mountPath"].as_str();
            mounted.is_some_and(|mounted| path.starts_with(mounted))
        };
        // What is mounted is below another path of the host.
        let mounted = volumes.iter().find(inside).map(|(volume, _)| {
            let [from, to] =
                ["hostPath", "mountPath"].map(|name| volume[name].as_str().unwrap_or_default());
            Path::new(from).join(path.strip_prefix(to).unwrap_or(Path::new("")))
        });
        mounted.map_or_else(|| is_there(path), |path| is_there(&path))
    })
}

/// Takes out what would have a program read files that are named no more: it would not start without them.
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
                "{} reads what --{file} names, which is left out",
                reading.join(",")
            );
            account.leave(
                &arg.item.origin,
                &why,
                "configure it anew, with a file below /var",
            );
            let rest = rest.join(",");
            arg.value = rest;
            !arg.value.is_empty()
        });
    }
}
