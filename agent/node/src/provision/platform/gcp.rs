//! Google Compute Engine.

use super::error::MetadataError;
use super::http_client::{BaseUrl, Document};
use super::instance::{InstanceMetadata, RawInstance, id_segment};

const HEADERS: &[(&str, &str)] = &[("metadata-flavor", "Google")];
const PUBLIC_ADDRESS_PATH: &str =
    "computeMetadata/v1/instance/network-interfaces/0/access-configs/0/external-ip";

pub(super) async fn read_instance(url: &BaseUrl) -> Result<InstanceMetadata, MetadataError> {
    let client = url.client(HEADERS);
    let project = client
        .get_text("computeMetadata/v1/project/project-id")
        .await?;
    let zone_path = client.get_text("computeMetadata/v1/instance/zone").await?;
    let name = client.get_text("computeMetadata/v1/instance/name").await?;
    let public_address = client.get_optional_text(PUBLIC_ADDRESS_PATH).await?;
    let project = id_segment("project ID", &project)?;
    // The path has the form projects/NUMBER/zones/ZONE.
    let zone = id_segment("zone", zone_path.rsplit('/').next().unwrap_or_default())?;
    let name = id_segment("instance name", &name)?;
    let raw = RawInstance {
        provider_id: format!("gce://{project}/{zone}/{name}"),
        hostname: name,
        zone,
        region: zone.rsplit_once('-').map_or("", |(region, _)| region),
        public_address: &public_address,
        network_config: Ok(None),
    };
    Ok(raw.validate())
}

pub(super) async fn read_user_data(url: &BaseUrl) -> Result<Option<Document>, MetadataError> {
    url.client(HEADERS)
        .get_optional("computeMetadata/v1/instance/attributes/user-data")
        .await
}
