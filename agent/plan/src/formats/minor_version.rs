//! Parses the minor version from a Kubernetes or etcd version.

/// Returns the minor number of a version such as `v1.37.3`, `3.7` or `v3.7.4`. It also works for
/// versions that this agent does not know.
pub fn parse_minor_version(version: &str) -> Option<u16> {
    version.split('.').nth(1)?.parse().ok()
}
