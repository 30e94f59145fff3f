//! Try it, prove it, keep it or go back: the one rule for a config, its network, a program's settings, kernel arguments and a version
//! of the system. Each brings its own evidence, and has its own way back.

use std::time::Duration;

/// What one look says of the thing that is tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evidence {
    /// It does all that it has to.
    Works,
    /// This fails, on the machine itself.
    Fails(String),
    /// This is not heard, which may be the fault of the other side.
    Silence(String),
}

/// How a trial ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Keep it.
    Well,
    /// Go back: it is to blame.
    Sick(String),
    /// Go back, though it may not be to blame.
    CannotTell(String),
}

/// From when on each kind of evidence decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    works: Duration,
    fails: Duration,
    silence: Duration,
}

impl Terms {
    /// A minute of health rules out a crash loop. After a power cut, a site's routers may be the last to return.
    pub const SYSTEM: Self = Self::seconds(60, 600, 3600);

    /// They are there to change hardware, so silence is soon held against them.
    pub const KERNEL_ARGUMENTS: Self = Self::seconds(0, 600, 240);

    /// The kernel has to forget first which neighbours answered by the old one. Switches take most of a minute to let a port in, twice
    /// where it is a bond.
    pub const NETWORK: Self = Self::seconds(50, 240, 240);

    /// kubelet starts a container that ends at once three times within 70 s. A crash loop has lasted long enough when it is seen.
    pub const SETTINGS: Self = Self::seconds(180, 0, 0);

    /// A config that a person has to confirm within this time.
    pub const fn confirmation(timeout: Duration) -> Self {
        Self {
            works: Duration::ZERO,
            fails: timeout,
            silence: timeout,
        }
    }

    /// An API server with a new minor, which has this time to start: and 90 s for kubelet to hear of its manifest and for the one of before
    /// to end. It may wait for its turn or for etcd for ever.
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

    /// How long it is until this evidence decides, so long after the trial began.
    pub const fn left(self, evidence: &Evidence, passed: Duration) -> Duration {
        let term = match evidence {
            Evidence::Works => self.works,
            Evidence::Fails(_) => self.fails,
            Evidence::Silence(_) => self.silence,
        };
        term.saturating_sub(passed)
    }

    /// The verdict; none while it is too early.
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
