//! Generates the cluster secrets, and selects the subset that each role gets.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::SystemTime;

use machine_pki::leaf::CertificateLifetime;
use machine_pki::{
    CaKind, CertificateAuthority, LeafCertificateSpec, PkiError, Secret, ServiceAccountKey,
    TlsUsage, random_bootstrap_token, random_encryption_key,
};

use super::{GenerateError, encryption, recovery};
use crate::machine::MachineConfig;
use crate::secrets::{
    CaCertAndOptionalKey, ClusterSecrets, DiskRecoverySecrets, EncryptionKeys,
    ExternalEtcdCredentials, MACHINE_CERT_ORGANIZATION, MachineRecoveryKey, ServiceAccountKeyPair,
    WorkerCertAndKey,
};
use crate::signing_keys::{KeyHistory, SigningKeyKind};
use crate::types::{PoolMembership, Role};
use crate::write::YamlWriter;

/// Generates the secrets of a new cluster, as the text of a `ClusterSecrets` document.
///
/// # Errors
///
/// Fails if the operating system provides no random bytes, or if `now` is out of range for a
/// certificate.
pub fn generate_secrets_yaml(now: SystemTime) -> Result<Secret, GenerateError> {
    generate_secrets_with_external_etcd(None, now)
}

/// Like [`generate_secrets_yaml`], and includes the client credentials for an external etcd if they are
/// given.
///
/// # Errors
///
/// The same as for [`generate_secrets_yaml`].
pub fn generate_secrets_with_external_etcd(
    external_etcd: Option<ExternalEtcdCredentials>,
    now: SystemTime,
) -> Result<Secret, GenerateError> {
    Ok(render_secrets_yaml(&generate_secrets(external_etcd, now)?))
}

pub(super) fn generate_secrets(
    external_etcd: Option<ExternalEtcdCredentials>,
    now: SystemTime,
) -> Result<ClusterSecrets, PkiError> {
    let ca = |kind| -> Result<CaCertAndOptionalKey, PkiError> {
        let authority = CertificateAuthority::generate(kind, now)?;
        Ok(CaCertAndOptionalKey::new(
            authority.certificate_pem().to_owned(),
            Some(authority.key_pem().clone()),
        ))
    };
    let signing = ServiceAccountKey::generate()?;
    Ok(ClusterSecrets {
        machine_ca: ca(CaKind::Machine)?,
        kubernetes_ca: Some(ca(CaKind::Kubernetes)?),
        etcd_ca: Some(ca(CaKind::Etcd)?),
        external_etcd,
        front_proxy_ca: Some(ca(CaKind::FrontProxy)?),
        service_account: Some(ServiceAccountKeyPair {
            key: Some(signing.key.clone()),
            public: signing.public_pem.clone(),
            additional_public_keys: Vec::new(),
            history: KeyHistory::default(),
            also_trusted: None,
        }),
        machine_identity: None,
        bootstrap_token: Some(random_bootstrap_token()?),
        encryption: EncryptionKeys {
            key: Some(random_encryption_key()?),
            ..EncryptionKeys::default()
        },
        disk_recovery: DiskRecoverySecrets {
            cluster_secret: Some(random_encryption_key()?),
            machine_key: None,
        },
        registries: BTreeMap::new(),
        proxy: None,
        backup_store: None,
    })
}

/// Returns the machine CA, or an error if the secrets lack any required key.
pub(super) fn require_complete_secrets_and_load_ca(
    secrets: &ClusterSecrets,
) -> Result<CertificateAuthority, GenerateError> {
    if let Some(missing) = first_missing_key(secrets) {
        return Err(GenerateError::IncompleteSecrets { missing });
    }
    let ca = secrets.signing_ca(CaKind::Machine);
    ca.ok_or(GenerateError::IncompleteSecrets {
        missing: "machineCA.key",
    })
}

fn first_missing_key(secrets: &ClusterSecrets) -> Option<&'static str> {
    let keyless = |ca: Option<&CaCertAndOptionalKey>| ca.is_none_or(|ca| ca.key.is_none());
    if keyless(Some(&secrets.machine_ca)) {
        Some("machineCA.key")
    } else if keyless(secrets.kubernetes_ca.as_ref()) {
        Some("kubernetesCA.key")
    } else if keyless(secrets.etcd_ca.as_ref()) && secrets.external_etcd.is_none() {
        Some("etcdCA.key")
    } else if keyless(secrets.front_proxy_ca.as_ref()) {
        Some("frontProxyCA.key")
    } else if secrets
        .service_account
        .as_ref()
        .is_none_or(|pair| pair.key.is_none())
    {
        Some("serviceAccount.key")
    } else {
        None
    }
}

