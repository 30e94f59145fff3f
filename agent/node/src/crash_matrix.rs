//! The crash matrix: for every effect, tests how the agent recovers if it is killed or loses power
//! before, during or after the effect. This module generates `docs/crash-matrix.md`.
//!
//! The code does not compile if an effect is missing from the list below. A test fails if the cells
//! that it covers differ from those that its row marks as tested.

pub(crate) mod disk;
mod key_rotation;
mod machine;
mod minors;
mod operations;
mod page;
mod real;
mod scenarios;
mod trials;
mod tunnel_key;

use machine_plan::reconcile::action::Action;

use crate::host::systemd::tests::bench::Bench;
use page::Cell::{self, Rule, Tested};
use page::{API, ELECTION, LEASE, LOCK, MEMBERSHIP, NOT_PLANNED, ONE_STEP, Row};

/// The cells that a test has covered: killed before, during and after the effect, then power cut
/// before, during and after it.
pub(crate) type TestedCells = [bool; 6];

macro_rules! effects {
    ($($kind:ident: $row:expr,)+) => {
        /// Returns the name of an action's row in the matrix.
        pub(crate) fn kind(action: &Action) -> &'static str {
            match action {
                $(Action::$kind { .. } => stringify!($kind),)+
            }
        }

        fn rows() -> Vec<(&'static str, Row)> {
            vec![$((stringify!($kind), $row),)+]
        }
    };
}

effects! {
    WriteFile: scenario_row("the kubelet's config file", &scenarios::write_file(), None),
    RemoveFile: scenario_row("registry settings from an earlier config", &scenarios::remove_file(), None),
    SetHostname: scenario_row("the kernel's hostname", &scenarios::set_hostname(), None),
    RemoveLink: Row::new("a bond from an earlier config", [Rule(page::LINK); 6], page::LINKS),
    IssueLeaf: scenario_row("a key and its certificate", &scenarios::issue_leaf(), None),
    ReloadManager: Row::new("systemd", [Rule(NOT_PLANNED); 6], page::RELOADS),
    RestartUnit: scenario_row("containerd.service", &scenarios::restart_unit(), Some("restart_unit_action_survives_a_crash_at_any_step_on_real_systemd")),
    ReloadUnit: scenario_row("systemd-networkd.service", &scenarios::reload_unit(), Some("reload_unit_action_survives_a_crash_at_any_step_on_real_systemd")),
    StartUnit: scenario_row("containerd.service, which has failed", &scenarios::start_unit(), Some("start_unit_action_survives_a_crash_at_any_step_on_real_systemd")),
    StopUnit: scenario_row("keepalived.service from an earlier config", &scenarios::stop_unit(), Some("stop_unit_action_survives_a_crash_at_any_step_on_real_systemd")),
    StopOutdatedPod: Row::new("an API server that kubelet does not replace", [Rule(page::POD_STOP_REPEATS); 6], page::OUTDATED_PODS),
    KeepControlPlanes: scenario_row("the control plane list in the ledger", &scenarios::keep_control_planes(), None),
    StorePeerAddresses: scenario_row("the other nodes' addresses in the ledger", &scenarios::store_peer_addresses(), None),
    ApplyObjects: Row::new("all objects of a new cluster", [Tested; 6], page::OBJECTS),
    MarkNode: Row::new("labels and taints", single_request(API), page::NODES),
    UntaintNode: Row::new("a node whose CoreDNS responds", single_request(API), page::NODES),
    AssignPodCidrs: Row::new("the first nodes", multiple_requests(LEASE, API), page::NODES),
    SetRoutes: scenario_row("routes to the pods of two nodes", &scenarios::set_routes(), None),
    SetTunnel: Row::new("the WireGuard device and its key", [Rule(page::TUNNEL); 6], page::TUNNEL_TESTS),
    SetTunnelPeers: Row::new("the WireGuard peers", [Rule(page::TUNNEL); 6], &[]),
    RemoveTunnel: Row::new("the WireGuard device and its key", [Rule(page::TUNNEL); 6], page::TUNNEL_TESTS),
    DrainNode: Row::new("a node before its CPUs are reassigned", [Rule(page::DRAIN_REPEATS); 6], page::DRAINS),
    UncordonNode: Row::new("a node whose reboot did not happen", single_request(API), page::NODES),
    ApproveServing: Row::new("a CSR for the node's own names", single_request(API), page::SERVING),
    TellServing: Row::new("a CSR for another node's name", [Rule(page::MEMORY); 6], page::SERVING),
    JoinEtcd: Row::new("the second member", [Tested; 6], page::MEMBERS),
    KeepMembership: scenario_row("the membership record in the ledger", &scenarios::keep_membership(), None),
    PromoteMember: Row::new("the second member", single_request(MEMBERSHIP), page::MEMBERS),
    UpdateMember: Row::new("one of two members", single_request(MEMBERSHIP), page::MEMBERS),
    BackUpEtcd: Row::new("a backup with its test restore", [Rule(page::ALL_OR_NOTHING); 6], page::BACKUPS),
    ForfeitLeadership: Row::new("the leader of three members", single_request(ELECTION), page::LEADER),
    RemoveMember: Row::new("a member that no machine has recorded", single_request(MEMBERSHIP), page::MEMBERS),
    AcquireLock: Row::new("one of two members", single_request(LOCK), page::MEMBERS),
    ReleaseLock: Row::new("one of two members", single_request(LOCK), page::MEMBERS),
    DisarmAlarm: Row::new("an alarm of a former member", single_request(MEMBERSHIP), page::MEMBERS),
    DefragmentEtcd: Row::new("a member whose database is full", single_request(MEMBERSHIP), page::MEMBERS),
    LeaveEtcd: Row::new("one of two members", [Tested, Tested, Tested, Rule(MEMBERSHIP), Rule(MEMBERSHIP), Rule(MEMBERSHIP)], page::MEMBERS),
    RestoreEtcd: scenario_row("a restore from a snapshot", &scenarios::restore_etcd(), None),
    PlaceEtcd: scenario_row("restored data while older data exists", &scenarios::place_etcd(), None),
    SetEtcdAside: scenario_row("data during a discard operation", &scenarios::set_etcd_aside(), None),
    FinishEtcdOrder: scenario_row("a recovery operation", &scenarios::finish_etcd_order(), None),
    FinishBootstrap: scenario_row("the bootstrap record in the ledger", &scenarios::finish_bootstrap(), None),
    ReleaseVirtualIp: Row::new("a control plane that shuts down", [Rule(page::OPERATION); 6], page::GOING_DOWN),
    EvictPods: Row::new("one drain pass", [Rule(page::OPERATION); 6], page::DRAINS),
    StopPods: Row::new("the controllers and the API server", [Rule(page::OPERATION); 6], page::GOING_DOWN),
    GoDown: Row::new("each kind of operation", [Rule(page::OPERATION); 6], page::GOING_DOWN),
    CallOff: Row::new("each kind of operation", [Rule(page::OPERATION); 6], page::GOING_DOWN),
    RecordSettings: scenario_row("extra settings that crash containerd", &scenarios::record_settings(), None),
    PinVersions: scenario_row("the minor versions of a new control plane", &scenarios::pin_versions(), None),
}

