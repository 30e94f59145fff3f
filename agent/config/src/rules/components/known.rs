//! Checks flags and feature gates against the tables that `image/flags.sh` generates from the
//! components' binaries. Versions that are not in the tables are not checked.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::args::ComponentKind;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::rules::duration;
use crate::suggest;
use crate::types::{Arg, KubernetesVersion};

/// One line per flag: `PROGRAM FLAG KIND MINOR…`. The etcd lines describe the etcd in the OS image,
/// for any Kubernetes version.
const FLAG_TABLE: &str = include_str!("../known/flags.txt");
/// One line per feature gate: `GATE free|true|false MINOR…`. `true` and `false` mean that the gate
/// is locked to that value.
const FEATURE_GATE_TABLE: &str = include_str!("../known/gates.txt");

/// The table's value for a feature gate that is not locked.
const UNLOCKED: &str = "free";

/// etcd's `experimental-…` flags that became feature gates in 3.6, each with its gate's name. All
/// other experimental flags only lost the prefix.
pub const ETCD_FLAG_TO_FEATURE_GATE: [(&str, &str); 6] = [
    ("compact-hash-check-enabled", "CompactHashCheck"),
    ("enable-lease-checkpoint", "LeaseCheckpoint"),
    ("enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("initial-corrupt-check", "InitialCorruptCheck"),
    ("stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    (
        "txn-mode-write-with-shared-buffer",
        "TxnModeWriteWithSharedBuffer",
    ),
];

/// Maps a name and its attribute (a flag's type or a gate's lock) to the minor versions that have
/// them.
type VersionTable = BTreeMap<(&'static str, &'static str), Vec<u16>>;

static KNOWN_GATES: LazyLock<VersionTable> = LazyLock::new(|| {
    let row = |line: &'static str| {
        let mut words = line.split(' ');
        let key = (words.next()?, words.next()?);
        Some((key, words.filter_map(|word| word.parse().ok()).collect()))
    };
    FEATURE_GATE_TABLE.lines().filter_map(row).collect()
});

/// The known flags and their types, by component.
static KNOWN_FLAGS: LazyLock<BTreeMap<&'static str, VersionTable>> = LazyLock::new(|| {
    let mut all = BTreeMap::<_, VersionTable>::new();
    for line in FLAG_TABLE.lines() {
        let mut words = line.split(' ');
        if let (Some(program), Some(flag), Some(kind)) = (words.next(), words.next(), words.next())
        {
            let minors = words.filter_map(|word| word.parse().ok()).collect();
            all.entry(program).or_default().insert((flag, kind), minors);
        }
    }
    all
});

/// An error in a command line argument's name or value.
pub(in crate::rules) enum ArgNameOrValueError {
    Name(ValueError),
    Value(ValueError),
}

/// Whether the tables have data for this Kubernetes version.
fn is_in_tables(version: KubernetesVersion) -> bool {
    let mut rows = KNOWN_GATES.values();
    rows.any(|minors| minors.contains(&version.minor()))
}

/// Checks that the component accepts the argument in this Kubernetes version. etcd's arguments are
/// not checked here.
pub(super) fn check_kubernetes_component_arg(
    component: ComponentKind,
    name: &str,
    value: &str,
    version: KubernetesVersion,
) -> Result<(), ArgNameOrValueError> {
    if component == ComponentKind::Etcd || !is_in_tables(version) {
        return Ok(());
    }
    let this_version = |minors: &[u16]| minors.contains(&version.minor());
    check_flag(
        &format!("{component} {version}"),
        &component.to_string(),
        name,
        value,
        this_version,
    )?;
    match name {
        "feature-gates" => {
            check_feature_gates_flag(value, version).map_err(ArgNameOrValueError::Value)
        }
        _ => Ok(()),
    }
}

/// Whether the etcd in the OS image has a flag with this name.
pub fn is_etcd_flag(name: &str) -> bool {
    let arg = Arg {
        name: name.to_owned(),
        value: String::new(),
    };
    !matches!(check_etcd_arg(&arg), Err(ArgNameOrValueError::Name(_)))
}

/// Checks that the etcd in the OS image accepts the argument.
pub(in crate::rules) fn check_etcd_arg(
    Arg { name, value }: &Arg,
) -> Result<(), ArgNameOrValueError> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    if ETCD_FLAG_TO_FEATURE_GATE
        .iter()
        .any(|(flag, _)| *flag == name)
    {
        check_value_type("bool", value)
    } else {
        check_flag("etcd 3.7", "etcd", name, value, |_| true)
    }
}

