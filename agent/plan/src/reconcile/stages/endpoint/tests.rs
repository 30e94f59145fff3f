//! Tests single reconcile passes of the endpoint stage, which manages the node load balancer and
//! the virtual IP.

use std::net::IpAddr;
use std::time::UNIX_EPOCH;

use crate::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::desired::{DesiredState, LOAD_BALANCER_UNIT, VIRTUAL_IP_UNIT};
use crate::reconcile::observed::{ObservedFile, ObservedPeerNode, ObservedState, ObservedUnit};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;
use crate::reconcile::verdict::Verdict;
use crate::render::files::FileContent;

const DOCUMENT: &str =
    include_str!("../../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn desired(virtual_ip: bool, control_planes: &[&str]) -> DesiredState {
    desired_as(virtual_ip, control_planes, None)
}

/// Like `desired`, for an etcd voter (`Some(true)`), a learner (`Some(false)`) or a machine that
/// has not joined etcd.
fn desired_as(virtual_ip: bool, control_planes: &[&str], voter: Option<bool>) -> DesiredState {
    let settings = "cluster:\n  virtualIP:\n    address: 10.0.2.100\n    routerID: 7\n";
    let mut document = DOCUMENT.to_owned();
    if virtual_ip {
        document = document.replacen("cluster:\n", settings, 1);
    }
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts {
        interface: Some("eth1".to_owned()),
        control_planes: control_planes.iter().map(|text| ip(text)).collect(),
        ..HostFacts::with_node_ip(ip("10.0.2.15"))
    };
    let secrets = bundle.secrets.unwrap();
    let joined =
        voter.map(|voter| EtcdMembershipRecord::from_member_list(&[], MemberId(7), "own", voter));
    let expires = Some(UNIX_EPOCH);
    DesiredState::new(&bundle.config, &secrets, &facts, expires, joined.as_ref())
}

/// Returns a state in which all desired units run with their current inputs and files.
fn running(desired: &DesiredState) -> ObservedState {
    let mut observed = ObservedState::default();
    observed.host.node_ip = Probe::Seen(ip("10.0.2.15"));
    for unit in desired.units() {
        let seen = ObservedUnit {
            active_state: "active".to_owned(),
            inputs: Some(unit.inputs.clone()),
            ..ObservedUnit::default()
        };
        observed
            .host
            .units
            .insert(unit.name.to_owned(), Probe::Seen(seen));
        for file in &unit.files {
            let seen = ObservedFile {
                digest: file.digest(),
                mode: file.mode,
            };
            observed
                .host
                .files
                .insert(file.path.clone(), Probe::Seen(seen));
        }
    }
    observed
}

fn endpoint_verdict(desired: &DesiredState, observed: &ObservedState) -> Verdict {
    plan_single_stage(Stage::Endpoint, desired, observed, 0).unwrap()
}

fn action_descriptions(verdict: &Verdict) -> Vec<String> {
    match verdict {
        Verdict::Act { actions } => actions.iter().map(ToString::to_string).collect(),
        other => panic!("{other:?}"),
    }
}

fn peer(name: &str, address: &str, control_plane: bool) -> ObservedPeerNode {
    ObservedPeerNode {
        name: name.to_owned(),
        control_plane,
        addresses: vec![ip("fd00::9"), ip(address)],
        pod_cidrs: Vec::new(),
        ..ObservedPeerNode::default()
    }
}

#[test]
fn control_plane_addresses_are_stored_from_nodes_and_etcd_members() {
    let desired = desired(true, &["10.0.2.15"]);
    let mut observed = running(&desired);
    assert_eq!(endpoint_verdict(&desired, &observed), Verdict::Settled);
    observed.kube.peers = Probe::Seen(
        [
            peer("w1", "10.0.2.30", false),
            peer("cp3", "10.0.2.17", true),
            peer("cp2", "10.0.2.16", true),
        ]
        .into(),
    );
    let planned = action_descriptions(&endpoint_verdict(&desired, &observed));
    let all = "store the addresses of control planes 10.0.2.15, 10.0.2.16, 10.0.2.17";
    assert_eq!(planned, [all]);
    // An etcd member counts as a control plane before its node registers.
    let joining = EtcdMember {
        id: MemberId(7),
        name: String::new(),
        peer_urls: vec!["https://10.0.2.18:2380".to_owned()],
        learner: true,
        leader: false,
        applied: Probe::Absent,
    };
    observed.etcd.members = Probe::Seen(vec![joining]);
    let planned = action_descriptions(&endpoint_verdict(&desired, &observed));
    assert_eq!(planned, [format!("{all}, 10.0.2.18")]);
    // If the nodes cannot be listed, the stored addresses are kept and only etcd members are added.
    for unavailable in [Probe::Absent, Probe::Unreadable("away".to_owned())] {
        observed.kube.peers = unavailable;
        let planned = action_descriptions(&endpoint_verdict(&desired, &observed));
        assert_eq!(
            planned,
            ["store the addresses of control planes 10.0.2.15, 10.0.2.18"]
        );
        let mut no_members = observed.clone();
        no_members.etcd.members = Probe::Absent;
        assert_eq!(endpoint_verdict(&desired, &no_members), Verdict::Settled);
    }
}

