//! Validates the extra command line arguments of kubelet, etcd and the control plane components.

use super::files::{is_there, reads_missing};
use super::flags::{LATER_GATES, LATER_OWNED};
use super::gates::{GATES, Gate, OWNED, Owned, VALUE_GATES};
use super::known::{self, Wrong};
use super::values;
use crate::document::ArgSection;
use crate::path::{Path, quote};
use crate::problem::Fault;
use crate::report::Report;
pub(crate) use crate::types::Program;
use crate::types::{Arg, KubernetesVersion};

/// The oldest supported Kubernetes minor version.
const OLDEST: u16 = 20;

/// Validates a component's `extraArgs`. `version` is `None` if the Kubernetes version is invalid;
/// the version-specific checks are then skipped.
pub(super) fn judge(
    args: Vec<ArgSection>,
    program: Program,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Vec<Arg> {
    for (index, arg) in args.iter().enumerate() {
        let (at, flag) = (at.index(index), arg.name.as_str());
        let gated = |gates| version.map_or(Ok(()), |version| suits(flag, program, version, gates));
        let judged = name(flag)
            .and_then(|()| gated(GATES))
            .and_then(|()| theirs(flag, program, version));
        if let Err(fault) = judged {
            report.wrong(&at.key("name"), fault);
            continue;
        }
        let judged = value(arg, program, version);
        let right = judged.is_ok();
        if let Err(fault) = judged {
            report.value(&at.key("value"), fault);
        }
        let later = gated(LATER_GATES).and_then(|()| others(flag, program, LATER_OWNED));
        let has = |version| known::arg(program, flag, &arg.value, version);
        let known = version.map_or(Ok(()), has);
        match (later, known) {
            (Err(fault), _) | (_, Err(Wrong::Name(fault))) => report.later(&at.key("name"), fault),
            (_, Err(Wrong::Value(fault))) => report.later(&at.key("value"), fault),
            _ if !right => {}
            _ => {
                let judged = |version| values::judge(program, flag, &arg.value, version);
                if let Some(Err(fault)) = version.map(judged) {
                    report.later(&at.key("value"), fault);
                }
            }
        }
    }
    args.into_iter()
        .map(|ArgSection { name, value }| Arg { name, value })
        .collect()
}

/// The API server flag that allows requests without credentials.
pub(super) const ANONYMOUS: &str = "anonymous-auth";
/// The first Kubernetes minor version that can limit anonymous access to specific paths.
pub(super) const ANONYMOUS_BY_PATH: u16 = 32;

/// The suffixes of flags whose value is a file that the component reads at startup.
const READ: [&str; 5] = ["-certfile", "-config", "-file", "-keyfile", "config"];

/// Paths that exist on every machine and in every pod, in addition to the generated Kubernetes
/// files.
const EVERYWHERE: [&str; 7] = [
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
pub(super) fn files(
    args: &[Arg],
    program: Program,
    at: &Path,
    there: impl Fn(&std::path::Path) -> bool,
    hint: &str,
    report: &mut Report<'_>,
) {
    for (index, Arg { name, value }) in args.iter().enumerate() {
        let at = at.index(index);
        let there = |path: &std::path::Path| {
            there(path) || is_there(path) || EVERYWHERE.iter().any(|known| path.starts_with(known))
        };
        // Skip the file check if the flag's name is invalid.
        let read = READ.iter().any(|end| name.ends_with(end)) && report.sound(&at.key("name"));
        if read && !is_owned(program, name) && reads_missing(name, value, there) {
            let fault = Fault::new("refers to a file that will not exist when the component starts");
            report.later(&at.key("value"), fault.hint(hint));
        }
    }
}

fn name(name: &str) -> Result<(), Fault> {
    let bare = name.trim_start_matches('-');
    if bare.is_empty() {
        return Err(Fault::new("the flag name is empty").hint("write the flag's name without dashes, for example v"));
    }
    if bare != name {
        return Err(Fault::new("the flag name must not start with dashes").hint(format!("write the name as {}", quote(bare))));
    }
    if let Some((bare, _)) = name.split_once('=') {
        let hint = format!("write name: {bare}, and put the text after = in value");
        return Err(Fault::new("the flag name must not contain = and a value").hint(hint));
    }
    if name.contains('_') && !name.contains('-') {
        let hint = format!("write the name as {}", name.replace('_', "-"));
        return Err(Fault::new("the flag name has underscores instead of dashes").hint(hint));
    }
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if name.len() > 100 || !name.bytes().all(allowed) {
        return Err(Fault::new("is not a valid flag name").hint("use only letters, digits and dashes"));
    }
    Ok(())
}

/// Checks that the component supports the flag in this Kubernetes version.
pub(super) fn knows(flag: &str, program: Program, version: KubernetesVersion) -> Result<(), Fault> {
    suits(flag, program, version, GATES)
}

/// Checks a flag against a table of the versions in which flags were added and removed.
fn suits(
    name: &str,
    program: Program,
    version: KubernetesVersion,
    gates: &[Gate],
) -> Result<(), Fault> {
    let concerned = |gate: &&Gate| gate.programs.contains(&program) && gate.flags.contains(&name);
    for gate in gates.iter().filter(concerned) {
        if version.at_least(gate.gone) {
            let message = format!(
                "{program} no longer supports --{name} (removed in v1.{})",
                gate.gone
            );
            return Err(Fault::new(message).hint(gate.instead));
        }
        if !version.at_least(gate.since) {
            let message = format!(
                "{program} {version} does not support --{name} (added in v1.{})",
                gate.since
            );
            return Err(Fault::new(message).hint(gate.instead));
        }
    }
    Ok(())
}

/// Rejects flags that the agent manages, and etcd's removed `experimental-` flags. Removal is
/// reported first, because it is the more useful error.
fn theirs(name: &str, program: Program, version: Option<KubernetesVersion>) -> Result<(), Fault> {
    // etcd 3.7 comes with Kubernetes 1.37.
    let minor = version.map_or(0, KubernetesVersion::minor);
    if program == Program::Etcd && minor >= 37 && name.starts_with("experimental-") {
        let message = format!("etcd 3.7 no longer supports --{name}");
        return Err(Fault::new(message).hint("drop the experimental- prefix, or use the equivalent feature gate"));
    }
    others(name, program, OWNED)
}

fn others(name: &str, program: Program, owned: &[Owned]) -> Result<(), Fault> {
    let mut owned = owned.iter();
    let owns = |one: &&Owned| one.programs.contains(&program) && one.flags.contains(&name);
    owned.find(owns).map_or(Ok(()), |owned| {
        Err(Fault::new(format!("--{name} is managed by the agent and cannot be set")).hint(owned.instead))
    })
}

/// Whether the agent sets this flag, so that a config must not set it.
pub fn is_owned(program: Program, name: &str) -> bool {
    others(name, program, OWNED).is_err()
}

/// Whether a value has characters that systemd would interpret in a unit's command line:
/// whitespace, quotes, backslashes or `$`.
pub(super) fn splits(value: &str) -> bool {
    let splits = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\\' | '$');
    value.chars().any(splits)
}

/// Checks an argument's value. Errors never quote the value, because it may contain a password.
fn value(
    arg: &ArgSection,
    program: Program,
    version: Option<KubernetesVersion>,
) -> Result<(), Fault> {
    if arg.value.chars().any(char::is_control) {
        return Err(Fault::new("must not contain control characters").hint("write the value on one line"));
    }
    if arg.value.len() > 16 * 1024 {
        return Err(Fault::new("must not be longer than 16 KiB"));
    }
    if program == Program::Kubelet && splits(&arg.value) {
        let hint = "remove these characters, or use machine.kubelet.extraConfig";
        return Err(Fault::new("must not contain whitespace, quotes, backslashes or $").hint(hint));
    }
    let Some(version) = version else {
        return Ok(());
    };
    let gate = VALUE_GATES.iter().find(|gate| {
        let concerned = gate.program == program && gate.flag == arg.name;
        let open = gate.flag == ANONYMOUS && version.at_least(ANONYMOUS_BY_PATH);
        concerned && version.at_least(gate.gone) && !open && (gate.refused)(&arg.value)
    });
    match gate {
        Some(gate) => {
            // Mention the version only if the restriction does not apply to all versions.
            let message = match gate.gone {
                ..=OLDEST => gate.message.to_owned(),
                _ => format!("{} in Kubernetes {version}", gate.message),
            };
            Err(Fault::new(message).hint(gate.instead))
        }
        None => Ok(()),
    }
}