fn check_flag(
    display_name: &str,
    component: &str,
    name: &str,
    value: &str,
    this_version: impl Fn(&[u16]) -> bool,
) -> Result<(), ArgNameOrValueError> {
    let all = KNOWN_FLAGS.get(component).into_iter().flatten();
    let all = all
        .filter(|(_, minors)| this_version(minors))
        .map(|(key, _)| *key);
    match all.clone().find(|(flag, _)| *flag == name) {
        Some((_, flag_type)) => check_value_type(flag_type, value),
        None => {
            let error = ValueError::new(format!("{display_name} has no flag --{name}"));
            Err(ArgNameOrValueError::Name(with_suggestion(
                error,
                name,
                all.map(|(flag, _)| flag),
            )))
        }
    }
}

/// Checks that Go's flag parser accepts the value for a flag of this type.
fn check_value_type(flag_type: &str, value: &str) -> Result<(), ArgNameOrValueError> {
    let bare = value.strip_prefix(['-', '+']).unwrap_or(value);
    let (is_valid, expected, hint) = match flag_type {
        "int" => (
            bare.starts_with('0') || bare.parse::<u64>().is_ok(),
            "an integer",
            "write the flag's value using only digits, without a unit",
        ),
        "float" => (
            bare.parse::<f64>().is_ok(),
            "a number",
            "set the flag to a number such as 0.5",
        ),
        "duration" => (
            duration::parse(bare).is_some(),
            "a duration",
            "set the flag to a duration such as 10s, 5m or 1h30m",
        ),
        "bool" => (
            parse_go_bool(value).is_some(),
            "a boolean",
            "set the flag to true or false",
        ),
        _ => return Ok(()),
    };
    if is_valid {
        Ok(())
    } else {
        Err(ArgNameOrValueError::Value(
            ValueError::new(format!("must be {expected}")).with_hint(hint),
        ))
    }
}

