//! Detects a wrong system clock, and advances a clock that is behind.
//!
//! A machine whose clock is behind, for example after booting without an RTC battery, rejects valid
//! certificates and is rejected in turn. The time cannot be earlier than events that the machine
//! has recorded, so the agent corrects that case once, at startup. A clock that is ahead can only
//! be detected by comparison with another clock: that of the client that sent a config.

use machine_config::ClusterSecrets;
use machine_node::host::clock;
use machine_node::ledger::{ConfigEntry, GenerationMetadata};
use machine_node::time::now_ms;
use machine_pki::leaf::CertificateLifetime;

/// One day. A clock that is off by up to this much is considered imprecise, not wrong.
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

/// Records that the agent moved the system clock forward at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockAdjustment {
    /// The time before the adjustment, in Unix milliseconds.
    pub from_ms: i64,
    /// The time after the adjustment, in Unix milliseconds.
    pub to_ms: i64,
}

/// The time at which a config was accepted, according to this machine's clock and to the client's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigAcceptanceTimes {
    /// The time on this machine's clock, in Unix milliseconds.
    pub machine_ms: i64,
    /// The time on the client's clock, if the client sent it.
    pub client_ms: Option<i64>,
}

impl ConfigAcceptanceTimes {
    /// Returns the timestamps of a config generation.
    pub fn from_generation(generation: &GenerationMetadata) -> Self {
        Self {
            machine_ms: generation.accepted_ms,
            client_ms: generation.sent_ms,
        }
    }

    /// Returns the earlier of the two timestamps, which is in the past whichever clock was right.
    pub fn earliest_ms(self) -> i64 {
        self.client_ms
            .map_or(self.machine_ms, |client_ms| client_ms.min(self.machine_ms))
    }

    // Returns the client's timestamp if the two clocks differed by more than a day and this
    // machine's clock has not been corrected since. A correction would have moved `now_ms` past one
    // of the two timestamps.
    fn conflicting_client_ms(self, now_ms: i64) -> Option<i64> {
        let client_ms = self.client_ms?;
        let ahead = self.machine_ms.saturating_sub(client_ms) > DAY_MS;
        let behind = client_ms.saturating_sub(self.machine_ms) > DAY_MS;
        let uncorrected = (ahead && now_ms > self.machine_ms.saturating_sub(DAY_MS))
            || (behind && now_ms < client_ms.saturating_sub(DAY_MS));
        uncorrected.then_some(client_ms)
    }
}

/// The facts from which the agent decides whether the system clock is wrong.
#[derive(Debug, Clone, Default)]
pub struct ClockCheckInputs {
    /// The system clock, in Unix milliseconds.
    pub now_ms: i64,
    /// When the newest config generation was accepted.
    pub newest_config: Option<ConfigAcceptanceTimes>,
    /// The start and end of the machine CA's validity, in Unix seconds.
    pub ca_validity: Option<(i64, i64)>,
    /// The clock adjustment that the agent made at startup, if any.
    pub adjustment: Option<ClockAdjustment>,
    /// Whether the clock has been synchronized with an NTP server since boot.
    pub synchronized: bool,
}

/// Returns the reason why the system clock must be wrong, or `None` if the time is plausible.
pub fn find_clock_problem(evidence: &ClockCheckInputs) -> Option<String> {
    let today = format_date(evidence.now_ms);
    if let Some((from, until)) = evidence.ca_validity {
        let (from_ms, until_ms) = (from.saturating_mul(1000), until.saturating_mul(1000));
        if evidence.now_ms < from_ms {
            let valid_from = format_date(from_ms);
            return Some(format!(
                "the system clock reads {today}, but the cluster's machine CA is only valid from {valid_from}: the clock is probably behind"
            ));
        }
        if evidence.now_ms > until_ms {
            let end = format_date(until_ms);
            return Some(format!(
                "the system clock reads {today}, but the cluster's machine CA expired on {end}: \
                 either the clock is ahead or the CA must be replaced"
            ));
        }
    }
    let past_times = evidence
        .newest_config
        .map(ConfigAcceptanceTimes::earliest_ms);
    if let Some(newest) = past_times.filter(|n| n.saturating_sub(DAY_MS) > evidence.now_ms) {
        let newest = format_date(newest);
        return Some(format!(
            "the system clock reads {today}, but the stored config was accepted later, on {newest}: the clock is probably behind"
        ));
    }
    let newest = evidence.newest_config.filter(|_| !evidence.synchronized);
    if let Some((newest, client_ms)) =
        newest.and_then(|n| Some((n, n.conflicting_client_ms(evidence.now_ms)?)))
    {
        return Some(format!(
            "the system clock reads {today}; it read {} when the stored config was accepted, \
             while the client's clock read {}: one of the two clocks is wrong",
            format_date(newest.machine_ms),
            format_date(client_ms)
        ));
    }
    let adjustment = evidence.adjustment.filter(|_| !evidence.synchronized)?;
    // After a small adjustment, the clock is as trustworthy as any other unsynchronized clock.
    if adjustment.to_ms.saturating_sub(adjustment.from_ms) <= DAY_MS {
        return None;
    }
    Some(format!(
        "the system clock read {} when the agent started, and was advanced to {}, the latest time \
         recorded on this machine; no NTP server has confirmed the time yet",
        format_date(adjustment.from_ms),
        format_date(adjustment.to_ms)
    ))
}

