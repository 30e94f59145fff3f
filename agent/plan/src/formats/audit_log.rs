//! Recognises the events of the Kubernetes audit log, which may contain request bodies.

/// Whether a log line has an audit event in the JSON or the legacy format. The API server also logs
/// events in the legacy format when it cannot deliver them to a webhook.
#[must_use]
pub fn contains_audit_event(line: &str) -> bool {
    line.contains(r#""apiVersion":"audit.k8s.io/"#) || line.contains(" AUDIT: id=")
}
