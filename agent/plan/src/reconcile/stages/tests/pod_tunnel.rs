//! Tests the pod network's tunnel across the stages that plan it, and models the WireGuard device.

use super::{DOCUMENT, NOW, desired_of, execute, fresh, peer, routes, settle};
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::network::tunnel::{
    ObservedTunnel, ObservedTunnelPeer, PublishedTunnelKey, TUNNEL_KEY_ANNOTATION, TunnelDevice,
    TunnelPeer, TunnelPublicKey, path_mtu, pod_mtu,
};
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{ObservedNode, ObservedPeerNode, ObservedState};
use crate::reconcile::pod_network::{PeerProblem, pod_network_paths, published_key};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;
use crate::reconcile::verdict::Verdict;
use crate::render::{ConfigManagedKeys, mtu_in_cni_config};

const OWN_KEY: TunnelPublicKey = TunnelPublicKey([200; 32]);
const ON: &str = "{tunnel: wireguard}";
const OFF: &str = "bridge";
const DUAL_STACK: &str = "{tunnel: wireguard}\n  networking: {podSubnet: \
                          '10.244.0.0/16,fd44::/56', serviceSubnet: '10.96.0.0/16,fd96::/112'}";
const STAGES: [Stage; 4] = [Stage::Firewall, Stage::Node, Stage::Network, Stage::Routes];

pub(super) fn set_device(observed: &mut ObservedState, device: &TunnelDevice) {
    let previous = observed.host.tunnel.seen().cloned().unwrap_or_default();
    observed.host.has_tunnel_key = true;
    observed.host.tunnel = Probe::Seen(ObservedTunnel {
        public_key: Some(OWN_KEY),
        device: device.clone(),
        peers: previous.peers,
    });
}

pub(super) fn set_peers(
    observed: &mut ObservedState,
    set: &[TunnelPeer],
    remove: &[TunnelPublicKey],
) {
    edit_peers(observed, |peers| {
        peers.retain(|old| {
            !remove.contains(&old.public_key)
                && set.iter().all(|new| new.public_key != old.public_key)
        });
        peers.extend(set.iter().map(|new| ObservedTunnelPeer {
            public_key: new.public_key,
            endpoint: Some(new.endpoint),
            allowed_ips: new.allowed_ips.clone(),
            last_handshake: None,
        }));
    });
}

fn edit_peers(observed: &mut ObservedState, edit: impl FnOnce(&mut Vec<ObservedTunnelPeer>)) {
    let Probe::Seen(tunnel) = &mut observed.host.tunnel else {
        panic!("peers were set without a device")
    };
    let mut peers = tunnel.peers.to_vec();
    edit(&mut peers);
    peers.sort_by_key(|peer| peer.public_key);
    tunnel.peers = peers.into();
}

fn desired_with_addon(addon: &str) -> DesiredState {
    desired_of(&DOCUMENT.replacen(
        "cluster:\n",
        &format!("cluster:\n  networkAddon: {addon}\n"),
        1,
    ))
}

/// Returns a Node on this machine's link. A higher `index` is a newer Node.
fn without_key(index: u8) -> ObservedPeerNode {
    ObservedPeerNode {
        registered: index.into(),
        ..peer(
            &format!("n{index}"),
            &format!("10.0.2.{index}"),
            &format!("10.244.{index}.0/24"),
        )
    }
}

fn with_key(index: u8) -> ObservedPeerNode {
    ObservedPeerNode {
        tunnel_key: PublishedTunnelKey::Valid(TunnelPublicKey([index; 32])),
        ..without_key(index)
    }
}

struct Machine {
    desired: DesiredState,
    observed: ObservedState,
}

impl Machine {
    fn running(addon: &str, peers: &[ObservedPeerNode]) -> Self {
        let desired = desired_with_addon(addon);
        let mut observed = fresh(&desired);
        observed.orders.bootstrap_ordered = true;
        observed.host.on_link_subnets = Some(vec!["10.0.2.0/24".parse().unwrap()]);
        assert!(settle(&desired, &mut observed, 0).is_settled());
        let mut machine = Self { desired, observed };
        machine.converge_with(peers);
        machine
    }

