//! Devices: their rules, the watchdog, and storage by iSCSI.

use std::time::Duration;

use super::duration;
use crate::document::{IscsiSection, WatchdogSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;

/// The longest rule; udev itself ends at 16 KiB.
const RULE: usize = 4096;

/// Devices know no shorter ones than a few seconds, and nobody waits longer.
const TIMEOUT: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));

/// Judges `udevRules`. What udev makes of a rule it says itself, on the machine.
pub(super) fn udev_rules(rules: &[String], at: &Path, report: &mut Report<'_>) {
    const SHAPE: &str =
        "one rule each, for example 'SUBSYSTEM==\"block\", ATTR{queue/scheduler}=\"none\"'";
    for (index, rule) in rules.iter().enumerate() {
        let plain = rule.chars().all(|c| !c.is_control() || c == '\t');
        let fault = match rule.trim() {
            rule if rule.contains('\n') => Fault::new("has several lines"),
            // A line that is continued would take the next rule into itself.
            rule if rule.ends_with('\\') => Fault::new("ends in a backslash"),
            rule if rule.starts_with('#') || rule.is_empty() => Fault::new("is no rule"),
            rule if !plain || !rule.contains('=') || !rule.contains('"') => {
                Fault::new("is no rule of udev's")
            }
            rule if rule.len() > RULE => Fault::new(format!("is longer than {RULE} bytes")),
            _ => continue,
        };
        report.value(&at.index(index), fault.hint(SHAPE));
    }
}

/// What the image is started by, by the beginning of its name, and why it is nobody else's.
const OWNED: [(&str, &str); 9] = [
    ("usrhash=", "it says which system is started"),
    ("root=", "the root is made by the image"),
    ("init=", "the image knows what it starts"),
    ("rdinit=", "the image knows what it starts"),
    ("initrd=", "it is a part of the kernel image"),
    ("rd.", "the image's initrd takes no settings"),
    (
        "systemd.",
        "units are the image's; a config says what they do",
    ),
    ("machined.", "a config says the same by its fields"),
    ("--", "what is behind it would be told to the first program"),
];

/// The kernel takes 2048 bytes, of which the image has a few hundred.
const ARGUMENTS: usize = 1024;

/// Judges `kernelArguments`.
pub(super) fn kernel_arguments(arguments: &[String], at: &Path, report: &mut Report<'_>) {
    const SHAPE: &str = "one argument each, for example intel_iommu=on";
    for (index, argument) in arguments.iter().enumerate() {
        let owned = OWNED.iter().find(|(name, _)| argument.starts_with(name));
        let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
        let fault = match owned {
            Some((name, why)) => {
                Fault::new(format!("begins with {name}, which is the image's")).hint(*why)
            }
            None if argument.is_empty() => Fault::new("is empty").hint(SHAPE),
            None if argument.contains(' ') => Fault::new("has a blank").hint(SHAPE),
            None if !argument.bytes().all(plain) => {
                Fault::new("is no argument of the kernel").hint(SHAPE)
            }
            None => continue,
        };
        report.value(&at.index(index), fault);
    }
    let all: usize = arguments.iter().map(|argument| argument.len() + 1).sum();
    if all > ARGUMENTS {
        let fault = Fault::new(format!(
            "has {all} bytes, and the kernel takes {ARGUMENTS} beside its own"
        ));
        report.value(at, fault);
    }
}

/// Judges `watchdog`.
pub(super) fn watchdog(
    section: Option<WatchdogSection>,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<Duration> {
    let timeout = duration::parse(&section?.timeout);
    let (least, most) = TIMEOUT;
    let fault = match timeout {
        Some(timeout) if (least..=most).contains(&timeout) => return Some(timeout),
        Some(_) => Fault::new("is not between 10s and 10m"),
        None => Fault::new("is not a duration"),
    };
    report.value(&at.key("timeout"), fault.hint("for example 1m"));
    None
}

/// Judges `iscsi`. Gives the name that the machine has to storage, where it is to have one.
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
        let fault = Fault::new("means nothing without enabled: true");
        report.later(
            &at.key("initiatorName"),
            fault.hint("add it, or leave this out"),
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

/// RFC 3720: `iqn.` and a month, a domain turned round, and whatever its owner likes; or `eui.` and `naa.` with digits.
fn qualified(name: &str) -> Result<(), Fault> {
    const SHAPE: &str = "write iqn.YEAR-MONTH.DOMAIN:NAME, for example iqn.2004-10.com.example:db1";
    let allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-.:".contains(&byte);
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(Fault::new("has upper case letters")
            .hint("write it in lower case: storage compares the letters"));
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
        Err(Fault::new("is not the name of an iSCSI initiator").hint(SHAPE))
    }
}