macro_rules! scripted {
    ($($name:ident,)+) => {
        /// The name of each scenario's test, with the effect that it covers.
        const SCRIPTED: &[(&str, &str)] = &[$((stringify!($name), scenarios::$name().kind),)+];

        mod recovers_from_crash_during {
            $(#[test]
            fn $name() {
                super::try_scripted(super::scenarios::$name());
            })+
        }
    };
}

scripted! {
    write_file,
    remove_file,
    set_hostname,
    issue_leaf,
    restart_unit,
    reload_unit,
    start_unit,
    stop_unit,
    keep_control_planes,
    store_peer_addresses,
    set_routes,
    keep_membership,
    restore_etcd,
    place_etcd,
    set_etcd_aside,
    finish_etcd_order,
    finish_bootstrap,
    record_settings,
    pin_versions,
}

fn try_scripted(scene: scenarios::Scenario) {
    machine::run_isolated(Bench::scripted, async move |bench| {
        bench.on_start(scenarios::mock_restore_unit);
        assert_tested_cells(scene.kind, trials::run(&scene, &bench).await);
    });
}

/// Asserts that the cells a test has covered are exactly those that the effect's row marks as
/// tested.
pub(crate) fn assert_tested_cells(kind: &str, cells: TestedCells) {
    let rows = rows();
    let (_, row) = rows.iter().find(|(name, _)| *name == kind).unwrap();
    let tested = row.cells.map(|cell| matches!(cell, Tested));
    assert_eq!(
        tested, cells,
        "the tested cells of {kind} differ from its row in the matrix"
    );
}

/// Returns a row that a scenario tests against the scripted systemd. `real` names the test against
/// real systemd, for effects on units.
fn scenario_row(
    object: &'static str,
    scenario: &scenarios::Scenario,
    real: Option<&'static str>,
) -> Row {
    let during = if scenario.has_steps {
        Tested
    } else {
        Rule(ONE_STEP)
    };
    let cells = [Tested, during, Tested, Tested, during, Tested];
    let name = SCRIPTED.iter().find(|(_, kind)| *kind == scenario.kind);
    let mut tests = vec![page::scripted(name.unwrap().0)];
    tests.extend(real.map(page::real));
    Row {
        object,
        cells,
        tests,
    }
}

/// Like `single_request`, for an effect that needs several requests. The rule `during` covers a
/// crash between them.
const fn multiple_requests(
    during: &'static page::Argument,
    power_cut: &'static page::Argument,
) -> [Cell; 6] {
    let [before, _, after, ..] = single_request(power_cut);
    let rule = Rule(power_cut);
    [before, Rule(during), after, rule, rule, rule]
}

/// Returns the cells of an effect that is a single request and stores nothing on this machine. The
/// rule `power_cut` covers power cuts.
const fn single_request(power_cut: &'static page::Argument) -> [Cell; 6] {
    let rule = Rule(power_cut);
    [Tested, Rule(ONE_STEP), Tested, rule, rule, rule]
}
