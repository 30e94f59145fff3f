//! Identifies the cluster that an etcd snapshot belongs to by scanning it for the Kubernetes CA.
//!
//! Every namespace has the CA in its `kube-root-ca.crt` ConfigMap, which etcd stores as plain text.
//! If the cluster encrypts ConfigMaps, no CA is found.

use std::collections::BTreeSet;

use machine_pki::inspect_certificate;
use memchr::memmem;

/// The end of the etcd key of the `kube-root-ca.crt` ConfigMap.
const KEY_SUFFIX: &[u8] = b"/kube-root-ca.crt";
/// The magic bytes that start a serialized Kubernetes object, shortly after its etcd key.
const OBJECT_MAGIC: &[u8] = b"k8s\0";
const MAX_MAGIC_DISTANCE: usize = 48;
const PEM_BEGIN: &[u8] = b"-----BEGIN CERTIFICATE-----";
const PEM_END: &[u8] = b"-----END CERTIFICATE-----";

/// How many bytes are searched for CA certificates, from the start of the etcd key. This fits about
/// ten certificates.
const SCAN_WINDOW: usize = 16 << 10;

/// The scan stops after finding this many distinct CAs. The ConfigMap repeats in every namespace,
/// so real clusters have far fewer CAs than matches.
const MAX_CA_COUNT: usize = 16;

/// Scans an etcd database, chunk by chunk, for the cluster's CA certificates.
#[derive(Default)]
pub struct SnapshotCaScanner {
    /// The unscanned end of the data, in which a key or its value may still be incomplete.
    pending: Vec<u8>,
    fingerprints: BTreeSet<String>,
}

impl SnapshotCaScanner {
    /// Scans the next chunk of the database. Chunks may have any length.
    pub fn scan_chunk(&mut self, chunk: &[u8]) {
        self.pending.extend_from_slice(chunk);
        let limit = self.pending.len().saturating_sub(SCAN_WINDOW);
        self.scan(limit);
        self.pending.drain(..limit);
    }

    /// Finishes the scan and returns the hex SHA-256 digest of each CA's public key.
    pub fn into_ca_fingerprints(mut self) -> Vec<String> {
        self.scan(self.pending.len());
        self.fingerprints.into_iter().collect()
    }

    /// Collects the CA certificates of all ConfigMap keys that start before offset `limit`.
    fn scan(&mut self, limit: usize) {
        let reach = self.pending.len().min(limit + KEY_SUFFIX.len() - 1);
        for at in memmem::find_iter(&self.pending[..reach], KEY_SUFFIX) {
            if self.fingerprints.len() == MAX_CA_COUNT {
                return;
            }
            let after_key = &self.pending[at + KEY_SUFFIX.len()..];
            let after_key = &after_key[..after_key.len().min(SCAN_WINDOW - KEY_SUFFIX.len())];
            let Some(object) = memmem::find(
                &after_key[..after_key.len().min(MAX_MAGIC_DISTANCE)],
                OBJECT_MAGIC,
            ) else {
                continue;
            };
            let mut rest = &after_key[object..];
            // Accept only consecutive certificates: a certificate after a gap belongs to another
            // object.
            let mut gap = rest.len();
            while let Some(begin) = memmem::find(&rest[..rest.len().min(gap)], PEM_BEGIN)
                && let Some(end) = memmem::find(&rest[begin..], PEM_END)
            {
                let end = begin + end + PEM_END.len();
                let pem = String::from_utf8_lossy(&rest[begin..end]);
                self.fingerprints.extend(
                    inspect_certificate(&pem)
                        .ok()
                        .map(|facts| facts.spki_sha256),
                );
                (rest, gap) = (&rest[end..], PEM_BEGIN.len() + 2);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use machine_pki::{CaKind, CertificateAuthority};

    use super::*;

    /// Returns an entry as etcd's database stores it: the key, the revision numbers and the object.
    fn entry(value: &[u8], pem: &str) -> Vec<u8> {
        let key = b"\x0a\x2b/registry/configmaps/default/kube-root-ca.crt\x10\x07\x18\x07\x20\x01\x2a\xff\x0b";
        let data = b"\x0a\x02v1\x12\x09ConfigMap...managed fields...\x0a\x06ca.crt\x12\xd0\x0b";
        [key, value, data, pem.as_bytes(), b"\n\x1a\0"].concat()
    }

    #[test]
    fn cluster_ca_certificates_are_found_in_an_etcd_snapshot() {
        let made =
            || CertificateAuthority::generate(CaKind::Kubernetes, SystemTime::now()).unwrap();
        let (old, new, other) = (made(), made(), made());
        let key = |of: &CertificateAuthority| {
            inspect_certificate(of.certificate_pem())
                .unwrap()
                .spki_sha256
        };
        let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
        let elsewhere = format!("filler{}", other.certificate_pem());
        let database = |value: &[u8]| {
            let page = vec![7; 100_000];
            [
                &page,
                &entry(value, &both),
                elsewhere.as_bytes(),
                &page[..50],
                &entry(value, &both),
            ]
            .concat()
        };
        let scan = |bytes: &[u8], step: usize| {
            let mut whose = SnapshotCaScanner::default();
            bytes.chunks(step).for_each(|part| whose.scan_chunk(part));
            whose.into_ca_fingerprints()
        };
        let mut expected = vec![key(&old), key(&new)];
        expected.sort();
        for step in [1000, 16 << 10, 99_990, 1 << 20] {
            assert_eq!(scan(&database(OBJECT_MAGIC), step), expected, "{step}");
        }
        let encrypted = b"k8s:enc:secretbox:v1:key1:";
        assert!(scan(&database(encrypted), 1000).is_empty());
        assert!(
            scan(b"", 1).is_empty() && scan(&database(OBJECT_MAGIC)[..100_040], 1000).is_empty()
        );
    }
}
