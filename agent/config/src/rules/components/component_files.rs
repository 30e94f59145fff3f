//! Validates the control plane configuration files that a config embeds as text, and adds the
//! arguments that point the components at them.

use std::collections::BTreeMap;

use super::api_server_files;
use super::args::{self, ComponentKind};
use crate::merge;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{
    Arg, COMPONENT_FILES_DIR, ComponentSettings, HostVolume, KubernetesVersion, PathType,
};
use crate::write::YamlWriter;
use crate::yaml::{self, YamlNode, YamlValue};

/// A component configuration file that has its own config field, such as `auditPolicy`.
pub(super) struct ConfigFileSpec {
    component: ComponentKind,
    pub(super) field: &'static str,
    /// The flag that passes the file's path to the component.
    flag: &'static str,
    kind: &'static str,
    group: &'static str,
    /// The file's API versions, newest first, as (version, first Kubernetes minor version with it,
    /// first without it).
    versions: &'static [(&'static str, u16, u16)],
}

const NOT_REMOVED: u16 = u16::MAX;

pub(super) const AUDIT_POLICY_FILE_SPEC: ConfigFileSpec = ConfigFileSpec {
    component: ComponentKind::ApiServer,
    field: "auditPolicy",
    flag: "audit-policy-file",
    kind: "Policy",
    group: "audit.k8s.io",
    versions: &[("v1", 0, NOT_REMOVED)],
};
pub(super) const ADMISSION_FILE_SPEC: ConfigFileSpec = ConfigFileSpec {
    component: ComponentKind::ApiServer,
    field: "admissionConfiguration",
    flag: "admission-control-config-file",
    kind: "AdmissionConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[("v1", 0, NOT_REMOVED)],
};
pub(super) const AUTHENTICATION_FILE_SPEC: ConfigFileSpec = ConfigFileSpec {
    component: ComponentKind::ApiServer,
    field: "authenticationConfiguration",
    flag: "authentication-config",
    kind: "AuthenticationConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[("v1", 34, NOT_REMOVED), ("v1beta1", 30, NOT_REMOVED)],
};
pub(super) const AUTHORIZATION_FILE_SPEC: ConfigFileSpec = ConfigFileSpec {
    component: ComponentKind::ApiServer,
    field: "authorizationConfiguration",
    flag: "authorization-config",
    kind: "AuthorizationConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[("v1", 32, NOT_REMOVED), ("v1beta1", 30, NOT_REMOVED)],
};
pub(super) const TRACING_FILE_SPEC: ConfigFileSpec = ConfigFileSpec {
    component: ComponentKind::ApiServer,
    field: "tracingConfiguration",
    flag: "tracing-config-file",
    kind: "TracingConfiguration",
    group: "apiserver.config.k8s.io",
    versions: &[
        ("v1", 34, NOT_REMOVED),
        ("v1beta1", 27, NOT_REMOVED),
        ("v1alpha1", 22, NOT_REMOVED),
    ],
};
pub(super) const SCHEDULER_FILE_SPEC: ConfigFileSpec = ConfigFileSpec {
    component: ComponentKind::Scheduler,
    field: "config",
    flag: "config",
    kind: "KubeSchedulerConfiguration",
    group: "kubescheduler.config.k8s.io",
    versions: &[
        ("v1", 25, NOT_REMOVED),
        ("v1beta3", 23, 29),
        ("v1beta2", 22, 28),
        ("v1beta1", 19, 23),
    ],
};

/// Returns the name of the config field that holds the file which a component's `flag` refers to.
#[must_use]
pub fn config_file_field(flag: &str) -> Option<&'static str> {
    let specs = [
        &AUDIT_POLICY_FILE_SPEC,
        &ADMISSION_FILE_SPEC,
        &AUTHENTICATION_FILE_SPEC,
        &AUTHORIZATION_FILE_SPEC,
        &TRACING_FILE_SPEC,
        &SCHEDULER_FILE_SPEC,
    ];
    specs
        .iter()
        .find(|spec| spec.flag == flag)
        .map(|spec| spec.field)
}

/// The settings that are merged into the scheduler's config file. With a config file, the scheduler
/// ignores its kubeconfig flag.
const SCHEDULER_OVERRIDES: &str =
    "clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}\n";

/// The default arguments for the audit log's path and retention.
const AUDIT_LOG_DEFAULTS: [(&str, &str); 4] = [
    ("audit-log-path", "/var/log/kubernetes/audit.log"),
    ("audit-log-maxage", "30"),
    ("audit-log-maxbackup", "9"),
    ("audit-log-maxsize", "100"),
];

