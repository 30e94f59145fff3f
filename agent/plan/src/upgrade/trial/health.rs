//! Decides from a series of health samples whether a trial boot is kept or rolled back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::extensions::ExtensionHealth;
use crate::health::snapshot::HealthSnapshot;
use crate::health::trial_rules::{TrialCheckResult, TrialResult, TrialTimeouts};

/// The name of the health check for the agent's gRPC port in [`HealthSnapshot::healthy`].
pub const MACHINE_API_CHECK_NAME: &str = "machine API";
/// The name of the health check for the kubelet's `/healthz` in [`HealthSnapshot::healthy`].
pub const KUBELET_CHECK_NAME: &str = "kubelet";
/// The name of the local etcd member in [`HealthSnapshot::serves`] and [`HealthSnapshot::healthy`].
pub const ETCD_CHECK_NAME: &str = "etcd";
/// The name of the local API server in [`HealthSnapshot::serves`] and [`HealthSnapshot::healthy`].
pub const API_SERVER_CHECK_NAME: &str = "kube-apiserver";

/// The result of one round of health checks.
#[derive(Debug, Clone, Default)]
pub struct HealthSample {
    /// The units, servers and peers that are working in this sample.
    pub snapshot: HealthSnapshot,
    /// How often systemd has restarted each unit.
    pub restarts: BTreeMap<String, u32>,
    /// Whether the cluster's etcd lacks a quorum, which other machines can cause.
    pub etcd_lacks_quorum: bool,
    pub extensions: ExtensionHealth,
}

/// The state of a trial boot after a health sample was evaluated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialProgress {
    /// The trial boot continues, for this reason.
    Waiting(String),
    /// The trial boot has ended with this result.
    Done(TrialResult),
}

/// Evaluates the health samples of a trial boot. The boot passes only after an unbroken period of
/// healthy samples.
#[derive(Debug)]
pub struct TrialHealthCheck {
    timeouts: TrialTimeouts,
    before: HealthSnapshot,
    healthy_since: Option<Duration>,
    /// The last time that a failure could be attributed to other machines. The time limit for
    /// failures restarts from then.
    last_excused: Duration,
    restarts: BTreeMap<String, u32>,
    requires_extensions: bool,
}

impl TrialHealthCheck {
    /// Creates the check. `before` is the machine's health before the reboot; only what worked then
    /// is required.
    pub fn new(timeouts: TrialTimeouts, before: HealthSnapshot) -> Self {
        Self {
            timeouts,
            before,
            healthy_since: None,
            last_excused: Duration::ZERO,
            restarts: BTreeMap::new(),
            requires_extensions: false,
        }
    }

    /// Also requires that all extensions are merged, and that their checks pass as they did before.
    #[must_use]
    pub fn requiring_extensions(mut self) -> Self {
        self.requires_extensions = true;
        self
    }

    /// Evaluates a health sample. `now` is the time since the start of the trial boot.
    pub fn evaluate_sample(&mut self, sample: &HealthSample, now: Duration) -> TrialProgress {
        let extensions = Some(&sample.extensions).filter(|_| self.requires_extensions);
        if let Some(why) = extensions.and_then(ExtensionHealth::merge_failure) {
            return TrialProgress::Done(TrialResult::Unhealthy(why));
        }
        let regression = extensions.and_then(|now| now.find_regression(&self.before.extensions));
        let evidence = regression.map_or_else(|| self.evidence(sample), TrialCheckResult::Failing);
        self.restarts.extend(sample.restarts.clone());
        let since = match &evidence {
            TrialCheckResult::Passing => *self.healthy_since.get_or_insert(now),
            TrialCheckResult::Failing(_) => {
                self.healthy_since = None;
                self.last_excused
            }
            TrialCheckResult::NoResponse(_) => {
                (self.healthy_since, self.last_excused) = (None, now);
                Duration::ZERO
            }
        };
        match (
            self.timeouts
                .result_if_decided(&evidence, now.saturating_sub(since)),
            evidence,
        ) {
            (Some(verdict), _) => TrialProgress::Done(verdict),
            (None, TrialCheckResult::Failing(reason) | TrialCheckResult::NoResponse(reason)) => {
                TrialProgress::Waiting(reason)
            }
            (None, TrialCheckResult::Passing) => {
                let window = self
                    .timeouts
                    .time_until_decision(&TrialCheckResult::Passing, Duration::ZERO)
                    .as_secs();
                TrialProgress::Waiting(format!(
                    "the machine is healthy and must stay healthy for {window} s"
                ))
            }
        }
    }

