//! Tests the scrub's schedule, progress and findings.

use std::time::Duration;

use super::rebuild::{degraded, status};
use super::*;
use crate::storage::mirror::scrub::{ScrubPosition, ScrubRecord, pause_after_reading};

const DAY: i64 = 86_400_000;

fn starts(record: &mut ScrubRecord, day: i64) -> bool {
    record.start_if_due(&mirror_id(), day * DAY, false);
    record.position.is_some()
}

fn finish(record: &mut ScrubRecord, day: i64) {
    for _ in 0..3 {
        assert!(record.position.is_some());
        record.finish_part(&mirror_id(), day * DAY);
    }
    assert_eq!((record.position, record.finished_ms), (None, day * DAY));
}

#[test]
fn scrub_is_monthly_even_after_the_clock_was_wrong() {
    let record = &mut ScrubRecord::default();
    assert!(!starts(record, 100) && starts(record, 104));
    finish(record, 105);
    assert!(!starts(record, 132) && starts(record, 136));
    finish(record, 9000);
    assert!(!starts(record, 137) && starts(record, 141));
}

#[test]
fn stored_scrub_resumes_at_its_position() {
    let stored = r#"{"position":{"array":{"volume":"state","offset":50}},"later":1}"#;
    let mut record: ScrubRecord = serde_json::from_str(stored).unwrap();
    record.start_if_due(&mirror_id(), DAY, true);
    let (volume, offset) = (SystemVolume::State, 50);
    assert_eq!(
        record.position,
        Some(ScrubPosition::Array { volume, offset })
    );
    assert_eq!(record.percent(|_| 100), 75);
}

#[test]
fn scrub_is_rate_limited_and_yields_to_a_busy_disk() {
    let pause = |ms| pause_after_reading(50_000_000, Duration::from_millis(ms)).as_millis();
    assert_eq!([100, 3000].map(pause), [900, 3000]);
}

#[test]
fn read_errors_are_reported_until_a_whole_scrub_finds_none() {
    let mut mirror = status(&degraded(&[]));
    assert_eq!(
        mirror.scrub_refusal().unwrap(),
        "the etcd array is degraded"
    );
    let mut scrub = |corrected, unrepaired: Option<&str>| {
        let record = &mut mirror.scrub.record;
        record.start_if_due(&mirror_id(), DAY, true);
        let disk = record.disks.entry("a".to_owned()).or_default();
        disk.observe_corrected_sectors(SystemVolume::Etcd, corrected);
        disk.add(u64::from(unrepaired.is_some()), unrepaired);
        finish(record, 1);
        mirror.read_error_problems().pop().map(|one| one.message)
    };
    assert_eq!(scrub(0, None), None);
    assert!(scrub(16, None).unwrap().ends_with("the data was repaired"));
    assert_eq!(scrub(16, None), None);
    let message = scrub(0, Some("the state volume")).unwrap();
    assert!(message.contains("serial a") && message.contains("state volume could not"));
    assert_eq!(scrub(0, None), None);
    assert_eq!(mirror.scrub.record.disks["a"].total, 3);
}
