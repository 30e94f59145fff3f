//! Decides which config changes a running machine refuses, because its data or its cluster would not survive them.

pub mod takeover;

mod container;
mod imported_encryption;

use machine_config::{ClusterSecrets, ConfigBundle, MachineConfig, minor_upgrade_problems};
use machine_pki::CaKind;

pub use self::container::check_works_in_container;
use crate::render;
use crate::storage::layout::DiskLayout;
use crate::upgrade::minor_versions::{OsImageVersions, PinnedVersions};

/// A field of the new config that contradicts the machine's state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {message} ({hint})")]
pub struct ConfigConflict {
    /// The field's path in the config.
    pub field: &'static str,
    /// Why the change is refused.
    pub message: String,
    /// What the operator can do instead.
    pub hint: String,
}

fn conflict(field: &'static str, message: String, hint: &str) -> ConfigConflict {
    ConfigConflict {
        field,
        message,
        hint: hint.to_owned(),
    }
}

/// Refuses a change of the machine's role, cluster or etcd topology, because the data on the
/// machine belongs to the current ones.
pub fn check_same_role_and_cluster(
    old: &ConfigBundle,
    new: &ConfigBundle,
) -> Result<(), ConfigConflict> {
    const WIPE_HINT: &str =
        "wipe the machine with machinectl reset, then apply this config as its first config";
    const LEAVE_AND_WIPE_HINT: &str = "run machinectl etcd leave and machinectl reset, then apply this config as the machine's first config";
    let (old, new) = (&old.config, &new.config);
    if old.role() != new.role() {
        let message = format!(
            "cannot change the machine's role from {} to {}",
            old.role(),
            new.role()
        );
        return Err(conflict("machine.role", message, WIPE_HINT));
    }
    if old.cluster_id() != new.cluster_id() {
        let message = format!(
            "cannot change the cluster ID: the machine belongs to cluster {}",
            old.cluster_id()
        );
        return Err(conflict("cluster.id", message, WIPE_HINT));
    }
    // Workers do not connect to etcd, so the change does not affect them.
    let topology_changes =
        old.dedicated_etcd_addresses().is_some() != new.dedicated_etcd_addresses().is_some();
    if topology_changes && old.role().holds_ca_keys() {
        let message = match old.dedicated_etcd_addresses() {
            Some(_) => "the cluster's data is stored on dedicated etcd machines",
            None => "the cluster's data is not stored on dedicated etcd machines",
        };
        let message = format!(
            "cannot change the etcd topology: {message}, and cannot be migrated automatically"
        );
        return Err(conflict("cluster.etcd.members", message, WIPE_HINT));
    }
    if old.external_etcd_endpoints().is_some() != new.external_etcd_endpoints().is_some() {
        let message = match old.external_etcd_endpoints() {
            Some(_) => "the cluster's data is stored in an external etcd",
            None => "the cluster's data is stored in etcd on the control planes",
        };
        let message = format!(
            "cannot switch between external and local etcd: {message}, and cannot be migrated automatically"
        );
        return Err(conflict("cluster.etcd.external", message, WIPE_HINT));
    }
    let (previous, proposed) = (old.etcd_run_as(), new.etcd_run_as());
    if old.has_etcd_member() && previous != proposed {
        let message = format!(
            "this machine's etcd member runs as a {previous}, and cannot be converted to a {proposed} automatically"
        );
        return Err(conflict("cluster.etcd.runAs", message, LEAVE_AND_WIPE_HINT));
    }
    Ok(())
}

/// Refuses a config whose disk layout differs from that of a machine in service. Converting the
/// machine would mean moving file systems that are in use, and its keys have already been on the
/// disk in clear text.
pub fn check_disk_layout(layout: DiskLayout, new: &MachineConfig) -> Result<(), ConfigConflict> {
    const HINT: &str = "run machinectl reset, then apply this config as the machine's first \
                        config, and the machine rejoins the cluster; for a cluster's only control \
                        plane, first save a snapshot with machinectl etcd snapshot, and restore \
                        it with machinectl etcd recover";
    if !layout.mirrored && new.mirror_disk_selector().is_some() {
        let message = "cannot add a mirror: this machine is in service on a single disk, and is not converted in place";
        return Err(conflict("machine.install.mirror", message.to_owned(), HINT));
    }
    if !layout.encrypted && new.encrypts_disks() {
        let message = "cannot turn on disk encryption: this machine is in service on unencrypted disks, and is not converted in place";
        return Err(conflict("machine.encryption", message.to_owned(), HINT));
    }
    check_encryption_is_kept(layout, new)
}

