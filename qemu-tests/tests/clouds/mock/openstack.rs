//! Nova's metadata service and config drive.

use std::path::{Path, PathBuf};

use qemu_tests::put;
use serde_json::{Value, json};

use super::http::{Request, Response};
use super::{HOSTNAME, PUBLIC_ADDRESS};
use crate::network::{GATEWAY, GUEST, GUEST_IPV6, guest_mac};
use crate::process::sh;

const VERSIONS: [&str; 2] = ["2018-08-27", "latest"];
const LINK: &str = "tap7f3a91c2-5e";

pub fn respond(request: &Request, user_data: Option<&[u8]>) -> Response {
    if request.method != "GET" {
        return Response::error(405);
    }
    match request.target.split('/').collect::<Vec<_>>()[..] {
        ["", "openstack"] => Response::ok(VERSIONS.join("\n")),
        ["", "openstack", version, file] if VERSIONS.contains(&version) => {
            match (file, user_data) {
                ("meta_data.json", _) => Response::ok(metadata()),
                ("network_data.json", _) => Response::ok(network_data(
                    &json!({"id": "network0", "link": LINK, "type": "ipv4_dhcp"}),
                )),
                ("user_data", Some(data)) => Response::ok(data),
                _ => Response::error(404),
            }
        }
        ["", "latest", "meta-data", ""] => Response::ok("public-ipv4"),
        ["", "latest", "meta-data", "public-ipv4"] => Response::ok(PUBLIC_ADDRESS),
        _ => Response::error(404),
    }
}

/// Creates the config drive of an instance on a network without DHCP, and returns the ISO's path.
pub fn create_config_drive(home: &Path, user_data: &str) -> anyhow::Result<PathBuf> {
    let ipv4 = json!({
        "id": "network0", "link": LINK, "type": "ipv4",
        "ip_address": GUEST, "netmask": "255.255.255.0",
        "routes": [{"network": "0.0.0.0", "netmask": "0.0.0.0", "gateway": GATEWAY}],
        "services": [{"type": "dns", "address": GATEWAY}],
    });
    let root = home.join("config-drive");
    for version in VERSIONS {
        let folder = root.join("openstack").join(version);
        std::fs::create_dir_all(&folder)?;
        put(&folder.join("meta_data.json"), &metadata())?;
        put(&folder.join("network_data.json"), &network_data(&ipv4))?;
        put(&folder.join("user_data"), user_data)?;
    }
    sh(
        r#"xorriso -as mkisofs -quiet -l -J -r -V config-2 -o "$1.iso" "$1""#,
        &[&root.display().to_string()],
    )?;
    Ok(root.with_extension("iso"))
}

fn metadata() -> String {
    let metadata = json!({
        "uuid": "0b7e6f52-3c1d-4a89-9e40-5d2f8c6a1b73",
        "availability_zone": "rack-2",
        "hostname": format!("{HOSTNAME}.novalocal"),
        "name": "Instance 7",
        "launch_index": 0,
        "random_seed": "c2VlZA==",
        "devices": [],
    });
    metadata.to_string()
}

/// Nova writes an IPv6 prefix length as a netmask.
fn network_data(ipv4: &Value) -> String {
    let data = json!({
        "links": [{"id": LINK, "type": "ovs", "mtu": 1450, "ethernet_mac_address": guest_mac()}],
        "networks": [ipv4, {
            "id": "network1", "link": LINK, "type": "ipv6",
            "ip_address": GUEST_IPV6, "netmask": "ffff:ffff:ffff:ffff::",
            "routes": [{"network": "::", "netmask": "::", "gateway": "2001:db8:7::1"}],
            "services": [],
        }],
        "services": [{"type": "dns", "address": GATEWAY}],
    });
    data.to_string()
}
