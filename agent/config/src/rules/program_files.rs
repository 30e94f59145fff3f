//! Configuration files of the control plane's programs, given as text in a config: checked before they are accepted, and
//! found by the program where its argument names them.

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

/// A file that has a field of its own.
pub(super) struct Typed {
    program: Program,
    pub(super) field: &'static str,
    /// The argument that names it.
    flag: &'static str,
    kind: &'static str,
    group: &'static str,
    /// Versions, each from one minor of Kubernetes on and up to another.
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

/// What the scheduler's own file has to say, for with one it asks nobody's flags.
const SCHEDULERS_OWN: &str = "clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}\n";

/// Where the audit log goes, and how much of it is kept.
const AUDIT_LOG: [(&str, &str); 4] = [
    ("audit-log-path", "/var/log/kubernetes/audit.log"),
    ("audit-log-maxage", "30"),
    ("audit-log-maxbackup", "9"),
    ("audit-log-maxsize", "100"),
];

/// Puts files into a component that is judged otherwise.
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
                Fault::new("holds a private key, which whoever may read the config would see");
            report.value(
                &at,
                fault.hint("keep it in a Secret, and have a pod of the cluster use it"),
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
        let fault = Fault::new("is where the component finds its files");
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
            let fault = Fault::new(format!("--{} is said by {}", one.flag, one.field));
            report.value(&at, fault.hint("remove one of the two"));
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

/// What is answered without credentials where `anonymous-auth` is false: whether the API server is well, for kubelet and load
/// balancers, and what the cluster is, for `kubeadm join`.
const OPEN: [&str; 4] = [
    "/livez",
    "/readyz",
    "/healthz",
    "/api/v1/namespaces/kube-public/configmaps/cluster-info",
];

/// The version, if nobody is to be answered without credentials and it has a way to say for what.
fn shuts_out(args: &[Arg], version: Option<KubernetesVersion>) -> Option<KubernetesVersion> {
    let off = args.iter().rev().find(|arg| arg.name == args::ANONYMOUS);
    let off = off.is_some_and(|arg| arg.value.eq_ignore_ascii_case("false"));
    version.filter(|version| off && version.at_least(args::ANONYMOUS_BY_PATH))
}

/// Takes out what the authentication configuration says then, and an empty issuer, which does not go together with one. This is
/// last: what is wrong with another argument is told by its place.
pub(super) fn drop_anonymous(args: &mut Vec<Arg>, version: Option<KubernetesVersion>) {
    if shuts_out(args, version).is_some() {
        args.retain(|arg| arg.name != args::ANONYMOUS && !arg.name.starts_with("oidc-"));
    }
}

/// Takes the argument `anonymous-auth=false` as what is meant by it: the program would be ended for it. Gives the text of the
/// authentication configuration, with that in it.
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
        let fault = Fault::new("does not go together with anonymous-auth=false");
        report.value(
            &at,
            fault.hint("say the issuer in authenticationConfiguration"),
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
    // What is no document is told where it is judged.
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

/// A policy alone logs nothing.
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

/// A log that the program writes among the machine's is there, and not in its container, which goes with each restart.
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
    Err(Fault::new("is not a file's name")
        .hint("letters, digits, dots and dashes, without a folder"))
}

/// The text as the program is to read it.
fn judged(one: &Typed, text: &str, version: Option<KubernetesVersion>) -> Result<String, Fault> {
    let mut problems = Vec::new();
    let mut roots = yaml::parse_resolved(text, &mut problems);
    if let Some(problem) = problems.into_iter().next() {
        let message = format!("line {} of it {}", problem.line, problem.message);
        let hint = problem.hint;
        return Err(Fault {
            hint,
            ..Fault::new(message)
        });
    }
    roots.retain(|root| !root.is_nothing());
    let shape = || {
        let newest = one.versions.first().map_or("v1", |(name, ..)| name);
        format!("apiVersion: {}/{newest}, kind: {}", one.group, one.kind)
    };
    let (Some(mut root), true) = (roots.pop(), roots.is_empty()) else {
        return Err(Fault::new("is not one document").hint(shape()));
    };
    if !matches!(root.body, Body::Map(_)) {
        let fault = Fault::new("is not the text of a configuration");
        return Err(fault.hint("write it here, after |; machinectl gen config --set-file does"));
    }
    let said = |key| root.get(key).and_then(Node::text).unwrap_or_default();
    let (api, kind) = (said("apiVersion"), said("kind"));
    let known = api
        .strip_prefix(one.group)
        .and_then(|rest| rest.strip_prefix('/'));
    if kind != one.kind || known.is_none() {
        return Err(Fault::new(format!("is no {}", one.kind)).hint(shape()));
    }
    let found = one.versions.iter().find(|(name, ..)| Some(*name) == known);
    if let Some(version) = version {
        let knows = |(_, since, gone): &&(&str, u16, u16)| {
            version.at_least(*since) && !version.at_least(*gone)
        };
        if found.filter(knows).is_none() {
            let right = one.versions.iter().find(knows).map(|(name, ..)| *name);
            let fault = Fault::new(format!(
                "is of {api}, which Kubernetes {version} does not know"
            ));
            return Err(match right {
                Some(right) => fault.hint(format!("write apiVersion: {}/{right}", one.group)),
                None => fault.hint("it needs a later version: remove it"),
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
            "shuts out kubelet, which asks for the API server's health without credentials",
        );
        return Err(fault.hint("anonymous: {enabled: true, conditions: [{path: /livez}, {path: /readyz}, {path: /healthz}]}"));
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

/// The API server does not start without a rule, nor with a level that it does not know.
fn policy(root: &Node) -> Result<(), Fault> {
    const LEVELS: [&str; 4] = ["None", "Metadata", "Request", "RequestResponse"];
    let Some(Body::List(rules)) = root.get("rules").map(|rules| &rules.body) else {
        return Err(Fault::new("has no rules").hint("rules: [{level: Metadata}] logs who did what"));
    };
    if rules.is_empty() {
        return Err(Fault::new("has no rules").hint("rules: [{level: Metadata}] logs who did what"));
    }
    for rule in rules {
        let level = rule.get("level").and_then(Node::text).unwrap_or_default();
        if !LEVELS.contains(&level) {
            let fault = Fault::new(format!(
                "the rule on line {} of it has no level",
                rule.place.line
            ));
            return Err(fault.hint(format!("one of {}", LEVELS.join(", "))));
        }
    }
    Ok(())
}
