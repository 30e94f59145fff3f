//! Forms of version 1 that cloud-init accepts, and files that earlier releases stored.

use super::*;

/// Returns a file whose line 3 is the NIC ens18 with these keys.
fn nic(keys: &str) -> String {
    format!("version: 1\nconfig:\n- {{type: physical, name: ens18, {keys}}}\n")
}

const WITH_METRICS: &str = "subnets: [{type: dhcp4, metric: 300}, \
    {type: static, address: 192.0.2.11/24, metric: 50, mtu: 1400, routes: [\
    {destination: 198.51.100.0/24, gateway: 192.0.2.1}, {destination: 203.0.113.0/24, gateway: 192.0.2.1, metric: 7}]}]";

#[test]
fn files_without_settings_are_valid() {
    for text in [
        "",
        "#network:\n#  version: 1\n",
        "version: 1\nconfig:\n",
        "config: disabled\n",
        "network: {config: disabled}\n",
        "version: 2\nethernets: {}\n",
    ] {
        assert_eq!(valid(text), NetworkSettings::default(), "{text}");
    }
}

#[test]
fn loose_spellings_of_values_are_accepted() {
    let expected = config_network(
        "{interfaces: [{name: ens18, addresses: [192.0.2.11/24], routes: [{to: default, via: 192.0.2.1}]}], \
         nameservers: [192.0.2.53, 192.0.2.54], searchDomains: [a.example, b.example]}",
    );
    for address in ["192.0.2.11", "192.0.2.11/255.255.255.0"] {
        let text = nic(&format!(
            "subnets: [{{type: static, ipv4: true, control: auto, address: {address}, gateway: '', \
             routes: [{{destination: default, gateway: 192.0.2.1}}], \
             dns_nameservers: 192.0.2.53 192.0.2.54, dns_search: a.example b.example}}]"
        ));
        assert_eq!(valid(&text), expected);
        assert_eq!(
            warnings(&text).contains("so /24 is used"),
            !address.contains('/')
        );
    }
    let ipv6 = valid(&nic("subnets: [{type: static6, address: '2001:db8::7'}]"));
    assert_eq!(ipv6.interfaces[0].addresses[0].prefix_len(), 64);
}

#[test]
fn invalid_search_domain_is_skipped_and_the_address_is_kept() {
    // A line break would add a setting to systemd-resolved's file.
    for domain in ["my_lab.example", "\"a\\nDNS=192.0.2.66\""] {
        let text = format!("{PROXMOX}      - {domain}\n");
        assert_eq!(valid(&text), valid(PROXMOX));
        let warning = warnings(&text);
        assert!(
            warning.starts_with("16:9 the invalid search domain"),
            "{warning}"
        );
        assert!(!warning.contains('\n'), "{warning}");
    }
}

#[test]
fn subnet_metric_applies_to_dhcp_and_to_routes_without_a_metric() {
    let network = valid(&nic(WITH_METRICS));
    let found = &network.interfaces[0];
    assert_eq!((found.dhcp_metric, found.mtu), (Some(300), Some(1400)));
    assert_eq!(
        (found.routes[0].metric, found.routes[1].metric),
        (Some(50), Some(7))
    );
}

#[test]
fn top_level_route_goes_to_the_nic_that_reaches_its_gateway() {
    let text = nic("subnets: [{type: dhcp}]")
        + "- {type: route, destination: 203.0.113.0/24, gateway: 192.0.2.1}\n\
           - {type: physical, name: ens19, subnets: [{type: static, address: 192.0.2.11/24}]}\n";
    let counts = |text: &str| -> Vec<usize> {
        valid(text)
            .interfaces
            .iter()
            .map(|one| one.routes.len())
            .collect()
    };
    assert_eq!(counts(&text), [0, 1]);
    let other_gateway = text.replace("gateway: 192.0.2.1", "gateway: 198.51.100.1");
    assert_eq!(counts(&other_gateway), [1, 0]);
    assert_refused(
        &other_gateway.replace("dhcp", "manual"),
        "cannot determine the NIC",
    );
}

#[test]
fn misspelt_key_fails_validation_but_the_machine_gets_an_address() {
    let text = PROXMOX.replace("subnets:", "subnet:");
    assert_refused(&text, "6:7 unknown key \"subnet\" (did you mean subnets?)");
    assert!(on_machine(&text).settings.interfaces[0].dhcp);

    let text = PROXMOX.replace("gateway:", "gateway4:");
    assert_refused(
        &text,
        "10:9 unknown key \"gateway4\" (did you mean gateway?)",
    );
    let seed = on_machine(&text);
    assert_eq!(
        seed.settings.interfaces[0].addresses[0].to_string(),
        "192.0.2.11/24"
    );
    assert!(seed.findings(&[])[0].is_serious);
}

#[test]
fn name_eth0_without_a_mac_address_is_a_warning() {
    let text = nic("subnets: [{type: static, address: 192.0.2.11/24}]");
    assert_eq!(warnings(&text), "");
    assert_eq!(warnings(PROXMOX), "");
    assert!(warnings(&text.replace("ens18", "eth0")).contains("eth0 probably matches no NIC"));
}

#[test]
fn nameservers_of_a_seed_keep_those_from_dhcp_but_those_of_a_config_do_not() {
    let text = nic("subnets: [{type: dhcp4}, {type: ipv6_slaac}]")
        + "- {type: nameserver, address: [192.0.2.53]}\n";
    let seed = valid(&text);
    for (section, expected) in [("{}", true), ("{nameservers: [192.0.2.54]}", false)] {
        let merged = config_network(section).with_cloud_init_fallback(&seed);
        assert_eq!(merged.keeps_dhcp_dns, expected, "{section}");
    }
}

#[test]
fn file_of_an_earlier_release_keeps_its_meaning() {
    assert_eq!(
        SeedNetwork::from_stored(PROXMOX.as_bytes()).settings,
        valid(PROXMOX)
    );
    let text = nic(&format!("colour: red, accept-ra: true, {WITH_METRICS}"))
        + "- {type: physical, name: ens19, subnet: []}\n- {type: nameserver, address: 192.0.2.53}\n";
    let mut seed = SeedNetwork::from_stored(text.replace("metric: 7", "metric: low").as_bytes());
    assert!(
        seed.findings(&[])[0]
            .message
            .contains("unknown key \"colour\"")
    );
    assert!(!seed.settings.interfaces.remove(1).dhcp);
    let expected = config_network(
        "{interfaces: [{name: ens18, dhcp: true, dhcpOptions: {ipv6: false}, addresses: [192.0.2.11/24], \
         routes: [{to: 198.51.100.0/24, via: 192.0.2.1}, {to: 203.0.113.0/24, via: 192.0.2.1}]}], nameservers: [192.0.2.53]}",
    );
    assert_eq!(seed.settings, expected);
}
