//! Simulates how a machine stages a release and runs an upgrade over time. Trial boots are
//! evaluated with the product's real timeouts.

use std::time::Duration;

use machine_config::Role;

use super::super::{Answer, Open, Report, Trial};
use crate::judge::{Evidence, Terms, Verdict};
use crate::minors::{Minors, Part, Raise, Runs};
use crate::release::Version;

/// A failure that a test injects into a simulated machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sickness {
    /// The new version fails its health checks.
    FallsBack,
    /// The machine does not come back after its reboot.
    StaysDark,
    /// The new version passes its health checks, but the node never becomes Ready.
    NeverReady,
    /// A PodDisruptionBudget blocks the drain indefinitely.
    Budget,
    /// The new version rejects the machine's config.
    Config,
    /// The API server never becomes ready with a new minor version.
    ApiServer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    Off {
        until: u64,
    },
    Trying {
        since: u64,
    },
    /// The machine is running, and its node is Ready from time `from`.
    Up {
        from: u64,
    },
    Draining {
        until: u64,
    },
}

#[derive(Debug, Clone)]
pub(super) struct Simulated {
    pub name: String,
    pub role: Role,
    pub sick: Option<Sickness>,
    pub life: Life,
    pub report: Report,
    /// How many seconds a reboot takes. The other steps take a fraction of this time.
    pub pace: u64,
    /// Whether the next boot is a trial boot of the new version.
    pub tries: bool,
    /// Whether the machine counts as unavailable: its upgrade was requested, it is not healthy
    /// again, and the operator has not resumed the rollout past it.
    pub taken: bool,
    pub restarts: u32,
    /// The minor version upgrade in progress and the time at which the component responds. A
    /// kubelet responds after the next boot instead.
    pub raising: Option<(Raise, u64)>,
}

pub(super) fn old() -> Version {
    "1.1.0".parse().unwrap()
}

pub(super) fn new() -> Version {
    "1.2.0".parse().unwrap()
}

const fn at(minor: u16) -> Runs {
    Runs {
        desired: minor,
        answers: Some(minor),
    }
}

impl Simulated {
    pub fn new(name: String, role: Role, pace: u64) -> Self {
        let parts = Part::ALL.into_iter().filter(|part| part.is_of(role));
        let runs = |part| (part, if part == Part::Etcd { at(6) } else { at(35) });
        let report = Report {
            boot: "0".to_owned(),
            running: old(),
            minors: Some(Minors {
                parts: parts.map(runs).collect(),
                ..Minors::default()
            }),
            ..Report::default()
        };
        Self {
            name,
            role,
            sick: None,
            life: Life::Up { from: 0 },
            report,
            pace,
            tries: false,
            taken: false,
            restarts: 0,
            raising: None,
        }
    }

    pub fn is_on(&self) -> bool {
        !matches!(self.life, Life::Off { .. })
    }

    pub fn is_well(&self, now: u64) -> bool {
        matches!(self.life, Life::Up { from } if from <= now)
    }

    pub fn ask(&self, now: u64) -> Result<Report, String> {
        let mut report = self.report.clone();
        match self.life {
            Life::Off { .. } => return Err("no route to host".to_owned()),
            Life::Trying { .. } => report.trial = Trial::Trying(String::new()),
            Life::Up { from } => {
                report.lacks = (from > now).then(|| "the node is not Ready".to_owned())
            }
            Life::Draining { .. } => {
                let progress =
                    "drain, 1 pod left; the disruption budget web needs 2 healthy pods".to_owned();
                report.order = Some(Open {
                    id: "upgrade-1".to_owned(),
                    upgrade: true,
                    progress,
                });
            }
        }
        Ok(report)
    }

    pub fn prepare(&mut self, generation: u64) -> Answer {
        match self.life {
            _ if self.sick == Some(Sickness::Config) => {
                Answer::Refused("version 1.2.0 does not accept this machine's config".to_owned())
            }
            Life::Up { .. } if self.report.running != new() => {
                self.report.other = Some(new());
                Answer::Prepared(generation)
            }
            Life::Up { .. } => Answer::Prepared(generation),
            _ => Answer::NotNow("the connection to the machine was lost".to_owned()),
        }
    }

    pub fn upgrade(&mut self, now: u64) -> Answer {
        if !matches!(self.life, Life::Up { .. }) || self.report.other != Some(new()) {
            return Answer::NotNow("the machine is not ready to upgrade".to_owned());
        }
        let takes = if self.sick == Some(Sickness::Budget) {
            660
        } else {
            self.pace / 3
        };
        (self.life, self.taken) = (Life::Draining { until: now + takes }, true);
        Answer::Accepted
    }