/// Validates a component's files and adds them to `component`, whose other settings are already
/// validated.
pub(super) fn validate_and_add_files(
    component: &mut ComponentSettings,
    files: BTreeMap<String, String>,
    specs: Vec<(&ConfigFileSpec, Option<String>)>,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) {
    for (name, text) in files {
        let at = at.key("files").key(&name);
        if let Err(error) = check_file_name(&name) {
            report.reject_key(&at, error);
        } else if text.contains("PRIVATE KEY-----") {
            let error = ValueError::new(
                "a control plane component's file must not contain a private key, because anyone who may read the config can see it",
            );
            report.reject_value(
                &at,
                error.with_hint(
                    "store the private key in a Kubernetes Secret, and use it from a pod in the \
                     cluster",
                ),
            );
        }
        component.files.insert(name, text);
    }
    let uses_files_dir =
        |volume: &HostVolume| volume.mount_path.trim_end_matches('/') == COMPONENT_FILES_DIR;
    let has_files = !component.files.is_empty() || specs.iter().any(|(_, text)| text.is_some());
    if let Some(index) = component
        .extra_volumes
        .iter()
        .position(uses_files_dir)
        .filter(|_| has_files)
    {
        let error = ValueError::new(
            "this mount path is reserved for the control plane component's files, so an extra volume cannot be mounted there",
        );
        let at = at.key("extraVolumes").index(index).key("mountPath");
        report.reject_value(&at, error.with_hint("choose another path"));
    }
    let is_api_server = specs
        .iter()
        .any(|(spec, _)| spec.field == AUDIT_POLICY_FILE_SPEC.field);
    for (spec, text) in specs {
        let Some(text) = text else { continue };
        let field_at = at.key(spec.field);
        if let Some(index) = component
            .extra_args
            .iter()
            .position(|arg| arg.name == spec.flag)
        {
            let at = at.key("extraArgs").index(index).key("name");
            let error = ValueError::new(format!(
                "--{} conflicts with the field {}, which sets the same flag",
                spec.flag, spec.field
            ));
            report.reject_value(
                &at,
                error.with_hint(
                    "remove either the extraArgs entry or the config field that sets the same flag",
                ),
            );
        }
        let text = match validated_text(spec, &text, version, report.is_stored_config()) {
            Ok(text) => text,
            Err(error) => {
                report.reject_value(&field_at, error);
                continue;
            }
        };
        if let Err(error) =
            api_server_files::check_config_file_content(spec, &text, &component.files)
        {
            report.reject_unless_stored_config(&field_at, error);
        }
        let name = format!("{}.yaml", spec.flag);
        component
            .extra_args
            .push(arg(spec.flag, &format!("{COMPONENT_FILES_DIR}/{name}")));
        component.files.insert(name, text);
        if spec.field == AUDIT_POLICY_FILE_SPEC.field {
            add_default_audit_log(component);
        }
    }
    if is_api_server {
        mount_audit_log_dir(component);
    }
}

/// The paths that stay open to anonymous requests with `anonymous-auth=false`: the health endpoints
/// for kubelet and load balancers, and `cluster-info` for `kubeadm join`.
const ANONYMOUS_PATHS: [&str; 4] = [
    "/livez",
    "/readyz",
    "/healthz",
    "/api/v1/namespaces/kube-public/configmaps/cluster-info",
];

/// Returns the Kubernetes version if `anonymous-auth=false` is set and that version can limit
/// anonymous access to specific paths.
fn anonymous_limited_version(
    args: &[Arg],
    version: Option<KubernetesVersion>,
) -> Option<KubernetesVersion> {
    let off = args
        .iter()
        .rev()
        .find(|arg| arg.name == args::ANONYMOUS_AUTH_FLAG);
    let off = off.is_some_and(|arg| {
        arg.value.eq_ignore_ascii_case("false")
            || super::flag_tables::is_false_flag_value(&arg.value)
    });
    version
        .filter(|version| off && version.is_at_least_minor(args::ANONYMOUS_AUTH_PATHS_SINCE_MINOR))
}

/// Removes `anonymous-auth=false`, which the authentication configuration replaces, and the empty
/// `oidc-*` flags, which conflict with that configuration. Call this last, because errors in other
/// arguments are reported by index.
pub(in crate::rules) fn remove_anonymous_and_oidc_flags(
    args: &mut Vec<Arg>,
    version: Option<KubernetesVersion>,
) {
    if anonymous_limited_version(args, version).is_some() {
        args.retain(|arg| arg.name != args::ANONYMOUS_AUTH_FLAG && !arg.name.starts_with("oidc-"));
    }
}

