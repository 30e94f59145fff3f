//! Suggests the machinectl equivalent when a user types a command or flag from `talosctl`,
//! `kubeadm` or a shell.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use machine_config::Endpoint;

use crate::failure::Failure;
use crate::output::shell_quote;

const NO_SHELL_HINT: &str = "machines have no shell or SSH: inspect them with machinectl status, logs and service, or run your own tools with kubectl debug node/NAME";

#[rustfmt::skip]
const COMMAND_HINTS: &[(&[&str], &str)] = &[
    (&["create"], "machinectl apply -f cluster.yaml, or machinectl apply-config -n NODE -f FILE"),
    (&["cat", "containers", "copy", "cp", "exec", "inspect", "list", "ls", "memory", "mounts", "netstat", "pcap", "processes", "ps", "read", "shell", "ssh", "stats", "usage"], NO_SHELL_HINT),
    (&["certs", "renew"], "certificates are renewed automatically; use machinectl rotate to replace keys"),
    (&["convert", "migrate"], "machinectl import"),
    (&["delete", "drain", "cordon", "uncordon"], "manage nodes with kubectl; machinectl reboot and shutdown drain the node automatically"),
    (&["disks", "disk"], "machinectl install -n NODE lists the disks of a machine that booted from an installer image, and machinectl raid status the mirrored system disks"),
    (&["edit", "patch"], "use machinectl gen config --patch FILE, or edit the machine's config file; then run machinectl apply-config"),
    (&["get", "describe", "show", "info", "conformance"], "use machinectl status, or machinectl health to list all problems"),
    (&["image"], "machinectl images"),
    (&["init", "up"], "run machinectl gen config, then apply-config for each machine, then bootstrap on the first control plane"),
    (&["join", "add"], "run machinectl gen config and apply-config for the new machine; or use kubeadm join with a token from machinectl token create"),
    (&["node", "nodes", "machines"], "machinectl status lists the context's machines; use kubectl for their Kubernetes nodes"),
    (&["wipe", "erase"], "machinectl reset"),
    (&["abort"], "machinectl cancel"),
    (&["restart"], "use machinectl service restart UNIT to restart one service, or machinectl reboot to restart the machine"),
    (&["undo"], "machinectl config rollback restores an earlier config, and machinectl rollback restores the previous OS version"),
    (&["systemctl"], "machinectl service"),
    (&["journalctl", "log"], "machinectl logs UNIT"),
    (&["time", "date"], "machinectl status reports a machine whose clock is wrong"),
    (&["top", "watch"], "machinectl dashboard"),
    (&["update"], "machinectl upgrade RELEASE"),
    (&["upgrade-k8s"], "machinectl rollout start --kubernetes v1.37 upgrades to a minor version; patch versions come with OS releases"),
    (&["use-context", "use"], "machinectl context use NAME"),
];

/// Each entry is a command, a flag that `talosctl` has for that command, and the machinectl
/// equivalent.
#[rustfmt::skip]
const TALOSCTL_FLAG_HINTS: &[(&str, &str, &str)] = &[
    ("upgrade", "--image", "a release is a signed file, not a container image: machinectl upgrade FILE"),
    ("reset", "--graceful", "a reset drains the node and removes it from etcd by default; --force skips both"),
    ("reset", "--user-disks-to-wipe", "in a reset, --disk SERIAL wipes another disk; --dry-run lists the disks with their serial numbers"),
    ("reset", "--system-labels-to-wipe", "choose what a reset wipes with --wipe state, or --wipe state,etcd"),
    ("reset", "--wipe-mode", "choose what a reset wipes with --wipe state, --wipe state,etcd or --wipe everything"),
    ("reset", "--reboot", "a machine always reboots after a reset, so omit this flag"),
];

fn talosctl_flag(error: &clap::Error, words: &[String]) -> Option<Failure> {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    let (command, flag, next) = TALOSCTL_FLAG_HINTS
        .iter()
        .find(|(command, flag, _)| typed == flag && words.iter().any(|word| word == command))?;
    Some(
        Failure::usage(format!("the command {command} has no option {flag}")).with_next_step(*next),
    )
}

/// Returns a failure that names the machinectl equivalent, if an argument error was caused by
/// another tool's command or flag.
#[must_use]
pub fn suggest_equivalent(
    error: &clap::Error,
    mut words: impl Iterator<Item = String>,
) -> Option<Failure> {
    if error.kind() == ErrorKind::UnknownArgument {
        let words: Vec<_> = words.collect();
        return talosctl_flag(error, &words).or_else(|| talosctl_gen_config(&words));
    }
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return None;
    };
    // The hints apply only to top-level commands, not to the subcommands of a valid command.
    if words.find(|word| !word.starts_with('-')).as_ref() != Some(typed) {
        return None;
    }
    let (_, next) = COMMAND_HINTS
        .iter()
        .find(|(names, _)| names.contains(&typed.as_str()))?;
    Some(Failure::usage(format!("unknown command {typed}")).with_next_step(*next))
}

/// Recognizes talosctl's syntax `gen config NAME https://HOST:PORT` and suggests the equivalent
/// command.
fn talosctl_gen_config(words: &[String]) -> Option<Failure> {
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
    let rest = rest.iter().map(|text| format!(" {}", shell_quote(text)));
    Some(
        Failure::usage("gen config takes the cluster name and endpoint as flags, and needs the machines' names")
            .with_next_step(next + &rest.collect::<String>()),
    )
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::args::Cli;

    fn hint_for(line: &str) -> Option<String> {
        let words = || line.split(' ').map(str::to_owned);
        let error = Cli::try_parse_from(words()).err()?;
        suggest_equivalent(&error, words().skip(1)).map(|failure| failure.to_string())
    }

    #[test]
    fn talosctl_upgrade_and_reset_syntax_gets_a_hint_to_the_equivalent() {
        for (line, hint) in [
            ("upgrade-k8s --to 1.37.3", "rollout start --kubernetes"),
            (
                "upgrade --image registry.example/installer:v1.13.0",
                "signed file",
            ),
            ("reset --graceful=false", "--force"),
            ("reset --user-disks-to-wipe /dev/sdb", "--disk SERIAL"),
        ] {
            let answer = hint_for(&format!("machinectl {line}")).unwrap();
            assert!(answer.contains(hint), "{line}: {answer}");
        }
    }

    #[test]
    fn other_tools_commands_get_valid_hints_and_shadow_no_real_command() {
        let reset = hint_for("machinectl wipe disk sda").unwrap();
        assert!(reset.contains("machinectl reset"), "{reset}");
        assert!(
            hint_for("machinectl ssh cp1")
                .unwrap()
                .contains("no shell or SSH")
        );
        let talosctls =
            hint_for("machinectl gen config lab https://192.0.2.3:6443/ -o out").unwrap();
        assert!(
            talosctls.contains(
                "--name lab --endpoint 192.0.2.3:6443 --control-planes cp1=192.0.2.3 -o out"
            ),
            "{talosctls}"
        );
        assert_eq!(hint_for("machinectl cluster show"), None);
        assert_eq!(hint_for("machinectl frobnicate"), None);
        let ours = Cli::command();
        for (names, next) in COMMAND_HINTS {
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
