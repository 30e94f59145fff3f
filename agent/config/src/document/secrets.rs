//! The `ClusterSecrets` document.

use std::collections::BTreeMap;

use machine_pki::Secret;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{API_VERSION, CLUSTER_SECRETS_KIND};
use crate::secrets::CredentialScope;

/// The cluster's secrets. Store this document apart from the `MachineConfig`. The API never returns it.
///
/// A control plane needs every key, to sign certificates. A worker must have no CA key: its document has only the certificates of
/// `machineCA` and `kubernetesCA`, its own `machineIdentity` and the bootstrap token. A machine of role `etcd` has only `machineCA` and
/// `etcdCA`, with their keys.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "ClusterSecrets")]
pub(crate) struct SecretsDocument {
    /// Always `machined/v1`.
    #[schemars(extend("const" = API_VERSION))]
    #[allow(
        dead_code,
        reason = "apiVersion is validated before the ClusterSecrets document is deserialized"
    )]
    pub(crate) api_version: String,
    /// Always `ClusterSecrets`.
    #[schemars(extend("const" = CLUSTER_SECRETS_KIND))]
    #[allow(
        dead_code,
        reason = "kind is validated before the ClusterSecrets document is deserialized"
    )]
    pub(crate) kind: String,
    /// The CA of the machine API's servers and clients.
    #[serde(rename = "machineCA")]
    pub(crate) machine_ca: CaSection,
    /// The Kubernetes CA. Required except on a machine of role `etcd`.
    #[serde(rename = "kubernetesCA")]
    pub(crate) kubernetes_ca: Option<CaSection>,
    /// The CA of etcd's servers, peers and clients. Not used with `cluster.etcd.external`.
    #[serde(rename = "etcdCA")]
    pub(crate) etcd_ca: Option<CaSection>,
    /// The API servers' credentials for an external etcd. Required on a control plane with `cluster.etcd.external`, and refused on any
    /// other machine.
    pub(crate) external_etcd: Option<EtcdClientSection>,
    /// The front proxy CA, for the API aggregation layer.
    #[serde(rename = "frontProxyCA")]
    pub(crate) front_proxy_ca: Option<CaSection>,
    /// The key pair that signs service account tokens.
    pub(crate) service_account: Option<ServiceAccountSection>,
    /// A worker's initial certificate, which it uses until a control plane has signed a key that the worker generated. Each worker has its
    /// own. Refused on a machine that has the key of `machineCA`.
    pub(crate) machine_identity: Option<IdentitySection>,
    /// The bootstrap token with which a new node authenticates, such as `abcdef.0123456789abcdef`.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) bootstrap_token: Option<Secret>,
    /// The key that encrypts Kubernetes Secrets inside etcd: 32 bytes in base64.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) encryption_key: Option<Secret>,
    /// The key that will replace `encryptionKey`. API servers decrypt with it, but do not encrypt with it yet. `machinectl rotate
    /// encryption-key` manages this field.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) next_encryption_key: Option<Secret>,
    /// The key that `encryptionKey` replaced, for Secrets that have not been rewritten since.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) previous_encryption_key: Option<Secret>,
    /// The text of the `EncryptionConfiguration` of a cluster that was taken over. Only for control planes. API servers write with its
    /// providers while `cluster.takeover` is set, and only read with them afterwards. `machinectl rotate encryption-key` retires its keys.
    /// A resource with `providers: []` is encrypted with `encryptionKey` alone.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) imported_encryption: Option<Secret>,
    /// The secret from which each machine's `diskRecoveryKey` is derived: 32 bytes in base64. It belongs in the cluster's secrets file, and
    /// `machinectl` sends it to no machine. If it is missing, it is derived from the key of `machineCA`. Only `machinectl rotate
    /// recovery-key` changes it.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) disk_recovery_secret: Option<Secret>,
    /// The key that unlocks this machine's disks if its TPM cannot. Required with `machine.encryption`.
    pub(crate) disk_recovery_key: Option<RecoveryKeySection>,
    /// Registry credentials, by host (`registry.example:5000`). Pods with `imagePullSecrets` use their own credentials.
    #[serde(default)]
    pub(crate) registries: BTreeMap<String, RegistryClientSection>,
    /// Credentials for the proxy in `machine.proxy`.
    pub(crate) proxy: Option<UserSection>,
    /// Credentials for the bucket in `cluster.etcd.backup.s3`. Only for machines that run etcd.
    pub(crate) backup_store: Option<StoreClientSection>,
}

