//! The CAs and the service account key, in the common form that a rotation works on.

use std::collections::BTreeMap;
use std::fmt;

use machine_pki::{
    CaKind, CertificateAuthority, Secret, TrustBundle, certificate_fingerprint, is_issued_by,
    join_pem, public_key_fingerprint,
};
use serde::{Deserialize, Serialize, Serializer};

use crate::secrets::{CaCertAndOptionalKey, ClusterSecrets, ServiceAccountKeyPair};

/// A group of signing keys that are rotated together. The groups are rotated in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationScope {
    /// The machine API's CA.
    MachineApi,
    /// The Kubernetes, etcd and front-proxy CAs, and the service account key.
    Kubernetes,
}

impl RotationScope {
    pub const ALL: [Self; 2] = [Self::MachineApi, Self::Kubernetes];

    #[must_use]
    pub const fn kinds(self) -> &'static [SigningKeyKind] {
        use SigningKeyKind::{EtcdCa, FrontProxyCa, KubernetesCa, MachineCa, ServiceAccount};
        match self {
            Self::MachineApi => &[MachineCa],
            Self::Kubernetes => &[KubernetesCa, EtcdCa, FrontProxyCa, ServiceAccount],
        }
    }

    /// Returns the scope's name in the API and on the command line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::MachineApi => "machine-api",
            Self::Kubernetes => "kubernetes",
        }
    }

    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scope| scope.as_str() == name)
    }
}

impl fmt::Display for RotationScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MachineApi => "machine API CA",
            Self::Kubernetes => "Kubernetes CAs and service account key",
        })
    }
}

/// One of the cluster's signing keys. It is serialized as its field in the `ClusterSecrets`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SigningKeyKind {
    #[serde(rename = "machineCA")]
    MachineCa,
    #[serde(rename = "kubernetesCA")]
    KubernetesCa,
    #[serde(rename = "etcdCA")]
    EtcdCa,
    #[serde(rename = "frontProxyCA")]
    FrontProxyCa,
    #[serde(rename = "serviceAccount")]
    ServiceAccount,
}

impl SigningKeyKind {
    pub const ALL: [Self; 5] = [
        Self::MachineCa,
        Self::KubernetesCa,
        Self::EtcdCa,
        Self::FrontProxyCa,
        Self::ServiceAccount,
    ];

    /// Returns the key's field in the `ClusterSecrets` document.
    #[must_use]
    pub const fn field_name(self) -> &'static str {
        match self {
            Self::MachineCa => "machineCA",
            Self::KubernetesCa => "kubernetesCA",
            Self::EtcdCa => "etcdCA",
            Self::FrontProxyCa => "frontProxyCA",
            Self::ServiceAccount => "serviceAccount",
        }
    }

    #[must_use]
    pub fn parse(field_name: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|kind| kind.field_name() == field_name)
    }

    /// Returns the kind of CA, or `None` for the service account key.
    #[must_use]
    pub const fn ca_kind(self) -> Option<CaKind> {
        match self {
            Self::MachineCa => Some(CaKind::Machine),
            Self::KubernetesCa => Some(CaKind::Kubernetes),
            Self::EtcdCa => Some(CaKind::Etcd),
            Self::FrontProxyCa => Some(CaKind::FrontProxy),
            Self::ServiceAccount => None,
        }
    }
}

impl fmt::Display for SigningKeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.field_name())
    }
}

/// The keys that a signing key has replaced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyHistory {
    /// PEM certificates that lead from this CA to the CAs that it replaced, newest first.
    pub cross_certificates: String,
    /// The fingerprints of the replaced keys, oldest first.
    pub retired: Vec<String>,
}

/// The second key that a machine trusts during a rotation: a CA certificate or a public key, in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecondTrustedKey {
    /// The new key, which does not sign on this machine yet.
    Next(String),
    /// The old key, which no longer signs on this machine.
    Previous(String),
}

/// A CA or the service account key. Serializing this type exposes the private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    /// The CA certificate or the public key, in PEM.
    pub public: String,
    /// The private key in PEM, if the holder may sign.
    #[serde(serialize_with = "expose")]
    pub private: Option<Secret>,
    pub history: KeyHistory,
}

/// Signing keys by kind.
pub type SigningKeys = BTreeMap<SigningKeyKind, SigningKey>;

fn expose<S: Serializer>(key: &Option<Secret>, serializer: S) -> Result<S::Ok, S::Error> {
    key.as_ref().map(Secret::expose).serialize(serializer)
}

impl SigningKey {
    /// Returns the SHA-256 of the public key in hexadecimal, or an empty string if the key is malformed.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        certificate_fingerprint(&self.public)
            .or_else(|| public_key_fingerprint(&self.public))
            .unwrap_or_default()
    }

    /// Whether a rotation replaced `other` with this key, directly or through keys in between.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        self.history.retired.contains(&other.fingerprint())
    }

    #[must_use]
    pub fn without_private_key(&self) -> Self {
        Self {
            private: None,
            ..self.clone()
        }
    }
}

/// Lists the trusted keys with the old key first. The order is the same in the trust and issue
/// passes, so that etcd does not restart between them.
fn old_and_new<'a>(signing: &'a str, second: Option<&'a SecondTrustedKey>) -> [&'a str; 2] {
    match second {
        None => [signing, ""],
        Some(SecondTrustedKey::Next(next)) => [signing, next],
        Some(SecondTrustedKey::Previous(previous)) => [previous, signing],
    }
}

