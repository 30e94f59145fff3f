//! Adapts the commands suggested in messages to this invocation, so that they can be pasted: they
//! get the program's actual name and the `--context` in use.
//!
//! systemd also has a `machinectl`, so packages install this program as `machinedctl`.

use std::path::Path;
use std::sync::OnceLock;

use crate::output::word;

/// The program name that documentation and messages are written with.
pub const COMMON: &str = "machinectl";

const OTHER: &str = "machinedctl";

/// The commands that contact a context's machines, and therefore need `--context`.
const SPEAKING: &[&str] = &[
    "apply-config",
    "bootstrap",
    "cancel",
    "config",
    "confirm",
    "dashboard",
    "dmesg",
    "etcd",
    "events",
    "health",
    "install",
    "kubeconfig",
    "logs",
    "plan",
    "reboot",
    "reset",
    "rollback",
    "rollout",
    "services",
    "shutdown",
    "status",
    "support",
    "token",
    "upgrade",
    "version",
];

/// The context that was explicitly selected for this invocation.
static CONTEXT: OnceLock<String> = OnceLock::new();

/// Returns the name that this program was started with: `machinectl` or `machinedctl`.
pub fn own() -> &'static str {
    static NAME: OnceLock<&'static str> = OnceLock::new();
    NAME.get_or_init(|| {
        let first = std::env::args_os().next().unwrap_or_default();
        match Path::new(&first).file_name() {
            Some(name) if name == OTHER => OTHER,
            _ => COMMON,
        }
    })
}

/// Records the explicitly selected context, so that suggested commands include it and target the
/// same cluster.
pub fn remember(context: &str) {
    let _ = CONTEXT.set(context.to_owned());
}

/// Whether a command contacts the machines of a context.
pub fn speaks(command: &str) -> bool {
    SPEAKING.contains(&command)
}

/// Rewrites each `machinectl` command in a message with the actual program name and the selected
/// context.
pub fn told(text: String) -> String {
    match (own(), CONTEXT.get()) {
        (COMMON, None) => text,
        (name, context) => begun(&text, name, context.map(String::as_str)),
    }
}

fn begun(text: &str, name: &str, context: Option<&str>) -> String {
    let mut parts = text.split("machinectl ");
    let mut told = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        told.push_str(&format!("{name} "));
        let end = rest.find(|c: char| !c.is_ascii_lowercase() && c != '-');
        let speaks = speaks(&rest[..end.unwrap_or(rest.len())]);
        if let Some(context) = context.filter(|_| speaks) {
            told.push_str(&format!("-c {} ", word(context)));
        }
        told.push_str(rest);
    }
    told
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn commands_go_on_with_the_context_that_was_named() {
        let text =
            "next: machinectl events -n cp1, or machinectl cluster list; this machinectl knows it";
        assert_eq!(begun(text, COMMON, None), text);
        assert_eq!(
            begun(text, OTHER, Some("my lab")),
            "next: machinedctl -c 'my lab' events -n cp1, or machinedctl cluster list; this machinedctl knows it"
        );
        for command in ["reboot", "rollback", "upgrade"] {
            let told = begun(&format!("machinectl {command} -n cp2"), COMMON, Some("lab"));
            assert_eq!(told, format!("machinectl -c lab {command} -n cp2"));
        }
        let ours = crate::args::Cli::command();
        for name in SPEAKING {
            assert!(ours.find_subcommand(name).is_some(), "{name}");
        }
    }
}