/// One machine's disk recovery key, as `machinectl recovery-key HOSTNAME --yaml` prints it.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "DiskRecoveryKey")]
pub(crate) struct RecoveryKeySection {
    /// The machine for which the key was derived. Must equal `machine.hostname`.
    pub(crate) hostname: String,
    /// The key: six groups of six letters.
    #[schemars(with = "String", extend("writeOnly" = true))]
    pub(crate) key: Secret,
}

/// Credentials for S3 storage.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "StoreClient")]
pub(crate) struct StoreClientSection {
    /// The access key ID.
    pub(crate) access_key: String,
    /// The secret access key.
    #[schemars(with = "String", extend("writeOnly" = true))]
    pub(crate) secret_key: Secret,
}

/// A user name and a password.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "User")]
pub(crate) struct UserSection {
    /// The user name.
    pub(crate) username: String,
    /// The password.
    #[schemars(with = "String", extend("writeOnly" = true))]
    pub(crate) password: Secret,
}

/// Credentials for a registry.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[schemars(rename = "RegistryClient")]
pub(crate) struct RegistryClientSection {
    /// The user name.
    pub(crate) username: Option<String>,
    /// The password or the token.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) password: Option<Secret>,
    /// The servers that receive the password. Defaults to `images`. Use `host` with mirrors.
    pub(crate) scope: Option<CredentialScope>,
    /// A client certificate for the registry, in PEM.
    pub(crate) certificate: Option<String>,
    /// The client certificate's private key, in PEM.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) key: Option<Secret>,
}

/// A worker's initial certificate. The worker serves its machine API with it, and uses it to request a new certificate from a control
/// plane.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "MachineIdentity")]
pub(crate) struct IdentitySection {
    /// The worker's certificate in PEM, signed by `machineCA`. Its common name is the machine's
    /// hostname.
    pub(crate) certificate: String,
    /// The certificate's private key, in PEM (PKCS#8).
    #[schemars(with = "String", extend("writeOnly" = true))]
    pub(crate) key: Secret,
}

/// The API servers' credentials for an external etcd. Get them from the operator of that etcd.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "ExternalEtcdClient")]
pub(crate) struct EtcdClientSection {
    /// The CA certificate of the external etcd's servers, in PEM.
    pub(crate) ca: String,
    /// The client certificate, in PEM.
    pub(crate) certificate: String,
    /// The client certificate's private key, in PEM.
    #[schemars(with = "String", extend("writeOnly" = true))]
    pub(crate) key: Secret,
}

/// A certificate authority.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "CertificateAuthority")]
pub(crate) struct CaSection {
    /// The CA certificate, in PEM.
    pub(crate) certificate: String,
    /// The CA's private key, in PEM (PKCS#8). Required on a control plane, and refused on a worker.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) key: Option<Secret>,
    /// Certificates, in PEM, with which clients that trust only a replaced CA can verify this CA. `machinectl rotate start` writes this
    /// field.
    pub(crate) cross_certificates: Option<String>,
    /// The SHA-256 digests of the public keys of the CAs that this CA has replaced, oldest first. `machinectl rotate start` writes this
    /// field.
    #[serde(default)]
    pub(crate) retired: Vec<String>,
    /// Only for `etcdCA`: the value `kubernetesCA` allows both CAs to have the same key, so that every Kubernetes client certificate also
    /// has full access to etcd. The import of a running cluster writes this field for such a cluster, and a rotation separates the CAs.
    pub(crate) shares_key_with: Option<String>,
}

/// The key pair that signs service account tokens.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "ServiceAccount")]
pub(crate) struct ServiceAccountSection {
    /// The private key, in PEM. Required on a control plane, and refused on a worker.
    #[schemars(with = "Option<String>", extend("writeOnly" = true))]
    pub(crate) key: Option<Secret>,
    /// The public key, in PEM.
    pub(crate) public: String,
    /// Other public keys whose tokens the API servers accept, as consecutive `PUBLIC KEY` blocks in PEM. The import of a running cluster
    /// writes this field if the old cluster trusts several keys. A rotation keeps these keys until you remove them.
    pub(crate) additional_public_keys: Option<String>,
    /// The SHA-256 digests of the public keys that this key has replaced, oldest first. `machinectl rotate start` writes this field.
    #[serde(default)]
    pub(crate) retired: Vec<String>,
}
