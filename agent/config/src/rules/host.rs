//! Validates sysctls and kernel modules.

use std::collections::{BTreeMap, BTreeSet};

use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;

/// The sysctls that a node requires. Any other value would silently break pod networking.
const FIXED: &[(&str, &str)] = &[
    ("net.ipv4.ip_forward", "1"),
    ("net.ipv6.conf.all.forwarding", "1"),
];

/// Validates `machine.sysctls`.
pub(super) fn sysctls(sysctls: &BTreeMap<String, String>, at: &Path, report: &mut Report<'_>) {
    for (name, value) in sysctls {
        let at = at.key(name);
        if let Err(fault) = sysctl_name(name) {
            report.key(&at, fault);
            continue;
        }
        let plain = value.chars().all(|c| !c.is_control() || c == '\t');
        if value.trim().is_empty() || !plain || value.len() > 1024 {
            let fault = Fault::new("is not a valid sysctl value");
            report.value(&at, fault.hint("use one line of at most 1024 characters"));
        }
        let fixed = FIXED
            .iter()
            .find(|(fixed, _)| *fixed == name.replace('/', "."));
        if let Some((_, wanted)) = fixed.filter(|(_, wanted)| value.trim() != *wanted) {
            let fault = Fault::new("this value would break pod-to-pod networking");
            report.value(&at, fault.hint(format!("the value must be {wanted}")));
        }
    }
}

fn sysctl_name(name: &str) -> Result<(), Fault> {
    const SHAPE: &str = "use the dotted name, for example net.core.somaxconn";
    let allowed = |byte: u8| {
        byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.' | b'/' | b':' | b'@')
    };
    // The first dot or slash is the separator, and the other character stands for a dot in an
    // interface name: net.ipv4.conf.eth0/100.forwarding, or net/ipv4/conf/eth0.100/forwarding.
    let separator = if name.find('/') < name.find('.') && name.contains('/') {
        '/'
    } else {
        '.'
    };
    let separator = if name.contains('.') { separator } else { '/' };
    let parts: Vec<&str> = name.split(separator).collect();
    let climbs = name.split(['.', '/']).any(str::is_empty);
    if name.len() > 200 || parts.len() < 2 || climbs || !name.bytes().all(allowed) {
        return Err(Fault::new("is not a valid sysctl name").hint(SHAPE));
    }
    const ROOTS: &[&str] = &[
        "abi", "crypto", "debug", "dev", "fs", "kernel", "net", "sunrpc", "user", "vm",
    ];
    if !ROOTS.contains(&parts[0]) {
        let hint = format!("the name must start with one of {}", ROOTS.join(", "));
        return Err(Fault::new("is not a valid sysctl name").hint(hint));
    }
    Ok(())
}

/// Validates `machine.kernelModules`, whose entries are a module name and optional parameters.
/// Returns the names, and the parameters by module.
pub(super) fn modules(
    texts: Vec<String>,
    at: &Path,
    report: &mut Report<'_>,
) -> (Vec<String>, BTreeMap<String, String>) {
    let mut seen = BTreeSet::new();
    let (mut modules, mut parameters) = (Vec::new(), BTreeMap::new());
    for (index, text) in texts.iter().enumerate() {
        let at = at.index(index);
        let mut words = text.split_whitespace();
        let module = words.next().unwrap_or_default();
        let own: Vec<_> = words.collect();
        if own.iter().any(|word| !is_parameter(word)) {
            let hint = "write each parameter as name=value, for example nf_conntrack hashsize=131072";
            report.value(
                &at,
                Fault::new("has an invalid kernel module parameter").hint(hint),
            );
        }
        if !own.is_empty() {
            parameters.insert(module.to_owned(), own.join(" "));
        }
        modules.push(module.to_owned());
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if module.is_empty() || module.len() > 64 || !module.bytes().all(allowed) {
            let hint = "use only letters, digits, _ and -, without a path, for example br_netfilter";
            report.value(
                &at,
                Fault::new("is not a valid kernel module name").hint(hint),
            );
        } else if !seen.insert(module.replace('-', "_")) {
            report.value(
                &at,
                Fault::new("the kernel module is listed twice").hint("remove the duplicate"),
            );
        }
    }
    (modules, parameters)
}

/// Whether `word` is a valid module parameter for `modprobe.d`: a single word without quotes.
fn is_parameter(word: &str) -> bool {
    let name = word.split('=').next().unwrap_or_default();
    let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\#".contains(&byte);
    let named = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
    !name.is_empty() && name.bytes().all(named) && word.bytes().all(plain) && word.len() <= 1024
}