/// Refuses a config without `machine.encryption` on a machine that has an encrypted volume. Such a
/// config has no recovery key. Also refuses to turn Tang on or off, because an SSD may retain a removed
/// key slot that opens with the TPM alone.
pub fn check_encryption_is_kept(
    layout: DiskLayout,
    new: &MachineConfig,
) -> Result<(), ConfigConflict> {
    if layout.encrypted && new.encrypts_disks() && layout.tang == new.tang_servers().is_empty() {
        let message = if layout.tang {
            "is empty, but this machine's volumes were encrypted with Tang servers"
        } else {
            "cannot be added, because this machine's volumes were encrypted for the TPM alone"
        };
        return Err(conflict(
            "machine.encryption.servers",
            message.to_owned(),
            "with the previous setting applied, run machinectl reset --wipe state,etcd, then \
             apply this config as the machine's first config",
        ));
    }
    if !layout.encrypted || new.encrypts_disks() {
        return Ok(());
    }
    Err(conflict(
        "machine.encryption",
        "is missing, but this machine has encrypted volumes, which are not decrypted in place"
            .to_owned(),
        "add machine.encryption to the config; to turn encryption off, then run machinectl reset --wipe state,etcd",
    ))
}

/// Refuses a different disk recovery key in a config rollback or in try mode. Either would bring
/// back a key that the operator has replaced, and that `machinectl recovery-key` no longer prints.
pub fn check_same_recovery_key(
    old: &ConfigBundle,
    new: &ConfigBundle,
) -> Result<(), ConfigConflict> {
    if old.disk_recovery_key() == new.disk_recovery_key() {
        return Ok(());
    }
    Err(conflict(
        "diskRecoveryKey",
        "the disk recovery key cannot be changed by a config rollback or in try mode".to_owned(),
        "apply the config permanently, with the recovery key that the machine should have",
    ))
}

/// Refuses a recovery key that an `earlier` config had, because such a key may have leaked. If a key
/// of the machine does not work, refuses any other change instead: a new key can be added only
/// through the TPM, so the volumes may still need an earlier key.
pub fn check_recovery_key_change<'a>(
    old: &ConfigBundle,
    new: &ConfigBundle,
    mut earlier: impl Iterator<Item = &'a ConfigBundle>,
    key_failure: Option<&str>,
) -> Result<(), ConfigConflict> {
    let Some(key) = new
        .disk_recovery_key()
        .filter(|key| old.disk_recovery_key() != Some(key))
    else {
        return Ok(());
    };
    let is_retired = earlier.any(|bundle| bundle.disk_recovery_key() == Some(key));
    let (message, hint) = match (is_retired, key_failure) {
        (true, None) => (
            format!(
                "the recovery key with ID {} has been replaced on this machine",
                key.key.id()
            ),
            "use the current secrets.yaml and config, or create new keys with machinectl rotate recovery-key",
        ),
        (false, Some(why)) => (
            format!("cannot replace the recovery key while a key does not unlock {why}"),
            "repair the TPM or the Tang servers first, and keep the previous config until then",
        ),
        (true, Some(_)) | (false, None) => return Ok(()),
    };
    Err(conflict("diskRecoveryKey", message, hint))
}

