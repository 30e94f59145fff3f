//! Decides which config changes a running machine refuses, because its data or its cluster would not survive them.

use machine_config::{Bundle, ClusterSecrets, MachineConfig, problems_with};
use machine_pki::AuthorityKind;

use crate::minors::{Image, Pins};
use crate::render;

/// A field of the new config that contradicts the machine's state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {message} ({hint})")]
pub struct Conflict {
    /// The field's path in the config.
    pub field: &'static str,
    /// Why the change is refused.
    pub message: String,
    /// What the operator can do instead.
    pub hint: String,
}

fn conflict(field: &'static str, message: String, hint: &str) -> Conflict {
    Conflict {
        field,
        message,
        hint: hint.to_owned(),
    }
}

/// Refuses a change of the machine's role, cluster or etcd topology, because the data on the
/// machine belongs to the current ones.
pub fn same_machine(old: &Bundle, new: &Bundle) -> Result<(), Conflict> {
    const HINT: &str = "wipe the machine's state and enrol it again";
    const LEAVE: &str = "run machinectl etcd leave, then wipe the machine's state and enrol it again";
    let (old, new) = (&old.config, &new.config);
    if old.role() != new.role() {
        let message = format!("the machine is a {}, not a {}", old.role(), new.role());
        return Err(conflict("machine.role", message, HINT));
    }
    if old.cluster_id() != new.cluster_id() {
        let message = format!("the machine belongs to cluster {}", old.cluster_id());
        return Err(conflict("cluster.id", message, HINT));
    }
    // Workers do not connect to etcd, so the change does not affect them.
    let moves = old.etcd_members().is_some() != new.etcd_members().is_some();
    if moves && old.role().holds_keys() {
        let message = match old.etcd_members() {
            Some(_) => "the cluster's data is stored on dedicated etcd machines",
            None => "the cluster's data is not stored on dedicated etcd machines",
        };
        let message = format!("{message}, and cannot be migrated automatically");
        return Err(conflict("cluster.etcd.members", message, HINT));
    }
    if old.external_etcd().is_some() != new.external_etcd().is_some() {
        let message = match old.external_etcd() {
            Some(_) => "the cluster's data is stored in an external etcd",
            None => "the cluster's data is stored in etcd on the control planes",
        };
        let message = format!("{message}, and cannot be migrated automatically");
        return Err(conflict("cluster.etcd.external", message, HINT));
    }
    let (was, would) = (old.etcd_run_as(), new.etcd_run_as());
    if old.has_etcd_member() && was != would {
        let message = format!(
            "this machine's etcd member runs as a {was}, and cannot be converted to a {would} automatically"
        );
        return Err(conflict("cluster.etcd.runAs", message, LEAVE));
    }
    Ok(())
}

/// Refuses an etcd downgrade, because etcd cannot open data written by a newer version. Also
/// refuses an upgrade in try mode, because its rollback would be a downgrade.
pub fn same_etcd(old: &Bundle, new: &Bundle, tried: bool) -> Result<(), Conflict> {
    let (old, new) = (&old.config, &new.config);
    let (has, would) = (render::etcd_version(old), render::etcd_version(new));
    let shown = |(major, minor)| format!("{major}.{minor}");
    let (has_text, would_text) = (shown(has), shown(would));
    let (message, hint) = match old.has_etcd_member() {
        true if would < has => (
            format!("the new config would run etcd {would_text}, which cannot open the data of etcd {has_text}"),
            "keep cluster.image, or set a kubernetesVersion that comes with a newer etcd",
        ),
        true if tried && would > has => (
            format!(
                "cannot upgrade to etcd {would_text} in try mode: after a rollback, etcd {has_text} could not open the data"
            ),
            "apply the config permanently instead of in try mode",
        ),
        _ => return Ok(()),
    };
    Err(conflict("cluster.image", message, hint))
}

