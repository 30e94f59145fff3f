//! Tests data center networking: a VLAN with its own routing table on an LACP bond of two NICs, and
//! a NIC in a VRF. It also covers a failover NIC that appears twice, an MTU from DHCP, routes from
//! a routing daemon, and a syslog server whose name resolves late.
//!
//! The link partner is a network namespace in the same machine, connected by veth pairs.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{Deadline, Image, Lan, Machine, TestDir, lone_control_plane, machinectl, put};

/// Sets up the link partner, which has the same bond and VLAN and accepts TCP connections.
const PARTNER: &str = "(set -e
ip netns add partner
for n in 7 8 9; do ip link add en$n type veth peer name en$n netns partner; done
cd /tmp
cat >partner.sh <<'END'
set -e
ip link add bond0 type bond mode 802.3ad miimon 100 lacp_rate fast
for n in 8 9; do ip link set en$n master bond0; ip link set en$n up; done
ip link set bond0 up
ip link add link bond0 name bond0.100 type vlan id 100
ip address add 192.0.2.1/24 dev bond0.100
ip link set bond0.100 up
ip address add 203.0.113.1/24 dev en7
ip link set en7 up
socat TCP-LISTEN:7777,fork,reuseaddr EXEC:'echo heard' &
END
ip link add en5 type veth peer name leases
mkdir -p /run/systemd/network
cat >/run/systemd/network/05-leases.network <<'END'
[Match]
Name=leases
[Network]
Address=198.18.5.1/24
DHCPServer=yes
[DHCPServer]
PersistLeases=no
EmitRouter=no
EmitDNS=no
SendOption=26:uint16:1400
END
ip netns exec partner sh partner.sh >/dev/null 2>&1 </dev/null &)";

const NETWORK: &str = "  network:
    firewall: {ingress: [{name: dhcp-server, protocol: udp, ports: ['67']}]}
    interfaces:
      - {hardwareAddress: 'CARD', addresses: [198.18.9.2/24]}
      - {name: en5, dhcp: true, dhcpOptions: {ipv6: false}}
      - {driver: virtio_net, dhcp: true}
      - name: bond0
        bond:
          mode: 802.3ad
          lacpRate: fast
          interfaces: [en8, en9]
      - name: bond0.100
        vlan: {id: 100, link: bond0}
        addresses: [192.0.2.2/24]
        routes: [{to: 198.51.100.0/24, via: 192.0.2.1, table: 100}]
        routingRules: [{from: 192.0.2.2/32, table: 100}]
      - {name: en7, addresses: [203.0.113.2/24]}
      - {name: tenant, vrf: {table: 200, interfaces: [en7]}}
";

