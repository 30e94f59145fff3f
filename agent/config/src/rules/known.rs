//! Checks flags and feature gates against the tables that `image/flags.sh` generates from the
//! components' binaries. Versions that are not in the tables are not checked.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::args::Program;
use super::duration;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::suggest;
use crate::types::{Arg, KubernetesVersion};

/// One line per flag: `PROGRAM FLAG KIND MINOR…`. The etcd lines describe the etcd in the OS image,
/// for any Kubernetes version.
const FLAGS: &str = include_str!("known/flags.txt");
/// One line per feature gate: `GATE free|true|false MINOR…`. `true` and `false` mean that the gate
/// is locked to that value.
const GATES: &str = include_str!("known/gates.txt");

/// The table's value for a feature gate that is not locked.
const FREE: &str = "free";

/// etcd's `experimental-…` flags that became feature gates in 3.6, each with its gate's name. All
/// other experimental flags only lost the prefix.
pub const ETCD_GATES: [(&str, &str); 6] = [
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
type Table = BTreeMap<(&'static str, &'static str), Vec<u16>>;

static KNOWN_GATES: LazyLock<Table> = LazyLock::new(|| {
    let row = |line: &'static str| {
        let mut words = line.split(' ');
        let key = (words.next()?, words.next()?);
        Some((key, words.filter_map(|word| word.parse().ok()).collect()))
    };
    GATES.lines().filter_map(row).collect()
});

