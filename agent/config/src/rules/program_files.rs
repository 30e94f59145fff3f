//! Validates the control plane configuration files that a config embeds as text, and adds the
//! arguments that point the components at them.

use std::collections::BTreeMap;

use super::args::{self, Program};
use super::program_texts;
use crate::merge;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Arg, Component, HostVolume, KubernetesVersion, PROGRAM_FILES, PathType};
use crate::write::Writer;
use crate::yaml::{self, Body, Node};

/// A component configuration file that has its own config field, such as `auditPolicy`.
pub(super) struct Typed {
    program: Program,
    pub(super) field: &'static str,
    /// The flag that passes the file's path to the component.
    flag: &'static str,
    kind: &'static str,
    group: &'static str,
    /// The file's API versions, newest first, as (version, first Kubernetes minor version with it,
    /// first without it).
    versions: &'static [(&'static str, u16, u16)],
}

const EVER: u16 = u16::MAX;

pub(super) const AUDIT: Typed = Typed {
    program: Program::ApiServer,
    field: "auditPolicy",
    flag: "audit-policy-file",
    kind: "Policy",
    group: "audit.k8s.io",
    versions: &[("v1", 0, EVER)],
};
pub(super) const ADMISSION: Typed = Typed {
    program: Program::ApiServer,
    field: "admissionConfiguration",
    flag: "admission-control-config-file",
    kind: "AdmissionConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[("v1", 0, EVER)],
};
pub(super) const AUTHENTICATION: Typed = Typed {
    program: Program::ApiServer,
    field: "authenticationConfiguration",
    flag: "authentication-config",
    kind: "AuthenticationConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[("v1", 34, EVER), ("v1beta1", 30, EVER)],
};
pub(super) const AUTHORIZATION: Typed = Typed {
    program: Program::ApiServer,
    field: "authorizationConfiguration",
    flag: "authorization-config",
    kind: "AuthorizationConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[("v1", 32, EVER), ("v1beta1", 30, EVER)],
};
pub(super) const TRACING: Typed = Typed {
    program: Program::ApiServer,
    field: "tracingConfiguration",
    flag: "tracing-config-file",
    kind: "TracingConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[
        ("v1", 34, EVER),
        ("v1beta1", 27, EVER),
        ("v1alpha1", 22, EVER),
    ],
};
pub(super) const SCHEDULER: Typed = Typed {
    program: Program::Scheduler,
    field: "config",
    flag: "config",
    kind: "KubeSchedulerConfiguration",
    group: "kubescheduler.config.k8s.io",
    versions: &[
        ("v1", 25, EVER),
        ("v1beta3", 23, 29),
        ("v1beta2", 22, 28),
        ("v1beta1", 19, 23),
    ],
};

/// The settings that are merged into the scheduler's config file. With a config file, the scheduler
/// ignores its kubeconfig flag.
const SCHEDULERS_OWN: &str = "clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}\n";

/// The default arguments for the audit log's path and retention.
const AUDIT_LOG: [(&str, &str); 4] = [
    ("audit-log-path", "/var/log/kubernetes/audit.log"),
    ("audit-log-maxage", "30"),
    ("audit-log-maxbackup", "9"),
    ("audit-log-maxsize", "100"),
];

/// Validates a component's files and adds them to `component`, whose other settings are already
/// validated.
pub(super) fn judge(
    component: &mut Component,
    files: BTreeMap<String, String>,
    typed: Vec<(&Typed, Option<String>)>,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) {
    for (name, text) in files {
        let at = at.key("files").key(&name);
        if let Err(fault) = file_name(&name) {
            report.key(&at, fault);
        } else if text.contains("PRIVATE KEY-----") {
            let fault =
                Fault::new("must not contain a private key, because anyone who may read the config can see it");
            report.value(
                &at,
                fault.hint("store the key in a Kubernetes Secret, and use it from a pod in the cluster"),
            );
        }
        component.files.insert(name, text);
    }
    let taken = |volume: &HostVolume| volume.mount_path.trim_end_matches('/') == PROGRAM_FILES;
    let wanted = !component.files.is_empty() || typed.iter().any(|(_, text)| text.is_some());
    if let Some(index) = component
        .extra_volumes
        .iter()
        .position(taken)
        .filter(|_| wanted)
    {
        let fault = Fault::new("this path is reserved for the component's files");
        let at = at.key("extraVolumes").index(index).key("mountPath");
        report.value(&at, fault.hint("choose another path"));
    }
    let serves = typed.iter().any(|(one, _)| one.field == AUDIT.field);
    for (one, text) in typed {
        let Some(text) = text else { continue };
        let place = at.key(one.field);
        if let Some(index) = component
            .extra_args
            .iter()
            .position(|arg| arg.name == one.flag)
        {
            let at = at.key("extraArgs").index(index).key("name");
            let fault = Fault::new(format!("--{} conflicts with the field {}, which sets the same flag", one.flag, one.field));
            report.value(&at, fault.hint("remove either the argument or the field"));
        }
        let text = match judged(one, &text, version) {
            Ok(text) => text,
            Err(fault) => {
                report.value(&place, fault);
                continue;
            }
        };
        if let Err(fault) = program_texts::judge(one, &text, &component.files) {
            report.later(&place, fault);
        }
        let name = format!("{}.yaml", one.flag);
        component
            .extra_args
            .push(arg(one.flag, &format!("{PROGRAM_FILES}/{name}")));
        component.files.insert(name, text);
        if one.field == AUDIT.field {
            logs(component);
        }
    }
    if serves {
        keep_log(component);
    }
}