    fn evidence(&self, sample: &HealthSample) -> TrialCheckResult {
        let unhealthy = self.unhealthy_components(&sample.snapshot);
        let units_run = self.before.units.is_subset(&sample.snapshot.units);
        let only_needs_etcd = |name: &&str| [ETCD_CHECK_NAME, API_SERVER_CHECK_NAME].contains(name);
        match sample.snapshot.find_health_regression(&self.before) {
            evidence if !units_run => evidence,
            _ if unhealthy.contains(MACHINE_API_CHECK_NAME) => {
                TrialCheckResult::Failing("the machine API is not responding".to_owned())
            }
            no_response @ TrialCheckResult::NoResponse(_) => no_response,
            _ if sample.etcd_lacks_quorum
                && !unhealthy.is_empty()
                && unhealthy.iter().all(only_needs_etcd) =>
            {
                TrialCheckResult::NoResponse("etcd has no quorum".to_owned())
            }
            servers => self
                .failure_of_units(sample, &unhealthy)
                .map(TrialCheckResult::Failing)
                .unwrap_or_else(|| match (servers, unhealthy.first()) {
                    (TrialCheckResult::Passing, Some(name)) => {
                        TrialCheckResult::Failing(format!("{name} is failing its health check"))
                    }
                    (servers, _) => servers,
                }),
        }
    }

    /// Returns the failure of a systemd unit, if any. It takes precedence over a failure of etcd or
    /// the API server, because the kubelet starts those and is the likely cause.
    fn failure_of_units(
        &self,
        sample: &HealthSample,
        unhealthy: &BTreeSet<&str>,
    ) -> Option<String> {
        if let Some(unit) = self.find_restarted_unit(sample) {
            return Some(format!("{unit} keeps restarting"));
        }
        unhealthy
            .contains(KUBELET_CHECK_NAME)
            .then(|| format!("{KUBELET_CHECK_NAME} is failing its health check"))
    }

    /// Returns the components that are required to be healthy but are not.
    fn unhealthy_components(&self, now: &HealthSnapshot) -> BTreeSet<&str> {
        let before = &self.before;
        let mut required: BTreeSet<&str> = match &before.healthy {
            Some(healthy) => healthy.iter().map(String::as_str).collect(),
            // An older agent wrote the record: check every unit and server that it lists.
            None => {
                let units = before
                    .units
                    .iter()
                    .map(|unit| unit.trim_end_matches(".service"));
                units
                    .chain(before.serves.iter().map(String::as_str))
                    .collect()
            }
        };
        // A newer agent may have recorded checks that this version cannot run.
        required.retain(|name| {
            [KUBELET_CHECK_NAME, ETCD_CHECK_NAME, API_SERVER_CHECK_NAME].contains(name)
        });
        required.insert(MACHINE_API_CHECK_NAME);
        required.retain(|name| {
            !now.healthy
                .as_ref()
                .is_some_and(|healthy| healthy.contains(*name))
        });
        required
    }

