//! What people type who come from `talosctl`, `kubeadm` and a shell, and what does it here.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use machine_config::Endpoint;

use crate::failure::Failure;
use crate::output::word;

const SHELL: &str = "a machine has no shell and no SSH: machinectl status, logs and services tell of it, and \
                     kubectl debug node/NAME brings your own tools";

#[rustfmt::skip]
const COMMANDS: &[(&[&str], &str)] = &[
    (&["apply", "create"], "machinectl apply-config -n NODE -f FILE"),
    (&["cat", "containers", "copy", "cp", "exec", "inspect", "list", "ls", "memory", "mounts", "netstat", "pcap", "processes", "ps", "read", "shell", "ssh", "stats", "usage"], SHELL),
    (&["certs", "renew"], "certificates are renewed by themselves; machinectl rotate replaces keys"),
    (&["convert", "migrate"], "machinectl import"),
    (&["delete", "drain", "cordon", "uncordon"], "nodes are kubectl's; machinectl reboot and shutdown drain by themselves"),
    (&["disks", "disk"], "machinectl install -n NODE lists them on a machine that has started from a medium"),
    (&["edit", "patch"], "machinectl gen config --patch FILE, or edit the machine's file; then machinectl apply-config"),
    (&["get", "describe", "show", "info", "conformance"], "machinectl status, or machinectl health for all that is wrong"),
    (&["image"], "machinectl images"),
    (&["init", "up"], "machinectl gen config, apply-config for each machine, and bootstrap for the first"),
    (&["join", "add"], "machinectl gen config for a further machine, and apply-config; or kubeadm join by machinectl token create"),
    (&["node", "nodes", "machines"], "machinectl status shows the context's machines; their nodes are kubectl's"),
    (&["wipe", "erase"], "machinectl reset"),
    (&["abort"], "machinectl cancel"),
    (&["restart"], "machinectl services restart UNIT, or machinectl reboot"),
    (&["undo"], "machinectl config rollback takes a config back, and machinectl rollback a version of the system"),
    (&["service", "systemctl"], "machinectl services"),
    (&["journalctl", "log"], "machinectl logs UNIT"),
    (&["time", "date"], "machinectl status tells of a clock that is wrong"),
    (&["top", "watch"], "machinectl dashboard"),
    (&["update"], "machinectl upgrade RELEASE"),
    (&["upgrade-k8s"], "machinectl rollout start --kubernetes v1.37 upgrades to a minor version; patch versions come with OS releases"),
    (&["use-context", "use"], "machinectl context use NAME"),
];

/// A command, a flag that `talosctl` has for it, and the equivalent here.
#[rustfmt::skip]
const FLAGS: &[(&str, &str, &str)] = &[
    ("upgrade", "--image", "a release is a signed file, not a container image: machinectl upgrade FILE"),
    ("reset", "--graceful", "a reset drains the node and leaves etcd by default; --force skips both"),
    ("reset", "--user-disks-to-wipe", "--disk SERIAL wipes another disk; --dry-run lists the disks with their serial numbers"),
    ("reset", "--system-labels-to-wipe", "--wipe state, or --wipe state,etcd"),
    ("reset", "--wipe-mode", "--wipe state, --wipe state,etcd or --wipe everything"),
    ("reset", "--reboot", "a machine always reboots after a reset: leave the flag out"),
];

fn talosctl_flag(error: &clap::Error, words: &[String]) -> Option<Failure> {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    let (command, flag, next) = FLAGS
        .iter()
        .find(|(command, flag, _)| typed == flag && words.iter().any(|word| word == command))?;
    Some(Failure::usage(format!("{command} has no option {flag}")).next(*next))
}

/// What to say of a command that there is none of, where it is known from elsewhere.
#[must_use]
pub fn known(error: &clap::Error, mut words: impl Iterator<Item = String>) -> Option<Failure> {
    if error.kind() == ErrorKind::UnknownArgument {
        let words: Vec<_> = words.collect();
        return talosctl_flag(error, &words).or_else(|| gen_config(&words));
    }
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    // Those of a command's own are others.
    if words.find(|word| !word.starts_with('-')).as_ref() != Some(typed) {
        return None;
    }
    let (_, next) = COMMANDS
        .iter()
        .find(|(names, _)| names.contains(&typed.as_str()))?;
    Some(Failure::usage(format!("there is no command {typed}")).next(*next))
}

/// `gen config NAME https://HOST:PORT`, as `talosctl` has it.
fn gen_config(words: &[String]) -> Option<Failure> {
    let [make, config, name, url, rest @ ..] = words else {
        return None;
    };
    let host = url.strip_prefix("https://")?.trim_end_matches('/');
    if [make.as_str(), config.as_str()] != ["gen", "config"] || name.starts_with('-') {
        return None;
    }
    let endpoint = host.parse::<Endpoint>().ok()?;
    let next = crate::command!(
        "machinectl gen config --name {} --endpoint {} --control-planes cp1={}",
        name,
        endpoint,
        endpoint.host()
    );
    let rest = rest.iter().map(|text| format!(" {}", word(text)));
    Some(
        Failure::usage("the cluster's name and endpoint have flags, and machines their names")
            .next(next + &rest.collect::<String>()),
    )
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::args::Cli;

    fn said(line: &str) -> Option<String> {
        let words = || line.split(' ').map(str::to_owned);
        let error = Cli::try_parse_from(words()).err()?;
        known(&error, words().skip(1)).map(|failure| failure.to_string())
    }

    #[test]
    fn talosctls_upgrade_and_reset_point_to_the_equivalent() {
        for (line, hint) in [
            ("upgrade-k8s --to 1.37.3", "rollout start --kubernetes"),
            (
                "upgrade --image registry.example/installer:v1.13.0",
                "signed file",
            ),
            ("reset --graceful=false", "--force"),
            ("reset --user-disks-to-wipe /dev/sdb", "--disk SERIAL"),
        ] {
            let answer = said(&format!("machinectl {line}")).unwrap();
            assert!(answer.contains(hint), "{line}: {answer}");
        }
    }

    #[test]
    fn commands_of_elsewhere_are_answered_and_ours_are_none_of_them() {
        let reset = said("machinectl wipe disk sda").unwrap();
        assert!(reset.contains("machinectl reset"), "{reset}");
        assert!(said("machinectl ssh cp1").unwrap().contains("no SSH"));
        let talosctls = said("machinectl gen config lab https://192.0.2.3:6443/ -o out").unwrap();
        assert!(
            talosctls.contains(
                "--name lab --endpoint 192.0.2.3:6443 --control-planes cp1=192.0.2.3 -o out"
            ),
            "{talosctls}"
        );
        assert_eq!(said("machinectl cluster show"), None);
        assert_eq!(said("machinectl frobnicate"), None);
        let ours = Cli::command();
        for (names, next) in COMMANDS {
            for name in *names {
                assert!(ours.find_subcommand(name).is_none(), "{name}");
            }
            for named in next.split("machinectl ").skip(1) {
                let word = named.split([' ', ',', ';']).next().unwrap();
                assert!(ours.find_subcommand(word).is_some(), "{next}");
            }
        }
    }
}