    pub fn minor(&self, part: Part) -> Option<u16> {
        Some(self.report.minors.as_ref()?.parts.get(&part)?.desired)
    }

    fn runs(&mut self, part: Part, runs: Runs) {
        self.report
            .minors
            .as_mut()
            .unwrap()
            .parts
            .insert(part, runs);
    }

    pub fn raise(&mut self, raise: Raise, now: u64) -> Answer {
        if !self.is_well(now) {
            return Answer::NotNow("the machine is not healthy".to_owned());
        }
        let until = now + self.pace / 3;
        (self.raising, self.taken) = (Some((raise, until)), true);
        self.report.minors.as_mut().unwrap().went_back = None;
        if raise.part == Part::Kubelet {
            self.life = Life::Draining { until };
        } else {
            self.life = Life::Up { from: until };
            self.runs(
                raise.part,
                Runs {
                    desired: raise.minor,
                    answers: None,
                },
            );
        }
        Answer::Accepted
    }

    fn end_raise(&mut self, raise: Raise) {
        let fails = self.sick == Some(Sickness::ApiServer) && raise.part == Part::ApiServer;
        self.runs(raise.part, at(raise.minor - u16::from(fails)));
        self.report.minors.as_mut().unwrap().went_back =
            fails.then(|| "the API server is not listening".to_owned());
        self.raising = None;
    }

    pub fn call_off(&mut self, now: u64, why: &str) {
        if matches!(self.life, Life::Draining { .. }) {
            (self.life, self.report.called_off) = (Life::Up { from: now }, Some(why.to_owned()));
        }
    }

    pub fn cut_power(&mut self, until: u64) {
        self.tries |= matches!(self.life, Life::Trying { .. });
        self.life = match self.life {
            Life::Off { until: anyway } => Life::Off {
                until: until.max(anyway),
            },
            _ => Life::Off { until },
        };
    }

    /// Advances the machine to time `now`. `peer_responds` is whether a control plane that
    /// responded before the upgrade still responds.
    pub fn live(&mut self, now: u64, hears: bool) {
        if let Some((raise, _)) = self
            .raising
            .filter(|(raise, until)| raise.part != Part::Kubelet && *until <= now && self.is_on())
        {
            self.end_raise(raise);
        }
        match self.life {
            Life::Draining { until } if until <= now && self.sick == Some(Sickness::Budget) => {
                self.call_off(now, "the disruption budget web needs 2 healthy pods");
            }
            Life::Draining { until } if until <= now => {
                let until = if self.sick == Some(Sickness::StaysDark) {
                    u64::MAX
                } else {
                    now + self.pace
                };
                (self.life, self.tries) = (Life::Off { until }, self.raising.is_none());
                self.restarts += 1;
            }
            Life::Off { until } if until <= now => self.boot(now),
            Life::Trying { since } => self.prove(now, now - since, hears),
            _ => self.taken &= !self.is_well(now),
        }
    }

    fn boot(&mut self, now: u64) {
        (self.report.boot, self.report.called_off) = (now.to_string(), None);
        self.life = self.up(now);
        if let Some((raise, _)) = self.raising {
            self.end_raise(raise);
        }
        if std::mem::take(&mut self.tries) {
            (self.report.running, self.report.other) = (new(), Some(old()));
            self.life = Life::Trying { since: now };
        }
    }

    fn up(&self, now: u64) -> Life {
        let never = self.sick == Some(Sickness::NeverReady) && self.report.running == new();
        Life::Up {
            from: if never { u64::MAX } else { now + self.pace / 4 },
        }
    }

    fn prove(&mut self, now: u64, passed: u64, hears: bool) {
        let evidence = match () {
            () if self.sick == Some(Sickness::FallsBack) || passed < 20 => {
                Evidence::Fails("kubelet.service is not running".to_owned())
            }
            () if !hears => Evidence::Silence("no other control plane is responding".to_owned()),
            () => Evidence::Works,
        };
        match Terms::SYSTEM.judge(&evidence, Duration::from_secs(passed)) {
            None => {}
            Some(Verdict::Well) => (self.life, self.report.trial) = (self.up(now), Trial::Over),
            Some(Verdict::Sick(why) | Verdict::CannotTell(why)) => {
                (self.report.running, self.report.other) = (old(), Some(new()));
                (self.life, self.report.trial) = (
                    Life::Off {
                        until: now + self.pace,
                    },
                    Trial::WentBack(new(), why),
                );
            }
        }
    }
}