/// Returns the time to which the clock must be advanced, or `None` if it can stay.
///
/// `past_times` are known to be in the past, and count only if the clock is more than a day behind
/// them. `not_before` is when the certificates become valid. It counts even for a difference of
/// minutes, as happens when the hardware clock is set to local time.
pub fn clock_advance_target(
    now_ms: i64,
    past_times: impl IntoIterator<Item = i64>,
    not_before: Option<i64>,
) -> Option<i64> {
    let last = past_times.into_iter().max();
    let last = last.filter(|p| p.saturating_sub(DAY_MS) > now_ms);
    last.max(not_before.filter(|not_before| *not_before > now_ms))
}

/// Returns the time, in Unix milliseconds, from which the machine API's certificates are valid.
/// While the clock is earlier, no client can connect, not even to correct the clock.
pub fn certificates_valid_from(secrets: &ClusterSecrets) -> Option<i64> {
    let identity = secrets.machine_identity.as_ref();
    let certificates = identity.map(|own| own.certificate.as_str()).into_iter();
    latest_not_before(certificates.chain([secrets.machine_ca.issuing_certificate.as_str()]))
}

/// Returns the latest `notBefore` of the PEM certificates, in Unix milliseconds.
fn latest_not_before<'a>(certificates: impl Iterator<Item = &'a str>) -> Option<i64> {
    let facts = certificates.filter_map(|pem| machine_pki::inspect_certificate(pem).ok());
    facts.map(|f| f.not_before.saturating_mul(1000)).max()
}

/// If the clock is behind, advances it to the latest time recorded on this machine. Uses the newest
/// config generation rather than the latest timestamp in the ledger, so a timestamp from a clock
/// that was ahead is superseded by the next config.
///
/// `synchronized_ms` is the time of the last NTP sync, as stored by systemd-timesyncd. It may stem
/// from a clock that was ahead and has since been corrected, so it is only used at startup.
pub fn advance_if_behind(
    newest: Option<&ConfigEntry>,
    synchronized_ms: Option<i64>,
) -> Result<Option<ClockAdjustment>, AdvanceClockError> {
    let from_ms = now_ms();
    let newest_ms =
        newest.map(|entry| ConfigAcceptanceTimes::from_generation(&entry.generation).earliest_ms());
    let past_times = newest_ms.into_iter().chain(synchronized_ms);
    let secrets = newest.and_then(|entry| entry.bundle.secrets.as_ref());
    advance_clock(
        from_ms,
        past_times,
        secrets.and_then(certificates_valid_from),
    )
}

/// For a machine without a config: advances the clock, if necessary, to the time from which its
/// enrolment certificates are valid.
pub fn advance_clock_to_certificate_validity<'a>(
    certificates: impl Iterator<Item = &'a str>,
) -> Result<Option<ClockAdjustment>, AdvanceClockError> {
    advance_clock(now_ms(), [], latest_not_before(certificates))
}

fn advance_clock(
    from_ms: i64,
    past_times: impl IntoIterator<Item = i64>,
    not_before: Option<i64>,
) -> Result<Option<ClockAdjustment>, AdvanceClockError> {
    // An NTP server is more reliable than the clock of the certificates' issuer.
    let not_before = not_before.filter(|_| !clock::is_synchronized());
    let Some(to_ms) = clock_advance_target(from_ms, past_times, not_before) else {
        return Ok(None);
    };
    clock::set_system_time(to_ms).map_err(|error| AdvanceClockError { to_ms, error })?;
    Ok(Some(ClockAdjustment { from_ms, to_ms }))
}

