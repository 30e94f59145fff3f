//! Decides when a control plane accepts a config that adds, changes or removes `cluster.takeover`.

use machine_config::{MachineConfig, Takeover};

use super::{ConfigConflict, conflict};
use crate::etcd::membership::EtcdMember;
use crate::render;
use crate::upgrade::minor_versions::{OsImageVersions, PinnedVersions};

const FIELD: &str = "cluster.takeover";

/// The cluster's current Nodes and etcd members.
#[derive(Debug, Default)]
pub struct ClusterMachines {
    /// The names of the Nodes that run machined.
    pub new_nodes: Vec<String>,
    /// The names of all other Nodes.
    pub old_nodes: Vec<String>,
    /// Empty with an external etcd.
    pub members: Vec<EtcdMember>,
}

/// Refuses a first config with which a machine with this image would not run the old etcd version.
pub fn check_etcd_version_is_available(
    config: &MachineConfig,
    image: &OsImageVersions,
) -> Result<(), ConfigConflict> {
    let wanted = config.takeover().and_then(|takeover| takeover.etcd_minor);
    let Some(wanted) = wanted.filter(|_| config.has_etcd_member()) else {
        return Ok(());
    };
    let resolved = PinnedVersions::default().resolve_versions(config.clone(), image);
    let (_, own) = render::etcd_version(&resolved);
    if own == wanted {
        return Ok(());
    }
    Err(conflict(
        "cluster.takeover.etcdVersion",
        format!("the takeover needs etcd 3.{wanted}, but this machine would run etcd 3.{own}"),
        &format!(
            "use an OS image that bundles etcd 3.{wanted} and set cluster.image to embedded, or upgrade the old cluster's etcd first"
        ),
    ))
}

/// Refuses to add the section in try mode. The machine would join the old cluster, and the automatic
/// revert would then make its API server write Secrets that the old API servers cannot read.
pub fn check_section_is_permanent(
    old: Option<&Takeover>,
    new: Option<&Takeover>,
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    if try_mode && old.is_none() && new.is_some() {
        return Err(conflict(
            FIELD,
            "cannot be added in try mode: after a revert, the old API servers could not read this \
             machine's Secrets"
                .to_owned(),
            "apply the config permanently instead of in try mode",
        ));
    }
    Ok(())
}

/// Refuses to add the section on a machine whose cluster has none of the old machines. The machine
/// would stop encrypting Secrets with its own key, and stop updating the add-ons.
pub fn check_section_added(
    takeover: &Takeover,
    cluster: &ClusterMachines,
) -> Result<(), ConfigConflict> {
    if cluster
        .old_nodes
        .iter()
        .any(|name| takeover.machine(name).is_some())
    {
        return Ok(());
    }
    Err(conflict(
        FIELD,
        "cannot be added: this machine is in a cluster that has none of the listed old machines"
            .to_owned(),
        "remove cluster.takeover; to move this machine to another cluster, run machinectl reset first",
    ))
}

/// Refuses to finish a takeover while an old Node or etcd member exists, or in try mode.
pub fn check_section_removed(
    takeover: &Takeover,
    cluster: &ClusterMachines,
    try_mode: bool,
) -> Result<(), ConfigConflict> {
    if try_mode {
        return Err(conflict(
            FIELD,
            "cannot be removed in try mode: a rollback would not restore the old add-ons"
                .to_owned(),
            "apply the config permanently instead of in try mode",
        ));
    }
    // A new machine may reuse the name or address of a retired machine.
    let is_old = |member: &&EtcdMember| {
        !cluster.new_nodes.contains(&member.name)
            && takeover
                .control_planes()
                .any(|old| old.name == member.name || member.address() == Some(old.address))
    };
    let members = cluster
        .members
        .iter()
        .filter(is_old)
        .map(|member| format!("etcd member {}", member.display_name()));
    let nodes = cluster.old_nodes.iter().map(|name| format!("Node {name}"));
    let remaining: Vec<String> = nodes.chain(members).collect();
    if remaining.is_empty() {
        return Ok(());
    }
    Err(conflict(
        FIELD,
        format!(
            "cannot finish the takeover while old machines remain: {}",
            remaining.join(", ")
        ),
        "keep cluster.takeover, and retire each old machine with machinectl takeover retire",
    ))
}