/// Returns the text of the authentication configuration. With `anonymous-auth=false`, adds a
/// section that allows anonymous access only to `ANONYMOUS_PATHS`, because the flag itself would
/// fail kubelet's health probes.
pub(super) fn authn_config_with_anonymous_paths(
    args: &[Arg],
    text: Option<String>,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> Option<String> {
    let Some(version) = anonymous_limited_version(args, version) else {
        return text;
    };
    let get = |arg: &Arg| arg.name.starts_with("oidc-") && !arg.value.is_empty();
    if let Some(index) = args.iter().position(get) {
        let at = at.key("extraArgs").index(index).key("name");
        let error = ValueError::new("oidc-* flags cannot be combined with anonymous-auth=false");
        report.reject_value(
            &at,
            error.with_hint("configure the OIDC issuer in authenticationConfiguration"),
        );
        return text;
    }
    let api = if version.is_at_least_minor(34) {
        "v1"
    } else {
        "v1beta1"
    };
    let paths: String = ANONYMOUS_PATHS
        .iter()
        .map(|path| format!("  - path: {path}\n"))
        .collect();
    let generated = format!(
        "apiVersion: apiserver.config.k8s.io/{api}\nkind: AuthenticationConfiguration\n\
         anonymous:\n  enabled: true\n  conditions:\n{paths}"
    );
    let Some(text) = text else {
        return Some(generated);
    };
    let mut roots = yaml::parse_embedded_file(&text, report.is_stored_config(), &mut Vec::new());
    // If the text is not a single document, the file's validation reports that.
    let [root] = roots.as_mut_slice() else {
        return Some(text);
    };
    for generated in yaml::parse(&generated, &mut Vec::new()) {
        merge::fill_missing_fields(root, generated);
    }
    let mut out = YamlWriter::empty();
    out.write_document(root);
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
fn add_default_audit_log(component: &mut ComponentSettings) {
    let sets_destination = |arg: &Arg| {
        matches!(
            arg.name.as_str(),
            "audit-log-path" | "audit-webhook-config-file"
        )
    };
    if component.extra_args.iter().any(sets_destination) {
        return;
    }
    for (name, value) in AUDIT_LOG_DEFAULTS {
        if component.extra_args.iter().all(|arg| arg.name != name) {
            component.extra_args.push(arg(name, value));
        }
    }
}

/// Mounts the audit log's directory from the host if it is under `/var/log`, so that the log
/// survives container restarts.
fn mount_audit_log_dir(component: &mut ComponentSettings) {
    let mut args = component.extra_args.iter().rev();
    let path = args.find(|arg| arg.name == "audit-log-path");
    let path = path.map(|arg| std::path::Path::new(&arg.value));
    let Some((path, directory)) = path.and_then(|path| Some((path, path.parent()?))) else {
        return;
    };
    let mut volumes = component.extra_volumes.iter();
    if !directory.starts_with("/var/log") || volumes.any(|spec| path.starts_with(&spec.mount_path))
    {
        return;
    }
    let directory = directory.display().to_string();
    component.extra_volumes.push(HostVolume {
        name: "machined-audit-log".to_owned(),
        host_path: directory.clone(),
        mount_path: directory,
        read_only: false,
        path_type: Some(PathType::DirectoryOrCreate),
    });
}

fn check_file_name(name: &str) -> Result<(), ValueError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    if name.len() <= 100
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(allowed)
    {
        return Ok(());
    }
    Err(
        ValueError::new("is not a valid name for a control plane component's file").with_hint(
            "use a file name without a directory: at most 100 letters, digits, dots, dashes and \
             underscores, starting with a letter or digit",
        ),
    )
}

/// Validates a configuration file, and returns the text to write for the component.
fn validated_text(
    spec: &ConfigFileSpec,
    text: &str,
    version: Option<KubernetesVersion>,
    is_stored: bool,
) -> Result<String, ValueError> {
    let mut problems = Vec::new();
    let mut roots = yaml::parse_embedded_file(text, is_stored, &mut problems);
    if let Some(problem) = problems.into_iter().next() {
        let message = format!(
            "line {} of the component's embedded configuration file: {}",
            problem.line, problem.message
        );
        let hint = problem.hint;
        return Err(ValueError {
            hint,
            ..ValueError::new(message)
        });
    }
    roots.retain(|root| !root.is_null());
    let expected = || {
        let newest = spec.versions.first().map_or("v1", |(name, ..)| name);
        format!(
            "expected apiVersion: {}/{newest}, kind: {}",
            spec.group, spec.kind
        )
    };
    let (Some(mut root), true) = (roots.pop(), roots.is_empty()) else {
        return Err(ValueError::new(
            "the component's embedded configuration file must contain exactly one YAML document",
        )
        .with_hint(expected()));
    };
    if !matches!(root.body, YamlValue::Map(_)) {
        let error = ValueError::new(
            "must be the text of the component's configuration file, as a YAML mapping",
        );
        return Err(error.with_hint(
            "write the file's YAML as a block after |, or embed it with machinectl gen config \
             --set-file",
        ));
    }
    let get = |key| root.get(key).and_then(YamlNode::text).unwrap_or_default();
    let (api, kind) = (get("apiVersion"), get("kind"));
    let file_version = api
        .strip_prefix(spec.group)
        .and_then(|rest| rest.strip_prefix('/'));
    if kind != spec.kind || file_version.is_none() {
        return Err(ValueError::new(format!(
            "the component's embedded configuration file must be of kind {}, in that kind's API \
             group",
            spec.kind
        ))
        .with_hint(expected()));
    }
    let found = spec
        .versions
        .iter()
        .find(|(name, ..)| Some(*name) == file_version);
    if let Some(version) = version {
        let is_supported = |(_, since, removed_in): &&(&str, u16, u16)| {
            version.is_at_least_minor(*since) && !version.is_at_least_minor(*removed_in)
        };
        if found.filter(is_supported).is_none() {
            let supported = spec
                .versions
                .iter()
                .find(is_supported)
                .map(|(name, ..)| *name);
            let error = ValueError::new(format!(
                "the component's configuration file uses apiVersion {api}, which Kubernetes {version} does not support"
            ));
            return Err(match supported {
                Some(supported) => {
                    error.with_hint(format!("use apiVersion: {}/{supported}", spec.group))
                }
                None => error.with_hint(
                    "this component configuration file requires a newer Kubernetes version; \
                     remove the field",
                ),
            });
        }
        args::check_flag_supported(spec.flag, spec.component, version)?;
    }
    if spec.field == AUDIT_POLICY_FILE_SPEC.field {
        check_audit_policy(&root)?;
    }
    let anonymous = root
        .get("anonymous")
        .and_then(|anonymous| anonymous.get("enabled"));
    if anonymous.and_then(YamlNode::text) == Some("false") {
        let error = ValueError::new(
            "turns off anonymous access, which kubelet needs to probe the API server's health",
        );
        return Err(error.with_hint(
            "allow the health endpoints with anonymous: {enabled: true, conditions: [{path: \
             /livez}, {path: /readyz}, {path: /healthz}]}",
        ));
    }
    if spec.field != SCHEDULER_FILE_SPEC.field {
        return Ok(text.to_owned());
    }
    for generated in yaml::parse(SCHEDULER_OVERRIDES, &mut Vec::new()) {
        merge::apply_merge_patch(&mut root, generated);
    }
    let mut out = YamlWriter::empty();
    out.write_document(&root);
    Ok(out.finish())
}

/// Checks an audit policy. The API server does not start if the policy has no rules or an unknown
/// level.
fn check_audit_policy(root: &YamlNode) -> Result<(), ValueError> {
    const LEVELS: [&str; 4] = ["None", "Metadata", "Request", "RequestResponse"];
    let Some(YamlValue::List(rules)) = root.get("rules").map(|rules| &rules.body) else {
        return Err(ValueError::new("the audit policy has no rules").with_hint(
            "add at least one audit rule; for example, rules: [{level: Metadata}] logs the user, \
             verb and resource of every request",
        ));
    };
    if rules.is_empty() {
        return Err(ValueError::new("the audit policy has no rules").with_hint(
            "add at least one audit rule; for example, rules: [{level: Metadata}] logs the user, \
             verb and resource of every request",
        ));
    }
    for rule in rules {
        let level = rule
            .get("level")
            .and_then(YamlNode::text)
            .unwrap_or_default();
        if !LEVELS.contains(&level) {
            let error = ValueError::new(format!(
                "the rule on line {} of the audit policy has no valid level",
                rule.place.line
            ));
            return Err(error.with_hint(format!("use one of {}", LEVELS.join(", "))));
        }
    }
    Ok(())
}
