//! Validates udev rules, kernel arguments, and the watchdog and iSCSI settings.

use std::time::Duration;

use super::duration;
use crate::document::{IscsiSection, WatchdogSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;

/// The maximum length of a udev rule in bytes. udev's own limit is 16 KiB.
const RULE: usize = 4096;

/// The shortest and longest watchdog timeout. Devices do not support less than a few seconds, and a
/// longer wait is not useful.
const TIMEOUT: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));

/// Checks the basic form of `udevRules`. udev reports any other errors on the machine.
pub(super) fn udev_rules(rules: &[String], at: &Path, report: &mut Report<'_>) {
    const SHAPE: &str =
        "write one udev rule per entry, for example 'SUBSYSTEM==\"block\", ATTR{queue/scheduler}=\"none\"'";
    for (index, rule) in rules.iter().enumerate() {
        let plain = rule.chars().all(|c| !c.is_control() || c == '\t');
        let fault = match rule.trim() {
            rule if rule.contains('\n') => Fault::new("a udev rule must be a single line"),
            // A trailing backslash would join the next rule to this one.
            rule if rule.ends_with('\\') => Fault::new("a udev rule must not end with a backslash"),
            rule if rule.starts_with('#') || rule.is_empty() => Fault::new("a udev rule must not be empty or a comment"),
            rule if !plain || !rule.contains('=') || !rule.contains('"') => {
                Fault::new("is not a valid udev rule")
            }
            rule if rule.len() > RULE => Fault::new(format!("a udev rule must not be longer than {RULE} bytes")),
            _ => continue,
        };
        report.value(&at.index(index), fault.hint(SHAPE));
    }
}

/// The prefixes of kernel arguments that the OS image reserves, each with the reason.
const OWNED: [(&str, &str); 9] = [
    ("usrhash=", "usrhash selects the OS version that boots"),
    ("root=", "the OS image creates the root file system"),
    ("init=", "the OS image determines the init process"),
    ("rdinit=", "the OS image determines the init process"),
    ("initrd=", "the initrd is part of the kernel image"),
    ("rd.", "the OS image's initrd has no settings"),
    (
        "systemd.",
        "systemd units belong to the OS image; use the config's fields to control them",
    ),
    ("machined.", "use the equivalent config fields"),
    ("--", "arguments after -- would be passed to the init process"),
];

/// The maximum total length of extra kernel arguments. The kernel accepts 2048 bytes, of which the
/// OS image uses a few hundred.
const ARGUMENTS: usize = 1024;

/// Validates `machine.kernelArguments`.
pub(super) fn kernel_arguments(arguments: &[String], at: &Path, report: &mut Report<'_>) {
    const SHAPE: &str = "write one kernel argument per entry, for example intel_iommu=on";
    for (index, argument) in arguments.iter().enumerate() {
        let owned = OWNED.iter().find(|(name, _)| argument.starts_with(name));
        let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
        let fault = match owned {
            Some((name, why)) => {
                Fault::new(format!("kernel arguments that start with {name} are reserved by the OS image")).hint(*why)
            }
            None if argument.is_empty() => Fault::new("a kernel argument must not be empty").hint(SHAPE),
            None if argument.contains(' ') => Fault::new("a kernel argument must not contain spaces").hint(SHAPE),
            None if !argument.bytes().all(plain) => {
                Fault::new("is not a valid kernel argument").hint(SHAPE)
            }
            None => continue,
        };
        report.value(&at.index(index), fault);
    }
    let all: usize = arguments.iter().map(|argument| argument.len() + 1).sum();
    if all > ARGUMENTS {
        let fault = Fault::new(format!(
            "the kernel arguments total {all} bytes, but the limit is {ARGUMENTS}"
        ));
        report.value(at, fault);
    }
}

/// Validates `machine.watchdog` and returns its timeout.
pub(super) fn watchdog(
    section: Option<WatchdogSection>,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<Duration> {
    let timeout = duration::parse(&section?.timeout);
    let (least, most) = TIMEOUT;
    let fault = match timeout {
        Some(timeout) if (least..=most).contains(&timeout) => return Some(timeout),
        Some(_) => Fault::new("the watchdog timeout must be between 10s and 10m"),
        None => Fault::new("the watchdog timeout is not a valid duration"),
    };
    report.value(&at.key("timeout"), fault.hint("use a duration such as 1m"));
    None
}

/// Validates `machine.iscsi`. Returns the initiator name if iSCSI is enabled.
pub(super) fn iscsi(
    section: IscsiSection,
    cluster: &str,
    hostname: &str,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<String> {
    let own = section.initiator_name;
    if let Some(Err(fault)) = own.as_deref().map(qualified) {
        report.value(&at.key("initiatorName"), fault);
    } else if own.is_some() && !section.enabled {
        let fault = Fault::new("has no effect unless iSCSI is enabled");
        report.later(
            &at.key("initiatorName"),
            fault.hint("add enabled: true, or remove initiatorName"),
        );
    }
    let id: String = cluster
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(12)
        .collect();
    let made = || {
        format!(
            "iqn.1993-08.org.debian:01:{}:{hostname}",
            id.to_ascii_lowercase()
        )
    };
    section.enabled.then(|| own.unwrap_or_else(made))
}

/// Checks an iSCSI name (RFC 3720): `iqn.` with a year and month, a reversed domain and an optional
/// suffix, or `eui.` or `naa.` with hexadecimal digits.
fn qualified(name: &str) -> Result<(), Fault> {
    const SHAPE: &str = "write the name as iqn.YEAR-MONTH.DOMAIN:NAME, for example iqn.2004-10.com.example:db1";
    let allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.:".contains(&byte);
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(Fault::new("the initiator name must not contain upper-case letters")
            .hint("write the name in lower case; storage systems compare it case-sensitively"));
    }
    let month = |rest: &str| {
        let (month, domain) = rest.split_once('.')?;
        let (year, month) = month.split_once('-')?;
        let digits =
            |text: &str, count| text.len() == count && text.bytes().all(|b| b.is_ascii_digit());
        (digits(year, 4) && digits(month, 2) && !domain.is_empty()).then_some(())
    };
    let number = |rest: &str| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_hexdigit());
    let shaped = match (
        name.strip_prefix("iqn."),
        name.strip_prefix("eui.").or(name.strip_prefix("naa.")),
    ) {
        (Some(rest), _) => month(rest).is_some(),
        (_, Some(rest)) => number(rest),
        _ => false,
    };
    if shaped && name.len() <= 223 && name.bytes().all(allowed) {
        Ok(())
    } else {
        Err(Fault::new("is not a valid iSCSI initiator name").hint(SHAPE))
    }
}
