//! Compute Engine's metadata server.

use serde_json::{Value, json};

use super::http::{Request, Response, leaf_text};
use super::{HOSTNAME, PUBLIC_ADDRESS};
use crate::network::{GATEWAY, GUEST, guest_mac};

pub fn respond(request: &Request, user_data: Option<&[u8]>) -> Response {
    if request.header("metadata-flavor") != Some("Google")
        || request.header("x-forwarded-for").is_some()
    {
        return Response::error(403);
    }
    if request.method != "GET" {
        return Response::error(405);
    }
    match look_up(request, &metadata(user_data)) {
        Some(text) => Response::new(200, "Metadata-Flavor: Google\r\n", text.as_bytes()),
        None => Response::error(404),
    }
}

fn look_up(request: &Request, metadata: &Value) -> Option<String> {
    let path = request.path().strip_prefix("/computeMetadata/v1")?;
    // Other directories are not served recursively, because the real server renames their keys.
    if path.ends_with("/attributes/") && request.query("recursive")?.eq_ignore_ascii_case("true") {
        return metadata
            .pointer(path.trim_end_matches('/'))
            .map(Value::to_string);
    }
    leaf_text(metadata.pointer(path)?)
}

/// The zone contains the project's number, whereas a provider ID needs the project's ID.
fn metadata(user_data: Option<&[u8]>) -> Value {
    let attributes = user_data.map_or(
        json!({}),
        |data| json!({"user-data": String::from_utf8_lossy(data)}),
    );
    json!({
        "project": {"project-id": "shop-prod", "numeric-project-id": 271_828_182_845_u64, "attributes": {}},
        "instance": {
            "attributes": attributes,
            "hostname": format!("{HOSTNAME}.europe-west4-b.c.shop-prod.internal"),
            "id": 3_141_592_653_589_793_238_u64,
            "name": HOSTNAME,
            "network-interfaces": [{
                "access-configs": [{"external-ip": PUBLIC_ADDRESS, "type": "ONE_TO_ONE_NAT"}],
                "gateway": GATEWAY,
                "ip": GUEST,
                "mac": guest_mac(),
            }],
            "zone": "projects/271828182845/zones/europe-west4-b",
        },
    })
}
