mod version1;
mod version2;

use super::*;

const PROXMOX: &str = "version: 1
config:
    - type: physical
      name: eth0
      mac_address: 'BC:24:11:00:00:01'
      subnets:
      - type: static
        address: '192.0.2.11'
        netmask: '255.255.255.0'
        gateway: '192.0.2.1'
    - type: nameserver
      address:
      - '192.0.2.1'
      search:
      - 'example'
";

/// Returns the network settings of a machine config whose `machine.network` is `section`.
fn config_network(section: &str) -> NetworkSettings {
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: worker, hostname: w1, network: {section}}}\n\
         cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: v1.37.0}}\n"
    );
    crate::parse_and_validate(text.as_bytes())
        .unwrap()
        .config
        .network()
        .clone()
}

/// Reads a file as a machine does after it has stored the file.
fn on_machine(text: &str) -> SeedNetwork {
    SeedNetwork::from_stored(SeedNetwork::stored_form(text).as_bytes())
}

/// Returns the settings of a file that must pass validation.
fn valid(text: &str) -> NetworkSettings {
    SeedNetwork::validate(text.as_bytes()).expect(text);
    on_machine(text).settings
}

fn warnings(text: &str) -> String {
    SeedNetwork::validate(text.as_bytes())
        .expect(text)
        .join("; ")
}

fn assert_refused(text: &str, expected: &str) {
    let error = SeedNetwork::validate(text.as_bytes())
        .expect_err(text)
        .to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn proxmox_cloud_init_network_config_parses_to_the_equivalent_network_settings() {
    let expected = config_network(
        "{interfaces: [{hardwareAddress: 'bc:24:11:00:00:01', addresses: [192.0.2.11/24], routes: [{to: default, via: 192.0.2.1}]}], \
         nameservers: [192.0.2.1], searchDomains: [example]}",
    );
    let wrapped = format!("network:\n  {}", PROXMOX.replace('\n', "\n  "));
    let with_bom = format!("\u{feff}{}", PROXMOX.replace('\n', "\r\n"));
    for text in [
        PROXMOX,
        &wrapped,
        &with_bom,
        &PROXMOX.replace("'255.255.255.0'", "24"),
    ] {
        assert!(is_cloud_init_network_config(text.as_bytes()), "{text}");
        assert_eq!(
            parse_cloud_init_network_config(text.as_bytes()).unwrap(),
            expected,
            "{text}"
        );
    }
}

#[test]
fn parses_dhcp_ipv6_routes_and_a_gateway_outside_the_subnet() {
    let seed = "version: 1
config:
- {type: physical, name: ens18, mtu: 9000, subnets: [{type: dhcp4}, {type: ipv6_slaac}]}
- type: physical
  name: ens19
  subnets:
  - {type: static, address: 198.51.100.7/32, gateway: 198.51.100.1, dns_nameservers: 198.51.100.53, dns_search: ['.']}
  - type: static6
    address: '2001:db8::7/64'
    routes: [{network: '2001:db8:1::', prefix: 48, gateway: '2001:db8::1', metric: 5}]
";
    let expected = config_network(
        "{interfaces: [{name: ens18, dhcp: true, mtu: 9000}, {name: ens19, addresses: [198.51.100.7/32, '2001:db8::7/64'], \
         routes: [{to: default, via: 198.51.100.1, onLink: true}, {to: '2001:db8:1::/48', via: '2001:db8::1', metric: 5}]}], \
         nameservers: [198.51.100.53]}",
    );
    assert_eq!(
        parse_cloud_init_network_config(seed.as_bytes()).unwrap(),
        NetworkSettings {
            keeps_dhcp_dns: true,
            ..expected
        }
    );
}

#[test]
fn invalid_network_config_value_is_rejected_with_line_and_column() {
    for (old, new, expected) in [
        ("version: 1", "version: 3", "1:10 the version"),
        (
            "physical",
            "bond",
            "3:13 only network-config entries of type physical, nameserver and route",
        ),
        ("BC:24", "BC-24", "5:20 invalid MAC address"),
        ("type: static", "type: statik", "7:15 unknown subnet type"),
        ("'192.0.2.11'", "192.0.2.311", "8:18 invalid IP address"),
        ("255.255.255.0", "255.0.255.0", "9:18 invalid netmask"),
        (" address", " adress", "address is missing"),
    ] {
        let text = PROXMOX.replacen(old, new, 1);
        let error = parse_cloud_init_network_config(text.as_bytes())
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn machine_config_takes_precedence_over_cloud_init_network_config() {
    let seed = parse_cloud_init_network_config(PROXMOX.as_bytes()).unwrap();
    assert_eq!(config_network("{}").with_cloud_init_fallback(&seed), seed);
    let own_dns = config_network("{nameservers: [192.0.2.53], timeServers: [192.0.2.9]}");
    let merged = own_dns.with_cloud_init_fallback(&seed);
    assert_eq!(merged.interfaces, seed.interfaces);
    assert_eq!(
        (&merged.nameservers, &merged.time_servers),
        (&own_dns.nameservers, &own_dns.time_servers)
    );
    let own_interface = config_network("{interfaces: [{name: eth0, dhcp: true}]}");
    assert_eq!(own_interface.with_cloud_init_fallback(&seed), own_interface);
}