    /// Plans one stage and executes its actions.
    fn step(&mut self, stage: Stage) -> Verdict {
        let verdict = plan_single_stage(stage, &self.desired, &self.observed, NOW).unwrap();
        if let Verdict::Act { actions } = &verdict {
            for action in actions {
                match action {
                    Action::StorePeerAddresses { addresses } => {
                        self.desired.peer_addresses.clone_from(addresses)
                    }
                    _ => execute(&self.desired, &mut self.observed, action),
                }
            }
        }
        verdict
    }

    fn converge(&mut self) {
        let has_settled =
            (0..5).any(|_| STAGES.map(|stage| self.step(stage) == Verdict::Settled) == [true; 4]);
        assert!(has_settled, "{:?}", STAGES.map(|stage| self.step(stage)));
    }

    fn converge_with(&mut self, peers: &[ObservedPeerNode]) {
        self.observed.kube.peers = Probe::Seen(peers.into());
        self.converge();
    }

    fn reboot(&mut self) {
        let path = crate::reconcile::desired::BRIDGE_CNI_CONFIG_FILE.to_owned();
        execute(
            &self.desired,
            &mut self.observed,
            &Action::RemoveFile { path },
        );
        self.observed.host.tunnel = Probe::Absent;
        self.observed.host.routes = Probe::Seen(Vec::new());
    }

    fn node(&mut self) -> &mut ObservedNode {
        let Probe::Seen(node) = &mut self.observed.kube.node else {
            panic!("the node is not registered")
        };
        node
    }

    fn tunnel_peers(&self) -> Vec<String> {
        let peers = self.observed.host.tunnel.seen().unwrap().peers.iter();
        peers
            .map(|peer| format!("{} {:?}", peer.endpoint.unwrap(), peer.allowed_ips))
            .collect()
    }

    fn problems(&self) -> Vec<(&str, PeerProblem<'_>)> {
        pod_network_paths(&self.desired, &self.observed, NOW)
            .unwrap()
            .problems
    }
}

#[test]
fn switching_on_keeps_direct_routes_until_both_keys_are_published() {
    let mut machine = Machine::running(OFF, &[with_key(1), without_key(2)]);
    assert!(machine.problems().is_empty());
    machine.desired = desired_with_addon(ON);
    for stage in [Stage::Routes, Stage::Firewall, Stage::Routes] {
        machine.step(stage);
        assert_eq!(routes(&machine.observed).len(), 2);
    }
    machine.converge();
    assert_eq!(published_key(machine.node()).valid(), Some(OWN_KEY));
    assert_eq!(routes(&machine.observed), ["10.244.2.0/24 10.0.2.2"]);
    assert_eq!(machine.tunnel_peers(), ["10.0.2.1:51820 [10.244.1.0/24]"]);
    assert_eq!(
        machine.problems(),
        [
            ("n1", PeerProblem::NoHandshake),
            ("n2", PeerProblem::Unencrypted)
        ]
    );

    machine.converge_with(&[without_key(1), with_key(2)]);
    assert_eq!(routes(&machine.observed), ["10.244.1.0/24 10.0.2.1"]);
    assert_eq!(machine.tunnel_peers(), ["10.0.2.2:51820 [10.244.2.0/24]"]);
}

#[test]
fn switching_off_keeps_the_tunnel_until_the_key_is_withdrawn() {
    let mut machine = Machine::running(ON, &[with_key(1)]);
    machine.desired = desired_with_addon(OFF);
    assert!(matches!(
        machine.step(Stage::Routes),
        Verdict::Blocked { .. }
    ));
    machine.converge();
    assert_eq!(published_key(machine.node()), PublishedTunnelKey::Missing);
    assert_eq!(machine.observed.host.tunnel, Probe::Absent);
    assert_eq!(routes(&machine.observed), ["10.244.1.0/24 10.0.2.1"]);
}

#[test]
fn switching_off_with_a_reboot_removes_the_private_key() {
    let mut machine = Machine::running(ON, &[with_key(1)]);
    machine.reboot();
    machine.desired = desired_with_addon(OFF);
    assert!(machine.observed.host.has_tunnel_key);
    machine.converge();
    assert!(!machine.observed.host.has_tunnel_key);
}

#[test]
fn switching_to_another_network_removes_the_device_and_the_cni_config() {
    let mut machine = Machine::running(ON, &[with_key(1)]);
    let cni_config = machine.observed.host.pod_network.as_ref().unwrap();
    assert_eq!(mtu_in_cni_config(cni_config), Some(1420));
    machine.desired = desired_with_addon("none");
    machine.converge();
    assert_eq!(machine.observed.host.tunnel, Probe::Absent);
    assert!(machine.observed.host.pod_network.is_none());
}