    fn find_restarted_unit(&self, sample: &HealthSample) -> Option<&String> {
        self.before.units.iter().find(|unit| {
            let counts = self.restarts.get(*unit).zip(sample.restarts.get(*unit));
            counts.is_some_and(|(earlier, now)| earlier != now)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A control plane's state, as an agent without health checks stores it.
    const OLD_RECORD: &str = r#"{"heard":{"ipv4":true,"ipv6":false,"control_plane":false},"units":["kubelet.service","machined.service"],"serves":["etcd","kube-apiserver"]}"#;

    fn healthy() -> HealthSample {
        let names = [
            MACHINE_API_CHECK_NAME,
            KUBELET_CHECK_NAME,
            ETCD_CHECK_NAME,
            API_SERVER_CHECK_NAME,
        ]
        .map(str::to_owned);
        HealthSample {
            extensions: Default::default(),
            snapshot: HealthSnapshot {
                healthy: Some(names.into()),
                ..serde_json::from_str(OLD_RECORD).unwrap()
            },
            restarts: [("kubelet.service".to_owned(), 0)].into(),
            etcd_lacks_quorum: false,
        }
    }

    fn fail(sample: &mut HealthSample, name: &str) {
        sample.snapshot.healthy.as_mut().unwrap().remove(name);
    }

    /// Takes a sample every 10 s, and returns the verdict and its time. `change` gets the time in seconds.
    fn run(before: HealthSnapshot, change: impl Fn(&mut HealthSample, u32)) -> (TrialResult, u32) {
        let mut check = TrialHealthCheck::new(TrialTimeouts::OS_UPGRADE_TIMEOUTS, before);
        for second in (10..10_000).step_by(10) {
            let mut sample = healthy();
            change(&mut sample, second);
            if let TrialProgress::Done(verdict) =
                check.evaluate_sample(&sample, Duration::from_secs(second.into()))
            {
                return (verdict, second);
            }
        }
        panic!("the trial does not end");
    }

    fn rolled_back(reason: &str, second: u32) -> (TrialResult, u32) {
        (TrialResult::Unhealthy(reason.to_owned()), second)
    }

    #[test]
    fn version_is_kept_after_one_minute_of_continuous_health() {
        assert_eq!(
            run(healthy().snapshot, |_, _| {}),
            (TrialResult::Healthy, 70)
        );
        let one_failure = |sample: &mut HealthSample, second| {
            if second == 60 {
                fail(sample, KUBELET_CHECK_NAME);
            }
        };
        assert_eq!(
            run(healthy().snapshot, one_failure),
            (TrialResult::Healthy, 130)
        );
    }

    #[test]
    fn a_crash_loop_is_rolled_back_even_if_every_sample_finds_the_unit_healthy() {
        let restarts = |sample: &mut HealthSample, second: u32| {
            sample
                .restarts
                .insert("kubelet.service".to_owned(), second / 40);
        };
        assert_eq!(
            run(healthy().snapshot, restarts),
            rolled_back("kubelet.service keeps restarting", 600)
        );
    }

    #[test]
    fn rollback_reason_names_failing_kubelet_instead_of_its_static_pods() {
        for (restarts_per_sample, reason) in [
            (1, "kubelet.service keeps restarting"),
            (0, "kubelet is failing its health check"),
        ] {
            let no_pods = |sample: &mut HealthSample, second: u32| {
                sample.snapshot.serves.clear();
                for name in [KUBELET_CHECK_NAME, ETCD_CHECK_NAME, API_SERVER_CHECK_NAME] {
                    fail(sample, name);
                }
                let restarts = second / 10 * restarts_per_sample;
                sample
                    .restarts
                    .insert("kubelet.service".to_owned(), restarts);
            };
            assert_eq!(run(healthy().snapshot, no_pods), rolled_back(reason, 600));
        }
    }

    #[test]
    fn intermittently_unhealthy_component_causes_rollback() {
        for before in [
            healthy().snapshot,
            serde_json::from_str(OLD_RECORD).unwrap(),
        ] {
            for (name, reason) in [
                (KUBELET_CHECK_NAME, "kubelet is failing its health check"),
                (
                    API_SERVER_CHECK_NAME,
                    "kube-apiserver is failing its health check",
                ),
                (MACHINE_API_CHECK_NAME, "the machine API is not responding"),
            ] {
                let alternating = |sample: &mut HealthSample, second: u32| {
                    if second.is_multiple_of(20) {
                        fail(sample, name);
                    }
                };
                assert_eq!(run(before.clone(), alternating), rolled_back(reason, 600));
            }
        }
    }

    #[test]
    fn a_check_that_failed_before_the_upgrade_or_is_unknown_is_not_required() {
        let mut before = healthy();
        fail(&mut before, API_SERVER_CHECK_NAME);
        before
            .snapshot
            .healthy
            .as_mut()
            .unwrap()
            .insert("of a newer agent".to_owned());
        assert_eq!(
            run(before.snapshot, |sample, _| fail(
                sample,
                API_SERVER_CHECK_NAME
            ))
            .0,
            TrialResult::Healthy
        );
    }

    #[test]
    fn trial_passes_if_gateway_quorum_and_api_server_take_45_minutes_to_return() {
        // The router returns after 20 minutes, etcd's quorum after 40, and the API server 5 minutes later.
        let recovery = |sample: &mut HealthSample, second: u32| {
            sample.snapshot.heard.ipv4 = second >= 1200;
            sample.etcd_lacks_quorum = second < 2400;
            if second < 2400 {
                fail(sample, ETCD_CHECK_NAME);
            }
            if second < 2700 {
                sample.snapshot.serves.remove(API_SERVER_CHECK_NAME);
                fail(sample, API_SERVER_CHECK_NAME);
            }
        };
        assert_eq!(
            run(healthy().snapshot, recovery),
            (TrialResult::Healthy, 2760)
        );
    }

    #[test]
    fn lost_quorum_excuses_api_server_failure_for_an_hour_but_not_kubelet_failure() {
        let without_quorum = |name: &'static str| {
            run(healthy().snapshot, move |sample, _| {
                sample.etcd_lacks_quorum = true;
                fail(sample, name);
            })
        };
        assert_eq!(
            without_quorum(API_SERVER_CHECK_NAME),
            (
                TrialResult::Inconclusive("etcd has no quorum".to_owned()),
                3600
            )
        );
        assert_eq!(
            without_quorum(KUBELET_CHECK_NAME),
            rolled_back("kubelet is failing its health check", 600)
        );
    }
}
