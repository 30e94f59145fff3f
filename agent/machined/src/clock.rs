//! Detects a wrong system clock, and advances a clock that is behind.
//!
//! A machine whose clock is behind, for example after booting without an RTC battery, rejects valid
//! certificates and is rejected in turn. The time cannot be earlier than events that the machine
//! has recorded, so the agent corrects that case once, at startup. A clock that is ahead can only
//! be detected by comparison with another clock: that of the client that sent a config.

use machine_config::ClusterSecrets;
use machine_node::host::clock;
use machine_node::ledger::{Entry, Generation};
use machine_node::time::now_ms;
use machine_pki::leaf::Lifetime;

/// One day. A clock that is off by up to this much is considered imprecise, not wrong.
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// Records that the agent moved the system clock forward at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Raised {
    /// The time before the adjustment, in Unix milliseconds.
    pub from_ms: i64,
    /// The time after the adjustment, in Unix milliseconds.
    pub to_ms: i64,
}

/// The time at which a config was accepted, according to this machine's clock and to the client's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accepted {
    /// The time on this machine's clock, in Unix milliseconds.
    pub here_ms: i64,
    /// The time on the client's clock, if the client sent it.
    pub there_ms: Option<i64>,
}

impl Accepted {
    /// Returns the timestamps of a config generation.
    pub fn of(generation: &Generation) -> Self {
        Self {
            here_ms: generation.accepted_ms,
            there_ms: generation.sent_ms,
        }
    }

    /// Returns the earlier of the two timestamps, which is in the past whichever clock was right.
    pub fn passed_ms(self) -> i64 {
        self.there_ms
            .map_or(self.here_ms, |there| there.min(self.here_ms))
    }

    // Returns the client's timestamp if the two clocks differed by more than a day and this
    // machine's clock has not been corrected since. A correction would have moved `now_ms` past one
    // of the two timestamps.
    fn contradicted(self, now_ms: i64) -> Option<i64> {
        let there = self.there_ms?;
        let ahead = self.here_ms.saturating_sub(there) > DAY_MS;
        let behind = there.saturating_sub(self.here_ms) > DAY_MS;
        let still = (ahead && now_ms > self.here_ms.saturating_sub(DAY_MS))
            || (behind && now_ms < there.saturating_sub(DAY_MS));
        still.then_some(there)
    }
}

/// The facts from which the agent decides whether the system clock is wrong.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The system clock, in Unix milliseconds.
    pub now_ms: i64,
    /// When the newest config generation was accepted.
    pub newest: Option<Accepted>,
    /// The start and end of the machine CA's validity, in Unix seconds.
    pub authority: Option<(i64, i64)>,
    /// The clock adjustment that the agent made at startup, if any.
    pub raised: Option<Raised>,
    /// Whether the clock has been synchronized with an NTP server since boot.
    pub synchronized: bool,
}

/// Returns the reason why the system clock must be wrong, or `None` if the time is plausible.
pub fn wrong(view: &View) -> Option<String> {
    let today = day(view.now_ms);
    if let Some((from, until)) = view.authority {
        let (from_ms, until_ms) = (from.saturating_mul(1000), until.saturating_mul(1000));
        if view.now_ms < from_ms {
            let made = day(from_ms);
            return Some(format!(
                "the system clock reads {today}, but the cluster's machine CA is only valid from {made}"
            ));
        }
        if view.now_ms > until_ms {
            let end = day(until_ms);
            return Some(format!(
                "the system clock reads {today}, but the cluster's machine CA expired on {end}: either the clock is ahead or the CA must be replaced"
            ));
        }
    }
    let passed = view.newest.map(Accepted::passed_ms);
    if let Some(newest) = passed.filter(|n| n.saturating_sub(DAY_MS) > view.now_ms) {
        let newest = day(newest);
        return Some(format!(
            "the system clock reads {today}, but the stored config was accepted later, on {newest}"
        ));
    }
    let newest = view.newest.filter(|_| !view.synchronized);
    if let Some((newest, there)) = newest.and_then(|n| Some((n, n.contradicted(view.now_ms)?))) {
        return Some(format!(
            "the system clock reads {today}; it read {} when the stored config was accepted, while the client's clock read {}: one of the two clocks is wrong",
            day(newest.here_ms),
            day(there)
        ));
    }
    let raised = view.raised.filter(|_| !view.synchronized)?;
    // After a small adjustment, the clock is as trustworthy as any other unsynchronized clock.
    if raised.to_ms.saturating_sub(raised.from_ms) <= DAY_MS {
        return None;
    }
    Some(format!(
        "the system clock read {} when the agent started, and was advanced to {}, the latest time \
         recorded on this machine; no NTP server has confirmed the time yet",
        day(raised.from_ms),
        day(raised.to_ms)
    ))
}

/// Returns the time to which the clock must be advanced, or `None` if it can stay.
///
/// `past_times` are known to be in the past, and count only if the clock is more than a day behind
/// them. `not_before` is when the certificates become valid. It counts even for a difference of
/// minutes, as happens when the hardware clock is set to local time.
pub fn floor(
    now_ms: i64,
    passed: impl IntoIterator<Item = i64>,
    begun: Option<i64>,
) -> Option<i64> {
    let last = passed.into_iter().max();
    let last = last.filter(|p| p.saturating_sub(DAY_MS) > now_ms);
    last.max(begun.filter(|begun| *begun > now_ms))
}

