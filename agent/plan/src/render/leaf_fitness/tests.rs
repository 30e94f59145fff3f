//! Tests when a leaf certificate must be reissued and when it is kept.

use std::time::{Duration, UNIX_EPOCH};

use machine_pki::{Authority, AuthorityKind, Usage, inspect};
use proptest::prelude::*;

use super::super::leaves::Place;
use super::*;

const NOW: i64 = 1_893_456_000;
const DAY: i64 = 24 * HOUR;

fn leaf(lifetime: Duration) -> Leaf {
    let request = LeafRequest {
        common_name: "cp1".to_owned(),
        organizations: vec!["group".to_owned()],
        usage: Usage::Both,
        dns: ["cp1", "localhost"].map(str::to_owned).into(),
        ips: ["127.0.0.1", "192.0.2.10"]
            .map(|ip| ip.parse().unwrap())
            .into(),
        lifetime,
    };
    let place = Place::Pair {
        certificate: String::new(),
        key: String::new(),
    };
    Leaf {
        name: "etcd/peer",
        authority: AuthorityKind::Etcd,
        request,
        place,
    }
}

/// Issues a certificate for `leaf` at time `now` and returns its parsed fields.
fn issued(leaf: &Leaf, now: i64) -> CertificateFacts {
    let now = UNIX_EPOCH + Duration::from_secs(now.try_into().unwrap());
    let authority = Authority::generate(leaf.authority, now).unwrap();
    inspect(&authority.issue(&leaf.request, now).unwrap().certificate_pem).unwrap()
}

#[test]
fn a_new_leaf_is_right() {
    for lifetime in [Lifetime::LEAF, Lifetime::MACHINE_API] {
        let leaf = leaf(lifetime);
        assert_eq!(leaf.wanted(&issued(&leaf, NOW), i64::MAX, NOW), Ok(()));
    }
}

#[test]
fn each_difference_is_a_reason_of_its_own() {
    let leaf = leaf(Lifetime::LEAF);
    let right = issued(&leaf, NOW);
    let why = |change: &dyn Fn(&mut CertificateFacts)| {
        let mut facts = right.clone();
        change(&mut facts);
        leaf.wanted(&facts, i64::MAX, NOW).unwrap_err()
    };
    assert_eq!(why(&|f| f.is_ca = true), Why::IsAuthority);
    assert_eq!(
        why(&|f| f.common_name = "cp2".to_owned()).to_string(),
        "the existing certificate has the wrong common name \"cp2\""
    );
    assert_eq!(
        why(&|f| f.organizations = vec!["system:masters".to_owned()]).to_string(),
        "the existing certificate has the wrong groups: system:masters"
    );
    assert_eq!(
        why(&|f| f.organizations.clear()).to_string(),
        "the existing certificate has no group (organization)"
    );
    assert_eq!(why(&|f| f.usage = Some(Usage::Server)), Why::Usage);
    assert_eq!(why(&|f| f.usage = None), Why::Usage);
    let fewer = why(&|f| {
        f.dns.remove("localhost");
        f.ips.clear();
    });
    assert_eq!(
        fewer.to_string(),
        "the existing certificate is not valid for localhost, 127.0.0.1, 192.0.2.10"
    );
}

#[test]
fn more_names_than_wanted_do_no_harm() {
    let leaf = leaf(Lifetime::LEAF);
    let mut facts = issued(&leaf, NOW);
    facts.dns.insert("old".to_owned());
    facts.ips.insert("192.0.2.99".parse().unwrap());
    assert_eq!(leaf.wanted(&facts, i64::MAX, NOW), Ok(()));
}

#[test]
fn renewal_comes_at_two_thirds_of_a_year_and_at_half_a_day() {
    let year = leaf(Lifetime::LEAF);
    let facts = issued(&year, NOW);
    let due = NOW - 300 + (365 * DAY + 300) / 3 * 2;
    assert_eq!(year.wanted(&facts, i64::MAX, due - 1), Ok(()));
    assert_eq!(year.wanted(&facts, i64::MAX, due), Err(Why::Renewal));
    assert_eq!(
        year.wanted(&facts, i64::MAX, facts.not_after),
        Err(Why::Expired)
    );

    let day = leaf(Lifetime::MACHINE_API);
    let facts = issued(&day, NOW);
    let due = NOW - 300 + (DAY + 300) / 2;
    assert_eq!(day.wanted(&facts, i64::MAX, due - 1), Ok(()));
    assert_eq!(day.wanted(&facts, i64::MAX, due), Err(Why::Renewal));
}

#[test]
fn a_clock_that_was_wrong_by_a_year_is_seen() {
    let leaf = leaf(Lifetime::LEAF);
    let facts = issued(&leaf, NOW + 365 * DAY);
    assert_eq!(leaf.wanted(&facts, i64::MAX, NOW), Err(Why::Clock));
    assert!(
        leaf.wanted(&facts, i64::MAX, NOW)
            .unwrap_err()
            .to_string()
            .contains("clock")
    );
    // A certificate that becomes valid in an hour is rejected by peers until then, so it is
    // reissued too. A few minutes of clock skew are tolerated.
    let ahead = |seconds| leaf.wanted(&issued(&leaf, NOW + seconds), i64::MAX, NOW);
    assert_eq!(ahead(HOUR), Err(Why::Clock));
    assert_eq!(ahead(240), Ok(()));
    assert_eq!(
        leaf.wanted(&issued(&leaf, NOW - 365 * DAY), i64::MAX, NOW),
        Err(Why::Expired)
    );
}

/// Otherwise leaf certificates would be reissued more and more often during the CA's last year.
#[test]
fn a_leaf_cut_short_by_its_authority_is_kept_until_another_lives_longer() {
    let leaf = leaf(Lifetime::LEAF);
    let at = |now: i64| UNIX_EPOCH + Duration::from_secs(now.try_into().unwrap());
    let authority = Authority::generate(AuthorityKind::Etcd, at(NOW)).unwrap();
    let ends = inspect(authority.certificate_pem()).unwrap().not_after;
    let late = NOW + 3640 * DAY;
    let issued = authority.issue(&leaf.request, at(late)).unwrap();
    let facts = inspect(&issued.certificate_pem).unwrap();
    assert_eq!(leaf.wanted(&facts, ends, facts.not_after - 1), Ok(()));
    assert_eq!(
        leaf.wanted(&facts, ends, facts.not_after),
        Err(Why::Expired)
    );
    // The CA certificate was renewed with the same key. Normal renewal resumes, so that the leaf
    // certificates do not all expire in the same minute.
    let renewed = ends + 3650 * DAY;
    let due = late - 300 + (facts.not_after - late + 300) / 3 * 2;
    assert_eq!(leaf.wanted(&facts, renewed, due - 1), Ok(()));
    assert_eq!(leaf.wanted(&facts, renewed, due), Err(Why::Renewal));
}

proptest! {
    /// The check does not panic for any combination of dates.
    #[test]
    fn any_dates_have_an_answer(not_before: i64, not_after: i64, ends: i64, now: i64) {
        let leaf = leaf(Lifetime::LEAF);
        let facts = CertificateFacts { not_before, not_after, ..right() };
        let _ = leaf.wanted(&facts, ends, now);
    }
}

fn right() -> CertificateFacts {
    static RIGHT: std::sync::LazyLock<CertificateFacts> =
        std::sync::LazyLock::new(|| issued(&leaf(Lifetime::LEAF), NOW));
    RIGHT.clone()
}
