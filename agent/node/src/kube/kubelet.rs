//! Manages a worker's kubelet client certificate in kubelet's own store. As in client-go's
//! FileStore, each certificate is one file with its key, and a symlink points to the newest.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use machine_config::WorkerCertAndKey;
use machine_pki::{CertificateFacts, Secret, inspect_certificate, is_within_validity_period};
use machine_plan::health::probe::Probe;
use machine_plan::render::node_user;

use crate::durable;
use crate::paths::unit_note_path;
use crate::{NodeError, files};

/// The name of kubelet's systemd unit.
pub const KUBELET_UNIT: &str = "kubelet.service";
/// The directory in which kubelet stores its certificates.
pub const KUBELET_PKI_DIR: &str = "/var/lib/kubelet/pki";
pub(super) const CLIENT_CERT_LINK: &str = "kubelet-client-current.pem";
pub(super) const SERVING_CERT_LINK: &str = "kubelet-server-current.pem";
/// The serving certificate and key that kubelet creates if neither file exists.
const SERVING_PAIR: [&str; 2] = ["kubelet.crt", "kubelet.key"];

/// Tracks failed requests to a control plane for kubelet's client certificate. A failure counts
/// only if the request started after the cluster's endpoint first responded.
#[derive(Default)]
pub struct CertRequestFailureTracker(Mutex<RequestState>);

#[derive(Default)]
struct RequestState {
    endpoint_up_since: Option<Instant>,
    last_failure: Option<(Instant, String)>,
}

impl CertRequestFailureTracker {
    /// Records that the cluster's endpoint responds.
    pub fn record_endpoint_up(&self) {
        self.state()
            .endpoint_up_since
            .get_or_insert_with(Instant::now);
    }

    /// Records that the request that started at `requested_at` failed.
    pub fn record_failure(&self, requested_at: Instant, why: String) {
        self.state().last_failure = Some((requested_at, why));
    }

    /// Checks whether kubelet has a usable certificate. `Unreadable` means that it has none and a
    /// request to sign one failed.
    pub fn probe_client_certificate(
        &self,
        folder: &Path,
        node: &str,
        now: SystemTime,
    ) -> Probe<()> {
        if has_valid_client_certificate(folder, node, now) {
            return Probe::Seen(());
        }
        let state = self.state();
        match &state.last_failure {
            Some((requested_at, why))
                if state
                    .endpoint_up_since
                    .is_some_and(|at| at <= *requested_at) =>
            {
                Probe::Unreadable(why.clone())
            }
            _ => Probe::Absent,
        }
    }