/// Returns the subset of the cluster's secrets that the machine with this config needs.
pub(super) fn secrets_for_machine(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
    machine_ca: &CertificateAuthority,
    now: SystemTime,
) -> Result<ClusterSecrets, GenerateError> {
    let hostname = config.hostname().as_str();
    let mut subset = match config.role() {
        Role::ControlPlane => {
            control_plane_secrets(secrets, config.external_etcd_endpoints().is_some())?
        }
        Role::Etcd => etcd_machine_secrets(secrets)?,
        Role::Worker => {
            let sans = config.machine_api_cert_sans().iter();
            let sans: Vec<_> = sans.map(ToString::to_string).collect();
            ClusterSecrets {
                machine_identity: Some(issue_worker_identity(machine_ca, hostname, &sans, now)?),
                ..worker_secrets(secrets)
            }
        }
    };
    let cluster_secret = secrets.effective_disk_recovery_secret();
    subset.disk_recovery = DiskRecoverySecrets {
        cluster_secret: None,
        machine_key: cluster_secret
            .filter(|_| config.encrypts_disks())
            .map(|secret| MachineRecoveryKey::derive(&secret, hostname)),
    };
    Ok(subset)
}

/// Returns a pool member's `ClusterSecrets` document, from a control plane's secrets. The member gets
/// no bootstrap token, because that token could register a Node with any name.
///
/// # Errors
///
/// Fails if the secrets lack the machine CA's key, or that CA is not valid at `now`.
pub fn secrets_for_pool_member(
    hostname: &str,
    membership: &PoolMembership,
    secrets: &ClusterSecrets,
    now: SystemTime,
) -> Result<Secret, GenerateError> {
    let ca = secrets
        .signing_ca(CaKind::Machine)
        .ok_or(GenerateError::IncompleteSecrets {
            missing: "machineCA.key",
        })?;
    Ok(render_secrets_yaml(&ClusterSecrets {
        machine_identity: Some(issue_worker_identity(
            &ca,
            hostname,
            &[membership.to_dns_name()],
            now,
        )?),
        bootstrap_token: None,
        ..worker_secrets(secrets)
    }))
}

/// Issues a worker's initial certificate, which is valid for one year and only for that worker.
pub(super) fn issue_worker_identity(
    ca: &CertificateAuthority,
    hostname: &str,
    sans: &[String],
    now: SystemTime,
) -> Result<WorkerCertAndKey, PkiError> {
    let mut request = LeafCertificateSpec {
        common_name: hostname.to_owned(),
        organizations: vec![MACHINE_CERT_ORGANIZATION.to_owned()],
        usage: TlsUsage::Both,
        dns: [hostname.to_owned()].into(),
        ips: [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].into(),
        lifetime: CertificateLifetime::LEAF,
    };
    for san in sans {
        match san.parse() {
            Ok(ip) => drop(request.ips.insert(ip)),
            Err(_) => drop(request.dns.insert(san.clone())),
        }
    }
    let issued = ca.issue(&request, now)?;
    Ok(WorkerCertAndKey {
        certificate: issued.certificate_pem,
        key: issued.key,
    })
}

/// Returns the secrets for a control plane: everything, with either the etcd CA or the external
/// etcd credentials.
fn control_plane_secrets(
    secrets: &ClusterSecrets,
    external_etcd: bool,
) -> Result<ClusterSecrets, GenerateError> {
    let mut subset = secrets.clone();
    let missing = if external_etcd {
        subset.etcd_ca = None;
        subset.external_etcd.is_none().then_some("externalEtcd")
    } else {
        subset.external_etcd = None;
        subset.etcd_ca.is_none().then_some("etcdCA")
    };
    match missing {
        Some(missing) => Err(GenerateError::IncompleteSecrets { missing }),
        None => Ok(subset),
    }
}

/// Returns the secrets for a dedicated etcd machine: the etcd CA, the machine CA and the backup
/// credentials.
fn etcd_machine_secrets(secrets: &ClusterSecrets) -> Result<ClusterSecrets, GenerateError> {
    let Some(etcd_ca) = secrets.etcd_ca.clone() else {
        return Err(GenerateError::IncompleteSecrets { missing: "etcdCA" });
    };
    Ok(ClusterSecrets {
        machine_ca: secrets.machine_ca.clone(),
        kubernetes_ca: None,
        etcd_ca: Some(etcd_ca),
        external_etcd: None,
        front_proxy_ca: None,
        service_account: None,
        machine_identity: None,
        bootstrap_token: None,
        encryption: EncryptionKeys::default(),
        disk_recovery: DiskRecoverySecrets::default(),
        registries: BTreeMap::new(),
        proxy: None,
        backup_store: secrets.backup_store.clone(),
    })
}