/// Returns the time, in Unix milliseconds, from which the machine API's certificates are valid.
/// While the clock is earlier, no client can connect, not even to correct the clock.
pub fn begun(secrets: &ClusterSecrets) -> Option<i64> {
    let identity = secrets.machine_identity.as_ref();
    let certificates = identity.map(|own| own.certificate.as_str()).into_iter();
    begun_by(certificates.chain([secrets.machine_ca.certificate.as_str()]))
}

/// Returns the latest `notBefore` of the PEM certificates, in Unix milliseconds.
fn begun_by<'a>(certificates: impl Iterator<Item = &'a str>) -> Option<i64> {
    let facts = certificates.filter_map(|pem| machine_pki::inspect(pem).ok());
    facts.map(|f| f.not_before.saturating_mul(1000)).max()
}

/// If the clock is behind, advances it to the latest time recorded on this machine. Uses the newest
/// config generation rather than the latest timestamp in the ledger, so a timestamp from a clock
/// that was ahead is superseded by the next config.
///
/// `synchronized_ms` is the time of the last NTP sync, as stored by systemd-timesyncd. It may stem
/// from a clock that was ahead and has since been corrected, so it is only used at startup.
pub fn raise(
    newest: Option<&Entry>,
    synchronized_ms: Option<i64>,
) -> Result<Option<Raised>, String> {
    let from_ms = now_ms();
    let newest_ms = newest.map(|entry| Accepted::of(&entry.generation).passed_ms());
    let passed = newest_ms.into_iter().chain(synchronized_ms);
    let secrets = newest.and_then(|entry| entry.bundle.secrets.as_ref());
    to(from_ms, passed, secrets.and_then(begun))
}

/// For a machine without a config: advances the clock, if necessary, to the time from which its
/// enrolment certificates are valid.
pub fn raise_for<'a>(
    certificates: impl Iterator<Item = &'a str>,
) -> Result<Option<Raised>, String> {
    to(now_ms(), [], begun_by(certificates))
}

fn to(
    from_ms: i64,
    passed: impl IntoIterator<Item = i64>,
    begun: Option<i64>,
) -> Result<Option<Raised>, String> {
    // An NTP server is more reliable than the clock of the certificates' issuer.
    let begun = begun.filter(|_| !clock::synchronized());
    let Some(to_ms) = floor(from_ms, passed, begun) else {
        return Ok(None);
    };
    clock::set(to_ms).map_err(|e| format!("cannot set the clock to {}: {e}", day(to_ms)))?;
    Ok(Some(Raised { from_ms, to_ms }))
}

/// Whether a certificate issued at `issued_ms` must be renewed: half of its lifetime has passed, or
/// the clock has been set back to before its `notBefore`.
pub fn outdated(made_ms: i64, now_ms: i64, half_life_ms: i64) -> bool {
    let begun_ms = made_ms - i64::try_from(Lifetime::CLOCK_SKEW.as_millis()).unwrap_or(0);
    now_ms < begun_ms || now_ms > made_ms.saturating_add(half_life_ms)
}

