//! The validated form of a `ClusterSecrets` document: CAs, keys, tokens and credentials.

use std::collections::BTreeMap;

use machine_pki::{
    CaKind, CertificateAuthority, RecoveryKey, Secret, inspect_certificate,
    recovery_secret_from_private_key,
};

use crate::encryption_rules::EncryptionRules;
use crate::signing_keys::{KeyHistory, SecondTrustedKey};

/// The organization (`O=`) in a machine's own certificate. It is the same for all roles.
pub const MACHINE_CERT_ORGANIZATION: &str = "machined:node";

/// The cluster secrets that one machine holds. Only [`crate::parse_and_validate`] and [`crate::parse_secrets_file`]
/// construct this type.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterSecrets {
    /// The CA of the machine API.
    pub machine_ca: CaCertAndOptionalKey,
    /// The CA of the Kubernetes API. Present unless the machine's role is `etcd`.
    pub kubernetes_ca: Option<CaCertAndOptionalKey>,
    /// The etcd CA. Present on `etcd` machines, and on control planes unless etcd is external.
    /// Workers never have it.
    pub etcd_ca: Option<CaCertAndOptionalKey>,
    /// The API server's client credentials for an external etcd. Present on control planes if etcd
    /// is external. Workers never have them.
    pub external_etcd: Option<ExternalEtcdCredentials>,
    /// The CA for the client certificates of the API aggregation layer. Only control planes have
    /// it.
    pub front_proxy_ca: Option<CaCertAndOptionalKey>,
    /// The key pair that signs service account tokens. Only control planes have it.
    pub service_account: Option<ServiceAccountKeyPair>,
    /// A worker's initial machine API certificate and key. Other roles never have one.
    pub machine_identity: Option<WorkerCertAndKey>,
    /// The Kubernetes bootstrap token with which new nodes first authenticate to the cluster.
    pub bootstrap_token: Option<Secret>,
    /// The keys that encrypt Kubernetes Secrets at rest in etcd. Only control planes have them.
    pub encryption: EncryptionKeys,
    /// The secrets that unlock encrypted disks without a TPM.
    pub disk_recovery: DiskRecoverySecrets,
    /// Container registry credentials, by registry host. Empty on machines with the role `etcd`.
    pub registries: BTreeMap<String, RegistryCredentials>,
    /// The credentials for the outgoing HTTP proxy.
    pub proxy: Option<UserCredentials>,
    /// The S3 access key ID and secret key for uploading etcd backups. Workers never have them.
    pub backup_store: Option<UserCredentials>,
}

/// The secrets that unlock encrypted disks without a TPM.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DiskRecoverySecrets {
    /// The secret from which every machine's key is derived. Only the cluster's secrets file needs it.
    pub cluster_secret: Option<Secret>,
    /// The key of one machine with encrypted disks.
    pub machine_key: Option<MachineRecoveryKey>,
}

/// A disk recovery key, and the machine for which it was derived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineRecoveryKey {
    pub hostname: String,
    pub key: RecoveryKey,
}

impl MachineRecoveryKey {
    /// Derives a machine's key from the cluster's recovery secret.
    #[must_use]
    pub fn derive(cluster_secret: &Secret, hostname: &str) -> Self {
        Self {
            hostname: hostname.to_owned(),
            key: RecoveryKey::derive(cluster_secret, hostname),
        }
    }
}

/// The keys that encrypt Kubernetes Secrets at rest in etcd. Each key is 32 bytes, base64-encoded.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct EncryptionKeys {
    /// The key that encrypts newly written Secrets. If `None`, Secrets are stored unencrypted.
    pub key: Option<Secret>,
    /// The upcoming key of a key rotation. It is already used for decryption.
    pub next: Option<Secret>,
    /// The key before the last rotation. Some Secrets may still be encrypted with it.
    pub previous: Option<Secret>,
    /// The `EncryptionConfiguration` of a cluster that was taken over.
    pub imported: Option<EncryptionRules>,
}