/// The paths that stay open to anonymous requests with `anonymous-auth=false`: the health endpoints
/// for kubelet and load balancers, and `cluster-info` for `kubeadm join`.
const OPEN: [&str; 4] = [
    "/livez",
    "/readyz",
    "/healthz",
    "/api/v1/namespaces/kube-public/configmaps/cluster-info",
];

/// Returns the Kubernetes version if `anonymous-auth=false` is set and that version can limit
/// anonymous access to specific paths.
fn shuts_out(args: &[Arg], version: Option<KubernetesVersion>) -> Option<KubernetesVersion> {
    let off = args.iter().rev().find(|arg| arg.name == args::ANONYMOUS);
    let off = off.is_some_and(|arg| arg.value.eq_ignore_ascii_case("false"));
    version.filter(|version| off && version.at_least(args::ANONYMOUS_BY_PATH))
}

/// Removes `anonymous-auth=false`, which the authentication configuration replaces, and the empty
/// `oidc-*` flags, which conflict with that configuration. Call this last, because errors in other
/// arguments are reported by index.
pub(super) fn drop_anonymous(args: &mut Vec<Arg>, version: Option<KubernetesVersion>) {
    if shuts_out(args, version).is_some() {
        args.retain(|arg| arg.name != args::ANONYMOUS && !arg.name.starts_with("oidc-"));
    }
}

/// Returns the text of the authentication configuration. With `anonymous-auth=false`, adds a
/// section that allows anonymous access only to `ANONYMOUS_PATHS`, because the flag itself would
/// fail kubelet's health probes.
pub(super) fn without_anonymous(
    args: &[Arg],
    text: Option<String>,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Option<String> {
    let Some(version) = shuts_out(args, version) else {
        return text;
    };
    let said = |arg: &Arg| arg.name.starts_with("oidc-") && !arg.value.is_empty();
    if let Some(index) = args.iter().position(said) {
        let at = at.key("extraArgs").index(index).key("name");
        let fault = Fault::new("oidc-* flags cannot be combined with anonymous-auth=false");
        report.value(
            &at,
            fault.hint("configure the OIDC issuer in authenticationConfiguration"),
        );
        return text;
    }
    let api = if version.at_least(34) {
        "v1"
    } else {
        "v1beta1"
    };
    let paths: String = OPEN
        .iter()
        .map(|path| format!("  - path: {path}\n"))
        .collect();
    let own = format!(
        "apiVersion: apiserver.config.k8s.io/{api}\nkind: AuthenticationConfiguration\n\
         anonymous:\n  enabled: true\n  conditions:\n{paths}"
    );
    let Some(text) = text else { return Some(own) };
    let mut roots = yaml::parse_resolved(&text, &mut Vec::new());
    // If the text is not a single document, the file's validation reports that.
    let [root] = roots.as_mut_slice() else {
        return Some(text);
    };
    for own in yaml::parse(&own, &mut Vec::new()) {
        merge::fill(root, own);
    }
    let mut out = Writer::empty();
    out.node(root);
    Some(out.finish())
}

fn arg(name: &str, value: &str) -> Arg {
    Arg {
        name: name.to_owned(),
        value: value.to_owned(),
    }
}

/// Adds the default audit log arguments unless a destination is set. An audit policy alone logs
/// nothing.
fn logs(component: &mut Component) {
    let goes = |arg: &Arg| {
        matches!(
            arg.name.as_str(),
            "audit-log-path" | "audit-webhook-config-file"
        )
    };
    if component.extra_args.iter().any(goes) {
        return;
    }
    for (name, value) in AUDIT_LOG {
        if component.extra_args.iter().all(|arg| arg.name != name) {
            component.extra_args.push(arg(name, value));
        }
    }
}

/// Mounts the audit log's directory from the host if it is under `/var/log`, so that the log
/// survives container restarts.
fn keep_log(component: &mut Component) {
    let mut args = component.extra_args.iter().rev();
    let path = args.find(|arg| arg.name == "audit-log-path");
    let path = path.map(|arg| std::path::Path::new(&arg.value));
    let Some((path, folder)) = path.and_then(|path| Some((path, path.parent()?))) else {
        return;
    };
    let mut volumes = component.extra_volumes.iter();
    if !folder.starts_with("/var/log") || volumes.any(|one| path.starts_with(&one.mount_path)) {
        return;
    }
    let folder = folder.display().to_string();
    component.extra_volumes.push(HostVolume {
        name: "machined-audit-log".to_owned(),
        host_path: folder.clone(),
        mount_path: folder,
        read_only: false,
        path_type: Some(PathType::DirectoryOrCreate),
    });
}

fn file_name(name: &str) -> Result<(), Fault> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    if name.len() <= 100
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(allowed)
    {
        return Ok(());
    }
    Err(Fault::new("is not a valid file name")
        .hint("use only letters, digits, dots and dashes, without a directory"))
}