/// Refuses a change of the Kubernetes or etcd minor version on a control plane that has joined a
/// takeover. `old` and `new` must be the configs as they would be run.
pub fn check_same_minor_versions(
    old: &MachineConfig,
    new: &MachineConfig,
) -> Result<(), ConfigConflict> {
    let minors = |config: &MachineConfig| {
        let etcd = config
            .has_etcd_member()
            .then(|| render::etcd_version(config));
        (config.api_server_version().minor(), etcd)
    };
    let etcd_setting_changes = old
        .takeover()
        .zip(new.takeover())
        .is_some_and(|(old, new)| old.etcd_minor != new.etcd_minor);
    if old.takeover().is_none() || (minors(old) == minors(new) && !etcd_setting_changes) {
        return Ok(());
    }
    Err(conflict(
        FIELD,
        "cannot change the Kubernetes or etcd minor version during a takeover".to_owned(),
        "keep kubernetesVersion, image and etcdVersion, and upgrade with machinectl rollout start after the takeover",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::membership::MemberId;
    use crate::health::probe::Probe;

    fn config_with(from: &str, to: &str) -> MachineConfig {
        let text = include_str!("../../../../config/tests/documents/accepted/takeover.yaml")
            .replacen("role: worker", "role: controlplane", 1)
            .replace(from, to);
        machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config
    }

    #[test]
    fn section_can_be_added_only_with_old_machines_and_removed_only_without() {
        let config = config_with("", "");
        let takeover = config.takeover().unwrap();
        let mut cluster = ClusterMachines::default();
        cluster.old_nodes.push("old2".to_owned());
        cluster.members.push(EtcdMember {
            id: MemberId(1),
            name: "renamed".to_owned(),
            peer_urls: vec!["https://192.0.2.11:2380".to_owned()],
            learner: false,
            leader: false,
            applied: Probe::Absent,
        });
        assert_eq!(check_section_added(takeover, &cluster), Ok(()));
        let refusal = check_section_removed(takeover, &cluster, false).unwrap_err();
        assert!(
            refusal.message.ends_with("Node old2, etcd member renamed"),
            "{refusal}"
        );

        // New machines have reused the name of old2 and the address of old1.
        cluster.old_nodes.clear();
        cluster.new_nodes = vec!["old2".to_owned(), "renamed".to_owned()];
        assert_eq!(check_section_removed(takeover, &cluster, false), Ok(()));
        assert!(check_section_removed(takeover, &cluster, true).is_err());
        assert!(check_section_added(takeover, &cluster).is_err());
    }

    #[test]
    fn try_mode_can_keep_the_section_but_cannot_add_the_section() {
        let config = config_with("", "");
        let section = config.takeover();
        assert!(check_section_is_permanent(None, section, true).is_err());
        assert_eq!(check_section_is_permanent(None, section, false), Ok(()));
        assert_eq!(check_section_is_permanent(section, section, true), Ok(()));
        assert_eq!(check_section_is_permanent(None, None, true), Ok(()));
    }

    #[test]
    fn image_without_the_old_etcd_version_is_refused() {
        for (etcd, is_accepted) in [("v3.7.4", false), ("v3.7.4 v3.6.18", true)] {
            let text = format!("MACHINED_KUBERNETES=v1.36.8\nMACHINED_ETCD=\"{etcd}\"\n");
            let image = OsImageVersions::from_os_release(&text).unwrap();
            let result = check_etcd_version_is_available(&config_with("", ""), &image);
            assert_eq!(result.is_ok(), is_accepted, "{etcd}");
        }
    }

    #[test]
    fn minor_versions_cannot_change_during_a_takeover() {
        for (from, to, is_accepted) in [
            ("v1.36", "v1.37", false),
            ("3.6", "3.7", false),
            ("old2", "old3", true),
        ] {
            let result = check_same_minor_versions(&config_with("", ""), &config_with(from, to));
            assert_eq!(result.is_ok(), is_accepted, "{to}");
        }
    }
}