    fn state(&self) -> MutexGuard<'_, RequestState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether kubelet has a client certificate that is issued to this node and currently valid.
pub fn has_valid_client_certificate(folder: &Path, node: &str, now: SystemTime) -> bool {
    let text = std::fs::read_to_string(folder.join(CLIENT_CERT_LINK)).map(Secret::new);
    text.is_ok_and(|text| {
        is_issued_to(text.expose(), node) && is_within_validity_period(text.expose(), now)
    })
}

fn is_issued_to(text: &str, node: &str) -> bool {
    inspect_certificate(text).is_ok_and(|facts| facts.common_name == node_user(node))
}

/// Whether kubelet would load this certificate and then be rejected. client-go's certificate
/// manager checks neither the subject nor the start of the validity period.
fn would_be_rejected(text: &str, node: &str, now: SystemTime) -> bool {
    let has_started = |facts: CertificateFacts| {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(now.as_secs()).is_ok_and(|now| facts.not_before <= now)
    };
    !is_issued_to(text, node) || !inspect_certificate(text).is_ok_and(has_started)
}

/// Whether kubelet's client certificate is for another node, not yet valid or corrupt. Restarting
/// kubelet fixes this.
pub fn has_unusable_certificate(folder: &Path, node: &str, now: SystemTime) -> bool {
    let text = std::fs::read_to_string(folder.join(CLIENT_CERT_LINK)).map(Secret::new);
    text.is_ok_and(|text| would_be_rejected(text.expose(), node, now))
}

/// Removes the symlinks to unusable certificates, so that kubelet requests new ones.
///
/// kubelet does not fsync these files, so a power cut can leave an empty one that makes kubelet
/// exit on every start. A certificate also becomes unusable if the machine is renamed or its clock
/// is set back.
pub fn remove_unusable_certificates(
    folder: &Path,
    node: &str,
    now: SystemTime,
) -> Result<(), NodeError> {
    for name in [CLIENT_CERT_LINK, SERVING_CERT_LINK] {
        let link = folder.join(name);
        let failed = |operation| {
            let path = link.display().to_string();
            move |source| NodeError::File {
                operation,
                path,
                source,
            }
        };
        let unusable = match std::fs::read_to_string(&link).map(Secret::new) {
            Ok(text) => would_be_rejected(text.expose(), node, now),
            Err(e) if e.kind() == io::ErrorKind::NotFound => false,
            Err(e) if e.kind() == io::ErrorKind::InvalidData => true,
            Err(e) => return Err(failed("read")(e)),
        };
        if unusable {
            durable::remove_without_sync(&link).map_err(failed("remove"))?;
        }
    }
    remove_incomplete_serving_pair(folder)
}

/// Removes the serving certificate and its key unless both are complete. kubelet exits if it finds
/// only one of the files, or cannot parse one.
fn remove_incomplete_serving_pair(folder: &Path) -> Result<(), NodeError> {
    let paths = SERVING_PAIR.map(|name| folder.join(name));
    let is_complete = |path: &PathBuf| match std::fs::read_to_string(path).map(Secret::new) {
        Ok(text) => text.expose().contains("-----END "),
        Err(e) => !matches!(
            e.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::InvalidData
        ),
    };
    if paths.iter().all(is_complete) {
        return Ok(());
    }
    for path in paths.iter().filter(|path| path.exists()) {
        durable::remove_without_sync(path).map_err(|source| NodeError::File {
            operation: "remove",
            path: path.display().to_string(),
            source,
        })?;
    }
    Ok(())
}

/// Makes the next reconcile pass restart kubelet if it is running, because it is unknown which
/// certificate kubelet has loaded.
pub fn schedule_restart() -> Result<(), NodeError> {
    let note = unit_note_path(KUBELET_UNIT);
    match files::read_per_boot_note(&note) {
        Some(_) => files::truncate_per_boot_note(&note),
        None => Ok(()),
    }
}

/// Installs a client certificate, unless kubelet has obtained one in the meantime.
pub fn install_client_certificate(
    folder: &Path,
    node: &str,
    identity: &WorkerCertAndKey,
    now: SystemTime,
) -> io::Result<()> {
    if has_valid_client_certificate(folder, node, now) {
        return Ok(());
    }
    replace_client_certificate(folder, identity, now)
}

/// Installs a client certificate in place of the current one. A running kubelet keeps using the
/// certificate that it has loaded.
pub fn replace_client_certificate(
    folder: &Path,
    identity: &WorkerCertAndKey,
    now: SystemTime,
) -> io::Result<()> {
    store_certificate(folder, CLIENT_CERT_LINK, identity, now)
}

/// Writes a certificate and its key to a new file, and points the symlink `link` at that file. A
/// power cut before the symlink is updated only leaves an unused file.
pub(super) fn store_certificate(
    folder: &Path,
    link: &str,
    identity: &WorkerCertAndKey,
    now: SystemTime,
) -> io::Result<()> {
    durable::make_directories(folder)?;
    let moment = jiff::Timestamp::try_from(now).map_err(io::Error::other)?;
    let moment = moment.strftime("%Y-%m-%d-%H-%M-%S").to_string();
    let file = folder.join(link.replace("current", &moment));
    let text = Secret::new(format!("{}{}", identity.certificate, identity.key.expose()));
    durable::write_atomically(&file, text.expose().as_bytes(), 0o600)?;
    durable::replace_symlink(&folder.join(link), &file)
}

#[cfg(test)]
mod tests {
    #[test]
    fn certificate_request_failure_is_cleared_by_endpoint_up_and_later_ones_are_reported() {
        let folder = Path::new("/nonexistent");
        let (tracker, now) = (CertRequestFailureTracker::default(), SystemTime::now());
        let before = Instant::now();
        tracker.record_failure(before, "connection refused".to_owned());
        assert_eq!(
            tracker.probe_client_certificate(folder, "w1", now),
            Probe::Absent
        );
        tracker.record_endpoint_up();
        assert_eq!(
            tracker.probe_client_certificate(folder, "w1", now),
            Probe::Absent
        );
        tracker.record_failure(Instant::now(), "port 50000 is closed".to_owned());
        let refused = Probe::Unreadable("port 50000 is closed".to_owned());
        assert_eq!(tracker.probe_client_certificate(folder, "w1", now), refused);
    }

