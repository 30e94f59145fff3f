//! Validates udev rules, kernel arguments, and the watchdog and iSCSI settings.

use std::time::Duration;

use super::duration;
use crate::document::{IscsiSection, WatchdogSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;

/// The maximum length of a udev rule in bytes. udev's own limit is 16 KiB.
const MAX_UDEV_RULE_BYTES: usize = 4096;

/// The shortest and longest watchdog timeout. Devices do not support less than a few seconds, and a
/// longer wait is not useful.
const WATCHDOG_TIMEOUT_LIMITS: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(600));

/// Checks the basic form of `udevRules`. udev reports any other errors on the machine.
pub(super) fn validate_udev_rules(
    rules: &[String],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    const HINT: &str = "write one udev rule per entry, for example 'SUBSYSTEM==\"block\", ATTR{queue/scheduler}=\"none\"'";
    for (index, rule) in rules.iter().enumerate() {
        let plain = rule.chars().all(|c| !c.is_control() || c == '\t');
        let error = match rule.trim() {
            rule if rule.contains('\n') => ValueError::new("a udev rule must be a single line"),
            // A trailing backslash would join the next rule to this one.
            rule if rule.ends_with('\\') => {
                ValueError::new("a udev rule must not end with a backslash")
            }
            rule if rule.starts_with('#') || rule.is_empty() => {
                ValueError::new("a udev rule must not be empty or a comment")
            }
            rule if !plain || !rule.contains('=') || !rule.contains('"') => {
                ValueError::new("is not a valid udev rule")
            }
            rule if rule.len() > MAX_UDEV_RULE_BYTES => ValueError::new(format!(
                "a udev rule must not be longer than {MAX_UDEV_RULE_BYTES} bytes"
            )),
            _ => continue,
        };
        report.reject_value(&at.index(index), error.with_hint(HINT));
    }
}

/// The prefixes of kernel arguments that the OS image reserves, each with the reason.
const RESERVED_KERNEL_ARGS: [(&str, &str); 9] = [
    ("usrhash=", "usrhash selects the OS version that boots"),
    (
        "root=",
        "the OS image creates the root file system, so root= cannot select one",
    ),
    ("init=", "the OS image determines the init process"),
    ("rdinit=", "the OS image determines the init process"),
    (
        "initrd=",
        "the initrd is part of the kernel image, so initrd= cannot select another one",
    ),
    (
        "rd.",
        "the OS image's initrd has no settings that rd.* kernel arguments could change",
    ),
    (
        "systemd.",
        "systemd units belong to the OS image; control them with config fields instead of systemd.* kernel arguments",
    ),
    (
        "machined.",
        "use the equivalent config fields instead of machined.* kernel arguments",
    ),
    (
        "--",
        "kernel arguments after -- would be passed to the init process",
    ),
];

/// The maximum total length of extra kernel arguments. The kernel accepts 2048 bytes, of which the
/// OS image uses a few hundred.
const MAX_KERNEL_ARGS_BYTES: usize = 1024;

/// Validates `machine.kernelArguments`.
pub(super) fn validate_kernel_arguments(
    arguments: &[String],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    const HINT: &str = "write one kernel argument per entry, for example intel_iommu=on";
    for (index, argument) in arguments.iter().enumerate() {
        let reserved = RESERVED_KERNEL_ARGS
            .iter()
            .find(|(name, _)| argument.starts_with(name));
        let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
        let error = match reserved {
            Some((name, reason)) => ValueError::new(format!(
                "kernel arguments that start with {name} are reserved by the OS image"
            ))
            .with_hint(*reason),
            None if argument.is_empty() => {
                ValueError::new("a kernel argument must not be empty").with_hint(HINT)
            }
            None if argument.contains(' ') => {
                ValueError::new("a kernel argument must not contain spaces").with_hint(HINT)
            }
            None if !argument.bytes().all(plain) => {
                ValueError::new("is not a valid kernel argument").with_hint(HINT)
            }
            None => continue,
        };
        report.reject_value(&at.index(index), error);
    }
    let total_bytes: usize = arguments.iter().map(|argument| argument.len() + 1).sum();
    if total_bytes > MAX_KERNEL_ARGS_BYTES {
        let error = ValueError::new(format!(
            "the kernel arguments total {total_bytes} bytes, but the limit is {MAX_KERNEL_ARGS_BYTES}"
        ));
        report.reject_value(at, error);
    }
}

/// Validates `machine.watchdog` and returns its timeout.
pub(super) fn validate_watchdog(
    section: Option<WatchdogSection>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<Duration> {
    let timeout = duration::parse(&section?.timeout);
    let (min, max) = WATCHDOG_TIMEOUT_LIMITS;
    let error = match timeout {
        Some(timeout) if (min..=max).contains(&timeout) => return Some(timeout),
        Some(_) => ValueError::new("the watchdog timeout must be between 10s and 10m"),
        None => ValueError::new("the watchdog timeout is not a valid duration"),
    };
    report.reject_value(
        &at.key("timeout"),
        error.with_hint("use a watchdog timeout such as 1m"),
    );
    None
}

/// Validates `machine.iscsi`. Returns the initiator name if iSCSI is enabled.
pub(super) fn validate_iscsi(
    section: IscsiSection,
    cluster: &str,
    hostname: &str,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<String> {
    let configured = section.initiator_name;
    if let Some(Err(error)) = configured.as_deref().map(check_initiator_name) {
        report.reject_value(&at.key("initiatorName"), error);
    } else if configured.is_some() && !section.enabled {
        let error = ValueError::new(
            "the initiator name has no effect unless iSCSI is enabled, and is not allowed without it",
        );
        report.reject_unless_stored_config(
            &at.key("initiatorName"),
            error.with_hint("add enabled: true, or remove initiatorName"),
        );
    }
    let id: String = cluster
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(12)
        .collect();
    let default_name = || {
        format!(
            "iqn.1993-08.org.debian:01:{}:{hostname}",
            id.to_ascii_lowercase()
        )
    };
    section
        .enabled
        .then(|| configured.unwrap_or_else(default_name))
}

/// Checks an iSCSI name (RFC 3720): `iqn.` with a year and month, a reversed domain and an optional
/// suffix, or `eui.` or `naa.` with hexadecimal digits.
fn check_initiator_name(name: &str) -> Result<(), ValueError> {
    const HINT: &str =
        "write the name as iqn.YEAR-MONTH.DOMAIN:NAME, for example iqn.2004-10.com.example:db1";
    let allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.:".contains(&byte);
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(ValueError::new(
            "the iSCSI initiator name must not contain upper-case letters",
        )
        .with_hint(
            "write the iSCSI initiator name in lower case; storage systems compare it \
             case-sensitively",
        ));
    }
    let month = |rest: &str| {
        let (month, domain) = rest.split_once('.')?;
        let (year, month) = month.split_once('-')?;
        let digits =
            |text: &str, count| text.len() == count && text.bytes().all(|b| b.is_ascii_digit());
        (digits(year, 4) && digits(month, 2) && !domain.is_empty()).then_some(())
    };
    let number = |rest: &str| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_hexdigit());
    let well_formed = match (
        name.strip_prefix("iqn."),
        name.strip_prefix("eui.").or(name.strip_prefix("naa.")),
    ) {
        (Some(rest), _) => month(rest).is_some(),
        (_, Some(rest)) => number(rest),
        _ => false,
    };
    if well_formed && name.len() <= 223 && name.bytes().all(allowed) {
        Ok(())
    } else {
        Err(ValueError::new("is not a valid iSCSI initiator name").with_hint(HINT))
    }
}
