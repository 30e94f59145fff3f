//! Microsoft Azure: the instance metadata service, and the readiness report to the wire server.

use http::Method;
use serde::Deserialize;

use super::error::MetadataError;
use super::http_client::{BaseUrl, Document};
use super::instance::{InstanceMetadata, RawInstance, id_segment, list, parse_json, text};

const HEADERS: &[(&str, &str)] = &[("metadata", "true")];
const WIRE_SERVER_HEADERS: &[(&str, &str)] = &[
    ("x-ms-agent-name", "machined"),
    ("x-ms-version", "2012-11-30"),
    ("content-type", "text/xml; charset=utf-8"),
];

pub(super) async fn read_instance(url: &BaseUrl) -> Result<InstanceMetadata, MetadataError> {
    let document = url
        .client(HEADERS)
        .get("metadata/instance?api-version=2021-01-01")
        .await?;
    let metadata = parse_json("instance document", &document)?;
    let compute = &metadata["compute"];
    let region = text(&compute["location"]).to_ascii_lowercase();
    // Outside availability zones, the cloud controller manager uses the fault domain as the zone.
    let zone = match text(&compute["zone"]) {
        "" => text(&compute["platformFaultDomain"]).to_owned(),
        number => format!("{region}-{number}"),
    };
    let public_address = list(&metadata["network"]["interface"])
        .iter()
        .flat_map(|nic| list(&nic["ipv4"]["ipAddress"]))
        .map(|address| text(&address["publicIpAddress"]))
        .find(|address| !address.is_empty());
    let raw = RawInstance {
        provider_id: provider_id(text(&compute["resourceId"]))?,
        hostname: match text(&compute["osProfile"]["computerName"]) {
            "" => text(&compute["name"]),
            name => name,
        },
        zone: &zone,
        region: &region,
        public_address: public_address.unwrap_or_default(),
        network_config: Ok(None),
    };
    Ok(raw.validate())
}

pub(super) async fn read_user_data(url: &BaseUrl) -> Result<Option<Document>, MetadataError> {
    url.client(HEADERS)
        .get_optional("metadata/instance/compute/userData?api-version=2021-01-01&format=text")
        .await
}

/// Converts `/subscriptions/ID/resourceGroups/GROUP/providers/...`, which has 8 parts for a VM and 10
/// in a scale set. The cloud controller manager and the autoscaler write the group in lower case.
fn provider_id(resource_id: &str) -> Result<String, MetadataError> {
    const FIELD: &str = "resource ID";
    let parts = resource_id.strip_prefix('/').unwrap_or_default().split('/');
    let parts = parts.map(|part| id_segment(FIELD, part).map(str::to_owned));
    let mut parts = parts.collect::<Result<Vec<_>, _>>()?;
    if !matches!(parts.len(), 8 | 10) {
        return Err(MetadataError::Invalid(FIELD));
    }
    parts[3] = parts[3].to_lowercase();
    Ok(format!("azure:///{}", parts.join("/")))
}

/// Reports that the VM has booted. Without the report, Azure marks the VM's creation as failed.
pub(super) async fn report_ready(wire_server: &BaseUrl) -> Result<(), MetadataError> {
    let client = wire_server.client(WIRE_SERVER_HEADERS);
    let report = health_report(&client.get_text("machine/?comp=goalstate").await?)?;
    client
        .send(Method::POST, "machine?comp=health", report)
        .await?;
    Ok(())
}

fn health_report(goal_state: &str) -> Result<String, MetadataError> {
    const FIELD: &str = "goal state";
    let GoalState {
        incarnation,
        container,
    } = quick_xml::de::from_str(goal_state.trim_start_matches('\u{feff}'))
        .map_err(|_| MetadataError::Invalid(FIELD))?;
    let role = container.role_instance_list.role_instance.first();
    let role = role.ok_or(MetadataError::Invalid(FIELD))?;
    let [incarnation, container_id, instance_id] =
        [&incarnation, &container.container_id, &role.instance_id]
            .map(|value| quick_xml::escape::escape(value.trim()).into_owned());
    Ok(format!(
        "<?xml version=\"1.0\" encoding=\"utf-8\"?>\
         <Health xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xmlns:xsd=\"http://www.w3.org/2001/XMLSchema\">\
         <GoalStateIncarnation>{incarnation}</GoalStateIncarnation>\
         <Container><ContainerId>{container_id}</ContainerId><RoleInstanceList><Role>\
         <InstanceId>{instance_id}</InstanceId><Health><State>Ready</State></Health>\
         </Role></RoleInstanceList></Container></Health>"
    ))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GoalState {
    incarnation: String,
    container: Container,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    container_id: String,
    role_instance_list: RoleInstanceList,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RoleInstanceList {
    role_instance: Vec<RoleInstance>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RoleInstance {
    instance_id: String,
}
