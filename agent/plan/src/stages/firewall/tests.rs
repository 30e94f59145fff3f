//! Tests single reconcile passes of the firewall stage.

use std::time::UNIX_EPOCH;

use machine_config::Role;

use crate::action::Action;
use crate::desired::{Desired, FIREWALL};
use crate::facts::HostFacts;
use crate::observed::{FileSeen, Observed, PeerSeen, Probe, UnitSeen};
use crate::stages::{Stage, TABLE, verdict};
use crate::verdict::Verdict;

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

fn desired(machine: &str, control_planes: &[&str]) -> Desired {
    let document = DOCUMENT.replacen("machine:\n", &format!("machine:\n{machine}"), 1);
    let bundle = machine_config::read(document.as_bytes()).unwrap();
    let facts = HostFacts {
        control_planes: control_planes
            .iter()
            .map(|ip| ip.parse().unwrap())
            .collect(),
        ..HostFacts::at("10.0.2.15".parse().unwrap())
    };
    let secrets = bundle.secrets.unwrap();
    Desired::new(&bundle.config, &secrets, &facts, Some(UNIX_EPOCH), None)
}

fn loaded(desired: &Desired) -> Observed {
    let unit = &desired.firewall;
    let seen = UnitSeen {
        active_state: "active".to_owned(),
        sub_state: "exited".to_owned(),
        inputs: Some(unit.inputs.clone()),
        ..UnitSeen::default()
    };
    let file = |f: &crate::files::RenderedFile| {
        let (digest, mode) = (f.digest(), f.mode);
        (f.path.clone(), Probe::Seen(FileSeen { digest, mode }))
    };
    let mut observed = Observed::default();
    observed.host.node_ip = Probe::Seen("10.0.2.15".parse().unwrap());
    observed.host.units = [(FIREWALL.to_owned(), Probe::Seen(seen))].into();
    observed.host.files = unit.files.iter().map(file).collect();
    observed
}

fn judged(desired: &Desired, observed: &Observed) -> Vec<String> {
    match verdict(Stage::Firewall, desired, observed, 0).unwrap() {
        Verdict::Settled => Vec::new(),
        Verdict::Act { actions } => actions.iter().map(ToString::to_string).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rules_are_written_and_loaded_and_then_replaced_while_they_hold() {
    let (alone, three) = (desired("", &[]), desired("", &["10.9.0.1", "10.9.0.2"]));
    let mut fresh = loaded(&alone);
    fresh.host.files.clear();
    fresh
        .host
        .units
        .insert(FIREWALL.to_owned(), Probe::Seen(UnitSeen::default()));
    let written = "write /etc/nftables.d/machined.nft";
    assert_eq!(
        judged(&alone, &fresh),
        [written, "restart machined-firewall.service"]
    );
    assert_eq!(judged(&alone, &loaded(&alone)), [""; 0]);
    let changed = judged(&three, &loaded(&alone));
    assert_eq!(changed, [written, "reload machined-firewall.service"]);
    // An up-to-date file does not prove that the kernel has loaded its rules.
    let mut refused = loaded(&three);
    refused.host.units = loaded(&alone).host.units;
    assert_eq!(
        judged(&three, &refused),
        ["reload machined-firewall.service"]
    );
}

#[test]
fn nothing_waits_for_it() {
    let waits = |needs: &&[Stage]| needs.contains(&Stage::Firewall);
    assert!(!TABLE.iter().any(|(_, needs, _)| waits(needs)));
}

#[test]
fn who_keeps_strangers_out_or_shares_etcd_learns_who_is_none() {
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
        let other = PeerSeen {
            name: "cp2".to_owned(),
            control_plane: true,
            addresses: vec!["10.9.0.1".parse().unwrap()],
            pod_cidrs: Vec::new(),
            ..PeerSeen::default()
        };
        observed.kube.peers = Probe::Seen([other].into());
        let verdict = verdict(Stage::Endpoint, &desired, &observed, 0).unwrap();
        let own = (role == Role::ControlPlane).then_some("10.0.2.15");
        let addresses = own.into_iter().chain(["10.9.0.1"]);
        let addresses = addresses.map(|ip| ip.parse().unwrap()).collect();
        let keep = Verdict::act(vec![Action::KeepControlPlanes { addresses }]);
        assert_eq!(verdict == keep, learns, "{verdict:?}");
    }
}
