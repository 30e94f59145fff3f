//! Provides the cluster-wide settings of a takeover's cluster file, which may list no machine.

use machine_cluster::file::ClusterDefinition;
use machine_config::MachineConfig;

use super::ClusterFile;

impl ClusterFile {
    /// Returns the config of the first present control plane. If a takeover has none, returns the
    /// config that a new control plane would get.
    pub fn control_plane_config(&self) -> Option<MachineConfig> {
        match self.definition.first_control_plane() {
            Some(machine) => Some(self.configs.render(&machine.name)?.config),
            None => template(&self.definition, &self.default_cluster_id),
        }
    }
}

/// Returns the Kubernetes minor version of a takeover that has no present machine.
pub(super) fn template_minor(definition: &ClusterDefinition, cluster_id: &str) -> Option<u16> {
    if definition.present_machines().next().is_some() {
        return None;
    }
    let config = template(definition, cluster_id)?;
    Some(config.configured_kubernetes_version().minor())
}

fn template(definition: &ClusterDefinition, cluster_id: &str) -> Option<MachineConfig> {
    let rendered = definition.render_takeover_template(cluster_id)?;
    Some(rendered.ok()?.config)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "apiVersion: machined/v1
kind: Cluster
name: home
config:
  cluster:
    controlPlaneEndpoint: 192.0.2.10:6443
    kubernetesVersion: v1.36
    networkAddon: none
    takeover: {etcdVersion: '3.6', machines: [{name: old1, address: 192.0.2.11, role: controlplane}]}
machines:
";

    fn load(text: &str) -> Result<ClusterFile, String> {
        ClusterFile::without_secrets(std::path::Path::new("cluster.yaml"), text.as_bytes())
            .map_err(|invalid| invalid.failure.message)
    }

    #[test]
    fn takeover_needs_no_present_control_plane() {
        for machines in [
            "",
            "  w1: {role: worker, address: 192.0.2.21}\n",
            "  cp1: {role: controlplane, address: 192.0.2.21, state: removed}\n",
        ] {
            let file = load(&format!("{FILE}{machines}")).unwrap();
            assert_eq!(file.kubernetes_minor, 36);
            let config = file.control_plane_config().unwrap();
            assert!(config.role().is_control_plane() && config.takeover().is_some());
        }
    }

    #[test]
    fn shared_patches_are_validated_without_machines() {
        let message = load(&FILE.replace("v1.36", "latest")).unwrap_err();
        assert!(message.contains("cluster.yaml:7:"), "{message}");
    }

    #[test]
    fn control_plane_is_required_once_the_takeover_section_is_removed() {
        let message = load(&FILE.replace("takeover:", "takeover: null #")).unwrap_err();
        assert!(message.contains("at least one control plane"), "{message}");
    }
}