#[test]
fn joining_control_plane_prefers_other_api_servers_in_its_load_balancer() {
    let others = ["10.0.2.15", "10.0.2.16"];
    let servers = |joined: Option<bool>, known: &[&str]| {
        let desired = desired_as(true, known, joined);
        let unit = desired.load_balancer.unwrap();
        let FileContent::Plain(text) = &unit.files[0].content else {
            panic!("expected a plain-text HAProxy config")
        };
        let (before, any) = text
            .split_once(
                "
backend any
",
            )
            .unwrap();
        let last = before.lines().filter(|line| line.contains("server last"));
        let lines = any
            .lines()
            .chain(last.filter_map(|line| line.split(" check").next()));
        let lines = lines.filter_map(|line| line.strip_prefix("    server "));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let first = [
        "self 10.0.2.15:6443",
        "cp-10-0-2-16 10.0.2.16:6443 backup",
        "last 10.0.2.15:6443",
    ];
    let joining = [
        "self 10.0.2.15:6443 backup",
        "cp-10-0-2-16 10.0.2.16:6443",
        "last 10.0.2.16:6443",
    ];
    assert_eq!(servers(Some(true), &others), first);
    for learner in [None, Some(false)] {
        assert_eq!(servers(learner, &others), joining);
    }
    // The first control plane knows no other API server.
    assert_eq!(servers(None, &others[..1]), [first[0], first[2]]);
}

#[test]
fn running_haproxy_and_keepalived_are_reloaded_not_restarted() {
    let before = desired(true, &["10.0.2.15"]);
    let after = desired(true, &["10.0.2.15", "10.0.2.16"]);
    let mut observed = running(&before);
    let planned = action_descriptions(&endpoint_verdict(&after, &observed));
    let write = "write /etc/haproxy/haproxy.cfg";
    assert_eq!(planned, [write, &format!("reload {LOAD_BALANCER_UNIT}")]);

    // The units are updated one at a time: keepalived follows the load balancer.
    let units = running(&after);
    let balanced = "/etc/haproxy/haproxy.cfg".to_owned();
    observed
        .host
        .files
        .insert(balanced.clone(), units.host.files[&balanced].clone());
    let unit = LOAD_BALANCER_UNIT.to_owned();
    observed
        .host
        .units
        .insert(unit.clone(), units.host.units[&unit].clone());
    let planned = action_descriptions(&endpoint_verdict(&after, &observed));
    let write = "write /etc/keepalived/keepalived.conf";
    assert_eq!(planned, [write, &format!("reload {VIRTUAL_IP_UNIT}")]);

    // After a reboot the unit is not running, so it cannot be reloaded.
    let mut booted = running(&after);
    booted
        .host
        .units
        .insert(unit, Probe::Seen(ObservedUnit::default()));
    let planned = action_descriptions(&endpoint_verdict(&after, &booted));
    assert_eq!(planned, [format!("restart {LOAD_BALANCER_UNIT}")]);
}

#[test]
fn disabled_virtual_ip_is_stopped_before_its_files_are_removed() {
    let (before, after) = (
        desired(true, &["10.0.2.15"]),
        desired(false, &["10.0.2.15"]),
    );
    let mut observed = running(&before);
    let plain = running(&after);
    observed.host.units.extend(plain.host.units);
    let planned = action_descriptions(&endpoint_verdict(&after, &observed));
    assert_eq!(planned[0], format!("stop {VIRTUAL_IP_UNIT}"));
    assert!(
        planned[1..]
            .iter()
            .all(|description| description.starts_with("remove "))
    );

    observed.host.node_ip = Probe::Absent;
    let verdict = endpoint_verdict(&after, &observed);
    assert!(matches!(verdict, Verdict::Blocked { .. }), "{verdict:?}");
}

#[test]
fn missing_keepalived_config_is_rewritten_before_the_reload() {
    let desired = desired(true, &["10.0.2.15"]);
    let mut observed = running(&desired);
    observed.host.node_ip = Probe::Seen(ip("10.0.2.15"));
    let mut without_config = observed.clone();
    without_config
        .host
        .files
        .remove("/etc/keepalived/keepalived.conf");
    let Verdict::Act { actions } = endpoint_verdict(&desired, &without_config) else {
        panic!("expected the missing file to be written");
    };
    assert!(matches!(actions[0], Action::WriteFile { .. }));
    assert!(matches!(actions[1], Action::ReloadUnit { .. }));
}
