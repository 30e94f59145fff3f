//! Decides from a series of health samples whether a trial boot is kept or rolled back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Works;
use crate::judge::{Evidence, Terms, Verdict};

/// The name of the health check for the agent's gRPC port in [`HealthSnapshot::healthy`].
pub const MACHINE_API: &str = "machine API";
/// The name of the health check for the kubelet's `/healthz` in [`HealthSnapshot::healthy`].
pub const KUBELET: &str = "kubelet";
/// The name of the local etcd member in [`HealthSnapshot::serves`] and [`HealthSnapshot::healthy`].
pub const ETCD: &str = "etcd";
/// The name of the local API server in [`HealthSnapshot::serves`] and [`HealthSnapshot::healthy`].
pub const API_SERVER: &str = "kube-apiserver";

/// The result of one round of health checks.
#[derive(Debug, Clone, Default)]
pub struct HealthSample {
    /// The units, servers and peers that are working in this sample.
    pub works: Works,
    /// How often systemd has restarted each unit.
    pub restarts: BTreeMap<String, u32>,
    /// Whether the cluster's etcd lacks a quorum, which other machines can cause.
    pub etcd_lacks_quorum: bool,
}

/// The state of a trial boot after a health sample was evaluated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrialStep {
    /// The trial boot continues, for this reason.
    Waiting(String),
    /// The trial boot has ended with this result.
    Done(Verdict),
}

/// Evaluates the health samples of a trial boot. The boot passes only after an unbroken period of
/// healthy samples.
#[derive(Debug)]
pub struct HealthCheck {
    terms: Terms,
    before: Works,
    healthy_since: Option<Duration>,
    /// The last time that a failure could be attributed to other machines. The time limit for
    /// failures restarts from then.
    last_excused: Duration,
    restarts: BTreeMap<String, u32>,
}

impl HealthCheck {
    /// Creates the check. `before` is the machine's health before the reboot; only what worked then
    /// is required.
    pub fn new(terms: Terms, before: Works) -> Self {
        Self {
            terms,
            before,
            healthy_since: None,
            last_excused: Duration::ZERO,
            restarts: BTreeMap::new(),
        }
    }

    /// Evaluates a health sample. `now` is the time since the start of the trial boot.
    pub fn observe(&mut self, sample: &HealthSample, now: Duration) -> TrialStep {
        let evidence = self.evidence(sample);
        self.restarts.extend(sample.restarts.clone());
        let since = match &evidence {
            Evidence::Works => *self.healthy_since.get_or_insert(now),
            Evidence::Fails(_) => {
                self.healthy_since = None;
                self.last_excused
            }
            Evidence::Silence(_) => {
                (self.healthy_since, self.last_excused) = (None, now);
                Duration::ZERO
            }
        };
        match (
            self.terms.judge(&evidence, now.saturating_sub(since)),
            evidence,
        ) {
            (Some(verdict), _) => TrialStep::Done(verdict),
            (None, Evidence::Fails(reason) | Evidence::Silence(reason)) => {
                TrialStep::Waiting(reason)
            }
            (None, Evidence::Works) => {
                let window = self.terms.left(&Evidence::Works, Duration::ZERO).as_secs();
                TrialStep::Waiting(format!("the machine is healthy and must stay healthy for {window} s"))
            }
        }
    }

