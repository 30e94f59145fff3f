//! The health checks of extensions. A trial boot requires each check that passed before.

use std::collections::{BTreeMap, BTreeSet};

use super::ActivationReport;

/// A health check of an active extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtensionCheck<'a> {
    /// The kernel module is loaded.
    Module(&'a str),
    /// The systemd unit is active.
    Unit(&'a str),
    /// The named command of the manifest succeeded.
    Command(&'a str),
    /// The PCI device at this address is bound to one of the extension's modules.
    Device(&'a str),
}

const DEVICE: &str = "device";

/// The results of all checks at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtensionHealth {
    /// The activation's report. `None` if the activation has not started.
    pub report: Option<ActivationReport>,
    /// The keys of the checks that pass, as `EXTENSION KIND SUBJECT`. Trial records store these.
    pub passing: BTreeSet<String>,
    /// The extension and the reason of each check that fails, by key.
    pub failing: BTreeMap<String, (String, String)>,
}

impl ExtensionHealth {
    /// Records the result of a check. `error` is the cause of a failure, if that is known.
    pub fn record(
        &mut self,
        extension: &str,
        check: ExtensionCheck<'_>,
        passes: bool,
        error: Option<&str>,
    ) {
        let (kind, subject, problem) = match check {
            ExtensionCheck::Module(name) => ("module", name, "is not loaded"),
            ExtensionCheck::Unit(name) => ("unit", name, "is not active"),
            ExtensionCheck::Command(name) => ("check", name, "failed"),
            ExtensionCheck::Device(address) => (DEVICE, address, "has no driver"),
        };
        let key = format!("{extension} {kind} {subject}");
        if passes {
            self.passing.insert(key);
        } else {
            let cause = error.map(|error| format!(": {error}")).unwrap_or_default();
            let why = format!("{kind} {subject} {problem}{cause}");
            self.failing.insert(key, (extension.to_owned(), why));
        }
    }

    /// Describes an extension that this boot has failed to merge. Waiting cannot change that.
    pub fn merge_failure(&self) -> Option<String> {
        let report = self.report.as_ref().filter(|report| report.is_finished)?;
        let (name, why) = report.failures().next()?;
        Some(format!("extension {name} is not active: {why}"))
    }

    /// Describes a check that passed `before` and does not pass now. Checks that the new set no longer
    /// has are not required, and neither are checks that never passed, as with absent hardware.
    pub fn find_regression(&self, before: &BTreeSet<String>) -> Option<String> {
        let Some(report) = self.report.as_ref().filter(|report| report.is_finished) else {
            return Some("the extensions have not been activated yet".to_owned());
        };
        before.difference(&self.passing).find_map(|key| {
            if let Some((name, why)) = self.failing.get(key) {
                return Some(format!("extension {name}: {why}"));
            }
            match key.split(' ').collect::<Vec<_>>()[..] {
                [name, DEVICE, address] if report.merged.contains_key(name) => Some(format!(
                    "extension {name}: PCI device {address} is no longer bound to its driver"
                )),
                _ => None,
            }
        })
    }
}
