//! Validates sysctls and kernel modules.

use std::collections::{BTreeMap, BTreeSet};

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;

/// The sysctls that a node requires. Any other value would silently break pod networking.
const REQUIRED_SYSCTLS: &[(&str, &str)] = &[
    ("net.ipv4.ip_forward", "1"),
    ("net.ipv6.conf.all.forwarding", "1"),
];

/// Validates `machine.sysctls`.
pub(super) fn validate_sysctls(
    sysctls: &BTreeMap<String, String>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    for (name, value) in sysctls {
        let at = at.key(name);
        if let Err(error) = check_sysctl_name(name) {
            report.reject_key(&at, error);
            continue;
        }
        let plain = value.chars().all(|c| !c.is_control() || c == '\t');
        if value.trim().is_empty() || !plain || value.len() > 1024 {
            let error = ValueError::new("is not a valid sysctl value");
            report.reject_value(
                &at,
                error.with_hint("write the sysctl value as one line of at most 1024 characters"),
            );
        }
        let fixed = REQUIRED_SYSCTLS
            .iter()
            .find(|(fixed, _)| *fixed == name.replace('/', "."));
        if let Some((_, wanted)) = fixed.filter(|(_, wanted)| value.trim() != *wanted) {
            let error = ValueError::new("this sysctl value would break pod-to-pod networking");
            report.reject_value(
                &at,
                error.with_hint(format!("the value of this sysctl must be {wanted}")),
            );
        }
    }
}

fn check_sysctl_name(name: &str) -> Result<(), ValueError> {
    const HINT: &str = "use the dotted name, for example net.core.somaxconn";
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
    let has_empty_part = name.split(['.', '/']).any(str::is_empty);
    if name.len() > 200 || parts.len() < 2 || has_empty_part || !name.bytes().all(allowed) {
        return Err(ValueError::new("is not a valid sysctl name").with_hint(HINT));
    }
    const ROOTS: &[&str] = &[
        "abi", "crypto", "debug", "dev", "fs", "kernel", "net", "sunrpc", "user", "vm",
    ];
    if !ROOTS.contains(&parts[0]) {
        let hint = format!(
            "the sysctl name must start with one of {}",
            ROOTS.join(", ")
        );
        return Err(ValueError::new("is not a valid sysctl name").with_hint(hint));
    }
    Ok(())
}

/// Validates `machine.kernelModules`, whose entries are a module name and optional parameters.
/// Returns the names, and the parameters by module.
pub(super) fn validate_kernel_modules(
    texts: Vec<String>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> (Vec<String>, BTreeMap<String, String>) {
    let mut seen = BTreeSet::new();
    let (mut modules, mut parameters) = (Vec::new(), BTreeMap::new());
    for (index, text) in texts.iter().enumerate() {
        let at = at.index(index);
        let mut words = text.split_whitespace();
        let module = words.next().unwrap_or_default();
        let module_params: Vec<_> = words.collect();
        if module_params.iter().any(|word| !is_parameter(word)) {
            let hint =
                "write each parameter as name=value, for example nf_conntrack hashsize=131072";
            report.reject_value(
                &at,
                ValueError::new("has an invalid kernel module parameter").with_hint(hint),
            );
        }
        if !module_params.is_empty() {
            parameters.insert(module.to_owned(), module_params.join(" "));
        }
        modules.push(module.to_owned());
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if module.is_empty() || module.len() > 64 || !module.bytes().all(allowed) {
            let hint =
                "use only letters, digits, _ and -, without a path, for example br_netfilter";
            report.reject_value(
                &at,
                ValueError::new("is not a valid kernel module name").with_hint(hint),
            );
        } else if !seen.insert(module.replace('-', "_")) {
            report.reject_value(
                &at,
                ValueError::new("the kernel module is listed twice")
                    .with_hint("remove the duplicate"),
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
