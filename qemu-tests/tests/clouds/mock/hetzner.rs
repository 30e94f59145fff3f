//! Hetzner Cloud's metadata service, as cloud-init and hcloud-go read it.

use super::HOSTNAME;
use super::http::{Request, Response};
use crate::network::{GATEWAY, GUEST, GUEST_IPV6, guest_mac};

pub fn respond(request: &Request, user_data: Option<&[u8]>) -> Response {
    match (request.method.as_str(), request.target.as_str(), user_data) {
        ("GET", "/hetzner/v1/metadata", _) => Response::ok(metadata()),
        ("GET", "/hetzner/v1/userdata", Some([])) => Response::new(204, "", b""),
        ("GET", "/hetzner/v1/userdata", Some(data)) => Response::ok(data),
        ("GET", ..) => Response::error(404),
        _ => Response::error(405),
    }
}

/// The instance ID is a number that needs more than 32 bits, and `region` is the network zone.
fn metadata() -> String {
    let mac = guest_mac();
    format!(
        r#"availability-zone: fsn1-dc14
hostname: {HOSTNAME}
instance-id: 4815162342
local-ipv4: ''
network-config:
  config:
  - mac_address: {mac}
    name: eth0
    subnets:
    - ipv4: true
      type: dhcp
    - address: {GUEST_IPV6}/64
      dns_nameservers:
      - 2001:db8::53
      gateway: fe80::1
      ipv6: true
      type: static
    type: physical
  - address:
    - {GATEWAY}
    interface: eth0
    type: nameserver
  version: 1
public-ipv4: {GUEST}
public-keys: []
region: eu-central
vendor_data: "Content-Type: text/cloud-config\n\n#cloud-config\nfqdn: {HOSTNAME}\n\
  manage_etc_hosts: true\n"
"#
    )
}