/// Refuses a config rollback that would give a revoked client its access back. An operator who rolls
/// back an unrelated change would not notice that.
pub fn check_revocations_are_kept(
    active: &MachineConfig,
    earlier: &MachineConfig,
) -> Result<(), ConfigConflict> {
    let is_kept = |revoked| {
        earlier
            .revoked_clients()
            .iter()
            .any(|entry| entry.includes(revoked))
    };
    match active
        .revoked_clients()
        .iter()
        .find(|revoked| !is_kept(revoked))
    {
        None => Ok(()),
        Some(revoked) => Err(conflict(
            "cluster.revokedClients",
            format!("the rollback would accept the revoked client certificates of {revoked} again"),
            "print the earlier generation with machinectl config get, add the revocation to it, and apply it",
        )),
    }
}

/// Refuses a config rollback that would trust a service account key which the operator has removed.
pub fn check_no_token_key_is_restored(
    active: &ConfigBundle,
    earlier: &ConfigBundle,
) -> Result<(), ConfigConflict> {
    let [active, earlier] =
        [active, earlier].map(|bundle| bundle.secrets.as_ref()?.service_account.as_ref());
    let trusted = active
        .map(|pair| pair.verification_keys())
        .unwrap_or_default();
    let mut keys = earlier.iter().flat_map(|pair| &pair.additional_public_keys);
    if keys.all(|key| trusted.contains(key.trim())) {
        return Ok(());
    }
    Err(conflict(
        "serviceAccount.additionalPublicKeys",
        "the rollback would accept tokens from a removed service account key again".to_owned(),
        "print the earlier generation with machinectl config get, and apply it without its \
         ClusterSecrets document",
    ))
}

/// Refuses an etcd downgrade, because etcd cannot open data written by a newer version. Also
/// refuses an upgrade in try mode, because its rollback would be a downgrade.
pub fn check_no_etcd_downgrade(
    old: &ConfigBundle,
    new: &ConfigBundle,
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    let (old, new) = (&old.config, &new.config);
    let (has, proposed) = (render::etcd_version(old), render::etcd_version(new));
    let format_version = |(major, minor)| format!("{major}.{minor}");
    let (current_text, proposed_text) = (format_version(has), format_version(proposed));
    if !old.has_etcd_member() {
        return Ok(());
    }
    let (message, hint) = if proposed < has {
        (
            format!(
                "cannot downgrade etcd: the new config would run etcd {proposed_text}, which cannot open the data of etcd {current_text}"
            ),
            "keep cluster.image, or set a kubernetesVersion that comes with a newer etcd",
        )
    } else if try_mode && proposed > has {
        (
            format!(
                "cannot upgrade to etcd {proposed_text} in try mode: after a rollback, etcd {current_text} could not open the data"
            ),
            "apply the config permanently instead of in try mode",
        )
    } else {
        return Ok(());
    };
    Err(conflict("cluster.image", message, hint))
}

/// Refuses a config that makes the API server skip a minor version. If the config specifies an
/// older Kubernetes than the machine has been upgraded to, also validates the config against the
/// running version. `old` and `new` must be the configs as they would be run.
pub fn check_kubernetes_version(
    pins: &PinnedVersions,
    image: Option<&OsImageVersions>,
    old: &MachineConfig,
    new: &MachineConfig,
    text: &str,
) -> Result<(), ConfigConflict> {
    const FIELD: &str = "cluster.kubernetesVersion";
    let (has, configured, proposed) = (
        old.api_server_version(),
        new.configured_kubernetes_version(),
        new.api_server_version(),
    );
    if pins.is_kubernetes_pinned()
        && old.role().is_control_plane()
        && proposed.minor() > has.minor() + 1
    {
        let message = format!(
            "upgrading kube-apiserver from {has} to {proposed} would skip a minor version, which is not allowed"
        );
        let hint = format!(
            "machinectl rollout start --kubernetes {} upgrades the cluster one minor version at a time",
            proposed.to_minor_string()
        );
        return Err(conflict(FIELD, message, &hint));
    }
    let upgraded = configured.minor() < proposed.minor()
        && image
            .and_then(|image| pins.kubernetes_version_mismatch(new, image))
            .is_none();
    let problems = if upgraded {
        minor_upgrade_problems(text.as_bytes(), configured, proposed)
    } else {
        Vec::new()
    };
    if problems.is_empty() {
        Ok(())
    } else {
        let message = format!(
            "the config is not valid because this machine runs Kubernetes {proposed}: {}",
            problems.join("; ")
        );
        Err(conflict(
            FIELD,
            message,
            &format!(
                "set cluster.kubernetesVersion to {}",
                proposed.to_minor_string()
            ),
        ))
    }
}

