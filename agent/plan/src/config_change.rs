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

/// What a machine is cannot be changed under it: its data belongs to that role and that cluster.
pub fn same_machine(old: &Bundle, new: &Bundle) -> Result<(), Conflict> {
    const HINT: &str = "wipe the machine's state and enrol it again";
    const LEAVE: &str = "machinectl etcd leave, then wipe the machine's state and enrol it again";
    let (old, new) = (&old.config, &new.config);
    if old.role() != new.role() {
        let message = format!("the machine is a {}, not a {}", old.role(), new.role());
        return Err(conflict("machine.role", message, HINT));
    }
    if old.cluster_id() != new.cluster_id() {
        let message = format!("the machine belongs to cluster {}", old.cluster_id());
        return Err(conflict("cluster.id", message, HINT));
    }
    // A worker asks none of them.
    let moves = old.etcd_members().is_some() != new.etcd_members().is_some();
    if moves && old.role().holds_keys() {
        let message = match old.etcd_members() {
            Some(_) => "the cluster's data is in etcd on machines of its own",
            None => "the cluster's data is not in etcd on machines of its own",
        };
        let message = format!("{message}, and does not move by itself");
        return Err(conflict("cluster.etcd.members", message, HINT));
    }
    if old.external_etcd().is_some() != new.external_etcd().is_some() {
        let message = match old.external_etcd() {
            Some(_) => "the cluster's data is in an etcd outside of it",
            None => "the cluster's data is in etcd on its control planes",
        };
        let message = format!("{message}, and does not move by itself");
        return Err(conflict("cluster.etcd.external", message, HINT));
    }
    let (was, would) = (old.etcd_run_as(), new.etcd_run_as());
    if old.has_etcd_member() && was != would {
        let message = format!(
            "the machine's member of etcd is a {was}, and does not become a {would} by itself"
        );
        return Err(conflict("cluster.etcd.runAs", message, LEAVE));
    }
    Ok(())
}

/// etcd does not open what a later one has written: neither by a config that runs an older one, nor where a try goes back.
pub fn same_etcd(old: &Bundle, new: &Bundle, tried: bool) -> Result<(), Conflict> {
    let (old, new) = (&old.config, &new.config);
    let (has, would) = (render::etcd_version(old), render::etcd_version(new));
    let shown = |(major, minor)| format!("{major}.{minor}");
    let (has_text, would_text) = (shown(has), shown(would));
    let (message, hint) = match old.has_etcd_member() {
        true if would < has => (
            format!("etcd {would_text} would run, which does not open the data of etcd {has_text}"),
            "keep cluster.image, or name a kubernetesVersion that comes with a later etcd",
        ),
        true if tried && would > has => (
            format!(
                "etcd {would_text} cannot be tried: etcd {has_text} does not open its data after going back"
            ),
            "apply it for good, without a time to go back after",
        ),
        _ => return Ok(()),
    };
    Err(conflict("cluster.image", message, hint))
}

/// An API server in a cluster leaves no minor out. And a document that names an older Kubernetes than the machine has been raised to is
/// judged by what runs. Both configs are as they would be run.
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
            format!("kube-apiserver would go from {has} to {would}, and leave a minor out");
        let hint = format!(
            "machinectl rollout start --kubernetes {} takes the cluster through all of them",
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
            &format!("name {}", would.minor_alone()),
        ))
    }
}

/// Whoever believes the old authorities would not believe the new ones, nor be believed: people, nodes, etcd.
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
        // A certificate may be renewed; who has the key is who it was.
        let of = |secrets: &ClusterSecrets| {
            let ca = machine_pki::inspect(&secrets.ca(kind)?.certificate);
            ca.ok().map(|ca| ca.spki_sha256)
        };
        if let (Some(old), Some(new)) = (of(old), of(new))
            && old != new
        {
            let message = format!(
                "another {kind} authority than this cluster's: the secrets are another cluster's"
            );
            let hint = "leave the secrets out to keep those that are there, or send this cluster's";
            return Err(conflict("ClusterSecrets", message, hint));
        }
    }
    Ok(())
}

/// What was written under the old ones, Kubernetes Secrets in etcd and the tokens of service accounts, could not be
/// read under others. A key for Secrets may be added where there was none.
pub fn same_keys(old: &Bundle, new: &Bundle, tried: bool) -> Result<(), Conflict> {
    let several = new.config.control_planes().len() > 1;
    let (Some(old), Some(new)) = (&old.secrets, &new.secrets) else {
        return Ok(());
    };
    let hint = "leave the secrets out to keep those that are there, or send this cluster's";
    let (had, has) = (&old.encryption, &new.encryption);
    if !has.read_what_is_written_with(had) {
        let message = "Kubernetes Secrets in etcd are written with the key that was there, and could not be read any more";
        let hint = "leave the secrets out to keep those that are there; machinectl rotate encryption-key brings another key";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    // Whoever can read with it already, can read what others write, and can go back.
    let unknown = !had.read_what_is_written_with(has);
    if unknown && several {
        let message = "it would be used by one control plane while others cannot read by it yet";
        let hint = "all of them take a config first that has it as nextEncryptionKey, which machinectl rotate encryption-key --back makes";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if unknown && tried {
        let message =
            "a new key cannot be tried: what is written under it is lost to who goes back";
        let hint = "apply it for good, without a time to go back after";
        return Err(conflict("encryptionKey", message.into(), hint));
    }
    if let (Some(old), Some(new)) = (&old.service_account, &new.service_account)
        && old.public.trim() != new.public.trim()
    {
        let message = "tokens of service accounts are signed by the key that was there";
        return Err(conflict("serviceAccount", message.into(), hint));
    }
    Ok(())
}