/// Validates a configuration file, and returns the text to write for the component.
fn judged(one: &Typed, text: &str, version: Option<KubernetesVersion>) -> Result<String, Fault> {
    let mut problems = Vec::new();
    let mut roots = yaml::parse_resolved(text, &mut problems);
    if let Some(problem) = problems.into_iter().next() {
        let message = format!("line {} of the embedded file: {}", problem.line, problem.message);
        let hint = problem.hint;
        return Err(Fault {
            hint,
            ..Fault::new(message)
        });
    }
    roots.retain(|root| !root.is_nothing());
    let shape = || {
        let newest = one.versions.first().map_or("v1", |(name, ..)| name);
        format!("expected apiVersion: {}/{newest}, kind: {}", one.group, one.kind)
    };
    let (Some(mut root), true) = (roots.pop(), roots.is_empty()) else {
        return Err(Fault::new("must contain exactly one YAML document").hint(shape()));
    };
    if !matches!(root.body, Body::Map(_)) {
        let fault = Fault::new("must be the text of a configuration file");
        return Err(fault.hint("write the file's YAML as a block after |, or embed it with machinectl gen config --set-file"));
    }
    let said = |key| root.get(key).and_then(Node::text).unwrap_or_default();
    let (api, kind) = (said("apiVersion"), said("kind"));
    let known = api
        .strip_prefix(one.group)
        .and_then(|rest| rest.strip_prefix('/'));
    if kind != one.kind || known.is_none() {
        return Err(Fault::new(format!("the document must be of kind {}, in that kind's API group", one.kind)).hint(shape()));
    }
    let found = one.versions.iter().find(|(name, ..)| Some(*name) == known);
    if let Some(version) = version {
        let knows = |(_, since, gone): &&(&str, u16, u16)| {
            version.at_least(*since) && !version.at_least(*gone)
        };
        if found.filter(knows).is_none() {
            let right = one.versions.iter().find(knows).map(|(name, ..)| *name);
            let fault = Fault::new(format!(
                "uses {api}, which Kubernetes {version} does not support"
            ));
            return Err(match right {
                Some(right) => fault.hint(format!("use apiVersion: {}/{right}", one.group)),
                None => fault.hint("this file requires a newer Kubernetes version; remove the field"),
            });
        }
        args::knows(one.flag, one.program, version)?;
    }
    if one.field == AUDIT.field {
        policy(&root)?;
    }
    let anonymous = root
        .get("anonymous")
        .and_then(|anonymous| anonymous.get("enabled"));
    if anonymous.and_then(Node::text) == Some("false") {
        let fault = Fault::new(
            "turns off anonymous access, which kubelet needs to probe the API server's health",
        );
        return Err(fault.hint("allow the health endpoints with anonymous: {enabled: true, conditions: [{path: /livez}, {path: /readyz}, {path: /healthz}]}"));
    }
    if one.field != SCHEDULER.field {
        return Ok(text.to_owned());
    }
    for own in yaml::parse(SCHEDULERS_OWN, &mut Vec::new()) {
        merge::overlay(&mut root, own);
    }
    let mut out = Writer::empty();
    out.node(&root);
    Ok(out.finish())
}

/// Checks an audit policy. The API server does not start if the policy has no rules or an unknown
/// level.
fn policy(root: &Node) -> Result<(), Fault> {
    const LEVELS: [&str; 4] = ["None", "Metadata", "Request", "RequestResponse"];
    let Some(Body::List(rules)) = root.get("rules").map(|rules| &rules.body) else {
        return Err(Fault::new("the audit policy has no rules").hint("add a rule; rules: [{level: Metadata}] logs who did what"));
    };
    if rules.is_empty() {
        return Err(Fault::new("the audit policy has no rules").hint("add a rule; rules: [{level: Metadata}] logs who did what"));
    }
    for rule in rules {
        let level = rule.get("level").and_then(Node::text).unwrap_or_default();
        if !LEVELS.contains(&level) {
            let fault = Fault::new(format!(
                "the rule on line {} of the audit policy has no valid level",
                rule.place.line
            ));
            return Err(fault.hint(format!("use one of {}", LEVELS.join(", "))));
        }
    }
    Ok(())
}