#[test]
fn pods_do_not_start_before_the_tunnel_device_exists() {
    let mut machine = Machine::running(ON, &[with_key(1)]);
    machine.reboot();
    assert!(matches!(
        machine.step(Stage::Network),
        Verdict::Blocked { .. }
    ));
    assert_eq!(
        machine.step(Stage::Node),
        Verdict::Settled,
        "the key must stay published"
    );
    machine.node().annotations.remove(TUNNEL_KEY_ANNOTATION);
    machine.step(Stage::Routes);
    assert!(routes(&machine.observed).is_empty());

    machine.observed.kube.node = Probe::Unreadable("timeout".to_owned());
    machine.observed.kube.peers = Probe::Unreadable("timeout".to_owned());
    machine.step(Stage::Firewall);
    let device = &machine.observed.host.tunnel.seen().unwrap().device;
    assert_eq!(device.routes, machine.desired.pod_subnets());
}

#[test]
fn api_server_outage_leaves_the_tunnel_unchanged() {
    let mut machine = Machine::running(ON, &[with_key(1)]);
    machine.observed.kube.node = Probe::Unreadable("timeout".to_owned());
    machine.observed.kube.peers = Probe::Unreadable("timeout".to_owned());
    for stage in STAGES {
        assert!(
            !matches!(machine.step(stage), Verdict::Act { .. }),
            "{stage:?}"
        );
    }
}

#[test]
fn stale_key_is_replaced_or_removed_and_is_listed_for_older_agents() {
    for (addon, expected) in [(ON, Some(OWN_KEY)), (OFF, None)] {
        let mut machine = Machine::running(addon, &[]);
        let stale = TunnelPublicKey([7; 32]).to_string();
        machine
            .node()
            .annotations
            .insert(TUNNEL_KEY_ANNOTATION.to_owned(), stale);
        machine.converge();
        assert_eq!(published_key(machine.node()).valid(), expected);
        let managed = ConfigManagedKeys::from_annotations(&machine.node().annotations);
        assert_eq!(
            managed.annotations == [TUNNEL_KEY_ANNOTATION],
            expected.is_some()
        );
    }
}

#[test]
fn node_behind_a_router_is_reported_and_blocks_no_stage() {
    let remote = [peer("n1", "192.0.2.1", "10.244.1.0/24")];
    for addon in [OFF, ON] {
        let machine = Machine::running(addon, &remote);
        assert!(routes(&machine.observed).is_empty());
        assert_eq!(
            machine.problems(),
            [("n1", PeerProblem::Unroutable(remote[0].addresses[0]))]
        );
    }
}

#[test]
fn older_node_and_this_node_keep_their_subnets() {
    for (claim, owner) in [
        ("10.244.3.0/24", "n3"),
        ("10.244.3.128/25", "n3"),
        ("10.244.2.0/23", "n3"),
        ("10.244.0.0/24", "w1"),
    ] {
        let subnet = claim.parse().unwrap();
        let newer = ObservedPeerNode {
            registered: 9,
            pod_cidrs: vec![subnet],
            ..with_key(1)
        };
        let mut machine = Machine::running(OFF, &[newer, with_key(3)]);
        assert_eq!(routes(&machine.observed), ["10.244.3.0/24 10.0.2.3"]);
        assert_eq!(
            machine.problems(),
            [("n1", PeerProblem::SubnetConflict { subnet, owner })]
        );
        machine.desired = desired_with_addon(ON);
        machine.converge();
        assert_eq!(machine.tunnel_peers(), ["10.0.2.3:51820 [10.244.3.0/24]"]);
    }
}