/// Returns the secrets that all workers share: two CA certificates without keys, the bootstrap
/// token, and the registry and proxy credentials.
fn worker_secrets(secrets: &ClusterSecrets) -> ClusterSecrets {
    let public = |ca: &CaCertAndOptionalKey| CaCertAndOptionalKey {
        key: None,
        ..ca.clone()
    };
    ClusterSecrets {
        machine_ca: public(&secrets.machine_ca),
        kubernetes_ca: secrets.kubernetes_ca.as_ref().map(public),
        etcd_ca: None,
        external_etcd: None,
        front_proxy_ca: None,
        service_account: None,
        machine_identity: None,
        bootstrap_token: secrets.bootstrap_token.clone(),
        encryption: EncryptionKeys::default(),
        disk_recovery: DiskRecoverySecrets::default(),
        registries: secrets.registries.clone(),
        proxy: secrets.proxy.clone(),
        backup_store: None,
    }
}

/// Serializes the secrets as a `ClusterSecrets` document.
#[must_use]
pub fn render_secrets_yaml(secrets: &ClusterSecrets) -> Secret {
    let mut out = YamlWriter::with_header(crate::document::CLUSTER_SECRETS_KIND);
    write_cas(&mut out, secrets);
    if let Some(client) = &secrets.external_etcd {
        out.write_section_key(0, "externalEtcd");
        out.write_string_field(2, "ca", &client.ca);
        out.write_string_field(2, "certificate", &client.certificate);
        out.write_string_field(2, "key", client.key.expose());
    }
    write_service_account_and_identity(&mut out, secrets);
    if let Some(token) = &secrets.bootstrap_token {
        out.write_string_field(0, "bootstrapToken", token.expose());
    }
    for (name, key) in encryption::keys_with_field_names(&secrets.encryption) {
        out.write_string_field(0, name, key.expose());
    }
    encryption::write_imported(&mut out, &secrets.encryption);
    recovery::write_fields(&mut out, &secrets.disk_recovery);
    write_shared_credentials(&mut out, secrets);
    if let Some(user) = &secrets.backup_store {
        out.write_section_key(0, "backupStore");
        out.write_string_field(2, "accessKey", &user.username);
        out.write_string_field(2, "secretKey", user.password.expose());
    }
    Secret::new(out.finish())
}

/// Serializes the registry and proxy credentials, which all nodes share.
#[must_use]
pub fn render_shared_credentials_yaml(secrets: &ClusterSecrets) -> Secret {
    let mut out = YamlWriter::empty();
    write_shared_credentials(&mut out, secrets);
    Secret::new(out.finish())
}

fn write_shared_credentials(out: &mut YamlWriter, secrets: &ClusterSecrets) {
    if !secrets.registries.is_empty() {
        out.write_section_key(0, "registries");
    }
    for (host, client) in &secrets.registries {
        out.write_quoted_section_key(2, host);
        if let Some(user) = &client.user {
            out.write_string_field(4, "username", &user.username);
            out.write_string_field(4, "password", user.password.expose());
        }
        if let Some(scope) = client.scope {
            out.write_string_field(4, "scope", scope.as_str());
        }
        if let Some((certificate, key)) = &client.certificate {
            out.write_string_field(4, "certificate", certificate);
            out.write_string_field(4, "key", key.expose());
        }
    }
    if let Some(user) = &secrets.proxy {
        out.write_section_key(0, "proxy");
        out.write_string_field(2, "username", &user.username);
        out.write_string_field(2, "password", user.password.expose());
    }
}

pub(super) fn write_cas(out: &mut YamlWriter, secrets: &ClusterSecrets) {
    for kind in SigningKeyKind::ALL {
        let Some(ca) = kind.ca_kind().and_then(|kind| secrets.ca(kind)) else {
            continue;
        };
        out.write_section_key(0, kind.field_name());
        out.write_string_field(2, "certificate", &ca.issuing_certificate);
        if let Some(key) = &ca.key {
            out.write_string_field(2, "key", key.expose());
        }
        if !ca.history.cross_certificates.is_empty() {
            out.write_string_field(2, "crossCertificates", &ca.history.cross_certificates);
        }
        out.write_string_list(2, "retired", &ca.history.retired);
        if kind == SigningKeyKind::EtcdCa && secrets.etcd_shares_kubernetes_ca() {
            let other = SigningKeyKind::KubernetesCa.field_name();
            out.write_string_field(2, "sharesKeyWith", other);
        }
    }
}

pub(super) fn write_service_account_and_identity(out: &mut YamlWriter, secrets: &ClusterSecrets) {
    if let Some(pair) = &secrets.service_account {
        out.write_section_key(0, "serviceAccount");
        if let Some(key) = &pair.key {
            out.write_string_field(2, "key", key.expose());
        }
        out.write_string_field(2, "public", &pair.public);
        if !pair.additional_public_keys.is_empty() {
            let keys = pair.additional_public_keys.concat();
            out.write_string_field(2, "additionalPublicKeys", &keys);
        }
        out.write_string_list(2, "retired", &pair.history.retired);
    }
    if let Some(identity) = &secrets.machine_identity {
        out.write_section_key(0, "machineIdentity");
        out.write_string_field(2, "certificate", &identity.certificate);
        out.write_string_field(2, "key", identity.key.expose());
    }
}