#[test]
fn vlan_on_a_bond_survives_a_link_failure_and_is_removed_with_its_config() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("vlan-on-bond")?);
    let home = test_dir.path();
    let (demo, mut spec) = lone_control_plane(home)?;
    spec.lan = Some(Lan::with_standby()?);
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("machined: maintenance", 180)?;
    machine.sh(PARTNER, 60)?;
    let plain = std::fs::read_to_string(demo.join("cp1.yaml"))?;
    let hostname = "  hostname: cp1\n";
    ensure!(plain.contains(hostname), "{plain}");
    let network = NETWORK.replace("CARD", &spec.mac());
    let bonded = plain.replacen(hostname, &format!("{hostname}{network}"), 1);
    let node = format!("cp1={}", machine.api);
    apply(home, &node, &bonded)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        60,
    )?;

    wait_for_partner(&mut machine)?;
    let bond = machine.sh("cat /proc/net/bonding/bond0", 30)?;
    ensure!(bond.matches("MII Status: up").count() == 3, "{bond}");
    check_routes(&mut machine)?;
    machine.sh("ip netns exec partner ip link set en8 down", 30)?;
    wait_for_partner(&mut machine)?;

    check_failover_nic(&mut machine)?;
    let deadline = Deadline::new(120, "the MTU from DHCP");
    while !machine
        .sh("cat /sys/class/net/en5/mtu", 30)?
        .contains("1400")
    {
        deadline.left()?;
        std::thread::sleep(std::time::Duration::from_secs(1));
    }

    // This change recreates the bond and its VLAN. Routes and addresses that other programs have
    // added to a NIC must survive a change of that NIC's network file.
    machine.sh(ADD_FOREIGN_ROUTE_AND_ADDRESS, 30)?;
    let ca = machine.sh("cat /etc/kubernetes/pki/ca.crt", 30)?;
    let syslog = format!(
        "{hostname}  syslog: {{server: 'tls://logs.rack:6514', ca: {}}}\n",
        serde_json::Value::from(ca.trim())
    );
    let logged = bonded
        .replace("lacpRate: fast", "lacpRate: slow")
        .replace("[198.18.9.2/24]", "[198.18.9.2/24, 198.18.9.3/24]")
        .replacen(hostname, &syslog, 1);
    apply(home, &node, &logged)?;
    let deadline = Deadline::new(120, "the bond to be recreated");
    while !machine
        .sh("cat /proc/net/bonding/bond0 || true", 30)?
        .contains("rate: slow")
    {
        deadline.left()?;
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    wait_for_partner(&mut machine)?;
    let deadline = Deadline::new(60, "the NIC's second address");
    while !machine
        .sh("ip -color=never -brief address", 30)?
        .contains("198.18.9.3/24")
    {
        deadline.left()?;
    }
    let remaining = machine.sh(
        "ip -color=never route show 198.18.10.0/24; ip -color=never -brief address",
        30,
    )?;
    ensure!(
        remaining.contains("nhid 77") && remaining.contains("198.18.9.200/32"),
        "{remaining}"
    );
    check_late_syslog_delivery(home, &mut machine, &node, &logged)?;

    apply(home, &node, &plain)?;
    let deadline = Deadline::new(120, "the bond to be removed");
    while machine.sh("ls /sys/class/net", 30)?.contains("bond0") {
        deadline.left()?;
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    let remaining = machine.sh("ip -color=never -brief link", 30)?;
    ensure!(
        remaining.contains("en8") && remaining.contains("en9"),
        "{remaining}"
    );
    machine.cut_power();
    test_dir.done();
    Ok(())
}

/// Adds a route and an address, as a routing daemon and keepalived would.
const ADD_FOREIGN_ROUTE_AND_ADDRESS: &str = "set -e
card=$(ip -color=never -brief address | grep 198.18.9.2/ | cut -d' ' -f1)
ip nexthop add id 77 via 198.18.9.9 dev $card proto 196
ip route add 198.18.10.0/24 nhid 77 proto 196
ip address add 198.18.9.200/32 dev $card";

/// Checks that only one of the failover NIC's two interfaces gets the address. The kernel itself
/// manages the second interface, which has the same MAC address.
fn check_failover_nic(machine: &mut Machine) -> anyhow::Result<()> {
    let deadline = Deadline::new(60, "the failover NIC's address");
    loop {
        let all = machine.sh(
            "ip -color=never -brief address; ip -color=never -brief link",
            30,
        )?;
        match all.matches("198.18.9.2/24").count() {
            0 => deadline.left()?,
            1 => break,
            _ => anyhow::bail!("both interfaces have the address: {all}"),
        };
    }
    let standby_status = "for card in /sys/class/net/*/master/device; do \
        networkctl --no-pager status $(echo $card | cut -d/ -f5); done";
    let standby_status = machine.sh(standby_status, 30)?;
    ensure!(standby_status.contains("(unmanaged)"), "{standby_status}");
    Ok(())
}

/// The syslog server's name does not resolve at first, and the machine must report that. Once it
/// resolves, the earlier messages must be delivered, one per line.
fn check_late_syslog_delivery(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    machine.console("machined: unit-crash-loop machined-syslog.service: ", 180)?;
    let collect = "cat /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/apiserver.key >/run/collector.pem; \
        (setsid ip netns exec partner socat -u OPENSSL-LISTEN:6514,reuseaddr,fork,verify=0,cert=/run/collector.pem \
        OPEN:/run/collected,creat,append >/dev/null 2>&1 </dev/null &)";
    machine.sh(collect, 30)?;
    let hosts_entry = "  network:\n    hosts: [{ip: 192.0.2.1, names: [logs.rack]}]\n";
    apply(home, node, &config.replacen("  network:\n", hosts_entry, 1))?;
    let line =
        "until grep -q '^<[0-9]*>1 .* machined .*machined-syslog' /run/collected; do sleep 1; done";
    machine.sh(line, 120)?;
    Ok(())
}

fn apply(home: &Path, node: &str, text: &str) -> anyhow::Result<()> {
    let file = home.join("links.yaml");
    put(&file, text)?;
    let file = file.display().to_string();
    machinectl(home, &["apply-config", "-n", node, "-f", &file], 60).map(drop)
}

fn wait_for_partner(machine: &mut Machine) -> anyhow::Result<()> {
    wait_for_response(machine, "192.0.2.1:7777")
}

fn wait_for_response(machine: &mut Machine, address: &str) -> anyhow::Result<()> {
    let deadline = Deadline::new(180, format!("a response from {address}"));
    let connect = format!("socat -T 3 - TCP:{address},connect-timeout=3 </dev/null || true");
    while !machine.sh(&connect, 60)?.contains("heard") {
        deadline.left()?;
    }
    Ok(())
}

/// Checks that traffic from the VLAN's address uses its own routing table, and that the VRF's NIC
/// is used only from inside the VRF.
fn check_routes(machine: &mut Machine) -> anyhow::Result<()> {
    wait_for_response(machine, "203.0.113.1:7777,so-bindtodevice=tenant")?;
    for (route, device) in [
        ("198.51.100.9 from 192.0.2.2", "dev bond0.100"),
        ("203.0.113.1 vrf tenant", "dev en7"),
    ] {
        let chosen = machine.sh(&format!("ip -color=never route get {route}"), 30)?;
        ensure!(chosen.contains(device), "{chosen}");
    }
    let chosen = machine.sh("ip -color=never route get 203.0.113.1 || true", 30)?;
    ensure!(!chosen.contains("en7"), "{chosen}");
    Ok(())
}