/// Refuses to replace a CA, because users, nodes and etcd members that trust the old CA would
/// neither trust the new CA nor be trusted by it.
pub fn check_same_cas(old: &ConfigBundle, new: &ConfigBundle) -> Result<(), ConfigConflict> {
    let (Some(old), Some(new)) = (&old.secrets, &new.secrets) else {
        return Ok(());
    };
    if let Some(kind) = old.keys_retired_in(new).first() {
        let message = format!(
            "the new config is refused because a rotation has replaced its {kind}: the secrets are outdated"
        );
        let hint = "omit the ClusterSecrets from the new config to keep the current keys, or send \
                    the secrets that machinectl rotate finish wrote";
        return Err(conflict("ClusterSecrets", message, hint));
    }
    let kinds = [
        CaKind::Machine,
        CaKind::Kubernetes,
        CaKind::Etcd,
        CaKind::FrontProxy,
    ];
    for kind in kinds {
        // A CA certificate may be renewed, so CAs are compared by public key.
        let public_key_digest = |secrets: &ClusterSecrets| {
            let ca = machine_pki::inspect_certificate(&secrets.ca(kind)?.issuing_certificate);
            ca.ok().map(|ca| ca.spki_sha256)
        };
        if let (Some(old), Some(new)) = (public_key_digest(old), public_key_digest(new))
            && old != new
        {
            let message = format!(
                "the new config is refused because the {kind} CA differs from this cluster's CA: the secrets belong to another cluster"
            );
            let hint = "omit the ClusterSecrets from the new config to keep the current CAs, or send this cluster's secrets";
            return Err(conflict("ClusterSecrets", message, hint));
        }
    }
    Ok(())
}

/// Refuses key changes that would make Kubernetes Secrets in etcd unreadable or service account
/// tokens invalid. An encryption key may be added if there was none.
pub fn check_encryption_and_signing_keys(
    old: &ConfigBundle,
    new: &ConfigBundle,
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    let [was_takeover, is_takeover] = [old, new].map(|bundle| bundle.config.takeover().is_some());
    let has_other_control_planes = new.config.control_plane_addresses().len() > 1;
    let (Some(old), Some(new)) = (&old.secrets, &new.secrets) else {
        return Ok(());
    };
    let hint = "omit the ClusterSecrets from the new config to keep the current keys, or send this cluster's secrets";
    let (had, has) = (&old.encryption, &new.encryption);
    if !has.can_decrypt_writes_of(had) {
        let message = "cannot replace the encryption key: Kubernetes Secrets in etcd are \
                       encrypted with the current key, and would become unreadable";
        let hint = "omit the secrets to keep the current ones; to change the key, use machinectl rotate encryption-key";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    imported_encryption::check((had, was_takeover), (has, is_takeover), try_mode)?;
    // If the old config can already decrypt with the new key, this machine can read what other
    // control planes write, and can roll back safely.
    let is_new_key = !had.can_decrypt_writes_of(has);
    if is_new_key && has_other_control_planes {
        let message = "cannot switch to the new encryption key yet: this control plane would \
                       encrypt with the new key before the other control planes can decrypt with \
                       it";
        let hint = "first give every control plane a config that has the key as \
                    nextEncryptionKey; machinectl rotate encryption-key --back creates such a \
                    config";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if is_new_key && try_mode {
        let message = "cannot introduce an encryption key in try mode: data encrypted with it would be unreadable after a rollback";
        let hint = "apply the config permanently instead of in try mode";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if let (Some(old), Some(new)) = (&old.service_account, &new.service_account)
        && old.public.trim() != new.public.trim()
    {
        let message = "cannot replace the service account key: existing service account tokens \
                       are signed with the current key, and would become invalid";
        return Err(conflict("serviceAccount", message.into(), hint));
    }
    Ok(())
}
