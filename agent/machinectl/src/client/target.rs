//! Resolves `-n` values to target machines. A value is `[NAME=]HOST[:PORT]` or the name of a node
//! in the context.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use machine_cluster::file::MachineEntry;
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// The name and API address of a machine that a command connects to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The node name, which the machine's certificate must contain. If `None`, the host is used
    /// instead.
    pub name: Option<String>,
    /// A DNS name or an IP address.
    pub host: String,
    /// The machine API's port.
    pub port: u16,
}

/// A machine's name and address as stored in the contexts file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContextNode {
    /// The name that selects this machine with `-n`.
    pub name: String,
    /// The machine API address, as `HOST[:PORT]`.
    pub address: String,
}

impl Target {
    /// Returns the name shown in tables and messages: the node name, or else the host.
    pub fn label(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.host)
    }

    /// Returns the name that the machine's certificate must be valid for.
    pub fn server_name(&self) -> &str {
        self.label()
    }

    /// Returns `HOST:PORT`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Converts the target to an entry for the contexts file.
    pub fn to_context_node(&self) -> ContextNode {
        ContextNode {
            name: self.label().to_owned(),
            address: self.address(),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} at {}", self.address()),
            None => f.write_str(&self.address()),
        }
    }
}

impl FromStr for Target {
    type Err = ParseTargetError;

    fn from_str(text: &str) -> Result<Self, ParseTargetError> {
        let (name, address) = match text.split_once('=') {
            Some((name, address)) => (Some(name), address),
            None => (None, text),
        };
        if let Some(name) = name {
            check_host(name, text)?;
        }
        let (host, port) = split_host_port(address).ok_or_else(|| invalid_target(text))?;
        check_host(host, text)?;
        let port = match port {
            None => machined_proto::PORT,
            Some(port) => port.parse().ok().filter(|port| *port != 0).ok_or_else(|| {
                ParseTargetError::InvalidPort {
                    port: port.to_owned(),
                    text: text.to_owned(),
                }
            })?,
        };
        Ok(Self {
            name: name.map(str::to_owned),
            host: host.to_owned(),
            port,
        })
    }
}

fn invalid_target(text: &str) -> ParseTargetError {
    ParseTargetError::Malformed {
        text: text.to_owned(),
    }
}

/// Splits an address into its host and optional port. An IPv6 address needs brackets only if a port
/// follows.
fn split_host_port(address: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = address.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        return match rest.strip_prefix(':') {
            Some(port) => Some((host, Some(port))),
            None => rest.is_empty().then_some((host, None)),
        };
    }
    if address.parse::<IpAddr>().is_ok() {
        return Some((address, None));
    }
    match address.split_once(':') {
        Some((host, port)) => Some((host, Some(port))),
        None => Some((address, None)),
    }
}

fn check_host(host: &str, text: &str) -> Result<(), ParseTargetError> {
    let valid = !host.is_empty() && rustls_pki_types::ServerName::try_from(host).is_ok();
    if valid {
        Ok(())
    } else {
        Err(invalid_target(text))
    }
}

/// Resolves `-n` values to targets, trying each as a node name in the context and then as an
/// address. Without any `-n`, returns all of the context's nodes.
pub fn resolve_targets(
    node_args: &[String],
    context_nodes: &[ContextNode],
) -> Result<Vec<Target>, Failure> {
    let mut targets: Vec<Target> = Vec::new();
    if node_args.is_empty() {
        for node in context_nodes {
            targets.push(from_context(node)?);
        }
    }
    for text in node_args {
        let target: Target = match context_nodes.iter().find(|node| node.name == *text) {
            Some(node) => from_context(node)?,
            None => text
                .parse::<Target>()
                .map_err(|e| Failure::usage(e.to_string()))?,
        };
        if targets.iter().any(|other| other.label() == target.label()) {
            return Err(Failure::usage(format!(
                "node {} is specified more than once as a target of this command",
                target.label()
            )));
        }
        targets.push(target);
    }
    if targets.is_empty() {
        return Err(Failure::usage(
            "no target machine: the context has no nodes and -n was not given",
        )
        .with_next_step(
            "pass -n NAME=HOST, or save the node in the context: machinectl context add … -n \
             NAME=HOST",
        ));
    }
    Ok(targets)
}

/// Resolves exactly one target, for commands that must never run on several machines by accident.
pub fn resolve_single_target(
    node_args: &[String],
    context_nodes: &[ContextNode],
    verb: &str,
) -> Result<Target, Failure> {
    let mut targets = resolve_targets(node_args, context_nodes)?;
    match targets.pop() {
        Some(target) if targets.is_empty() => Ok(target),
        _ => Err(
            Failure::usage(format!("{verb} works on one node at a time"))
                .with_next_step(format!("machinectl {verb} -n NAME")),
        ),
    }
}