    fn evidence(&self, sample: &HealthSample) -> Evidence {
        let unhealthy = self.unhealthy(&sample.works);
        let units_run = self.before.units.is_subset(&sample.works.units);
        let only_needs_etcd = |name: &&str| [ETCD, API_SERVER].contains(name);
        match sample.works.evidence(&self.before) {
            evidence if !units_run => evidence,
            _ if unhealthy.contains(MACHINE_API) => {
                Evidence::Fails("the machine API is not responding".to_owned())
            }
            silence @ Evidence::Silence(_) => silence,
            _ if sample.etcd_lacks_quorum
                && !unhealthy.is_empty()
                && unhealthy.iter().all(only_needs_etcd) =>
            {
                Evidence::Silence("etcd has no quorum".to_owned())
            }
            servers => self
                .failure_of_units(sample, &unhealthy)
                .map(Evidence::Fails)
                .unwrap_or_else(|| match (servers, unhealthy.first()) {
                    (Evidence::Works, Some(name)) => {
                        Evidence::Fails(format!("{name} is failing its health check"))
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
        if let Some(unit) = self.restarted(sample) {
            return Some(format!("{unit} keeps restarting"));
        }
        unhealthy
            .contains(KUBELET)
            .then(|| format!("{KUBELET} is failing its health check"))
    }

    /// Returns the components that are required to be healthy but are not.
    fn unhealthy(&self, now: &Works) -> BTreeSet<&str> {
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
        required.retain(|name| [KUBELET, ETCD, API_SERVER].contains(name));
        required.insert(MACHINE_API);
        required.retain(|name| {
            !now.healthy
                .as_ref()
                .is_some_and(|healthy| healthy.contains(*name))
        });
        required
    }

    fn restarted(&self, sample: &HealthSample) -> Option<&String> {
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
        let names = [MACHINE_API, KUBELET, ETCD, API_SERVER].map(str::to_owned);
        HealthSample {
            works: Works {
                healthy: Some(names.into()),
                ..serde_json::from_str(OLD_RECORD).unwrap()
            },
            restarts: [("kubelet.service".to_owned(), 0)].into(),
            etcd_lacks_quorum: false,
        }
    }

    fn fail(sample: &mut HealthSample, name: &str) {
        sample.works.healthy.as_mut().unwrap().remove(name);
    }

    /// Takes a sample every 10 s, and returns the verdict and its time. `change` gets the time in seconds.
    fn run(before: Works, change: impl Fn(&mut HealthSample, u32)) -> (Verdict, u32) {
        let mut check = HealthCheck::new(Terms::SYSTEM, before);
        for second in (10..10_000).step_by(10) {
            let mut sample = healthy();
            change(&mut sample, second);
            if let TrialStep::Done(verdict) =
                check.observe(&sample, Duration::from_secs(second.into()))
            {
                return (verdict, second);
            }
        }
        panic!("the trial does not end");
    }

    fn rolled_back(reason: &str, second: u32) -> (Verdict, u32) {
        (Verdict::Sick(reason.to_owned()), second)
    }

    #[test]
    fn a_version_is_kept_after_a_minute_of_unbroken_health() {
        assert_eq!(run(healthy().works, |_, _| {}), (Verdict::Well, 70));
        let one_failure = |sample: &mut HealthSample, second| {
            if second == 60 {
                fail(sample, KUBELET);
            }
        };
        assert_eq!(run(healthy().works, one_failure), (Verdict::Well, 130));
    }

    #[test]
    fn a_crash_loop_is_rolled_back_even_if_every_sample_finds_the_unit_healthy() {
        let restarts = |sample: &mut HealthSample, second: u32| {
            sample
                .restarts
                .insert("kubelet.service".to_owned(), second / 40);
        };
        assert_eq!(
            run(healthy().works, restarts),
            rolled_back("kubelet.service keeps restarting", 600)
        );
    }

    #[test]
    fn a_failing_kubelet_is_blamed_for_the_static_pods_that_it_does_not_start() {
        for (restarts_per_sample, reason) in [
            (1, "kubelet.service keeps restarting"),
            (0, "kubelet is failing its health check"),
        ] {
            let no_pods = |sample: &mut HealthSample, second: u32| {
                sample.works.serves.clear();
                for name in [KUBELET, ETCD, API_SERVER] {
                    fail(sample, name);
                }
                let restarts = second / 10 * restarts_per_sample;
                sample
                    .restarts
                    .insert("kubelet.service".to_owned(), restarts);
            };
            assert_eq!(run(healthy().works, no_pods), rolled_back(reason, 600));
        }
    }

    #[test]
    fn a_component_that_listens_but_is_often_unhealthy_is_rolled_back() {
        for before in [healthy().works, serde_json::from_str(OLD_RECORD).unwrap()] {
            for (name, reason) in [
                (KUBELET, "kubelet is failing its health check"),
                (API_SERVER, "kube-apiserver is failing its health check"),
                (MACHINE_API, "the machine API is not responding"),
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
        fail(&mut before, API_SERVER);
        before
            .works
            .healthy
            .as_mut()
            .unwrap()
            .insert("of a newer agent".to_owned());
        assert_eq!(
            run(before.works, |sample, _| fail(sample, API_SERVER)).0,
            Verdict::Well
        );
    }

    #[test]
    fn a_site_that_recovers_from_a_power_cut_does_not_roll_back() {
        // The router returns after 20 minutes, etcd's quorum after 40, and the API server 5 minutes later.
        let recovery = |sample: &mut HealthSample, second: u32| {
            sample.works.heard.ipv4 = second >= 1200;
            sample.etcd_lacks_quorum = second < 2400;
            if second < 2400 {
                fail(sample, ETCD);
            }
            if second < 2700 {
                sample.works.serves.remove(API_SERVER);
                fail(sample, API_SERVER);
            }
        };
        assert_eq!(run(healthy().works, recovery), (Verdict::Well, 2760));
    }

    #[test]
    fn a_missing_quorum_excuses_the_control_plane_for_an_hour_and_kubelet_not_at_all() {
        let without_quorum = |name: &'static str| {
            run(healthy().works, move |sample, _| {
                sample.etcd_lacks_quorum = true;
                fail(sample, name);
            })
        };
        assert_eq!(
            without_quorum(API_SERVER),
            (Verdict::CannotTell("etcd has no quorum".to_owned()), 3600)
        );
        assert_eq!(
            without_quorum(KUBELET),
            rolled_back("kubelet is failing its health check", 600)
        );
    }
}
