//! Writes a machine's config as readable YAML.

use super::{ClusterGenerationInput, NodeHostnameAndRole};
use crate::write::YamlWriter;

pub fn render_machine_config_yaml(
    cluster: &ClusterGenerationInput,
    node: &NodeHostnameAndRole,
    id: &str,
) -> String {
    let mut out = YamlWriter::with_header(crate::document::MACHINE_CONFIG_KIND);
    out.write_section_key(0, "machine");
    out.write_string_field(2, "role", node.role.as_str());
    out.write_string_field(2, "hostname", &node.hostname);
    if cluster.encrypt_disks {
        out.write_section_key(2, "encryption");
        out.write_string_field(4, "unlock", "tpm");
    }
    if !cluster.node_subnets.is_empty() {
        out.write_section_key(2, "nodeAddress");
        out.write_string_list(4, "subnets", &cluster.node_subnets);
    }
    out.write_string_list(2, "certSANs", &cluster.cert_sans);
    out.write_section_key(0, "cluster");
    out.write_string_field(2, "name", &cluster.name);
    out.write_string_field(2, "id", id);
    if !cluster.endpoint.is_empty() {
        out.write_string_field(2, "controlPlaneEndpoint", &cluster.endpoint);
    }
    let has_remote_etcd = [&cluster.etcd_endpoints, &cluster.etcd_members];
    let has_remote_etcd = has_remote_etcd.iter().any(|list| !list.is_empty());
    let control_planes = cluster.nodes.iter();
    let control_planes = control_planes.filter(|node| node.role.is_control_plane());
    // A single control plane with its own etcd has no peers to discover or to allow through the
    // firewall.
    if control_planes.count() > 1 || cluster.control_planes.len() > 1 || has_remote_etcd {
        out.write_string_list(2, "controlPlanes", &cluster.control_planes);
    }
    if let Some(address) = &cluster.virtual_ip {
        out.write_section_key(2, "virtualIP");
        out.write_string_field(4, "address", address);
    }
    if !cluster.kubernetes_version.is_empty() {
        out.write_string_field(2, "kubernetesVersion", &cluster.kubernetes_version);
    }
    let ranges = [
        ("podSubnet", &cluster.pod_subnet),
        ("serviceSubnet", &cluster.service_subnet),
        ("dnsDomain", &cluster.dns_domain),
    ];
    if ranges.iter().any(|(_, value)| value.is_some()) {
        out.write_section_key(2, "networking");
        for (name, value) in ranges {
            if let Some(value) = value {
                out.write_string_field(4, name, value);
            }
        }
    }
    if !cluster.cert_sans.is_empty() {
        out.write_section_key(2, "apiServer");
        out.write_string_list(4, "certSANs", &cluster.cert_sans);
    }
    if cluster.etcd_run_as.is_some() || has_remote_etcd {
        out.write_section_key(2, "etcd");
    }
    if let Some(run_as) = &cluster.etcd_run_as {
        out.write_string_field(4, "runAs", run_as);
    }
    out.write_string_list(4, "members", &cluster.etcd_members);
    if !cluster.etcd_endpoints.is_empty() {
        out.write_section_key(4, "external");
        out.write_string_list(6, "endpoints", &cluster.etcd_endpoints);
    }
    if let Some(addon) = &cluster.network_addon {
        out.write_section_key(2, "networkAddon");
        out.write_string_field(4, "type", addon);
    }
    if let Some(image) = &cluster.image {
        out.write_string_field(2, "image", image);
    }
    if cluster.allow_scheduling_on_control_planes {
        out.write_true_field(2, "allowSchedulingOnControlPlanes");
    }
    out.finish()
}
