//! OpenStack. A config drive and the metadata service have the same files. The drive is preferred,
//! because it works without DHCP.

use std::path::Path;

use serde_json::{Value, json};

use super::config_drive;
use super::error::MetadataError;
use super::http_client::{BaseUrl, Document};
use super::instance::{InstanceMetadata, RawInstance, id_segment, list, parse_json, text};
use super::network::{INVALID_NETWORK, network_config, nic_entry, select_keys};
use crate::network::interfaces::dhcp_leased_addresses;

const META_DATA: &str = "openstack/latest/meta_data.json";
const NETWORK_DATA: &str = "openstack/latest/network_data.json";
const USER_DATA: &str = "openstack/latest/user_data";

pub(super) async fn read_instance(
    url: &BaseUrl,
    drive: &Path,
) -> Result<InstanceMetadata, MetadataError> {
    let (metadata, network, public_address) = if drive.exists() {
        let [metadata, network] = config_drive::read_files([META_DATA, NETWORK_DATA]).await?;
        (metadata?.unwrap_or_default(), network?, String::new())
    } else {
        let client = url.client(&[]);
        let metadata = client.get(META_DATA).await?;
        let network = client.get_optional(NETWORK_DATA).await?;
        // Only the EC2-compatible paths have the floating IP, and not every cloud serves them.
        // A temporary failure is retried, because the result is stored and never read again.
        let floating_ip = match client.get_text("latest/meta-data/public-ipv4").await {
            Err(MetadataError::Status { status: ..=501, .. }) => String::new(),
            result => result?,
        };
        (metadata, network, floating_ip)
    };
    let metadata = parse_json("meta_data.json", &metadata)?;
    let id = id_segment("instance ID", text(&metadata["uuid"]))?;
    let raw = RawInstance {
        provider_id: format!("openstack:///{id}"),
        hostname: text(&metadata["hostname"]),
        zone: text(&metadata["availability_zone"]),
        region: "",
        public_address: &public_address,
        network_config: network.map_or(Ok(None), |document| {
            convert_network_data(&document, &dhcp_leased_addresses())
        }),
    };
    Ok(raw.validate())
}

pub(super) async fn read_user_data(
    url: &BaseUrl,
    drive: &Path,
) -> Result<Option<Document>, MetadataError> {
    if drive.exists() {
        let [user_data] = config_drive::read_files([USER_DATA]).await?;
        return user_data;
    }
    url.client(&[]).get_optional(USER_DATA).await
}

/// `leased` has the machine's addresses from DHCP. With OVN, Nova before version 29 describes a subnet
/// with DHCP as static, but only DHCP supplies the route to the metadata service.
pub(super) fn convert_network_data(
    document: &[u8],
    leased: &[String],
) -> Result<Option<String>, MetadataError> {
    let data = parse_json("network_data.json", document)?;
    let networks = list(&data["networks"]);
    let mut entries = Vec::new();
    for link in list(&data["links"]) {
        // Every other type, such as ovs or vhostuser, is an ordinary NIC inside the instance.
        if matches!(text(&link["type"]), "bond" | "vlan") {
            return Err(MetadataError::UnsupportedLink);
        }
        let on_link = networks
            .iter()
            .filter(|network| network["link"] == link["id"]);
        let subnets = on_link
            .map(|network| convert_subnet(network, leased))
            .collect::<Result<Vec<_>, _>>()?;
        if !subnets.is_empty() {
            entries.push(nic_entry(
                &link["ethernet_mac_address"],
                &link["mtu"],
                &subnets,
            ));
        }
    }
    let nameservers: Vec<_> = networks
        .iter()
        .chain([&data])
        .flat_map(|owner| list(&owner["services"]))
        .filter(|service| service["type"] == "dns")
        .map(|service| &service["address"])
        .collect();
    if !nameservers.is_empty() {
        entries.push(json!({ "type": "nameserver", "address": nameservers }));
    }
    network_config(&entries)
}

fn convert_subnet(network: &Value, leased: &[String]) -> Result<Value, MetadataError> {
    let is_leased = leased
        .iter()
        .any(|address| network["ip_address"] == **address);
    match text(&network["type"]) {
        "ipv4" | "static" if is_leased => Ok(json!({ "type": "dhcp4" })),
        "ipv4_dhcp" => Ok(json!({ "type": "dhcp4" })),
        "ipv6_dhcp" | "ipv6_slaac" | "ipv6_dhcpv6-stateful" | "ipv6_dhcpv6-stateless" => {
            Ok(json!({ "type": "dhcp6" }))
        }
        "ipv4" | "ipv6" | "static" | "static6" => {
            let mut subnet = select_keys(network, &["netmask", "gateway"]);
            subnet["type"] = json!("static");
            subnet["address"] = network["ip_address"].clone();
            subnet["routes"] = list(&network["routes"]).iter().map(convert_route).collect();
            Ok(subnet)
        }
        _ => Err(INVALID_NETWORK),
    }
}

fn convert_route(route: &Value) -> Value {
    let mut converted = select_keys(route, &["network", "netmask", "gateway"]);
    if let Some(metric) = route["metric"].as_u64() {
        converted["metric"] = metric.into();
    }
    converted
}
