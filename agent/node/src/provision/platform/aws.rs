//! Amazon EC2, with version 2 of the instance metadata service, which every instance offers.

use http::Method;
use machine_pki::Secret;

use super::error::MetadataError;
use super::http_client::{BaseUrl, Document, trimmed_text};
use super::instance::{InstanceMetadata, RawInstance, id_segment};

const TOKEN_HEADER: &str = "x-aws-ec2-metadata-token";
const TOKEN_REQUEST_HEADERS: &[(&str, &str)] = &[("x-aws-ec2-metadata-token-ttl-seconds", "300")];

pub(super) async fn read_instance(url: &BaseUrl) -> Result<InstanceMetadata, MetadataError> {
    let token = request_token(url).await?;
    let headers = [(TOKEN_HEADER, token.expose())];
    let client = url.client(&headers);
    let id = client.get_text("latest/meta-data/instance-id").await?;
    let zone = client
        .get_text("latest/meta-data/placement/availability-zone")
        .await?;
    let region = client
        .get_optional_text("latest/meta-data/placement/region")
        .await?;
    let hostname = client
        .get_optional_text("latest/meta-data/local-hostname")
        .await?;
    let public_address = client
        .get_optional_text("latest/meta-data/public-ipv4")
        .await?;
    let (id, zone) = (id_segment("instance ID", &id)?, id_segment("zone", &zone)?);
    let raw = RawInstance {
        provider_id: format!("aws:///{zone}/{id}"),
        hostname: &hostname,
        zone,
        region: &region,
        public_address: &public_address,
        network_config: Ok(None),
    };
    Ok(raw.validate())
}

pub(super) async fn read_user_data(url: &BaseUrl) -> Result<Option<Document>, MetadataError> {
    let token = request_token(url).await?;
    let headers = [(TOKEN_HEADER, token.expose())];
    url.client(&headers).get_optional("latest/user-data").await
}

async fn request_token(url: &BaseUrl) -> Result<Secret, MetadataError> {
    let client = url.client(TOKEN_REQUEST_HEADERS);
    let token = client
        .send(Method::PUT, "latest/api/token", String::new())
        .await?;
    Ok(Secret::new(trimmed_text(&token)))
}
