//! The real addresses of the clouds' services. Only `main` may use them; tests compare them as text.

use machine_node::provision::platform::{Platform, VendorAddresses};

pub const VENDOR_ADDRESSES: VendorAddresses = VendorAddresses {
    metadata_url: "http://169.254.169.254",
    azure_wire_server_url: "http://168.63.129.16",
    metadata_endpoints: &[
        "169.254.169.254:80",
        "168.63.129.16:80",
        "[fd00:ec2::254]:80",
        "[fd20:ce::254]:80",
    ],
    time_servers,
};

fn time_servers(platform: Platform) -> &'static [&'static str] {
    match platform {
        Platform::Hetzner => &["ntp1.hetzner.de", "ntp2.hetzner.com", "ntp3.hetzner.net"],
        Platform::Aws => &["169.254.169.123"],
        Platform::Gcp => &["169.254.169.254"],
        Platform::Azure => &["time.windows.com"],
        Platform::OpenStack => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vendor_addresses_match_the_manual() {
        let manual = include_str!("../../../docs/clouds/README.md");
        let vendor = VENDOR_ADDRESSES;
        let mut addresses = vec![vendor.metadata_url, vendor.azure_wire_server_url];
        addresses.extend(Platform::ALL.into_iter().flat_map(time_servers).copied());
        for endpoint in vendor.metadata_endpoints {
            endpoint.parse::<std::net::SocketAddr>().unwrap();
            addresses.push(endpoint);
        }
        for address in addresses {
            assert!(manual.contains(&format!("`{address}`")), "{address}");
        }
    }
}