#[test]
fn unusable_key_or_address_gets_neither_a_peer_nor_a_direct_route() {
    let key = |tunnel_key| ObservedPeerNode {
        tunnel_key,
        ..with_key(2)
    };
    let address = |ip: &str| ObservedPeerNode {
        addresses: vec![ip.parse().unwrap()],
        ..with_key(2)
    };
    let mut machine = Machine::running(ON, &[]);
    for (node, problem) in [
        (
            key(with_key(1).tunnel_key),
            PeerProblem::DuplicateKey { owner: "n1" },
        ),
        (
            key(PublishedTunnelKey::Valid(OWN_KEY)),
            PeerProblem::DuplicateKey { owner: "w1" },
        ),
        (
            key(PublishedTunnelKey::from_annotation(Some("c2hvcnQ="))),
            PeerProblem::InvalidKey,
        ),
        (address("10.244.1.5"), PeerProblem::NoEndpoint),
        (address("127.0.0.1"), PeerProblem::NoEndpoint),
        (address("2001:db8::2"), PeerProblem::NoEndpoint),
    ] {
        machine.converge_with(&[node, with_key(1)]);
        assert_eq!(machine.tunnel_peers(), ["10.0.2.1:51820 [10.244.1.0/24]"]);
        assert!(routes(&machine.observed).is_empty());
        assert_eq!(machine.problems()[1], ("n2", problem));
    }
}

#[test]
fn renamed_machine_shares_a_peer_with_its_old_node() {
    let renamed = ObservedPeerNode {
        addresses: with_key(1).addresses,
        tunnel_key: with_key(1).tunnel_key,
        ..with_key(2)
    };
    let machine = Machine::running(ON, &[with_key(1), renamed]);
    assert_eq!(
        machine.tunnel_peers(),
        ["10.0.2.1:51820 [10.244.1.0/24, 10.244.2.0/24]"]
    );
}

#[test]
fn roamed_endpoint_stays_only_while_handshakes_succeed() {
    let mut machine = Machine::running(ON, &[with_key(1)]);
    for (age, works) in [(190, true), (300, false)] {
        edit_peers(&mut machine.observed, |peers| {
            peers[0].endpoint = "192.0.2.1:51820".parse().ok();
            peers[0].last_handshake = Some(NOW - age);
        });
        assert_eq!(machine.problems().is_empty(), works);
        machine.converge();
        assert_eq!(machine.tunnel_peers()[0].starts_with("192.0.2.1"), works);
    }
}

#[test]
fn both_ip_families_use_one_peer_and_the_gateway_addresses() {
    let pod_cidrs = vec![
        "fd44:0:0:1::/64".parse().unwrap(),
        "10.244.1.0/24".parse().unwrap(),
    ];
    let device = desired_with_addon(DUAL_STACK)
        .tunnel_device(&pod_cidrs)
        .unwrap();
    assert_eq!(
        format!("{:?}", device.addresses),
        "[10.244.1.1/32, fd44:0:0:1::1/128]"
    );
    let mut machine = Machine::running(ON, &[]);
    machine.desired = desired_with_addon(DUAL_STACK);
    machine.converge_with(&[ObservedPeerNode {
        pod_cidrs,
        ..with_key(1)
    }]);
    assert_eq!(
        machine.tunnel_peers(),
        ["10.0.2.1:51820 [10.244.1.0/24, fd44:0:0:1::/64]"]
    );
}

#[test]
fn pod_mtu_fits_the_link_the_tunnel_and_the_limit() {
    for (addon, link, expected) in [
        (OFF, 9000, 9000),
        ("{mtu: 1400}", 1500, 1400),
        (ON, 1450, 1370),
        (ON, 1300, 1220),
        (DUAL_STACK, 1300, 1280),
        ("{tunnel: wireguard, mtu: 1420}", 9001, 1420),
        ("{tunnel: wireguard, mtu: 1500}", 1500, 1420),
    ] {
        assert_eq!(
            pod_mtu(&desired_with_addon(addon).config, Some(link)),
            expected,
            "{addon} on {link}"
        );
    }
}

#[test]
fn tunnel_on_azure_assumes_a_smaller_path_unless_the_nic_has_a_raised_mtu() {
    for (platform, addon, link, expected) in [
        ("azure", ON, 1500, 1400),
        ("azure", ON, 1300, 1300),
        ("azure", ON, 3900, 3900),
        ("azure", OFF, 1500, 1500),
        ("aws", ON, 1500, 1500),
    ] {
        let mut facts = HostFacts::with_node_ip([192, 0, 2, 1].into());
        (facts.mtu, facts.platform.name) = (Some(link), Some(platform.to_owned()));
        let path = path_mtu(&desired_with_addon(addon).config, &facts);
        assert_eq!(path, Some(expected), "{addon} on {platform} with {link}");
    }
}
