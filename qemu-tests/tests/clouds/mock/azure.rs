//! Azure's Instance Metadata Service and wire server, at one address.

use serde_json::{Value, json};

use super::http::{Request, Response, leaf_text};
use super::{HOSTNAME, PUBLIC_ADDRESS};
use crate::network::{GUEST, guest_mac};

/// API versions that have user data.
const API_VERSIONS: [&str; 3] = ["2021-01-01", "2021-02-01", "2021-08-01"];

const INCARNATION: u32 = 3;
const CONTAINER: &str = "c4a1e7d2-90b5-4f36-b8c3-1e5a7d9f2b60";
const ROLE_INSTANCE: &str = "58f2b6c1-7e3a-4d09-a4b7-c92e0d1f6a85._Instance-7";

pub fn respond(request: &Request, user_data: Option<&[u8]>) -> Response {
    match request.path() {
        "/machine" | "/machine/" => wire_server(request),
        _ => metadata_service(request, &metadata(user_data)),
    }
}

fn metadata_service(request: &Request, metadata: &Value) -> Response {
    let version = request.query("api-version").unwrap_or_default();
    if request.header("metadata") != Some("true")
        || request.header("x-forwarded-for").is_some()
        || !API_VERSIONS.contains(&version)
    {
        return Response::error(400);
    }
    if request.method != "GET" {
        return Response::error(405);
    }
    let path = request.path().strip_prefix("/metadata/instance");
    let Some(value) = path.and_then(|path| metadata.pointer(path)) else {
        return Response::error(404);
    };
    match (leaf_text(value), request.query("format")) {
        (Some(text), Some("text")) => Response::ok(text),
        (None, None | Some("json")) => Response::ok(value.to_string()),
        _ => Response::error(400),
    }
}

/// Azure returns numbers as strings, and missing values as empty strings.
fn metadata(user_data: Option<&[u8]>) -> Value {
    json!({
        "compute": {
            "customData": "",
            "location": "WestEurope",
            "name": "Instance-7",
            "osProfile": {"adminUsername": "unused", "computerName": HOSTNAME},
            "platformFaultDomain": "0",
            "resourceGroupName": "Shop-Prod",
            "resourceId": "/subscriptions/6d1c9f0e-27b4-4e53-8a61-f03b5c7d9e12/resourceGroups/Shop-Prod/providers/Microsoft.Compute/virtualMachines/Instance-7",
            "userData": data_encoding::BASE64.encode(user_data.unwrap_or_default()),
            "vmId": "9a3d5f71-2b8c-4e06-b1d4-7c6e0f8a2d39",
            "vmScaleSetName": "",
            "zone": "2",
        },
        "network": {"interface": [{
            "ipv4": {
                "ipAddress": [
                    {"privateIpAddress": GUEST, "publicIpAddress": PUBLIC_ADDRESS},
                    {"privateIpAddress": "198.51.100.8", "publicIpAddress": ""},
                ],
                "subnet": [{"address": "198.51.100.0", "prefix": "24"}],
            },
            "ipv6": {"ipAddress": []},
            "macAddress": guest_mac().replace(':', "").to_uppercase(),
        }]},
    })
}

fn wire_server(request: &Request) -> Response {
    if request.header("x-ms-version") != Some("2012-11-30") {
        return Response::error(400);
    }
    match (request.method.as_str(), request.query("comp")) {
        ("GET", Some("goalstate")) => Response::ok(goal_state()),
        ("POST", Some("health")) if is_ready_report(request) => Response::ok(""),
        _ => Response::error(400),
    }
}

fn goal_state() -> String {
    format!(
        r#"<?xml version="1.0" encoding="utf-8"?>
<GoalState xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:noNamespaceSchemaLocation="goalstate10.xsd">
  <Version>2012-11-30</Version>
  <Incarnation>{INCARNATION}</Incarnation>
  <Machine><ExpectedState>Started</ExpectedState></Machine>
  <Container>
    <ContainerId>{CONTAINER}</ContainerId>
    <RoleInstanceList>
      <RoleInstance>
        <InstanceId>{ROLE_INSTANCE}</InstanceId>
        <State>Started</State>
      </RoleInstance>
    </RoleInstanceList>
  </Container>
</GoalState>"#
    )
}

/// Compares the whole report, apart from whitespace, the XML declaration and the root's attributes.
fn is_ready_report(request: &Request) -> bool {
    let expected = format!(
        "<GoalStateIncarnation>{INCARNATION}</GoalStateIncarnation><Container>\
         <ContainerId>{CONTAINER}</ContainerId><RoleInstanceList><Role>\
         <InstanceId>{ROLE_INSTANCE}</InstanceId><Health><State>Ready</State></Health>\
         </Role></RoleInstanceList></Container></Health>"
    );
    let report: String = request.body.split_whitespace().collect();
    let root = report
        .split_once("<Health")
        .and_then(|(_, rest)| rest.split_once('>'));
    let content_type = request.header("content-type").unwrap_or_default();
    content_type.starts_with("text/xml") && root.is_some_and(|(_, content)| content == expected)
}
