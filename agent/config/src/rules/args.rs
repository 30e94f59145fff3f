//! Command line arguments of the programs the agent runs.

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

/// The oldest minor version there is.
const OLDEST: u16 = 20;

/// Judges a program's `extraArgs`. Without a version its gates are left alone: the version itself
/// is what is wrong then.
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

/// Whether whoever shows no credentials is heard, and the first minor version where that can be for some paths alone.
pub(super) const ANONYMOUS: &str = "anonymous-auth";
pub(super) const ANONYMOUS_BY_PATH: u16 = 32;

/// How names of arguments end whose file a program reads before it serves.
const READ: [&str; 5] = ["-certfile", "-config", "-file", "-keyfile", "config"];

/// What every machine has, and a pod too, beside what it makes for Kubernetes.
const EVERYWHERE: [&str; 7] = [
    "/dev",
    "/etc/hosts",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/proc",
    "/sys",
];

/// Judges files that arguments name: programs do not start without them. `there`: which there may be beside the
/// machine's own, and what to do.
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
        // Of a flag that is none its file says nothing.
        let read = READ.iter().any(|end| name.ends_with(end)) && report.sound(&at.key("name"));
        if read && !is_owned(program, name) && reads_missing(name, value, there) {
            let fault = Fault::new("names a file that the program would not find");
            report.later(&at.key("value"), fault.hint(hint));
        }
    }
}

fn name(name: &str) -> Result<(), Fault> {
    let bare = name.trim_start_matches('-');
    if bare.is_empty() {
        return Err(Fault::new("is empty").hint("write the flag's name, for example v"));
    }
    if bare != name {
        return Err(Fault::new("starts with dashes").hint(format!("write {}", quote(bare))));
    }
    if let Some((bare, _)) = name.split_once('=') {
        let hint = format!("write name: {bare}, and the rest as value");
        return Err(Fault::new("contains its value").hint(hint));
    }
    if name.contains('_') && !name.contains('-') {
        let hint = format!("write {}", name.replace('_', "-"));
        return Err(Fault::new("has underscores").hint(hint));
    }
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if name.len() > 100 || !name.bytes().all(allowed) {
        return Err(Fault::new("is not a flag's name").hint("letters, digits and dashes"));
    }
    Ok(())
}

/// Whether the program of this minor version knows the flag.
pub(super) fn knows(flag: &str, program: Program, version: KubernetesVersion) -> Result<(), Fault> {
    suits(flag, program, version, GATES)
}

/// The same by a table.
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
                "{program} no longer knows --{name} (gone with v1.{})",
                gate.gone
            );
            return Err(Fault::new(message).hint(gate.instead));
        }
        if !version.at_least(gate.since) {
            let message = format!(
                "{program} {version} does not know --{name} (new in v1.{})",
                gate.since
            );
            return Err(Fault::new(message).hint(gate.instead));
        }
    }
    Ok(())
}

/// A flag may be gone and once have been the agent's; that it is gone says more.
fn theirs(name: &str, program: Program, version: Option<KubernetesVersion>) -> Result<(), Fault> {
    // etcd 3.7 comes with Kubernetes 1.37.
    let minor = version.map_or(0, KubernetesVersion::minor);
    if program == Program::Etcd && minor >= 37 && name.starts_with("experimental-") {
        let message = format!("etcd 3.7 no longer knows --{name}");
        return Err(Fault::new(message).hint("use the flag without experimental-, or a gate"));
    }
    others(name, program, OWNED)
}

fn others(name: &str, program: Program, owned: &[Owned]) -> Result<(), Fault> {
    let mut owned = owned.iter();
    let owns = |one: &&Owned| one.programs.contains(&program) && one.flags.contains(&name);
    owned.find(owns).map_or(Ok(()), |owned| {
        Err(Fault::new(format!("--{name} is set by the agent")).hint(owned.instead))
    })
}

/// Whether the agent sets it itself.
pub fn is_owned(program: Program, name: &str) -> bool {
    others(name, program, OWNED).is_err()
}

/// Whether systemd would make something else of a unit's argument: it splits the command line where
/// there are blanks.
pub(super) fn splits(value: &str) -> bool {
    let splits = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\\' | '$');
    value.chars().any(splits)
}

/// Values are never quoted in messages: an argument can carry a password.
fn value(
    arg: &ArgSection,
    program: Program,
    version: Option<KubernetesVersion>,
) -> Result<(), Fault> {
    if arg.value.chars().any(char::is_control) {
        return Err(Fault::new("contains control characters").hint("write it on one line"));
    }
    if arg.value.len() > 16 * 1024 {
        return Err(Fault::new("is longer than 16 KiB"));
    }
    if program == Program::Kubelet && splits(&arg.value) {
        let hint = "write it without, or use machine.kubelet.extraConfig";
        return Err(Fault::new("contains blanks, quotes, backslashes or $").hint(hint));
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
            // What holds for every version is not one's.
            let message = match gate.gone {
                ..=OLDEST => gate.message.to_owned(),
                _ => format!("{} in {version}", gate.message),
            };
            Err(Fault::new(message).hint(gate.instead))
        }
        None => Ok(()),
    }
}
