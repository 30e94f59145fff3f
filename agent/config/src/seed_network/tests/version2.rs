//! Version 2, as users of libvirt, Incus and KubeVirt write it.

use super::*;
use crate::types::InterfaceSelector;

/// The same network as [`PROXMOX`].
const STATIC: &str = "version: 2
ethernets:
  uplink:
    match:
      macaddress: BC:24:11:00:00:01
    dhcp4: no
    addresses:
      - 192.0.2.11/24
    gateway4: 192.0.2.1
    nameservers:
      addresses: [192.0.2.1]
      search: [example]
";

fn ethernets(entries: &str) -> String {
    format!("version: 2\nethernets: {{{entries}}}\n")
}

#[test]
fn every_form_of_a_static_address_gives_the_same_settings() {
    let utf16 = std::iter::once(0xfeff).chain(STATIC.encode_utf16());
    let utf16 = crate::decode_to_utf8(utf16.flat_map(u16::to_le_bytes).collect());
    for text in [
        STATIC.to_owned(),
        String::from_utf8(utf16).unwrap(),
        format!("\u{feff}{}", STATIC.replace('\n', "\r\n")),
        format!("#cloud-config\n---\n{STATIC}---\n"),
        format!(
            "network:\n  renderer: networkd\n  {}",
            STATIC.replace('\n', "\n  ")
        ),
        STATIC.replace('\n', "  \n\n"),
        STATIC.trim_end().to_owned(),
        STATIC.replace("version: 2", "\"version\": \"2\""),
        STATIC.replace("dhcp4: no", "<<: {dhcp4: False, gateway6: ''}"),
        STATIC.replace("/24", "/24: {label: main}"),
        STATIC.replace(
            "gateway4: 192.0.2.1",
            "routes: [{to: default, via: 192.0.2.1}]",
        ),
        STATIC.replace(
            "gateway4: 192.0.2.1",
            "routes: [{to: 0.0.0.0/0, via: 192.0.2.1}]",
        ),
    ] {
        assert!(is_cloud_init_network_config(text.as_bytes()), "{text}");
        assert_eq!(valid(&text), valid(PROXMOX), "{text}");
        assert_eq!(warnings(&text), "", "{text}");
    }
}

#[test]
fn entries_have_the_meaning_of_the_equivalent_machine_config() {
    for (entries, interfaces) in [
        (
            "eth0: {dhcp4: true}",
            "{name: eth0, dhcp: true, dhcpOptions: {ipv6: false}}",
        ),
        (
            "ens3: {dhcp4: true, addresses: ['2001:db8::2/120'], gateway6: '2001:db8::1'}",
            "{name: ens3, dhcp: true, dhcpOptions: {ipv6: false}, addresses: ['2001:db8::2/120'], \
             routes: [{to: '::/0', via: '2001:db8::1'}]}",
        ),
        (
            "all: {match: {name: '*'}, dhcp4: yes, accept-ra: on}, ens4: {addresses: [192.0.2.11/24], mtu: 9000}",
            "{name: ens4, addresses: [192.0.2.11/24], mtu: 9000}, {name: 'e*', dhcp: true}",
        ),
        (
            "all: {match: {driver: [virtio_net]}, dhcp4: true, dhcp6: true}",
            "{driver: virtio_net, dhcp: true}",
        ),
        (
            "ens3: {dhcp4: true}, ens4: {dhcp4: true, dhcp4-overrides: {route-metric: 200}}",
            "{name: ens3, dhcp: true, dhcpOptions: {ipv6: false, routeMetric: 100}}, {name: ens4, \
             dhcp: true, dhcpOptions: {ipv6: false, routeMetric: 200}}",
        ),
        (
            "ens3: {addresses: [192.0.2.11/32], routes: [{to: default, via: 192.0.2.1, on-link: \
             true, table: 10, metric: 5}, {to: 198.51.100.9, scope: link}], routing-policy: \
             [{from: 192.0.2.11, table: 10}]}",
            "{name: ens3, addresses: [192.0.2.11/32], routes: [{to: default, via: 192.0.2.1, \
             onLink: true, table: 10, metric: 5}, {to: 198.51.100.9/32}], routingRules: [{from: \
             192.0.2.11/32, table: 10}]}",
        ),
    ] {
        let expected = config_network(&format!("{{interfaces: [{interfaces}]}}"));
        assert_eq!(valid(&ethernets(entries)), expected, "{entries}");
    }
}

#[test]
fn nic_with_use_routes_false_never_has_the_preferred_default_route() {
    let text = ethernets(
        "ens3: {dhcp4: true, dhcp4-overrides: {use-routes: false}}, ens4: {dhcp4: true, dhcp4-overrides: {use-routes: true}}",
    );
    let nics = valid(&text).interfaces;
    let metrics: Vec<_> = nics.iter().map(|nic| nic.dhcp_metric).collect();
    assert_eq!(metrics, [Some(65535), Some(100)]);
    assert_eq!(warnings(&text).matches("use-routes").count(), 1);
}

#[test]
fn use_dns_false_replaces_the_servers_from_dhcp() {
    for use_dns in [true, false] {
        let keys = format!("dhcp4: true\n    dhcp4-overrides: {{use-dns: {use_dns}}}");
        assert_eq!(
            valid(&STATIC.replace("dhcp4: no", &keys)).keeps_dhcp_dns,
            use_dns
        );
    }
}

