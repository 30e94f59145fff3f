//! Hetzner Cloud. DHCP provides the IPv4 addresses, but the IPv6 address is only in the metadata.

use machine_plan::formats::yaml::parse_single_document;
use serde_json::{Value, json};

use super::error::MetadataError;
use super::http_client::{BaseUrl, Document};
use super::instance::{InstanceMetadata, RawInstance, list, text};
use super::network::{network_config, nic_entry, select_keys};

pub(super) async fn read_instance(url: &BaseUrl) -> Result<InstanceMetadata, MetadataError> {
    let document = url.client(&[]).get_text("hetzner/v1/metadata").await?;
    let metadata = parse_single_document(&document)
        .map_err(|_| MetadataError::Invalid("instance document"))?;
    let id = &metadata["instance-id"];
    let id = id.as_u64().or_else(|| text(id).parse().ok());
    let id = id.ok_or(MetadataError::Invalid("instance ID"))?;
    let zone = text(&metadata["availability-zone"]);
    let public_address = text(&metadata["public-ipv4"]);
    let nics = list(&metadata["network-config"]["config"]).iter();
    let nics: Vec<_> = nics
        .filter(|nic| nic["type"] == "physical")
        .map(|nic| convert_nic(nic, public_address.is_empty()))
        .collect();
    let raw = RawInstance {
        provider_id: format!("hcloud://{id}"),
        hostname: text(&metadata["hostname"]),
        zone,
        // The cloud controller manager uses the location. The metadata's `region` is a network zone.
        region: zone.split('-').next().unwrap_or_default(),
        public_address,
        network_config: network_config(&nics),
    };
    Ok(raw.validate())
}

pub(super) async fn read_user_data(url: &BaseUrl) -> Result<Option<Document>, MetadataError> {
    url.client(&[]).get_optional("hetzner/v1/userdata").await
}

fn convert_nic(nic: &Value, is_ipv6_only: bool) -> Value {
    let convert = |subnet: &Value| {
        if subnet["address"].is_null() {
            return select_keys(subnet, &["type"]);
        }
        let mut converted = select_keys(subnet, &["address", "netmask", "gateway"]);
        converted["type"] = json!("static");
        // A server with IPv4 keeps the DNS servers of its lease, which IPv4 pods can reach.
        if is_ipv6_only {
            converted["dns_nameservers"] = json!(list(&subnet["dns_nameservers"]));
        }
        converted
    };
    let subnets: Vec<_> = list(&nic["subnets"]).iter().map(convert).collect();
    nic_entry(&nic["mac_address"], &nic["mtu"], &subnets)
}