/// Whether a certificate issued at `issued_ms` must be renewed: half of its lifetime has passed, or
/// the clock has been set back to before its `notBefore`.
pub fn certificate_needs_renewal(issued_ms: i64, now_ms: i64, half_life_ms: i64) -> bool {
    let not_before_ms = issued_ms
        - i64::try_from(CertificateLifetime::CLOCK_SKEW_BACKDATE.as_millis()).unwrap_or(0);
    now_ms < not_before_ms || now_ms > issued_ms.saturating_add(half_life_ms)
}

/// Formats Unix milliseconds as a UTC date, `YYYY-MM-DD`.
pub fn format_date(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(moment) => moment.strftime("%Y-%m-%d").to_string(),
        // The time is after the year 9999.
        Err(_) => format!("{ms} ms after 1970"),
    }
}

/// The kernel refused to set the system clock.
#[derive(Debug, thiserror::Error)]
#[error("cannot advance the system clock to {}: {error}", format_date(*.to_ms))]
pub struct AdvanceClockError {
    to_ms: i64,
    error: std::io::Error,
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_763_700_000_000;
    const YEAR: i64 = 365 * DAY_MS;

    fn accepted_at(here_ms: i64) -> Option<ConfigAcceptanceTimes> {
        let there_ms = None;
        Some(ConfigAcceptanceTimes {
            machine_ms: here_ms,
            client_ms: there_ms,
        })
    }

    fn plausible_evidence() -> ClockCheckInputs {
        ClockCheckInputs {
            now_ms: NOW,
            newest_config: accepted_at(NOW - YEAR / 2),
            ca_validity: Some(((NOW - YEAR / 2) / 1000, (NOW + 5 * YEAR) / 1000)),
            ..ClockCheckInputs::default()
        }
    }

    #[test]
    fn stale_clock_is_advanced_to_the_certificates_not_before_time() {
        use std::time::{Duration, UNIX_EPOCH};

        use machine_pki::{CaKind, CertificateAuthority};

        let made = |ms: i64| {
            let at = UNIX_EPOCH + Duration::from_millis(ms.unsigned_abs());
            let authority = CertificateAuthority::generate(CaKind::Machine, at).unwrap();
            authority.certificate_pem().to_owned()
        };
        let (authority, own) = (made(NOW - 3 * YEAR), made(NOW));
        let begun = latest_not_before([authority.as_str(), own.as_str()].into_iter());
        // Certificates are backdated by a few minutes.
        let raised = clock_advance_target(NOW - YEAR, [], begun).unwrap();
        assert!((NOW - 600_000..=NOW).contains(&raised), "{raised}");
        assert_eq!(clock_advance_target(NOW + 1, [], begun), None);
        assert_eq!(latest_not_before(["none"].into_iter()), None);
    }

    #[test]
    fn timestamps_are_formatted_as_calendar_dates() {
        for (ms, expected) in [
            (0, "1970-01-01"),
            (951_782_400_000, "2000-02-29"),
            (NOW, "2025-11-21"),
            (1_735_689_599_999, "2024-12-31"),
            (-1, "1969-12-31"),
            (i64::MAX, "9223372036854775807 ms after 1970"),
        ] {
            assert_eq!(format_date(ms), expected, "{ms}");
        }
    }

    #[test]
    fn clock_is_wrong_outside_ca_validity_or_before_the_last_config() {
        assert_eq!(find_clock_problem(&plausible_evidence()), None);
        let at = |now_ms| {
            find_clock_problem(&ClockCheckInputs {
                now_ms,
                ..plausible_evidence()
            })
            .unwrap_or_default()
        };
        assert!(at(NOW - YEAR).contains("CA is only valid from"));
        assert!(at(NOW + 6 * YEAR).contains("CA expired on"));
        let newest = accepted_at(NOW + YEAR);
        let behind = find_clock_problem(&ClockCheckInputs {
            newest_config: newest,
            ..plausible_evidence()
        })
        .unwrap_or_default();
        assert!(behind.contains("accepted later, on 2026-11-21"), "{behind}");
    }

