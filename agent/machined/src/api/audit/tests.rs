//! Tests the audit log: its entries, rotation, write failures and the rate limit for denied calls.

use super::*;
use crate::api::peer::PeerIdentity;

fn record() -> AuditRecord {
    let identity = PeerIdentity {
        name: "alice\n\"x".to_owned(),
        role: None,
        ..PeerIdentity::default()
    };
    let peer = Peer::new(([10, 0, 2, 2], 4711).into(), Some(identity), [0; 32]);
    AuditRecord::new(&peer, "ApplyConfig").with_generation(7)
}

#[tokio::test]
async fn failed_audit_write_returns_an_error_stating_that_the_change_was_applied() {
    let directory = tempfile::tempdir().unwrap();
    let audit = AuditLog::new(directory.path(), Arc::new(StatusBoard::default()));
    let error = audit.log_change(record()).await.unwrap_err();
    assert!(
        error
            .message()
            .contains("was applied as generation 7, but writing the audit log failed"),
        "{error}"
    );
}

#[tokio::test]
async fn audit_entry_is_written_as_one_json_line_and_published_as_an_event() {
    let directory = tempfile::tempdir().unwrap();
    let (path, board) = (
        directory.path().join("new/audit.log"),
        Arc::new(StatusBoard::default()),
    );
    let audit = AuditLog::new(&path, Arc::clone(&board));
    audit.append(record()).await.unwrap();
    audit
        .append(record().with_error(&Status::aborted("stale")))
        .await
        .unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<serde_json::Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[0]["by"], "alice\n\"x");
    assert_eq!(lines[0]["remote"], "10.0.2.2:4711");
    assert_eq!(lines[0]["generation"], 7);
    assert_eq!(lines[0]["result"], "ok");
    assert_eq!(lines[1]["result"], "Aborted: stale");
    let (events, _) = board.replay_events_and_subscribe(0);
    assert!(events.iter().all(|event| event.kind == "audit"));
    // A machine has no shell, so operators can read only the events.
    assert!(
        events[0]
            .message
            .ends_with(": generation 7 (from 10.0.2.2:4711)")
    );
    use std::os::unix::fs::PermissionsExt;
    assert_eq!(
        std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

#[tokio::test]
async fn audit_log_is_rotated_when_full_and_the_oldest_file_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let audit = AuditLog::new(&path, Arc::new(StatusBoard::default()));
    let full = vec![b'x'; usize::try_from(ROTATE_AT_BYTES).unwrap()];
    for _ in 0..MAX_ROTATED_FILES + 2 {
        machine_node::durable::write_atomically(&path, &full, 0o600).unwrap();
        audit.append(record()).await.unwrap();
    }
    let mut names: Vec<_> = std::fs::read_dir(directory.path())
        .unwrap()
        .map(|item| item.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    let expected = [
        "audit.log",
        "audit.log.1",
        "audit.log.2",
        "audit.log.3",
        "audit.log.4",
    ];
    assert_eq!(names, expected);
    assert!(std::fs::metadata(&path).unwrap().len() < 1000);
}

#[tokio::test]
async fn unwritable_audit_log_raises_a_condition() {
    let directory = tempfile::tempdir().unwrap();
    let board = Arc::new(StatusBoard::default());
    // The log path is a directory, so opening it for writing fails.
    let audit = AuditLog::new(directory.path(), Arc::clone(&board));
    assert!(audit.append(record()).await.is_err());
    audit.log_best_effort(record()).await;
    let (events, _) = board.replay_events_and_subscribe(0);
    assert!(
        events
            .iter()
            .any(|event| event.kind == "condition" && event.object == "audit log")
    );
}

#[tokio::test]
async fn partial_line_in_audit_log_does_not_corrupt_later_entries() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    machine_node::durable::write_atomically(&path, b"{\"time_ms\":17", 0o600).unwrap();
    let audit = AuditLog::new(&path, Arc::new(StatusBoard::default()));
    audit.append(record()).await.unwrap();
    audit.append(record()).await.unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    let valid = text
        .lines()
        .filter(|l| serde_json::from_str::<serde_json::Value>(l).is_ok());
    assert_eq!((valid.count(), text.lines().count()), (2, 3));
}

#[test]
fn logging_of_denied_calls_is_rate_limited_and_counts_skipped_entries() {
    let begin = Instant::now();
    let mut refusals = DeniedCallLimiter {
        budget: TokenBucket::new(
            RateLimit {
                burst: 2.0,
                ..DENIED_CALL_RATE
            },
            begin,
        ),
        suppressed: 0,
    };
    let taken = [0, 1, 2, 3, 62, 63].map(|s| refusals.take(begin + Duration::from_secs(s)));
    assert_eq!(taken, [Some(0), Some(0), None, None, Some(2), None]);
}
