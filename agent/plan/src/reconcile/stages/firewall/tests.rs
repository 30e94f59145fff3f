//! Tests single reconcile passes of the firewall stage.

use std::net::IpAddr;
use std::time::UNIX_EPOCH;

use machine_config::Role;

use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::{DesiredState, FIREWALL_UNIT};
use crate::reconcile::observed::{ObservedFile, ObservedPeerNode, ObservedState, ObservedUnit};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::{STAGE_TABLE, plan_single_stage};
use crate::reconcile::verdict::Verdict;

const DOCUMENT: &str =
    include_str!("../../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

fn desired(machine: &str, control_planes: &[&str]) -> DesiredState {
    desired_with_peers(machine, control_planes, &[])
}

fn parse_addresses(addresses: &[&str]) -> Vec<IpAddr> {
    addresses.iter().map(|ip| ip.parse().unwrap()).collect()
}

fn desired_with_peers(machine: &str, control_planes: &[&str], peers: &[&str]) -> DesiredState {
    let document = DOCUMENT.replacen("machine:\n", &format!("machine:\n{machine}"), 1);
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts {
        control_planes: parse_addresses(control_planes),
        peer_addresses: parse_addresses(peers),
        ..HostFacts::with_node_ip("10.0.2.15".parse().unwrap())
    };
    let secrets = bundle.secrets.unwrap();
    DesiredState::new(&bundle.config, &secrets, &facts, Some(UNIX_EPOCH), None)
}

fn loaded(desired: &DesiredState) -> ObservedState {
    let unit = &desired.firewall;
    let observed_unit = ObservedUnit {
        active_state: "active".to_owned(),
        sub_state: "exited".to_owned(),
        inputs: Some(unit.inputs.clone()),
        ..ObservedUnit::default()
    };
    let file = |f: &crate::render::files::RenderedFile| {
        let (digest, mode) = (f.digest(), f.mode);
        (f.path.clone(), Probe::Seen(ObservedFile { digest, mode }))
    };
    let mut observed = ObservedState::default();
    observed.host.node_ip = Probe::Seen("10.0.2.15".parse().unwrap());
    observed.host.units = [(FIREWALL_UNIT.to_owned(), Probe::Seen(observed_unit))].into();
    observed.host.files = unit.files.iter().map(file).collect();
    observed
}

fn planned_actions(desired: &DesiredState, observed: &ObservedState) -> Vec<String> {
    match plan_single_stage(Stage::Firewall, desired, observed, 0).unwrap() {
        Verdict::Settled => Vec::new(),
        Verdict::Act { actions } => actions.iter().map(ToString::to_string).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn firewall_unit_is_restarted_for_the_first_rules_and_reloaded_when_they_change() {
    let (alone, three) = (desired("", &[]), desired("", &["10.9.0.1", "10.9.0.2"]));
    let mut fresh = loaded(&alone);
    fresh.host.files.clear();
    fresh.host.units.insert(
        FIREWALL_UNIT.to_owned(),
        Probe::Seen(ObservedUnit::default()),
    );
    let written = "write /etc/nftables.d/machined.nft";
    assert_eq!(
        planned_actions(&alone, &fresh),
        [written, "restart machined-firewall.service"]
    );
    assert_eq!(planned_actions(&alone, &loaded(&alone)), [""; 0]);
    let changed = planned_actions(&three, &loaded(&alone));
    assert_eq!(changed, [written, "reload machined-firewall.service"]);
    // An up-to-date file does not prove that the kernel has loaded its rules.
    let mut refused = loaded(&three);
    refused.host.units = loaded(&alone).host.units;
    assert_eq!(
        planned_actions(&three, &refused),
        ["reload machined-firewall.service"]
    );
}

#[test]
fn no_stage_depends_on_the_firewall_stage() {
    let needs_firewall = |needs: &&[Stage]| needs.contains(&Stage::Firewall);
    assert!(
        !STAGE_TABLE
            .iter()
            .any(|(_, needs, _)| needs_firewall(needs))
    );
}

#[test]
fn control_planes_and_firewalled_workers_store_control_plane_addresses() {
    let off = "  network: {firewall: {enabled: false}}\n";
    for (machine, role, learns) in [
        ("", Role::ControlPlane, true),
        (off, Role::ControlPlane, true),
        ("", Role::Worker, true),
        (off, Role::Worker, false),
    ] {
        let mut desired = desired(machine, &["10.0.2.15"]);
        desired.role = role;
        let mut observed = loaded(&desired);
        let other = ObservedPeerNode {
            name: "cp2".to_owned(),
            control_plane: true,
            addresses: vec!["10.9.0.1".parse().unwrap()],
            pod_cidrs: Vec::new(),
            ..ObservedPeerNode::default()
        };
        observed.kube.peers = Probe::Seen([other].into());
        let verdict = plan_single_stage(Stage::Endpoint, &desired, &observed, 0).unwrap();
        let own = (role == Role::ControlPlane).then_some("10.0.2.15");
        let addresses = own.into_iter().chain(["10.9.0.1"]);
        let addresses = addresses.map(|ip| ip.parse().unwrap()).collect();
        let keep = Verdict::from_actions(vec![Action::KeepControlPlanes { addresses }]);
        assert_eq!(verdict == keep, learns, "{verdict:?}");
    }
}

/// Returns the state of a machine that has loaded its rules and lists Nodes with these addresses.
fn loaded_with_nodes(desired: &DesiredState, nodes: &[&[&str]]) -> ObservedState {
    let peers = nodes.iter().map(|addresses| ObservedPeerNode {
        addresses: parse_addresses(addresses),
        ..ObservedPeerNode::default()
    });
    let mut observed = loaded(desired);
    observed.kube.peers = Probe::Seen(peers.collect());
    observed
}

fn assert_stores(desired: &DesiredState, nodes: &[&[&str]], expected: &[&str]) {
    let observed = loaded_with_nodes(desired, nodes);
    let addresses = parse_addresses(expected);
    assert_eq!(
        plan_single_stage(Stage::Firewall, desired, &observed, 0).unwrap(),
        Verdict::from_actions(vec![Action::StorePeerAddresses { addresses }])
    );
}

#[test]
fn peer_addresses_follow_joining_and_deleted_nodes() {
    let known = desired_with_peers("", &[], &["10.9.0.2"]);
    let unchanged = loaded_with_nodes(&known, &[&["10.9.0.2"]]);
    assert_eq!(planned_actions(&known, &unchanged), [""; 0]);
    assert_stores(
        &known,
        &[&["10.9.0.2"], &["fd08::1", "10.8.0.1"]],
        &["10.8.0.1", "10.9.0.2", "fd08::1"],
    );
    assert_stores(&known, &[], &[]);
    let off = "  network: {firewall: {enabled: false}}\n";
    let disabled = desired_with_peers(off, &[], &["10.9.0.2"]);
    assert_stores(&disabled, &[&["10.9.0.2"]], &[]);
}

#[test]
fn peer_addresses_are_kept_while_nodes_cannot_be_listed() {
    let known = desired_with_peers("", &[], &["10.9.0.2"]);
    let mut observed = loaded(&known);
    for peers in [Probe::Absent, Probe::Unreadable("forbidden".to_owned())] {
        observed.kube.peers = peers;
        assert_eq!(planned_actions(&known, &observed), [""; 0]);
    }
}

#[test]
fn each_node_adds_at_most_one_routable_address_per_family() {
    let nodes: [&[&str]; 4] = [
        &[
            "0.0.0.0",
            "127.0.0.1",
            "169.254.0.1",
            "224.0.0.1",
            "255.255.255.255",
        ],
        &["::", "::1", "fe80::1", "ff02::1", "::ffff:10.0.0.1"],
        &["10.9.0.2", "10.9.0.1", "fe80::2", "fd09::2", "fd09::1"],
        &["10.9.0.2"],
    ];
    assert_stores(&desired("", &[]), &nodes, &["10.9.0.2", "fd09::2"]);
}

#[test]
fn joining_node_only_reloads_the_firewall_even_while_more_nodes_join() {
    let (before, after) = (desired("", &[]), desired_with_peers("", &[], &["10.9.0.2"]));
    let observed = loaded_with_nodes(&before, &[&["10.9.0.2"], &["10.9.0.3"]]);
    assert_eq!(
        planned_actions(&after, &observed),
        [
            "store 2 node IPs for the firewall",
            "write /etc/nftables.d/machined.nft",
            "reload machined-firewall.service"
        ]
    );
    let changed = before
        .files()
        .zip(after.files())
        .filter(|(old, new)| old != new);
    assert_eq!(changed.count(), 1);
}