impl EncryptionKeys {
    /// Returns the cluster's own keys, which all decrypt: the current, next and previous key.
    pub fn all_decryption_keys(&self) -> impl Iterator<Item = &Secret> {
        [&self.key, &self.next, &self.previous]
            .into_iter()
            .flatten()
    }

    /// Whether these keys can decrypt Secrets that were written with the current key of `others`.
    #[must_use]
    pub fn can_decrypt_writes_of(&self, others: &Self) -> bool {
        let written = others.key.as_ref();
        written.is_none_or(|key| self.all_decryption_keys().any(|own| own == key))
    }
}

/// A username and password, or an S3 access key ID and secret key.
#[derive(Debug, Clone, PartialEq)]
pub struct UserCredentials {
    pub username: String,
    pub password: Secret,
}

/// The credentials with which nodes authenticate to one container registry.
#[derive(Debug, Clone, PartialEq)]
pub struct RegistryCredentials {
    /// The username and password for the registry.
    pub user: Option<UserCredentials>,
    /// The pulls that use `user`. `None` means [`CredentialScope::Images`].
    pub scope: Option<CredentialScope>,
    /// A TLS client certificate and its private key, both in PEM format.
    pub certificate: Option<(String, Secret)>,
}

impl RegistryCredentials {
    /// Returns the username and password if the entry has this scope.
    #[must_use]
    pub fn user_with_scope(&self, scope: CredentialScope) -> Option<&UserCredentials> {
        let own = self.scope.unwrap_or(CredentialScope::Images);
        self.user.as_ref().filter(|_| own == scope)
    }
}

/// Returns one name for all spellings of a registry server: Docker Hub's hosts, and the default port.
#[must_use]
pub fn registry_server_name(host: &str) -> &str {
    match host.strip_suffix(":443").unwrap_or(host) {
        "docker.io" | "index.docker.io" => "registry-1.docker.io",
        other => other,
    }
}

/// The servers that receive a registry entry's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CredentialScope {
    /// Only the server with the entry's host name, as a registry or as a mirror.
    Host,
    /// Every server that is asked for an image whose name starts with the entry's host: the registry and all its mirrors.
    Images,
}

impl CredentialScope {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Images => "images",
        }
    }
}

/// A CA certificate, with the private key if this machine is allowed to sign.
#[derive(Debug, Clone, PartialEq)]
pub struct CaCertAndOptionalKey {
    /// The certificate of the CA that signs, in PEM format. To verify certificates, use
    /// [`Self::trust_bundle`].
    pub issuing_certificate: String,
    /// The CA's private key in PEM format. Always present on machines that sign certificates, never
    /// on workers.
    pub key: Option<Secret>,
    pub history: KeyHistory,
    /// Set by the machine's ledger during a rotation, never by a document.
    pub also_trusted: Option<SecondTrustedKey>,
}

/// The TLS credentials for connecting to an external etcd cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct ExternalEtcdCredentials {
    /// The CA certificate that verifies the etcd servers, in PEM format.
    pub ca: String,
    /// The client certificate in PEM format.
    pub certificate: String,
    /// The client's private key in PEM format.
    pub key: Secret,
}

/// The certificate and private key that identify one worker on the machine API.
#[derive(Debug, Clone, PartialEq)]
pub struct WorkerCertAndKey {
    /// The certificate in PEM format. The worker uses it to serve the machine API and to call
    /// control planes.
    pub certificate: String,
    /// The private key in PEM format.
    pub key: Secret,
}

/// The key pair that signs and verifies service account tokens.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceAccountKeyPair {
    /// The private key in PEM format. Always present on control planes.
    pub key: Option<Secret>,
    /// The public half of `key`, in PEM format. To verify tokens, use [`Self::verification_keys`].
    pub public: String,
    /// Other public keys whose tokens are accepted, each as one PEM block. A rotation keeps them.
    pub additional_public_keys: Vec<String>,
    pub history: KeyHistory,
    /// Set by the machine's ledger during a rotation, never by a document.
    pub also_trusted: Option<SecondTrustedKey>,
}