/// Refuses a config that makes the API server skip a minor version. If the config specifies an
/// older Kubernetes than the machine has been upgraded to, also validates the config against the
/// running version. `old` and `new` must be the configs as they would be run.
pub fn same_kubernetes(
    pins: &Pins,
    image: Option<&Image>,
    old: &MachineConfig,
    new: &MachineConfig,
    text: &str,
) -> Result<(), Conflict> {
    const FIELD: &str = "cluster.kubernetesVersion";
    let (has, named, would) = (
        old.api_server_version(),
        new.configured_version(),
        new.api_server_version(),
    );
    if pins.hold_kubernetes() && old.role().is_control_plane() && would.minor() > has.minor() + 1 {
        let message =
            format!("upgrading kube-apiserver from {has} to {would} would skip a minor version");
        let hint = format!(
            "machinectl rollout start --kubernetes {} upgrades the cluster one minor version at a time",
            would.minor_alone()
        );
        return Err(conflict(FIELD, message, &hint));
    }
    let raised =
        named.minor() < would.minor() && image.and_then(|image| pins.misfit(new, image)).is_none();
    let problems = if raised {
        problems_with(text.as_bytes(), named, would)
    } else {
        Vec::new()
    };
    if problems.is_empty() {
        Ok(())
    } else {
        let message = format!(
            "this machine runs Kubernetes {would}: {}",
            problems.join("; ")
        );
        Err(conflict(
            FIELD,
            message,
            &format!("set the version to {}", would.minor_alone()),
        ))
    }
}

/// Refuses to replace a CA, because users, nodes and etcd members that trust the old CA would
/// neither trust the new CA nor be trusted by it.
pub fn same_authorities(old: &Bundle, new: &Bundle) -> Result<(), Conflict> {
    let (Some(old), Some(new)) = (&old.secrets, &new.secrets) else {
        return Ok(());
    };
    let kinds = [
        AuthorityKind::Machine,
        AuthorityKind::Kubernetes,
        AuthorityKind::Etcd,
        AuthorityKind::FrontProxy,
    ];
    for kind in kinds {
        // A CA certificate may be renewed, so CAs are compared by public key.
        let of = |secrets: &ClusterSecrets| {
            let ca = machine_pki::inspect(&secrets.ca(kind)?.certificate);
            ca.ok().map(|ca| ca.spki_sha256)
        };
        if let (Some(old), Some(new)) = (of(old), of(new))
            && old != new
        {
            let message = format!(
                "the {kind} CA differs from this cluster's CA: the secrets belong to another cluster"
            );
            let hint = "omit the secrets to keep the current ones, or send this cluster's secrets";
            return Err(conflict("ClusterSecrets", message, hint));
        }
    }
    Ok(())
}

/// Refuses key changes that would make Kubernetes Secrets in etcd unreadable or service account
/// tokens invalid. An encryption key may be added if there was none.
pub fn same_keys(old: &Bundle, new: &Bundle, tried: bool) -> Result<(), Conflict> {
    let several = new.config.control_planes().len() > 1;
    let (Some(old), Some(new)) = (&old.secrets, &new.secrets) else {
        return Ok(());
    };
    let hint = "omit the secrets to keep the current ones, or send this cluster's secrets";
    let (had, has) = (&old.encryption, &new.encryption);
    if !has.read_what_is_written_with(had) {
        let message = "Kubernetes Secrets in etcd are encrypted with the current key, and would become unreadable";
        let hint = "omit the secrets to keep the current ones; to change the key, use machinectl rotate encryption-key";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    // If the old config can already decrypt with the new key, this machine can read what other
    // control planes write, and can roll back safely.
    let unknown = !had.read_what_is_written_with(has);
    if unknown && several {
        let message = "this control plane would encrypt with the new key before the other control planes can decrypt with it";
        let hint = "first give every control plane a config that has the key as nextEncryptionKey; machinectl rotate encryption-key --back creates such a config";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if unknown && tried {
        let message =
            "cannot introduce an encryption key in try mode: data encrypted with it would be unreadable after a rollback";
        let hint = "apply the config permanently instead of in try mode";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if let (Some(old), Some(new)) = (&old.service_account, &new.service_account)
        && old.public.trim() != new.public.trim()
    {
        let message = "existing service account tokens are signed with the current key, and would become invalid";
        return Err(conflict("serviceAccount", message.into(), hint));
    }
    Ok(())
}
