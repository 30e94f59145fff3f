//! Tests single reconcile passes of the firewall stage.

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
    let document = DOCUMENT.replacen("machine:\n", &format!("machine:\n{machine}"), 1);
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts {
        control_planes: control_planes
            .iter()
            .map(|ip| ip.parse().unwrap())
            .collect(),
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
