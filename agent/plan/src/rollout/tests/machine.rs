//! A simulated machine: what it does with a release and an order, second by second. Its trial is judged by the real terms.

use std::time::Duration;

use machine_config::Role;

use super::super::{Answer, Open, Report, Trial};
use crate::judge::{Evidence, Terms, Verdict};
use crate::minors::{Minors, Part, Raise, Runs};
use crate::release::Version;

/// What is wrong with one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sickness {
    /// The new version fails its trial.
    FallsBack,
    /// It does not come back from its restart.
    StaysDark,
    /// The new version is kept, and its node is never Ready.
    NeverReady,
    /// A budget holds one of its pods for ever.
    Budget,
    /// The new version does not take its config.
    Config,
    /// Its API server is never ready with a new minor.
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
    /// Its node is Ready from then on.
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
    /// How long its steps take.
    pub pace: u64,
    /// Whether its next start is a try of the other version.
    pub tries: bool,
    /// It was ordered, is not well again, and no person has said to go on.
    pub taken: bool,
    pub restarts: u32,
    /// What it is being raised to, and when that answers; a kubelet does at its next start.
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
                Answer::Refused("version 1.2.0 does not take this machine's config".to_owned())
            }
            Life::Up { .. } if self.report.running != new() => {
                self.report.other = Some(new());
                Answer::Prepared(generation)
            }
            Life::Up { .. } => Answer::Prepared(generation),
            _ => Answer::NotNow("the connection broke".to_owned()),
        }
    }

    pub fn upgrade(&mut self, now: u64) -> Answer {
        if !matches!(self.life, Life::Up { .. }) || self.report.other != Some(new()) {
            return Answer::NotNow("it is not here".to_owned());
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
            return Answer::NotNow("it is not here".to_owned());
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
            fails.then(|| "it does not listen".to_owned());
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

    /// `hears`: whether a control plane that answered before answers.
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
                Evidence::Fails("kubelet.service does not run".to_owned())
            }
            () if !hears => Evidence::Silence("no other control plane answers".to_owned()),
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