impl CaCertAndOptionalKey {
    /// Creates a CA that has never been rotated.
    #[must_use]
    pub fn new(issuing_certificate: String, key: Option<Secret>) -> Self {
        Self {
            issuing_certificate,
            key,
            history: KeyHistory::default(),
            also_trusted: None,
        }
    }

    /// Returns the CAs whose certificates this machine accepts.
    #[must_use]
    pub fn trust_bundle(&self) -> TrustBundle {
        TrustBundle::from_pem(old_and_new(
            &self.issuing_certificate,
            self.also_trusted.as_ref(),
        ))
    }

    /// Whether the CA is being rotated, or has replaced another CA.
    #[must_use]
    pub fn is_rotating_or_rotated(&self) -> bool {
        self.also_trusted.is_some() || !self.history.retired.is_empty()
    }

    /// Whether the certificate is from the old CA of a rotation, and so must be replaced before the
    /// old CA is forgotten.
    #[must_use]
    pub fn is_from_previous_ca(&self, certificate: &str) -> bool {
        matches!(&self.also_trusted, Some(SecondTrustedKey::Previous(old)) if is_issued_by(certificate, old))
    }

    /// Returns the fingerprints of the replaced CAs that this machine no longer trusts.
    #[must_use]
    pub fn forgotten_fingerprints(&self) -> Vec<String> {
        let mut retired = self.history.retired.clone();
        let trusted = self.trust_bundle().fingerprints();
        retired.retain(|fingerprint| !trusted.contains(fingerprint));
        retired
    }
}

impl ServiceAccountKeyPair {
    /// Returns the PEM public keys whose tokens the API server accepts.
    #[must_use]
    pub fn verification_keys(&self) -> String {
        let own = old_and_new(&self.public, self.also_trusted.as_ref());
        let additional = self.additional_public_keys.iter().map(String::as_str);
        join_pem(own.into_iter().chain(additional))
    }
}

impl ClusterSecrets {
    /// Like [`Self::signing_ca`], but the CA appends its cross certificates to each certificate, so
    /// that peers that trust only a replaced CA can verify it.
    #[must_use]
    pub fn signing_ca_with_chain(&self, kind: CaKind) -> Option<CertificateAuthority> {
        let chain = &self.ca(kind)?.history.cross_certificates;
        Some(self.signing_ca(kind)?.with_cross_certificates(chain))
    }

    /// Whether the etcd CA and the Kubernetes CA have the same key, as in some imported clusters.
    #[must_use]
    pub fn etcd_shares_kubernetes_ca(&self) -> bool {
        let fingerprint = |kind| certificate_fingerprint(&self.ca(kind)?.issuing_certificate);
        let etcd = fingerprint(CaKind::Etcd);
        etcd.is_some() && etcd == fingerprint(CaKind::Kubernetes)
    }

    /// Returns the key that signs, or `None` if these secrets do not include this kind of key.
    #[must_use]
    pub fn signing_key(&self, kind: SigningKeyKind) -> Option<SigningKey> {
        let (public, private, history) = match kind.ca_kind() {
            Some(kind) => {
                let ca = self.ca(kind)?;
                (&ca.issuing_certificate, &ca.key, &ca.history)
            }
            None => {
                let pair = self.service_account.as_ref()?;
                (&pair.public, &pair.key, &pair.history)
            }
        };
        Some(SigningKey {
            public: public.clone(),
            private: private.clone(),
            history: history.clone(),
        })
    }

    /// Returns those keys of a scope that these secrets include.
    #[must_use]
    pub fn signing_keys(&self, scope: RotationScope) -> SigningKeys {
        let kinds = scope.kinds().iter();
        kinds
            .filter_map(|kind| Some((*kind, self.signing_key(*kind)?)))
            .collect()
    }

    /// Replaces a signing key. The secrets never gain a kind of key, or a private key, that they did
    /// not have.
    pub fn replace_signing_key(
        &mut self,
        kind: SigningKeyKind,
        new: SigningKey,
        also_trusted: Option<SecondTrustedKey>,
    ) {
        let SigningKey {
            public,
            private,
            history,
        } = new;
        let ca = match kind {
            SigningKeyKind::MachineCa => Some(&mut self.machine_ca),
            SigningKeyKind::KubernetesCa => self.kubernetes_ca.as_mut(),
            SigningKeyKind::EtcdCa => self.etcd_ca.as_mut(),
            SigningKeyKind::FrontProxyCa => self.front_proxy_ca.as_mut(),
            SigningKeyKind::ServiceAccount => {
                if let Some(pair) = &mut self.service_account {
                    *pair = ServiceAccountKeyPair {
                        key: pair.key.as_ref().and(private),
                        public,
                        additional_public_keys: std::mem::take(&mut pair.additional_public_keys),
                        history,
                        also_trusted,
                    };
                }
                return;
            }
        };
        if let Some(ca) = ca {
            *ca = CaCertAndOptionalKey {
                issuing_certificate: public,
                key: ca.key.as_ref().and(private),
                history,
                also_trusted,
            };
        }
    }

    /// Lists the signing keys in `other` that a rotation has replaced with keys in these secrets.
    #[must_use]
    pub fn keys_retired_in(&self, other: &Self) -> Vec<SigningKeyKind> {
        let is_retired = |kind: &SigningKeyKind| {
            let pair = self.signing_key(*kind).zip(other.signing_key(*kind));
            pair.is_some_and(|(own, other)| own.replaces(&other))
        };
        SigningKeyKind::ALL.into_iter().filter(is_retired).collect()
    }
}