/// The known flags and their types, by component.
static KNOWN_FLAGS: LazyLock<BTreeMap<&'static str, Table>> = LazyLock::new(|| {
    let mut all = BTreeMap::<_, Table>::new();
    for line in FLAGS.lines() {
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
pub(super) enum Wrong {
    Name(Fault),
    Value(Fault),
}

/// Whether the tables have data for this Kubernetes version.
fn covers(version: KubernetesVersion) -> bool {
    let mut rows = KNOWN_GATES.values();
    rows.any(|minors| minors.contains(&version.minor()))
}

/// Checks that the component accepts the argument in this Kubernetes version. etcd's arguments are
/// not checked here.
pub(super) fn arg(
    program: Program,
    name: &str,
    value: &str,
    version: KubernetesVersion,
) -> Result<(), Wrong> {
    if program == Program::Etcd || !covers(version) {
        return Ok(());
    }
    let here = |minors: &[u16]| minors.contains(&version.minor());
    fits(
        &format!("{program} {version}"),
        &program.to_string(),
        name,
        value,
        here,
    )?;
    match name {
        "feature-gates" => gates(value, version).map_err(Wrong::Value),
        _ => Ok(()),
    }
}

/// Checks that the etcd in the OS image accepts the argument.
pub(super) fn etcd_arg(Arg { name, value }: &Arg) -> Result<(), Wrong> {
    let name = name.strip_prefix("experimental-").unwrap_or(name);
    if ETCD_GATES.iter().any(|(flag, _)| *flag == name) {
        kind("bool", value)
    } else {
        fits("etcd 3.7", "etcd", name, value, |_| true)
    }
}

fn fits(
    whose: &str,
    program: &str,
    name: &str,
    value: &str,
    here: impl Fn(&[u16]) -> bool,
) -> Result<(), Wrong> {
    let all = KNOWN_FLAGS.get(program).into_iter().flatten();
    let all = all.filter(|(_, minors)| here(minors)).map(|(key, _)| *key);
    match all.clone().find(|(flag, _)| *flag == name) {
        Some((_, what)) => kind(what, value),
        None => {
            let fault = Fault::new(format!("{whose} has no flag --{name}"));
            Err(Wrong::Name(hinted(fault, name, all.map(|(flag, _)| flag))))
        }
    }
}

/// Checks that Go's flag parser accepts the value for a flag of this type.
fn kind(what: &str, value: &str) -> Result<(), Wrong> {
    let bare = value.strip_prefix(['-', '+']).unwrap_or(value);
    let (right, shape, hint) = match what {
        "int" => (
            bare.starts_with('0') || bare.parse::<u64>().is_ok(),
            "an integer",
            "use only digits, without a unit",
        ),
        "float" => (bare.parse::<f64>().is_ok(), "a number", "use a number such as 0.5"),
        "duration" => (
            duration::parse(bare).is_some(),
            "a duration",
            "use a duration such as 10s, 5m or 1h30m",
        ),
        "bool" => (truth(value).is_some(), "a boolean", "use true or false"),
        _ => return Ok(()),
    };
    if right {
        Ok(())
    } else {
        Err(Wrong::Value(
            Fault::new(format!("must be {shape}")).hint(hint),
        ))
    }
}

fn truth(word: &str) -> Option<bool> {
    match word {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

fn hinted<'c>(fault: Fault, name: &str, all: impl Iterator<Item = &'c str>) -> Fault {
    match suggest::nearest(name, all) {
        Some(near) => fault.hint(format!("did you mean {near}?")),
        None => fault.hint("remove it from the config"),
    }
}

/// Checks a `--feature-gates` value such as `NAME=true,OTHER=false` for this Kubernetes version.
pub(super) fn gates(value: &str, version: KubernetesVersion) -> Result<(), Fault> {
    for one in value
        .split(',')
        .map(str::trim)
        .filter(|one| !one.is_empty())
    {
        let pair = one.split_once('=');
        let pair = pair.and_then(|(name, word)| Some((name, truth(word.trim())?)));
        let Some((name, on)) = pair else {
            let fault = Fault::new("is not a valid list of feature gates");
            return Err(fault.hint("write the list like NodeSwap=true,UserNamespacesSupport=false"));
        };
        gate(name.trim(), on, version)?;
    }
    Ok(())
}

/// Validates the `featureGates` field of a component's configuration.
pub(super) fn switches(
    config: &Map<String, Value>,
    at: &Path,
    version: KubernetesVersion,
    report: &mut Report<'_>,
) {
    let gates = config.get("featureGates").and_then(Value::as_object);
    for (name, on) in gates.into_iter().flatten() {
        if let Some(Err(fault)) = on.as_bool().map(|on| gate(name, on, version)) {
            report.later(&at.key("featureGates").key(name), fault);
        }
    }
}

/// Checks that the feature gate exists in this Kubernetes version and is not locked to the opposite
/// value.
fn gate(name: &str, on: bool, version: KubernetesVersion) -> Result<(), Fault> {
    // The name may have a `component:` prefix.
    let name = name.rsplit_once(':').map_or(name, |(_, name)| name);
    if !covers(version) {
        return Ok(());
    }
    let here = KNOWN_GATES
        .iter()
        .filter(|(_, minors)| minors.contains(&version.minor()));
    let here: Vec<(&str, &str)> = here.map(|(key, _)| *key).collect();
    match here.iter().find(|(gate, _)| *gate == name) {
        Some((_, lock)) if *lock == FREE || *lock == on.to_string() => Ok(()),
        Some((_, lock)) => {
            let fault = Fault::new(format!("the feature gate {name} is locked to {lock} in Kubernetes {version}"));
            Err(fault.hint("remove the feature gate"))
        }
        None => {
            let fault = Fault::new(format!("Kubernetes {version} has no feature gate {name}"));
            Err(hinted(fault, name, here.iter().map(|(gate, _)| *gate)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "v1.37.3";

    #[test]
    fn a_gate_is_judged_by_its_version() {
        let said = |value: &str, version: &str| {
            let found = gates(value, version.parse().unwrap());
            found.map_or_else(|fault| fault.message, |()| String::new())
        };
        assert_eq!(
            said("AllAlpha=false, NodeSwap=true,kube:NodeSwap=true", NOW),
            ""
        );
        assert_eq!(
            said("NoSuchGate=true", "v1.24.17"),
            "",
            "the tables do not cover this version"
        );
        assert_eq!(said("APIServerTracing=true", "v1.36.0"), "");
        assert!(said("APIServerTracing=false", "v1.36.0").contains("is locked to true"));
        assert!(said("APIServerTracing=true", NOW).contains("has no feature gate"));
        assert!(said("NodeSwap", NOW).contains("is not a valid list of feature gates"));
    }

    mod real {
        use std::collections::BTreeSet;
        use std::path::PathBuf;
        use std::process::Command;

        use super::*;

        fn program(name: &str) -> Command {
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
        fn the_tables_are_what_the_programs_say() {
            let minor = version().minor();
            for name in [
                "kube-apiserver",
                "kube-controller-manager",
                "kube-scheduler",
                "kubelet",
            ] {
                let help = program(name).arg("--help").output().unwrap();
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
                let says: BTreeSet<String> = help.lines().filter_map(flag).collect();
                let rows = KNOWN_FLAGS[name]
                    .iter()
                    .filter(|(_, minors)| minors.contains(&minor));
                let known: BTreeSet<String> =
                    rows.map(|((flag, _), _)| (*flag).to_owned()).collect();
                let missing: Vec<_> = says.difference(&known).collect();
                assert!(
                    missing.is_empty(),
                    "{name}: run image/flags.sh: {missing:?}"
                );
                // Flags that are hidden from the help output must still be accepted.
                let takes = |flag: &str| {
                    let words = [format!("--{flag}=x"), "--version".to_owned()];
                    let ran = program(name).args(words).output().unwrap();
                    !String::from_utf8_lossy(&ran.stderr).contains("unknown flag")
                };
                for flag in known.difference(&says) {
                    assert!(takes(flag), "{name}: run image/flags.sh: {flag}");
                }
                assert!(!takes("no-such-flag"));
            }
        }

        #[test]
        fn every_gate_that_passes_is_one() {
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
            let ran = program("kube-apiserver")
                .args([&gates, "--version"])
                .output()
                .unwrap();
            assert!(
                ran.status.success(),
                "{}",
                String::from_utf8_lossy(&ran.stderr)
            );
            let wrong = format!("{gates},NoSuchGate=true");
            let ran = program("kube-apiserver")
                .args([&wrong, "--version"])
                .output()
                .unwrap();
            assert!(!ran.status.success());
        }
    }
}
