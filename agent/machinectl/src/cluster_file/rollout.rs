//! Converts the cluster file's `rollout` section to the options of `machinectl rollout start`.

use machine_cluster::file::{ClusterFileProblem, RolloutOption};
use machine_config::ValueError;
use machine_plan::upgrade::minor_versions::VersionedComponent;

use super::options::time_zone_error;
use crate::options::drain::DrainArgs;
use crate::options::rollout::{RolloutOptionArgs, parse_gate};
use crate::time::{parse_duration, parse_timeout};

/// The values of the `rollout` section, with defaults for omitted fields.
#[derive(Debug, Default)]
pub struct RolloutSection {
    pub options: RolloutOptionArgs,
    /// The etcd minor version to upgrade to.
    pub etcd_minor: Option<u16>,
}

impl RolloutSection {
    /// Parses the section's values, and adds a problem at the location of each invalid value.
    pub(super) fn parse(values: &[RolloutOption], problems: &mut Vec<ClusterFileProblem>) -> Self {
        let mut section = Self::default();
        for option in values {
            if let Err(error) = section.set(option.field, &option.value) {
                let path = format!("rollout.{}", option.field);
                let error = time_zone_error(&option.value)
                    .filter(|_| option.field == "maintenanceWindows")
                    .unwrap_or_else(|| ValueError::new(error.to_string()));
                problems.push(option.location.problem(&path, error));
            }
        }
        section
    }

    /// Returns the drain timeouts for a reboot or reset. The budget timeout is always set, so that
    /// the drain timeout is never a hard limit.
    pub fn drain_args(&self) -> DrainArgs {
        DrainArgs {
            drain_timeout: Some(self.options.drain_timeout),
            budget_timeout: Some(self.options.budget_timeout),
            max_grace_period: self.options.max_grace_period,
        }
    }

    /// Sets a field, or appends to it if the field is a list.
    fn set(&mut self, field: &str, text: &str) -> Result<(), Box<dyn std::error::Error>> {
        let options = &mut self.options;
        match field {
            "maxUnavailable" => options.max_unavailable = text.parse()?,
            "canary" => options.canary = Some(parse_timeout(text)?),
            "pause" => options.pause = Some(parse_duration(text)?),
            "waitFor" => options.wait_for.push(parse_gate(text)?),
            "maintenanceWindows" => options.hours.push(text.parse()?),
            "drainTimeout" => options.drain_timeout = parse_timeout(text)?,
            "budgetTimeout" => options.budget_timeout = parse_timeout(text)?,
            "maxGracePeriod" => options.max_grace_period = Some(parse_timeout(text)?),
            "machineTimeout" => options.machine_timeout = parse_timeout(text)?,
            "except" => options.except.extend(text.split(',').map(str::to_owned)),
            "etcd" => self.etcd_minor = Some(VersionedComponent::Etcd.parse_minor(text)?),
            _ => return Err("is not supported; please report this as a bug".into()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn from_flags(flags: &[&str]) -> Option<RolloutOptionArgs> {
        let command = clap::Command::new("start").no_binary_name(true);
        let matches = RolloutOptionArgs::augment_args(command).try_get_matches_from(flags);
        RolloutOptionArgs::from_arg_matches(&matches.ok()?).ok()
    }

    #[test]
    fn drain_uses_the_files_timeouts_and_never_has_a_hard_limit() {
        for (field, expected) in [
            ("pause", (60, 600, 0)),
            ("drainTimeout", (420, 600, 0)),
            ("budgetTimeout", (60, 420, 0)),
            ("maxGracePeriod", (60, 600, 420)),
        ] {
            let mut section = RolloutSection::default();
            section.set(field, "7m").unwrap();
            let drain = section.drain_args();
            let seconds = (
                drain.drain_timeout_seconds(),
                drain.disruption_budget_timeout_seconds(),
                drain.max_grace_seconds(),
            );
            assert_eq!(seconds, expected, "{field}");
        }
    }

    #[test]
    fn rollout_fields_have_the_defaults_and_syntax_of_their_flags() {
        for (field, flag, valid) in [
            ("maxUnavailable", "--max-unavailable", "10%"),
            ("canary", "--canary", "7m"),
            ("pause", "--pause", "7m"),
            ("waitFor", "--wait-for", "nodes condition=Ready"),
            ("maintenanceWindows", "--hours", "Mon-Fri 22:00-06:00"),
            ("drainTimeout", "--drain-timeout", "7m"),
            ("budgetTimeout", "--budget-timeout", "7m"),
            ("maxGracePeriod", "--max-grace-period", "7m"),
            ("machineTimeout", "--machine-timeout", "7m"),
            ("except", "--except", "w1,w2"),
        ] {
            assert!(from_flags(&[flag, valid]).is_some(), "{flag}");
            for text in [valid, "0", "soon"] {
                let mut section = RolloutSection::default();
                let is_valid = section.set(field, text).is_ok();
                let options = is_valid.then_some(section.options);
                assert_eq!(options, from_flags(&[flag, text]), "{field}: {text}");
            }
        }
        let mut section = RolloutSection::default();
        section.set("etcd", "3.7").unwrap();
        assert_eq!(section.etcd_minor, Some(7));
    }
}