impl ClusterSecrets {
    /// Returns the CA of the given kind, or `None` if this machine does not hold that CA.
    #[must_use]
    pub fn ca(&self, kind: CaKind) -> Option<&CaCertAndOptionalKey> {
        match kind {
            CaKind::Machine => Some(&self.machine_ca),
            CaKind::Kubernetes => self.kubernetes_ca.as_ref(),
            CaKind::Etcd => self.etcd_ca.as_ref(),
            CaKind::FrontProxy => self.front_proxy_ca.as_ref(),
        }
    }

    /// Whether another tool may have created the Kubernetes CA. CAs that were generated together
    /// become valid at the same time.
    #[must_use]
    pub fn may_be_imported(&self) -> bool {
        let start = |kind| {
            let facts = inspect_certificate(&self.ca(kind)?.issuing_certificate).ok()?;
            Some(facts.not_before)
        };
        start(CaKind::Kubernetes) != start(CaKind::Machine)
    }

    /// Loads the CA of the given kind for signing. Returns `None` if the machine lacks the CA key,
    /// as workers do.
    #[must_use]
    pub fn signing_ca(&self, kind: CaKind) -> Option<CertificateAuthority> {
        let pair = self.ca(kind)?;
        CertificateAuthority::from_pem(kind, &pair.issuing_certificate, pair.key.as_ref()?).ok()
    }

    /// Returns the secret from which the machines' recovery keys are derived. `self` must be the
    /// cluster's secrets file.
    ///
    /// A file from before disk encryption has no such secret, so the secret is derived from the
    /// machine CA's key, and every copy of that file stays usable. Code that replaces the machine
    /// CA must first store this value as `diskRecoverySecret`.
    #[must_use]
    pub fn effective_disk_recovery_secret(&self) -> Option<Secret> {
        let from_ca = || {
            self.machine_ca
                .key
                .as_ref()
                .map(recovery_secret_from_private_key)
        };
        self.disk_recovery.cluster_secret.clone().or_else(from_ca)
    }

    /// Returns every confidential value: private keys, the bootstrap token, encryption keys and
    /// passwords.
    pub fn secret_values(&self) -> impl Iterator<Item = &Secret> {
        let cas = [
            Some(&self.machine_ca),
            self.kubernetes_ca.as_ref(),
            self.etcd_ca.as_ref(),
            self.front_proxy_ca.as_ref(),
        ];
        let keys = cas.into_iter().flatten().filter_map(|ca| ca.key.as_ref());
        let signing = self.service_account.as_ref();
        let others = [
            signing.and_then(|pair| pair.key.as_ref()),
            self.bootstrap_token.as_ref(),
            self.external_etcd.as_ref().map(|client| &client.key),
            self.machine_identity.as_ref().map(|own| &own.key),
            self.disk_recovery.cluster_secret.as_ref(),
            (self.disk_recovery.machine_key.as_ref()).map(|own| own.key.passphrase()),
        ];
        let clients = self.registries.values();
        let clients = clients.filter_map(|client| Some(&client.certificate.as_ref()?.1));
        let passwords = self.user_credentials().map(|user| &user.password);
        keys.chain(others.into_iter().flatten())
            .chain(self.encryption.all_decryption_keys())
            .chain(self.encryption.imported_keys())
            .chain(clients)
            .chain(passwords)
    }

    /// Returns the username and password pairs for registries, the proxy and the backup store.
    pub(crate) fn user_credentials(&self) -> impl Iterator<Item = &UserCredentials> {
        let registries = self.registries.values();
        let registries = registries.filter_map(|client| client.user.as_ref());
        registries.chain(&self.proxy).chain(&self.backup_store)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    #[test]
    fn only_a_ca_from_another_time_counts_as_imported() {
        let generate = |time| {
            let text = crate::generate::generate_secrets_yaml(time).unwrap();
            crate::parse_secrets_file(text.expose().as_bytes()).unwrap()
        };
        let now = SystemTime::now();
        let mut secrets = generate(now);
        assert!(!secrets.may_be_imported());
        secrets.kubernetes_ca = generate(now - Duration::from_secs(90)).kubernetes_ca;
        assert!(secrets.may_be_imported());
    }
}