    use std::time::Duration;

    use super::*;
    use crate::testing::cluster::cluster;

    #[test]
    fn serving_pair_that_a_power_cut_damaged_is_removed_and_a_complete_one_is_kept() {
        let issued = cluster().client("w1", "none");
        let (certificate, key) = (issued.certificate_pem.as_str(), issued.key.expose());
        for (files, kept) in [
            ([Some(certificate), Some(key)], 2),
            ([Some(""), Some("")], 0),
            ([Some(certificate), Some("")], 0),
            ([Some(&certificate[..100]), Some(key)], 0),
            ([Some(certificate), Some("\0\0\0\0")], 0),
            ([Some(certificate), None], 0),
            ([None, None], 0),
        ] {
            let folder = tempfile::tempdir().unwrap();
            for (name, text) in SERVING_PAIR.into_iter().zip(files) {
                if let Some(text) = text {
                    let path = folder.path().join(name);
                    durable::write_atomically(&path, text.as_bytes(), 0o600).unwrap();
                }
            }
            remove_unusable_certificates(folder.path(), "w1", SystemTime::now()).unwrap();
            let left = std::fs::read_dir(folder.path()).unwrap().count();
            assert_eq!(left, kept, "{:?}", files.map(|text| text.map(str::len)));
        }
    }

    #[test]
    fn valid_kubelet_certificate_is_kept_and_an_unusable_one_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let folder = &directory.path().join("pki");
        let now = SystemTime::now();
        let issued = || {
            let issued = cluster().client(&node_user("w1"), "system:nodes");
            WorkerCertAndKey {
                certificate: issued.certificate_pem,
                key: issued.key,
            }
        };
        let (first, second) = (issued(), issued());
        let read = || std::fs::read_to_string(folder.join(CLIENT_CERT_LINK)).unwrap();
        assert!(!has_valid_client_certificate(folder, "w1", now));
        install_client_certificate(folder, "w1", &first, now).unwrap();
        assert!(has_valid_client_certificate(folder, "w1", now));
        assert!(read().starts_with(&first.certificate) && read().contains("PRIVATE KEY"));

        install_client_certificate(folder, "w1", &second, now + Duration::from_secs(5)).unwrap();
        assert!(read().starts_with(&first.certificate));
        assert_eq!(std::fs::read_dir(folder).unwrap().count(), 2);

        remove_unusable_certificates(folder, "w1", now).unwrap();
        assert!(has_valid_client_certificate(folder, "w1", now));
        let newest = std::fs::canonicalize(folder.join(CLIENT_CERT_LINK)).unwrap();
        std::fs::File::create(&newest).unwrap();
        remove_unusable_certificates(folder, "w1", now).unwrap();
        assert!(std::fs::symlink_metadata(folder.join(CLIENT_CERT_LINK)).is_err());
        install_client_certificate(folder, "w1", &first, now + Duration::from_secs(7)).unwrap();
        assert!(read().starts_with(&first.certificate));

        // The node was renamed, or the certificate was issued while the clock was ahead.
        let earlier = now - Duration::from_secs(3600);
        for (node, now) in [("w2", now), ("w1", earlier)] {
            assert!(
                has_unusable_certificate(folder, node, now)
                    && !has_valid_client_certificate(folder, node, now)
            );
            remove_unusable_certificates(folder, node, now).unwrap();
            assert!(std::fs::symlink_metadata(folder.join(CLIENT_CERT_LINK)).is_err());
            install_client_certificate(folder, "w1", &first, now + Duration::from_secs(8)).unwrap();
        }

        let later = now + Duration::from_secs(10 * 365 * 24 * 3600);
        assert!(!has_valid_client_certificate(folder, "w1", later));
        install_client_certificate(folder, "w1", &second, later).unwrap();
        assert!(read().starts_with(&second.certificate));
        // kubelet refuses to renew its certificate if this path is a regular file instead of a
        // symlink.
        assert!(
            std::fs::symlink_metadata(folder.join(CLIENT_CERT_LINK))
                .unwrap()
                .is_symlink()
        );
    }
}