fn parse_go_bool(word: &str) -> Option<bool> {
    match word {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

fn with_suggestion<'c>(
    error: ValueError,
    name: &str,
    all: impl Iterator<Item = &'c str>,
) -> ValueError {
    match suggest::closest_match(name, all) {
        Some(suggestion) => error.with_hint(format!("did you mean {suggestion}?")),
        None => error.with_hint("remove the flag or feature gate from the config"),
    }
}

/// Checks a `--feature-gates` value such as `NAME=true,OTHER=false` for this Kubernetes version.
pub(super) fn check_feature_gates_flag(
    value: &str,
    version: KubernetesVersion,
) -> Result<(), ValueError> {
    for entry in value
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
    {
        let pair = entry.split_once('=');
        let pair = pair.and_then(|(name, word)| Some((name, parse_go_bool(word.trim())?)));
        let Some((name, on)) = pair else {
            let error = ValueError::new("is not a valid list of feature gates");
            return Err(
                error.with_hint("write the list like NodeSwap=true,UserNamespacesSupport=false")
            );
        };
        check_feature_gate(name.trim(), on, version)?;
    }
    Ok(())
}

/// Validates the `featureGates` field of a component's configuration.
pub(super) fn validate_feature_gates(
    config: &Map<String, Value>,
    at: &DocumentPath,
    version: KubernetesVersion,
    report: &mut ProblemReport<'_>,
) {
    let gates = config.get("featureGates").and_then(Value::as_object);
    for (name, on) in gates.into_iter().flatten() {
        if let Some(Err(error)) = on.as_bool().map(|on| check_feature_gate(name, on, version)) {
            report.reject_unless_stored_config(&at.key("featureGates").key(name), error);
        }
    }
}

/// Checks that the feature gate exists in this Kubernetes version and is not locked to the opposite
/// value.
fn check_feature_gate(name: &str, on: bool, version: KubernetesVersion) -> Result<(), ValueError> {
    // The name may have a `component:` prefix.
    let name = name.rsplit_once(':').map_or(name, |(_, name)| name);
    if !is_in_tables(version) {
        return Ok(());
    }
    let this_version = KNOWN_GATES
        .iter()
        .filter(|(_, minors)| minors.contains(&version.minor()));
    let this_version: Vec<(&str, &str)> = this_version.map(|(key, _)| *key).collect();
    match this_version.iter().find(|(gate, _)| *gate == name) {
        Some((_, lock)) if *lock == UNLOCKED || *lock == on.to_string() => Ok(()),
        Some((_, lock)) => {
            let error = ValueError::new(format!(
                "the feature gate {name} is locked to {lock} in Kubernetes {version}"
            ));
            Err(error.with_hint("remove the feature gate"))
        }
        None => {
            let error = ValueError::new(format!("Kubernetes {version} has no feature gate {name}"));
            Err(with_suggestion(
                error,
                name,
                this_version.iter().map(|(gate, _)| *gate),
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT_VERSION: &str = "v1.37.3";

    #[test]
    fn feature_gates_are_validated_against_the_kubernetes_version() {
        let error = |value: &str, version: &str| {
            let found = check_feature_gates_flag(value, version.parse().unwrap());
            found.map_or_else(|fault| fault.message, |()| String::new())
        };
        assert_eq!(
            error(
                "AllAlpha=false, NodeSwap=true,kube:NodeSwap=true",
                CURRENT_VERSION
            ),
            ""
        );
        assert_eq!(
            error("NoSuchGate=true", "v1.24.17"),
            "",
            "the tables do not cover this version"
        );
        assert_eq!(error("APIServerTracing=true", "v1.36.0"), "");
        assert!(error("APIServerTracing=false", "v1.36.0").contains("is locked to true"));
        assert!(error("APIServerTracing=true", CURRENT_VERSION).contains("has no feature gate"));
        assert!(
            error("NodeSwap", CURRENT_VERSION).contains("is not a valid list of feature gates")
        );
    }

    mod real {
        use std::collections::BTreeSet;
        use std::path::PathBuf;
        use std::process::Command;

        use super::*;

        fn kubernetes_binary(name: &str) -> Command {
            let folder = std::env::var_os("KUBERNETES_BINARIES").unwrap();
            Command::new(PathBuf::from(folder).join(name))
        }

        /// Returns the version of the Kubernetes binaries under test.
        fn version() -> KubernetesVersion {
            std::env::var("KUBERNETES_VERSION")
                .unwrap()
                .parse()
                .unwrap()
        }

        #[test]
        fn flag_table_matches_the_help_output_of_the_kubernetes_binaries() {
            let minor = version().minor();
            for name in [
                "kube-apiserver",
                "kube-controller-manager",
                "kube-scheduler",
                "kubelet",
            ] {
                let help = kubernetes_binary(name).arg("--help").output().unwrap();
                let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap();
                let flag = |line: &str| {
                    let rest = line.trim_start();
                    let rest =
                        rest.split_once(", --")
                            .map_or(rest, |(short, _)| match short.len() {
                                2 => rest.get(4..).unwrap_or_default(),
                                _ => rest,
                            });
                    let name = rest.strip_prefix("--")?;
                    let end = name.find(|c: char| !(c.is_alphanumeric() || "-._".contains(c)));
                    Some(name[..end.unwrap_or(name.len())].to_owned())
                };
                let in_help: BTreeSet<String> = help.lines().filter_map(flag).collect();
                let rows = KNOWN_FLAGS[name]
                    .iter()
                    .filter(|(_, minors)| minors.contains(&minor));
                let known: BTreeSet<String> =
                    rows.map(|((flag, _), _)| (*flag).to_owned()).collect();
                let missing: Vec<_> = in_help.difference(&known).collect();
                assert!(
                    missing.is_empty(),
                    "{name}: run image/flags.sh: {missing:?}"
                );
                // Flags that are hidden from the help output must still be accepted.
                let accepts = |flag: &str| {
                    let words = [format!("--{flag}=x"), "--version".to_owned()];
                    let output = kubernetes_binary(name).args(words).output().unwrap();
                    !String::from_utf8_lossy(&output.stderr).contains("unknown flag")
                };
                for flag in known.difference(&in_help) {
                    assert!(accepts(flag), "{name}: run image/flags.sh: {flag}");
                }
                assert!(!accepts("no-such-flag"));
            }
        }

        #[test]
        fn kube_apiserver_accepts_every_feature_gate_in_the_table() {
            let minor = version().minor();
            let rows = KNOWN_GATES
                .iter()
                .filter(|(_, minors)| minors.contains(&minor));
            let set = |((gate, lock), _): (&(&str, &str), &Vec<u16>)| {
                format!("{gate}={}", *lock != "false")
            };
            let all: Vec<String> = rows.map(set).collect();
            assert!(all.len() > 100, "{all:?}");
            let gates = format!("--feature-gates={}", all.join(","));
            let output = kubernetes_binary("kube-apiserver")
                .args([&gates, "--version"])
                .output()
                .unwrap();
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            let wrong = format!("{gates},NoSuchGate=true");
            let output = kubernetes_binary("kube-apiserver")
                .args([&wrong, "--version"])
                .output()
                .unwrap();
            assert!(!output.status.success());
        }
    }
}