/// Resolves the targets of a disruptive command. If the context has several nodes, the targets must
/// be named with `-n`.
pub fn resolve_explicit_targets(
    node_args: &[String],
    context_nodes: &[ContextNode],
    verb: &str,
) -> Result<Vec<Target>, Failure> {
    if node_args.is_empty() && context_nodes.len() > 1 {
        return Err(Failure::usage(format!(
            "{verb} requires the target nodes to be named with -n"
        ))
        .with_next_step(format!("machinectl {verb} -n NAME [-n NAME]…")));
    }
    resolve_targets(node_args, context_nodes)
}

fn from_context(node: &ContextNode) -> Result<Target, Failure> {
    let to_failure = |error| {
        Failure::usage(format!(
            "invalid address for node {} in the contexts file: {error}",
            node.name
        ))
    };
    let address: Target = node.address.parse().map_err(to_failure)?;
    Ok(Target {
        name: Some(node.name.clone()),
        ..address
    })
}

/// The text is not a node address.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseTargetError {
    #[error("`{text}` is not a valid node: use [NAME=]HOST[:PORT], for example cp1=10.0.2.15")]
    Malformed { text: String },
    #[error("the port `{port}` in the node address `{text}` is not a number from 1 to 65535")]
    InvalidPort { port: String, text: String },
}

pub(crate) fn parse_nodes(node_args: &[String]) -> Result<Vec<ContextNode>, Failure> {
    let targets: Result<Vec<Target>, _> = node_args
        .iter()
        .map(|text| text.parse::<Target>())
        .collect();
    let targets = targets.map_err(|e| Failure::usage(e.to_string()))?;
    let mut nodes: Vec<ContextNode> = Vec::with_capacity(targets.len());
    for node in targets.iter().map(Target::to_context_node) {
        if nodes.iter().any(|other| other.name == node.name) {
            let message = format!("duplicate node name {}", node.name);
            return Err(Failure::usage(message)
                .with_next_step("give each node listed with -n a unique name"));
        }
        nodes.push(node);
    }
    Ok(nodes)
}

/// Returns the name and address at which a machine is contacted.
pub fn target_of(machine: &MachineEntry) -> Option<Target> {
    format!("{}={}", machine.name, machine.address.as_ref()?)
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<(Option<String>, String, u16), ParseTargetError> {
        text.parse().map(|t: Target| (t.name, t.host, t.port))
    }

    #[test]
    fn node_argument_is_parsed_into_name_host_and_port() {
        let name = |name: &str| Some(name.to_owned());
        for (text, want) in [
            ("10.0.2.15", (None, "10.0.2.15", 50_000)),
            ("cp1=10.0.2.15", (name("cp1"), "10.0.2.15", 50_000)),
            ("cp1=127.0.0.1:15000", (name("cp1"), "127.0.0.1", 15_000)),
            ("cp1.example", (None, "cp1.example", 50_000)),
            ("fd00::1", (None, "fd00::1", 50_000)),
            ("cp1=[fd00::1]:9", (name("cp1"), "fd00::1", 9)),
            ("[fd00::1]", (None, "fd00::1", 50_000)),
        ] {
            assert_eq!(
                parsed(text),
                Ok((want.0, want.1.to_owned(), want.2)),
                "{text}"
            );
        }
        for text in [
            "",
            "=",
            "cp1=",
            "=10.0.0.1",
            "a b",
            "h:0",
            "h:70000",
            "h:x",
            "[fd00::1]x",
            "https://h",
        ] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_ipv6_address_is_written_with_brackets() {
        let target: Target = "cp1=fd00::1".parse().unwrap();
        assert_eq!(target.address(), "[fd00::1]:50000");
        assert_eq!(
            target
                .to_context_node()
                .address
                .parse::<Target>()
                .unwrap()
                .host,
            "fd00::1"
        );
    }

    #[test]
    fn node_names_resolve_from_the_context_before_host_names() {
        let known = [
            ContextNode {
                name: "cp1".into(),
                address: "10.0.0.1".into(),
            },
            ContextNode {
                name: "w1".into(),
                address: "10.0.0.2:5".into(),
            },
        ];
        let node_args = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
        assert_eq!(resolve_targets(&[], &known).unwrap().len(), 2);
        assert_eq!(
            resolve_targets(&node_args(&["w1"]), &known).unwrap()[0].port,
            5
        );
        assert_eq!(
            resolve_targets(&node_args(&["other"]), &known).unwrap()[0].host,
            "other"
        );
        assert!(resolve_targets(&node_args(&["cp1", "cp1"]), &known).is_err());
        assert!(resolve_targets(&[], &[]).is_err());
        assert!(resolve_single_target(&[], &known, "bootstrap").is_err());
        assert!(resolve_explicit_targets(&[], &known, "reboot").is_err());
        assert_eq!(
            resolve_explicit_targets(&[], &known[..1], "reboot")
                .unwrap()
                .len(),
            1
        );
        assert_eq!(
            resolve_explicit_targets(&node_args(&["cp1", "w1"]), &known, "reboot")
                .unwrap()
                .len(),
            2
        );
    }
}
