//! The shared rule that decides whether a change on trial is kept or rolled back. It applies to a
//! config, a network config, a component's settings, kernel arguments and an OS version. Each of
//! them supplies its own evidence and has its own rollback mechanism.

use std::time::Duration;

/// The result of one health check of a change that is on trial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evidence {
    /// All checks pass.
    Works,
    /// The described check fails on the machine itself.
    Fails(String),
    /// The described dependency is not responding, which may be the other side's fault.
    Silence(String),
}

/// The outcome of a trial: whether the change is kept or rolled back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The change passed its health checks and is kept.
    Well,
    /// The change caused the described failure and is rolled back.
    Sick(String),
    /// The change is rolled back, although it may not have caused the described failure.
    CannotTell(String),
}

/// For each kind of evidence, how long a trial must have lasted before that evidence decides the
/// result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    works: Duration,
    fails: Duration,
    silence: Duration,
}

impl Terms {
    /// The timeouts for a new OS version. One healthy minute rules out a crash loop. Unresponsive
    /// peers get an hour, because a site's routers may be the last to return after a power cut.
    pub const SYSTEM: Self = Self::seconds(60, 600, 3600);

    /// The timeouts for new kernel arguments. These often change how hardware behaves, so a network
    /// that does not respond counts against them early.
    pub const KERNEL_ARGUMENTS: Self = Self::seconds(0, 600, 240);

    /// The timeouts for a new network config. Success counts only after the kernel's neighbour
    /// cache has dropped the entries from the old config. A switch can take almost a minute to
    /// enable a port, and twice as long for a bond.
    pub const NETWORK: Self = Self::seconds(50, 240, 240);

    /// The timeouts for a component's new settings. kubelet starts a crashing container three times
    /// within 70 s, so a crash loop that is observed has already lasted long enough to decide.
    pub const SETTINGS: Self = Self::seconds(180, 0, 0);

    /// Returns the timeouts for a config that an operator must confirm within `timeout`.
    pub const fn confirmation(timeout: Duration) -> Self {
        Self {
            works: Duration::ZERO,
            fails: timeout,
            silence: timeout,
        }
    }

    /// Returns the timeouts for an API server with a new minor version. It gets `start` to become
    /// ready, plus 90 s for kubelet to notice the manifest and stop the old API server. Waiting for
    /// the maintenance lock or for etcd never times out.
    pub const fn api_server(start: Duration) -> Self {
        Self {
            works: Duration::ZERO,
            fails: start.saturating_add(Duration::from_secs(90)),
            silence: Duration::MAX,
        }
    }

    const fn seconds(works: u64, fails: u64, silence: u64) -> Self {
        Self {
            works: Duration::from_secs(works),
            fails: Duration::from_secs(fails),
            silence: Duration::from_secs(silence),
        }
    }

    /// Returns the time until this evidence decides the trial, given the time `elapsed` since the
    /// trial started.
    pub const fn left(self, evidence: &Evidence, passed: Duration) -> Duration {
        let term = match evidence {
            Evidence::Works => self.works,
            Evidence::Fails(_) => self.fails,
            Evidence::Silence(_) => self.silence,
        };
        term.saturating_sub(passed)
    }

    /// Returns the trial's result, or `None` if it is too early to decide.
    pub fn judge(self, evidence: &Evidence, passed: Duration) -> Option<Verdict> {
        self.left(evidence, passed)
            .is_zero()
            .then(|| match evidence {
                Evidence::Works => Verdict::Well,
                Evidence::Fails(why) => Verdict::Sick(why.clone()),
                Evidence::Silence(why) => Verdict::CannotTell(why.clone()),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_verdict_comes_when_the_manual_says_and_not_before() {
        let why = || "why".to_owned();
        let works = || (Evidence::Works, Verdict::Well);
        let fails = || (Evidence::Fails(why()), Verdict::Sick(why()));
        let silence = || (Evidence::Silence(why()), Verdict::CannotTell(why()));
        for (terms, (evidence, verdict), seconds) in [
            (Terms::SYSTEM, works(), 60),
            (Terms::SYSTEM, fails(), 600),
            (Terms::SYSTEM, silence(), 3600),
            (Terms::KERNEL_ARGUMENTS, silence(), 240),
            (Terms::api_server(Duration::from_secs(240)), works(), 0),
            (Terms::api_server(Duration::from_secs(240)), fails(), 330),
            (Terms::NETWORK, works(), 50),
            (Terms::NETWORK, silence(), 240),
            (Terms::SETTINGS, works(), 180),
            (Terms::SETTINGS, fails(), 0),
            (Terms::confirmation(Duration::from_secs(7)), silence(), 7),
        ] {
            let term = Duration::from_secs(seconds);
            assert_eq!(terms.judge(&evidence, term), Some(verdict), "{terms:?}");
            if let Some(early) = term.checked_sub(Duration::from_millis(1)) {
                assert_eq!(terms.judge(&evidence, early), None, "{terms:?}");
            }
        }
    }
}