/// Formats Unix milliseconds as a UTC date, `YYYY-MM-DD`.
pub fn day(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(moment) => moment.strftime("%Y-%m-%d").to_string(),
        // The time is after the year 9999.
        Err(_) => format!("{ms} ms after 1970"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_763_700_000_000;
    const YEAR: i64 = 365 * DAY_MS;

    fn here(here_ms: i64) -> Option<Accepted> {
        let there_ms = None;
        Some(Accepted { here_ms, there_ms })
    }

    fn view() -> View {
        View {
            now_ms: NOW,
            newest: here(NOW - YEAR / 2),
            authority: Some(((NOW - YEAR / 2) / 1000, (NOW + 5 * YEAR) / 1000)),
            ..View::default()
        }
    }

    #[test]
    fn a_clock_of_last_year_is_raised_to_when_a_bundle_begins() {
        use std::time::{Duration, UNIX_EPOCH};

        use machine_pki::{Authority, AuthorityKind};

        let made = |ms: i64| {
            let at = UNIX_EPOCH + Duration::from_millis(ms.unsigned_abs());
            let authority = Authority::generate(AuthorityKind::Machine, at).unwrap();
            authority.certificate_pem().to_owned()
        };
        let (authority, own) = (made(NOW - 3 * YEAR), made(NOW));
        let begun = begun_by([authority.as_str(), own.as_str()].into_iter());
        // Certificates are backdated by a few minutes.
        let raised = floor(NOW - YEAR, [], begun).unwrap();
        assert!((NOW - 600_000..=NOW).contains(&raised), "{raised}");
        assert_eq!(floor(NOW + 1, [], begun), None);
        assert_eq!(begun_by(["none"].into_iter()), None);
    }

    #[test]
    fn days_are_civil_dates() {
        for (ms, expected) in [
            (0, "1970-01-01"),
            (951_782_400_000, "2000-02-29"),
            (NOW, "2025-11-21"),
            (1_735_689_599_999, "2024-12-31"),
            (-1, "1969-12-31"),
            (i64::MAX, "9223372036854775807 ms after 1970"),
        ] {
            assert_eq!(day(ms), expected, "{ms}");
        }
    }

    #[test]
    fn a_clock_is_wrong_where_it_contradicts_what_has_happened() {
        assert_eq!(wrong(&view()), None);
        let at = |now_ms| wrong(&View { now_ms, ..view() }).unwrap_or_default();
        assert!(at(NOW - YEAR).contains("CA is only valid from"));
        assert!(at(NOW + 6 * YEAR).contains("CA expired on"));
        let newest = here(NOW + YEAR);
        let behind = wrong(&View { newest, ..view() }).unwrap_or_default();
        assert!(behind.contains("accepted later, on 2026-11-21"), "{behind}");
    }

    #[test]
    fn a_clock_is_wrong_while_it_differs_from_the_senders_as_it_did() {
        // The client's clock was correct when it sent the config, and the machine's clock was off
        // by `by` milliseconds. The machine's clock now reads `now_ms`.
        let told = |by: i64, now_ms: i64, synchronized: bool| {
            let accepted = Accepted {
                here_ms: NOW + by,
                there_ms: Some(NOW),
            };
            let authority = Some(((NOW - 2 * YEAR) / 1000, (NOW + 8 * YEAR) / 1000));
            wrong(&View {
                now_ms,
                newest: Some(accepted),
                authority,
                raised: None,
                synchronized,
            })
        };
        let ahead = told(YEAR, NOW + YEAR + 1, false).unwrap_or_default();
        for word in ["clock reads 2026-11-21", "config", "client's clock read 2025-11-21"] {
            assert!(ahead.contains(word), "{ahead}");
        }
        let behind = told(-YEAR, NOW - YEAR + 1, false).unwrap_or_default();
        assert!(behind.contains("client's clock read 2025-11-21"), "{behind}");
        // The clock has since been corrected, manually or by NTP, or else the client's clock was
        // the wrong one.
        assert_eq!(told(YEAR, NOW + DAY_MS, false), None);
        assert_eq!(told(-YEAR, NOW + DAY_MS, false), None);
        assert_eq!(told(YEAR, NOW + YEAR + 1, true), None);
        // A small offset is tolerated, and extreme client timestamps cause no overflow.
        assert_eq!(told(DAY_MS / 2, NOW + DAY_MS, false), None);
        for there_ms in [i64::MIN, 1, i64::MAX] {
            let here_ms = NOW;
            let there_ms = Some(there_ms);
            let newest = Some(Accepted { here_ms, there_ms });
            assert!(wrong(&View { newest, ..view() }).is_some(), "{there_ms:?}");
        }
    }

    #[test]
    fn what_was_accepted_by_a_clock_that_was_ahead_does_not_move_it_there_again() {
        let accepted = Accepted {
            here_ms: NOW + YEAR,
            there_ms: Some(NOW),
        };
        assert_eq!(floor(NOW, [accepted.passed_ms()], None), None);
        // The same holds if the client's clock was ahead.
        let accepted = Accepted {
            here_ms: NOW,
            there_ms: Some(NOW + YEAR),
        };
        assert_eq!(floor(NOW, [accepted.passed_ms()], None), None);
    }

    #[test]
    fn a_mended_clock_is_named_until_it_is_confirmed() {
        let raised = Some(Raised {
            from_ms: 0,
            to_ms: NOW,
        });
        let told = wrong(&View { raised, ..view() }).unwrap_or_default();
        assert!(
            told.contains("1970-01-01") && told.contains("2025-11-21"),
            "{told}"
        );
        let confirmed = View {
            raised,
            synchronized: true,
            ..view()
        };
        assert_eq!(wrong(&confirmed), None);
    }

    #[test]
    fn a_clock_is_only_ever_raised_and_never_for_little() {
        assert_eq!(floor(NOW, [NOW - YEAR, NOW + DAY_MS], Some(NOW)), None);
        assert_eq!(floor(NOW - YEAR, [0, NOW], Some(1)), Some(NOW));
        assert_eq!(floor(NOW + YEAR, [NOW], None), None);
        assert_eq!(floor(NOW, [], None), None);
        // The exception is a certificate that is not valid yet: then any offset counts.
        assert_eq!(floor(NOW, [], Some(NOW + 1)), Some(NOW + 1));
        assert_eq!(floor(NOW, [NOW + YEAR], Some(NOW + 1)), Some(NOW + YEAR));
    }

    #[test]
    fn a_certificate_is_made_anew_when_the_clock_comes_back() {
        let half = 12 * 60 * 60 * 1000;
        assert!(!outdated(NOW, NOW + half, half));
        assert!(outdated(NOW, NOW + half + 1, half));
        assert!(outdated(NOW + YEAR, NOW, half));
        assert!(outdated(NOW - YEAR, NOW, half));
    }
}
