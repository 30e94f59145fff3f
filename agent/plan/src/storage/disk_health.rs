//! A disk's own assessment of its health, and how a new query updates it.

mod smartctl;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use smartctl::parse_smartctl;

/// The states are ordered so that the worse of two findings is the greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskHealthState {
    /// No query has succeeded in this boot.
    #[default]
    Unknown,
    /// The device has no health data, like most virtual disks and hardware RAID volumes.
    Unsupported,
    Healthy,
    /// The disk needs attention, but does not predict its failure.
    Warning,
    /// The disk reports that it has failed or is about to.
    Failing,
}

impl DiskHealthState {
    /// Returns the stable name that the API and the metrics use.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Unsupported => "unsupported",
            Self::Healthy => "healthy",
            Self::Warning => "warning",
            Self::Failing => "failing",
        }
    }
}

/// The result of a successful query. A figure is `None` if the disk does not report it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReading {
    pub state: DiskHealthState,
    pub problems: Vec<String>,
    pub temperature_celsius: Option<i32>,
    /// The share of the rated write endurance that is used. It can exceed 100.
    pub wear_percent: Option<u64>,
    pub media_errors: Option<u64>,
    pub reallocated_sectors: Option<u64>,
    pub pending_sectors: Option<u64>,
}

/// Why a query returned no reading.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoReading {
    /// The disk is spun down, and was not woken.
    Standby,
    /// The disk or its adapter rejected the check for standby.
    PowerModeUnknown,
    TimedOut,
    Unsupported(String),
    Failed(String),
}

/// What is known about one local disk in this boot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskHealth {
    pub device: String,
    pub model: String,
    pub serial: String,
    /// The last reading. It is kept, so that a failing disk that stops responding stays failing.
    pub reading: HealthReading,
    /// The Unix time of the last reading, in milliseconds.
    pub read_at_ms: Option<i64>,
    /// Set if the latest query returned no reading.
    pub no_reading: Option<NoReading>,
}

impl DiskHealth {
    /// Returns the disk's entry in `previous`. A replacement at the same device path gets a new entry.
    pub fn find_or_new(previous: &[Self], device: &str, model: &str, serial: &str) -> Self {
        let known = previous
            .iter()
            .find(|disk| disk.device == device && disk.serial == serial);
        known.cloned().unwrap_or_else(|| Self {
            device: device.to_owned(),
            model: model.to_owned(),
            serial: serial.to_owned(),
            ..Self::default()
        })
    }

    pub fn record(&mut self, result: Result<HealthReading, NoReading>, now_ms: i64) {
        match result {
            Ok(reading) => {
                self.reading = reading;
                self.read_at_ms = Some(now_ms);
                self.no_reading = None;
            }
            Err(reason) => self.no_reading = Some(reason),
        }
    }

    /// A failed query is a warning only if it hung or if an earlier query succeeded, because many
    /// adapters and hypervisors reject every query.
    pub fn state(&self) -> DiskHealthState {
        match &self.no_reading {
            None | Some(NoReading::Standby) => self.reading.state,
            Some(reason) if *reason == NoReading::TimedOut || self.read_at_ms.is_some() => {
                self.reading.state.max(DiskHealthState::Warning)
            }
            Some(NoReading::Unsupported(_)) => DiskHealthState::Unsupported,
            Some(_) => DiskHealthState::Unknown,
        }
    }

    /// Explains the state. Empty for a healthy disk that responded to the latest query.
    pub fn message(&self) -> String {
        let mut parts = self.reading.problems.clone();
        parts.extend(self.no_reading.as_ref().map(|reason| match reason {
            NoReading::Standby => "the disk is in standby and was not woken".to_owned(),
            NoReading::PowerModeUnknown => "cannot read the disk's power mode".to_owned(),
            NoReading::TimedOut => "the disk does not respond to health queries".to_owned(),
            NoReading::Unsupported(why) => format!("no health data: {why}"),
            NoReading::Failed(why) => format!("cannot read the disk's health: {why}"),
        }));
        parts.join(", ")
    }
}
