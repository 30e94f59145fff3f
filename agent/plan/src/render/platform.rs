//! Renders the settings that depend on the cloud platform.

use std::collections::BTreeMap;
use std::fmt::Write;

use machine_config::{CloudProvider, KubeletSettings, MachineConfig};

use super::args::{ArgsBuilder, last_value};
use super::files::RenderedFile;
use crate::facts::PlatformFacts;

pub(super) fn add_cloud_provider_flags(
    args: &mut ArgsBuilder,
    kubelet: &KubeletSettings,
    platform: &PlatformFacts,
) {
    args.add_default_if(
        kubelet.cloud_provider == CloudProvider::External,
        "cloud-provider",
        "external",
    );
    if let Some(id) = &platform.provider_id {
        args.add_default_if(kubelet.needs_provider_id(), "provider-id", id);
    }
}

/// Returns the config's node labels, plus the zone and region unless a cloud controller manager sets
/// them.
pub(super) fn labels_with_topology(
    kubelet: &KubeletSettings,
    platform: &PlatformFacts,
) -> BTreeMap<String, String> {
    let mut labels = kubelet.labels.clone();
    if kubelet.cloud_provider == CloudProvider::External
        || last_value(&kubelet.extra_args, "cloud-provider").is_some()
    {
        return labels;
    }
    for (key, value) in [
        ("topology.kubernetes.io/region", &platform.region),
        ("topology.kubernetes.io/zone", &platform.zone),
    ] {
        if let Some(value) = value {
            labels
                .entry(key.to_owned())
                .or_insert_with(|| value.clone());
        }
    }
    labels
}

/// Renders the platform's time servers, which systemd-timesyncd uses only if DHCP provides none.
pub(crate) fn fallback_time_servers_file(
    config: &MachineConfig,
    platform: &PlatformFacts,
) -> Option<RenderedFile> {
    let servers = platform.time_servers.join(" ");
    (config.network().time_servers.is_empty() && !servers.is_empty()).then(|| {
        RenderedFile::world_readable(
            "/etc/systemd/timesyncd.conf.d/90-machined.conf",
            format!("[Time]\nFallbackNTP={servers}\n"),
        )
    })
}

/// Adds the firewall chain that blocks pods' access to the metadata service, if the config enables it.
/// The chain matches all forwarded packets, so a forged source address does not bypass it. Other ports
/// stay open, because some clouds serve DNS at the same address.
pub(super) fn write_metadata_block(
    text: &mut String,
    config: &MachineConfig,
    platform: &PlatformFacts,
) {
    if !config.network().firewall.block_pod_metadata_access {
        return;
    }
    text.push_str(
        "\ntable inet machined {\n    chain metadata {\n        type filter hook forward priority \
         filter; policy accept;\n",
    );
    for endpoint in &platform.metadata_endpoints {
        let family = if endpoint.is_ipv4() { "ip" } else { "ip6" };
        let (address, port) = (endpoint.ip(), endpoint.port());
        let _infallible = writeln!(
            text,
            "        {family} daddr {address} tcp dport {port} reject with tcp reset"
        );
    }
    text.push_str("    }\n}\n");
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::facts::HostFacts;
    use crate::network::address::choose_node_ip;
    use crate::render::{API_SERVER_LEAF_NAME, firewall_rules, kubelet_files, leaf_specs};

    fn config(settings: &str) -> MachineConfig {
        let text = format!(
            "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: controlplane\n  hostname: cp1\n  {settings}\n\
             cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, kubernetesVersion: v1.37.0}}\n"
        );
        machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config
    }

    /// Returns the facts of an instance with a /32 lease behind NAT.
    fn facts() -> HostFacts {
        HostFacts {
            subnets: vec!["10.0.0.2/32".parse().unwrap()],
            platform: Box::new(PlatformFacts {
                provider_id: Some("hcloud://42".to_owned()),
                zone: Some("fsn1-dc14".to_owned()),
                public_address: "203.0.113.7".parse().ok(),
                time_servers: vec!["ntp.example".to_owned()],
                metadata_endpoints: vec!["192.0.2.80:80".parse().unwrap()],
                ..PlatformFacts::default()
            }),
            ..HostFacts::with_node_ip("10.0.0.2".parse().unwrap())
        }
    }

    #[test]
    fn kubelet_gets_the_provider_id_or_the_zone_and_the_config_overrides_both() {
        for (settings, present, absent) in [
            ("", "topology.kubernetes.io/zone=fsn1-dc14", "provider"),
            (
                "cloudProvider: external",
                "--provider-id=hcloud://42",
                "topology",
            ),
            (
                "cloudProvider: external\n  kubelet: {extraConfig: {providerID: own}}",
                "--cloud-provider=external",
                "hcloud",
            ),
            (
                "kubelet: {nodeLabels: {topology.kubernetes.io/zone: own}}",
                "zone=own",
                "fsn1",
            ),
        ] {
            let files = kubelet_files(&config(settings), &facts(), None);
            let flags = files[1].content.expose();
            assert!(
                flags.contains(present) && !flags.contains(absent),
                "{flags}"
            );
        }
    }

    #[test]
    fn configured_time_servers_replace_the_platforms() {
        let render =
            |settings: &str| fallback_time_servers_file(&config(settings), &facts().platform);
        assert_eq!(
            render("").unwrap().content.expose(),
            "[Time]\nFallbackNTP=ntp.example\n"
        );
        assert!(render("network: {timeServers: [own.example]}").is_none());
    }

    #[test]
    fn metadata_is_blocked_only_on_request_and_also_without_the_input_filter() {
        let blocks = |settings: &str| {
            let rules = firewall_rules(&config(settings), &facts());
            rules
                .content
                .expose()
                .contains("ip daddr 192.0.2.80 tcp dport 80 reject")
        };
        assert!(!blocks(""));
        assert!(blocks(
            "network: {firewall: {enabled: false, blockPodMetadataAccess: true}}"
        ));
    }

    #[test]
    fn single_address_lease_behind_nat_gives_a_node_ip_node_subnets_and_a_public_san() {
        let (config, facts) = (config("nodeAddress: {subnets: [10.0.0.0/16]}"), facts());
        let public: IpAddr = "203.0.113.7".parse().unwrap();
        assert_eq!(
            choose_node_ip(&config, &[public, facts.node_ip]),
            Some(facts.node_ip)
        );
        let rules = firewall_rules(&config, &facts);
        assert!(
            rules
                .content
                .expose()
                .contains("elements = { 10.0.0.0/16 }")
        );
        let leaves = leaf_specs(&config, &facts);
        let with_public = leaves
            .iter()
            .filter(|leaf| leaf.request.ips.contains(&public));
        let names: Vec<_> = with_public.map(|leaf| leaf.name.to_owned()).collect();
        assert_eq!(names, [API_SERVER_LEAF_NAME]);
    }
}