    #[test]
    fn large_offset_from_the_config_senders_clock_is_reported_until_corrected_or_synced() {
        // The client's clock was correct when it sent the config, and the machine's clock was off
        // by `by` milliseconds. The machine's clock now reads `now_ms`.
        let diagnosis = |by: i64, now_ms: i64, synchronized: bool| {
            let accepted = ConfigAcceptanceTimes {
                machine_ms: NOW + by,
                client_ms: Some(NOW),
            };
            let authority = Some(((NOW - 2 * YEAR) / 1000, (NOW + 8 * YEAR) / 1000));
            find_clock_problem(&ClockCheckInputs {
                now_ms,
                newest_config: Some(accepted),
                ca_validity: authority,
                adjustment: None,
                synchronized,
            })
        };
        let ahead = diagnosis(YEAR, NOW + YEAR + 1, false).unwrap_or_default();
        for word in [
            "clock reads 2026-11-21",
            "config",
            "client's clock read 2025-11-21",
        ] {
            assert!(ahead.contains(word), "{ahead}");
        }
        let behind = diagnosis(-YEAR, NOW - YEAR + 1, false).unwrap_or_default();
        assert!(
            behind.contains("client's clock read 2025-11-21"),
            "{behind}"
        );
        // The clock has since been corrected, manually or by NTP, or else the client's clock was
        // the wrong one.
        assert_eq!(diagnosis(YEAR, NOW + DAY_MS, false), None);
        assert_eq!(diagnosis(-YEAR, NOW + DAY_MS, false), None);
        assert_eq!(diagnosis(YEAR, NOW + YEAR + 1, true), None);
        // A small offset is tolerated, and extreme client timestamps cause no overflow.
        assert_eq!(diagnosis(DAY_MS / 2, NOW + DAY_MS, false), None);
        for there_ms in [i64::MIN, 1, i64::MAX] {
            let here_ms = NOW;
            let there_ms = Some(there_ms);
            let newest = Some(ConfigAcceptanceTimes {
                machine_ms: here_ms,
                client_ms: there_ms,
            });
            assert!(
                find_clock_problem(&ClockCheckInputs {
                    newest_config: newest,
                    ..plausible_evidence()
                })
                .is_some(),
                "{there_ms:?}"
            );
        }
    }

    #[test]
    fn clock_is_not_advanced_if_only_the_machine_or_client_config_timestamp_is_ahead() {
        let accepted = ConfigAcceptanceTimes {
            machine_ms: NOW + YEAR,
            client_ms: Some(NOW),
        };
        assert_eq!(
            clock_advance_target(NOW, [accepted.earliest_ms()], None),
            None
        );
        // The same holds if the client's clock was ahead.
        let accepted = ConfigAcceptanceTimes {
            machine_ms: NOW,
            client_ms: Some(NOW + YEAR),
        };
        assert_eq!(
            clock_advance_target(NOW, [accepted.earliest_ms()], None),
            None
        );
    }

    #[test]
    fn advanced_clock_is_reported_until_ntp_confirms_it() {
        let raised = Some(ClockAdjustment {
            from_ms: 0,
            to_ms: NOW,
        });
        let diagnosis = find_clock_problem(&ClockCheckInputs {
            adjustment: raised,
            ..plausible_evidence()
        })
        .unwrap_or_default();
        assert!(
            diagnosis.contains("1970-01-01") && diagnosis.contains("2025-11-21"),
            "{diagnosis}"
        );
        let confirmed = ClockCheckInputs {
            adjustment: raised,
            synchronized: true,
            ..plausible_evidence()
        };
        assert_eq!(find_clock_problem(&confirmed), None);
    }

    #[test]
    fn clock_only_advances_if_over_a_day_behind_or_a_certificate_is_not_yet_valid() {
        assert_eq!(
            clock_advance_target(NOW, [NOW - YEAR, NOW + DAY_MS], Some(NOW)),
            None
        );
        assert_eq!(
            clock_advance_target(NOW - YEAR, [0, NOW], Some(1)),
            Some(NOW)
        );
        assert_eq!(clock_advance_target(NOW + YEAR, [NOW], None), None);
        assert_eq!(clock_advance_target(NOW, [], None), None);
        // The exception is a certificate that is not valid yet: then any offset counts.
        assert_eq!(clock_advance_target(NOW, [], Some(NOW + 1)), Some(NOW + 1));
        assert_eq!(
            clock_advance_target(NOW, [NOW + YEAR], Some(NOW + 1)),
            Some(NOW + YEAR)
        );
    }

    #[test]
    fn certificate_needs_renewal_after_half_its_lifetime_or_if_signed_in_the_future() {
        let half = 12 * 60 * 60 * 1000;
        assert!(!certificate_needs_renewal(NOW, NOW + half, half));
        assert!(certificate_needs_renewal(NOW, NOW + half + 1, half));
        assert!(certificate_needs_renewal(NOW + YEAR, NOW, half));
        assert!(certificate_needs_renewal(NOW - YEAR, NOW, half));
    }
}
