//! Validates the extra command line arguments of kubelet, etcd and the control plane components.

use super::arg_files::{is_os_provided_or_generated_path, refers_to_missing_file};
use super::arg_values;
use super::flag_tables::{
    FLAG_VALUE_RULES, FLAG_VERSIONS, FlagVersionRange, MANAGED_FLAGS, ManagedFlags,
};
use super::known::{self, ArgNameOrValueError};
use super::strict_flag_tables::{FLAGS_CONFLICTING_WITH_MANAGED, MORE_FLAG_VERSION_RANGES};
use crate::document::ArgSection;
use crate::path::{DocumentPath, quote_and_truncate};
use crate::problem::ValueError;
use crate::report::ProblemReport;
pub(crate) use crate::types::ComponentKind;
use crate::types::{Arg, KubernetesVersion};

/// The oldest supported Kubernetes minor version.
const OLDEST_MINOR: u16 = 20;

/// Validates a component's `extraArgs`. `version` is `None` if the Kubernetes version is invalid;
/// the version-specific checks are then skipped.
pub(super) fn validate_extra_args(
    args: Vec<ArgSection>,
    component: ComponentKind,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> Vec<Arg> {
    for (index, arg) in args.iter().enumerate() {
        let (at, flag) = (at.index(index), arg.name.as_str());
        let check_versions = |rules| {
            version.map_or(Ok(()), |version| {
                check_flag_versions(flag, component, version, rules)
            })
        };
        let checked = check_flag_name(flag)
            .and_then(|()| check_versions(FLAG_VERSIONS))
            .and_then(|()| check_flag_allowed(flag, component, version));
        if let Err(error) = checked {
            report.reject_subtree(&at.key("name"), error);
            continue;
        }
        let checked = check_flag_value(arg, component, version);
        let value_is_valid = checked.is_ok();
        if let Err(error) = checked {
            report.reject_value(&at.key("value"), error);
        }
        let newer_rules = check_versions(MORE_FLAG_VERSION_RANGES)
            .and_then(|()| check_not_managed(flag, component, FLAGS_CONFLICTING_WITH_MANAGED));
        let has =
            |version| known::check_kubernetes_component_arg(component, flag, &arg.value, version);
        let known = version.map_or(Ok(()), has);
        match (newer_rules, known) {
            (Err(error), _) | (_, Err(ArgNameOrValueError::Name(error))) => {
                report.reject_unless_stored_config(&at.key("name"), error)
            }
            (_, Err(ArgNameOrValueError::Value(error))) => {
                report.reject_unless_stored_config(&at.key("value"), error)
            }
            _ if !value_is_valid => {}
            _ => {
                let checked = |version| {
                    arg_values::check_component_accepts_value(component, flag, &arg.value, version)
                };
                if let Some(Err(error)) = version.map(checked) {
                    report.reject_unless_stored_config(&at.key("value"), error);
                }
            }
        }
    }
    args.into_iter()
        .map(|ArgSection { name, value }| Arg { name, value })
        .collect()
}

/// The API server flag that allows requests without credentials.
pub(super) const ANONYMOUS_AUTH_FLAG: &str = "anonymous-auth";
/// The first Kubernetes minor version that can limit anonymous access to specific paths.
pub(super) const ANONYMOUS_AUTH_PATHS_SINCE_MINOR: u16 = 32;

/// The suffixes of flags whose value is a file that the component reads at startup.
const FILE_FLAG_SUFFIXES: [&str; 5] = ["-certfile", "-config", "-file", "-keyfile", "config"];

/// Paths that exist on every machine and in every pod, in addition to the generated Kubernetes
/// files.
const ALWAYS_PRESENT_PATHS: [&str; 7] = [
    "/dev",
    "/etc/hosts",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/proc",
    "/sys",
];

/// Checks that the files named in arguments will exist, because a component does not start without
/// them. `exists` accepts paths in addition to the machine's standard files, and `hint` is shown
/// for a missing file.
pub(super) fn validate_arg_files_exist(
    args: &[Arg],
    component: ComponentKind,
    at: &DocumentPath,
    exists: impl Fn(&std::path::Path) -> bool,
    hint: &str,
    report: &mut ProblemReport<'_>,
) {
    for (index, Arg { name, value }) in args.iter().enumerate() {
        let at = at.index(index);
        let exists = |path: &std::path::Path| {
            exists(path)
                || is_os_provided_or_generated_path(path)
                || ALWAYS_PRESENT_PATHS
                    .iter()
                    .any(|known| path.starts_with(known))
        };
        // Skip the file check if the flag's name is invalid.
        let read = FILE_FLAG_SUFFIXES.iter().any(|end| name.ends_with(end))
            && report.is_path_valid(&at.key("name"));
        if read && !is_managed_flag(component, name) && refers_to_missing_file(name, value, exists)
        {
            let error = ValueError::new(
                "the flag refers to a file that will not exist when the component starts",
            );
            report.reject_unless_stored_config(&at.key("value"), error.with_hint(hint));
        }
    }
}

fn check_flag_name(name: &str) -> Result<(), ValueError> {
    let bare = name.trim_start_matches('-');
    if bare.is_empty() {
        return Err(ValueError::new("the flag name in extraArgs is empty")
            .with_hint("write the flag's name without dashes, for example v"));
    }
    if bare != name {
        return Err(
            ValueError::new("the flag name must not start with dashes").with_hint(format!(
                "write the flag name without leading dashes, as {}",
                quote_and_truncate(bare)
            )),
        );
    }
    if let Some((bare, _)) = name.split_once('=') {
        let hint = format!("split the flag: write name: {bare}, and put the text after = in value");
        return Err(
            ValueError::new("the flag name must not contain = and a value").with_hint(hint),
        );
    }
    if name.contains('_') && !name.contains('-') {
        let hint = format!(
            "write the flag name with dashes, as {}",
            name.replace('_', "-")
        );
        return Err(
            ValueError::new("the flag name has underscores instead of dashes").with_hint(hint),
        );
    }
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if name.len() > 100 || !name.bytes().all(allowed) {
        return Err(ValueError::new("is not a valid flag name")
            .with_hint("use only letters, digits and dashes in the flag name"));
    }
    Ok(())
}

/// Checks that the component supports the flag in this Kubernetes version.
pub(super) fn check_flag_supported(
    flag: &str,
    component: ComponentKind,
    version: KubernetesVersion,
) -> Result<(), ValueError> {
    check_flag_versions(flag, component, version, FLAG_VERSIONS)
}

/// Checks a flag against a table of the versions in which flags were added and removed.
fn check_flag_versions(
    name: &str,
    component: ComponentKind,
    version: KubernetesVersion,
    rules: &[FlagVersionRange],
) -> Result<(), ValueError> {
    let applies = |rule: &&FlagVersionRange| {
        rule.components.contains(&component) && rule.flags.contains(&name)
    };
    for rule in rules.iter().filter(applies) {
        if version.is_at_least_minor(rule.removed) {
            let message = format!(
                "{component} no longer supports --{name} (removed in v1.{})",
                rule.removed
            );
            return Err(ValueError::new(message).with_hint(rule.hint));
        }
        if !version.is_at_least_minor(rule.since) {
            let message = format!(
                "{component} {version} does not support --{name} (added in v1.{})",
                rule.since
            );
            return Err(ValueError::new(message).with_hint(rule.hint));
        }
    }
    Ok(())
}

/// Rejects flags that the agent manages, and etcd's removed `experimental-` flags. Removal is
/// reported first, because it is the more useful error.
fn check_flag_allowed(
    name: &str,
    component: ComponentKind,
    version: Option<KubernetesVersion>,
) -> Result<(), ValueError> {
    // etcd 3.7 comes with Kubernetes 1.37.
    let minor = version.map_or(0, KubernetesVersion::minor);
    if component == ComponentKind::Etcd && minor >= 37 && name.starts_with("experimental-") {
        let message = format!("etcd 3.7 no longer supports --{name}");
        return Err(ValueError::new(message).with_hint(
            "drop the experimental- prefix from the etcd flag, or use the equivalent feature gate",
        ));
    }
    check_not_managed(name, component, MANAGED_FLAGS)
}

fn check_not_managed(
    name: &str,
    component: ComponentKind,
    managed: &[ManagedFlags],
) -> Result<(), ValueError> {
    let mut managed = managed.iter();
    let owns = |entry: &&ManagedFlags| {
        entry.components.contains(&component) && entry.flags.contains(&name)
    };
    managed.find(owns).map_or(Ok(()), |managed| {
        Err(ValueError::new(format!(
            "--{name} is managed by the agent and cannot be set"
        ))
        .with_hint(managed.hint))
    })
}

/// Whether the agent sets this flag, so that a config must not set it.
pub fn is_managed_flag(component: ComponentKind, name: &str) -> bool {
    check_not_managed(name, component, MANAGED_FLAGS).is_err()
}

/// Whether a value has characters that systemd would interpret in a unit's command line:
/// whitespace, quotes, backslashes or `$`.
pub(in crate::rules) fn needs_systemd_quoting(value: &str) -> bool {
    let splits = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\\' | '$');
    value.chars().any(splits)
}

/// Checks an argument's value. Errors never quote the value, because it may contain a password.
fn check_flag_value(
    arg: &ArgSection,
    component: ComponentKind,
    version: Option<KubernetesVersion>,
) -> Result<(), ValueError> {
    if arg.value.chars().any(char::is_control) {
        return Err(
            ValueError::new("the flag value must not contain control characters")
                .with_hint("write the flag value on one line"),
        );
    }
    if arg.value.len() > 16 * 1024 {
        return Err(ValueError::new(
            "the flag value must not be longer than 16 KiB",
        ));
    }
    if component == ComponentKind::Kubelet && needs_systemd_quoting(&arg.value) {
        let hint = "remove whitespace, quotes, backslashes and $ from the kubelet argument, or use machine.kubelet.extraConfig";
        return Err(ValueError::new(
            "a kubelet flag value must not contain whitespace, quotes, backslashes or $",
        )
        .with_hint(hint));
    }
    let Some(version) = version else {
        return Ok(());
    };
    let rule = FLAG_VALUE_RULES.iter().find(|rule| {
        let applies = rule.component == component && rule.flag == arg.name;
        let allowed_by_path = rule.flag == ANONYMOUS_AUTH_FLAG
            && version.is_at_least_minor(ANONYMOUS_AUTH_PATHS_SINCE_MINOR);
        applies
            && version.is_at_least_minor(rule.since)
            && !allowed_by_path
            && (rule.is_rejected)(&arg.value)
    });
    match rule {
        Some(rule) => {
            // Mention the version only if the restriction does not apply to all versions.
            let message = match rule.since {
                ..=OLDEST_MINOR => rule.message.to_owned(),
                _ => format!("{} in Kubernetes {version}", rule.message),
            };
            Err(ValueError::new(message).with_hint(rule.hint))
        }
        None => Ok(()),
    }
}
