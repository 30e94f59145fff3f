//! Tests when a leaf certificate must be reissued and when it is kept.

use std::time::{Duration, UNIX_EPOCH};

use machine_pki::{CaKind, CertificateAuthority, TlsUsage, inspect_certificate};
use proptest::prelude::*;

use super::super::leaves::LeafLocation;
use super::*;

const NOW: i64 = 1_893_456_000;
const DAY: i64 = 24 * HOUR;

fn leaf(lifetime: Duration) -> LeafSpec {
    let request = LeafCertificateSpec {
        common_name: "cp1".to_owned(),
        organizations: vec!["group".to_owned()],
        usage: TlsUsage::Both,
        dns: ["cp1", "localhost"].map(str::to_owned).into(),
        ips: ["127.0.0.1", "192.0.2.10"]
            .map(|ip| ip.parse().unwrap())
            .into(),
        lifetime,
    };
    let place = LeafLocation::Pair {
        certificate: String::new(),
        key: String::new(),
    };
    LeafSpec {
        name: "etcd/peer",
        authority: CaKind::Etcd,
        request,
        place,
    }
}

/// Issues a certificate for `leaf` at time `now` and returns its parsed fields.
fn issued(leaf: &LeafSpec, now: i64) -> CertificateFacts {
    let now = UNIX_EPOCH + Duration::from_secs(now.try_into().unwrap());
    let ca = CertificateAuthority::generate(leaf.authority, now).unwrap();
    inspect_certificate(&ca.issue(&leaf.request, now).unwrap().certificate_pem).unwrap()
}

#[test]
fn newly_issued_certificate_is_kept() {
    for lifetime in [CertificateLifetime::LEAF, CertificateLifetime::MACHINE_API] {
        let leaf = leaf(lifetime);
        assert_eq!(
            leaf.check_identity_and_validity(&issued(&leaf, NOW), i64::MAX, NOW),
            Ok(())
        );
    }
}

#[test]
fn each_certificate_mismatch_has_its_own_reissue_reason() {
    let leaf = leaf(CertificateLifetime::LEAF);
    let valid = issued(&leaf, NOW);
    let reason = |change: &dyn Fn(&mut CertificateFacts)| {
        let mut facts = valid.clone();
        change(&mut facts);
        leaf.check_identity_and_validity(&facts, i64::MAX, NOW)
            .unwrap_err()
    };
    assert_eq!(reason(&|f| f.is_ca = true), ReissueReason::IsCa);
    assert_eq!(
        reason(&|f| f.common_name = "cp2".to_owned()).to_string(),
        "the existing certificate has the wrong common name \"cp2\""
    );
    assert_eq!(
        reason(&|f| f.organizations = vec!["system:masters".to_owned()]).to_string(),
        "the existing certificate has the wrong groups: system:masters"
    );
    assert_eq!(
        reason(&|f| f.organizations.clear()).to_string(),
        "the existing certificate has no group (organization)"
    );
    assert_eq!(
        reason(&|f| f.usage = Some(TlsUsage::Server)),
        ReissueReason::WrongUsage
    );
    assert_eq!(reason(&|f| f.usage = None), ReissueReason::WrongUsage);
    let fewer = reason(&|f| {
        f.dns.remove("localhost");
        f.ips.clear();
    });
    assert_eq!(
        fewer.to_string(),
        "the existing certificate is not valid for localhost, 127.0.0.1, 192.0.2.10"
    );
}

#[test]
fn certificate_with_extra_sans_is_kept() {
    let leaf = leaf(CertificateLifetime::LEAF);
    let mut facts = issued(&leaf, NOW);
    facts.dns.insert("old".to_owned());
    facts.ips.insert("192.0.2.99".parse().unwrap());
    assert_eq!(
        leaf.check_identity_and_validity(&facts, i64::MAX, NOW),
        Ok(())
    );
}