#[test]
fn misspelling_any_key_is_reported_and_leaves_no_nic_without_an_address() {
    for file in [STATIC, PROXMOX] {
        let ends = file.match_indices(": ").chain(file.match_indices(":\n"));
        for (end, _) in ends.filter(|(end, _)| !file[..*end].ends_with("uplink")) {
            let mut text = file.to_owned();
            text.insert(end, 'x');
            assert!(SeedNetwork::validate(text.as_bytes()).is_err(), "{text}");
            let seed = on_machine(&text);
            assert!(seed.findings(&[])[0].is_serious, "{text}");
            for nic in &seed.settings.interfaces {
                assert!(nic.dhcp || !nic.addresses.is_empty(), "{text}");
                assert_ne!(nic.selector, InterfaceSelector::Name("e*".to_owned()));
            }
        }
    }
}

#[test]
fn invalid_input_is_refused_with_its_position() {
    const MAC: &str = "macaddress: BC:24:11:00:00:01";
    for (old, new, expected) in [
        (
            "ethernets",
            "ethernet",
            "2:1 unknown key \"ethernet\" (did you mean ethernets?)",
        ),
        ("ethernets", "bonds", "2:1 the section bonds"),
        ("dhcp4: no", "dhcp4: maybe", "6:12 invalid boolean"),
        ("dhcp4: no", "gateway4: 192.0.2.2", "9:5 repeated key"),
        (
            "dhcp4: no",
            "\"\\e[2J\": no",
            "6:5 unknown key \"\\u{1b}[2J\"",
        ),
        ("dhcp4: no", "routes: [default]", "6:14 expected a mapping"),
        (
            "dhcp4: no",
            "routes: [{to: '::/0', via: 192.0.2.1}]",
            "has an IPv4 gateway",
        ),
        (
            "dhcp4: no",
            "routes: [{to: default, type: blackhole}]",
            "of type unicast",
        ),
        (
            "dhcp4: no",
            "routing-policy: [{to: 0.0.0.0/0, mark: 1, table: 9}]",
            "unsupported routing-policy",
        ),
        ("/24", "/33", "8:9 invalid netmask"),
        (MAC, "macaddress: ''", "3:3 this entry selects no NIC"),
        (MAC, "name: '*0'", "5:13 unsupported interface name"),
        (
            MAC,
            "name: \"e\\nDHCP=no\"",
            "5:13 unsupported interface name",
        ),
        (MAC, "driver: v*", "5:15 unsupported driver"),
    ] {
        let text = STATIC.replace(old, new);
        assert!(is_cloud_init_network_config(text.as_bytes()), "{text}");
        assert_refused(&text, expected);
    }
    assert_refused(
        &format!("{STATIC}---\n{STATIC}"),
        "only the first YAML document",
    );
    assert!(!is_cloud_init_network_config(b"version: 2\nupdates: []\n"));
}

#[test]
fn unsupported_key_and_nic_without_an_address_are_warnings() {
    let renamed = STATIC.replace("dhcp4: no", "set-name: lan0");
    assert!(warnings(&renamed).starts_with("6:5 set-name is not supported"));
    let unused = ethernets("ens4: {dhcp4: false}");
    assert!(warnings(&unused).contains("this NIC gets no address"));
    assert!(!valid(&unused).interfaces[0].dhcp);
}

#[test]
fn entries_are_compared_with_the_nics_of_the_machine() {
    let nics = [18, 19].map(|slot: u8| PhysicalNic {
        name: format!("ens{slot}"),
        alternative_names: vec![format!("enp0s{slot}")],
        mac: format!("52:54:00:00:00:{slot}"),
        driver: "virtio_net".to_owned(),
    });
    let findings = |entries: &str| {
        let text = ethernets(&entries.replace("IP", "addresses: [192.0.2.11/24]"));
        on_machine(&text).findings(&nics)
    };
    assert!(
        findings("enp0s18: {IP}, b: {match: {macaddress: '52:54:00:00:00:19'}, dhcp4: true}")
            .is_empty()
    );
    for (entries, expected, is_serious) in [
        ("eth0: {IP}", "no NIC matches the name eth0", true),
        ("eth0: {dhcp4: true}", "no NIC matches the name eth0", false),
        (
            "a: {match: {macaddress: '52:54:00:00:00:20'}, IP}",
            "no NIC matches the MAC address",
            true,
        ),
        (
            "a: {match: {driver: 'virtio*'}, IP}",
            "2 NICs match the driver",
            true,
        ),
        (
            "ens18: {dhcp4: true}, enp0s18: {IP}",
            "another entry selects the same NIC",
            true,
        ),
    ] {
        let found = findings(entries);
        assert_eq!(
            (found.len(), found[0].is_serious),
            (1, is_serious),
            "{found:?}"
        );
        assert!(found[0].message.contains(expected), "{found:?}");
    }
    let many: Vec<_> = (0..20).map(|index| format!("eth{index}: {{IP}}")).collect();
    assert!(
        findings(&many.join(", "))[8]
            .message
            .starts_with("and 12 more")
    );
}

#[test]
fn stored_form_is_version_1_so_that_a_rollback_keeps_the_address() {
    let stored = SeedNetwork::stored_form(STATIC);
    assert!(stored.contains("\"version\": 1"), "{stored}");
    // An earlier release does not know the key that holds the original file.
    let as_earlier_release = stored.replace("machinedOriginalBase64", "unknown");
    let seed = SeedNetwork::from_stored(as_earlier_release.as_bytes());
    assert_eq!(seed.settings, valid(STATIC));
}