#[test]
fn yearly_certs_renew_at_two_thirds_and_daily_certs_at_half_lifetime() {
    let year = leaf(CertificateLifetime::LEAF);
    let facts = issued(&year, NOW);
    let due = NOW - 300 + (365 * DAY + 300) / 3 * 2;
    assert_eq!(
        year.check_identity_and_validity(&facts, i64::MAX, due - 1),
        Ok(())
    );
    assert_eq!(
        year.check_identity_and_validity(&facts, i64::MAX, due),
        Err(ReissueReason::RenewalDue)
    );
    assert_eq!(
        year.check_identity_and_validity(&facts, i64::MAX, facts.not_after),
        Err(ReissueReason::Expired)
    );

    let day = leaf(CertificateLifetime::MACHINE_API);
    let facts = issued(&day, NOW);
    let due = NOW - 300 + (DAY + 300) / 2;
    assert_eq!(
        day.check_identity_and_validity(&facts, i64::MAX, due - 1),
        Ok(())
    );
    assert_eq!(
        day.check_identity_and_validity(&facts, i64::MAX, due),
        Err(ReissueReason::RenewalDue)
    );
}

#[test]
fn not_yet_valid_or_expired_certificate_is_reissued_but_small_clock_skew_is_tolerated() {
    let leaf = leaf(CertificateLifetime::LEAF);
    let facts = issued(&leaf, NOW + 365 * DAY);
    assert_eq!(
        leaf.check_identity_and_validity(&facts, i64::MAX, NOW),
        Err(ReissueReason::NotYetValid)
    );
    assert!(
        leaf.check_identity_and_validity(&facts, i64::MAX, NOW)
            .unwrap_err()
            .to_string()
            .contains("clock")
    );
    // A certificate that becomes valid in an hour is rejected by peers until then, so it is
    // reissued too. A few minutes of clock skew are tolerated.
    let ahead =
        |seconds| leaf.check_identity_and_validity(&issued(&leaf, NOW + seconds), i64::MAX, NOW);
    assert_eq!(ahead(HOUR), Err(ReissueReason::NotYetValid));
    assert_eq!(ahead(240), Ok(()));
    assert_eq!(
        leaf.check_identity_and_validity(&issued(&leaf, NOW - 365 * DAY), i64::MAX, NOW),
        Err(ReissueReason::Expired)
    );
}

/// Otherwise leaf certificates would be reissued more and more often during the CA's last year.
#[test]
fn certificate_capped_by_ca_expiry_is_not_renewed_early_unless_the_ca_is_extended() {
    let leaf = leaf(CertificateLifetime::LEAF);
    let at = |now: i64| UNIX_EPOCH + Duration::from_secs(now.try_into().unwrap());
    let ca = CertificateAuthority::generate(CaKind::Etcd, at(NOW)).unwrap();
    let ca_expiry = inspect_certificate(ca.certificate_pem()).unwrap().not_after;
    let late = NOW + 3640 * DAY;
    let issued = ca.issue(&leaf.request, at(late)).unwrap();
    let facts = inspect_certificate(&issued.certificate_pem).unwrap();
    assert_eq!(
        leaf.check_identity_and_validity(&facts, ca_expiry, facts.not_after - 1),
        Ok(())
    );
    assert_eq!(
        leaf.check_identity_and_validity(&facts, ca_expiry, facts.not_after),
        Err(ReissueReason::Expired)
    );
    // The CA certificate was renewed with the same key. Normal renewal resumes, so that the leaf
    // certificates do not all expire in the same minute.
    let renewed = ca_expiry + 3650 * DAY;
    let due = late - 300 + (facts.not_after - late + 300) / 3 * 2;
    assert_eq!(
        leaf.check_identity_and_validity(&facts, renewed, due - 1),
        Ok(())
    );
    assert_eq!(
        leaf.check_identity_and_validity(&facts, renewed, due),
        Err(ReissueReason::RenewalDue)
    );
}

proptest! {
    /// The check does not panic for any combination of dates.
    #[test]
    fn validity_check_never_panics_for_any_dates(not_before: i64, not_after: i64, ends: i64, now: i64) {
        let leaf = leaf(CertificateLifetime::LEAF);
        let facts = CertificateFacts { not_before, not_after, ..valid_certificate() };
        let _ = leaf.check_identity_and_validity(&facts, ends, now);
    }
}

fn valid_certificate() -> CertificateFacts {
    static VALID: std::sync::LazyLock<CertificateFacts> =
        std::sync::LazyLock::new(|| issued(&leaf(CertificateLifetime::LEAF), NOW));
    VALID.clone()
}
