//! The crash matrix: for every effect, tests how the agent recovers if it is killed or loses power
//! before, during or after the effect. This module generates `docs/crash-matrix.md`.
//!
//! The code does not compile if an effect is missing from the list below. A test fails if the cells
//! that it covers differ from those that its row marks as tested.

pub(crate) mod disk;
mod machine;
mod minors;
mod orders;
mod page;
mod real;
mod scenes;
mod trials;

use machine_plan::action::Action;

use crate::host::systemd::tests::bench::Bench;
use page::Cell::{self, Green, Rule};
use page::{API, CLUSTER, ELECTION, LEASE, NOBODY, ONE_STEP, Row, TURN};

/// The cells that a test has covered: killed before, during and after the effect, then power cut
/// before, during and after it.
pub(crate) type Proven = [bool; 6];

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
    WriteFile: played("the kubelet's config file", &scenes::write_file(), None),
    RemoveFile: played("registry settings from an earlier config", &scenes::remove_file(), None),
    SetHostname: played("the kernel's hostname", &scenes::set_hostname(), None),
    RemoveLink: Row::new("a bond from an earlier config", [Rule(page::LINK); 6], page::LINKS),
    IssueLeaf: played("a key and its certificate", &scenes::issue_leaf(), None),
    ReloadManager: Row::new("systemd", [Rule(NOBODY); 6], page::RELOADS),
    RestartUnit: played("containerd.service", &scenes::restart_unit(), Some("restart_unit")),
    ReloadUnit: played("systemd-networkd.service", &scenes::reload_unit(), Some("reload_unit")),
    StartUnit: played("containerd.service, which has failed", &scenes::start_unit(), Some("start_unit")),
    StopUnit: played("keepalived.service from an earlier config", &scenes::stop_unit(), Some("stop_unit")),
    KeepControlPlanes: played("the control plane list in the ledger", &scenes::keep_control_planes(), None),
    ApplyObjects: Row::new("all objects of a new cluster", [Green; 6], page::OBJECTS),
    MarkNode: Row::new("labels and taints", asked_of(API), page::NODES),
    UntaintNode: Row::new("a node whose CoreDNS responds", asked_of(API), page::NODES),
    AssignPodCidrs: Row::new("the first nodes", under(LEASE, API), page::NODES),
    SetRoutes: played("routes to the pods of two nodes", &scenes::set_routes(), None),
    DrainNode: Row::new("a node before its CPUs are reassigned", [Rule(page::LEAVE); 6], page::DRAINS),
    UncordonNode: Row::new("a node whose reboot did not happen", asked_of(API), page::NODES),
    ApproveServing: Row::new("a CSR for the node's own names", asked_of(API), page::SERVING),
    TellServing: Row::new("a CSR for another node's name", [Rule(page::MEMORY); 6], page::SERVING),
    JoinEtcd: Row::new("the second member", [Green; 6], page::MEMBERS),
    KeepMembership: played("the membership record in the ledger", &scenes::keep_membership(), None),
    PromoteMember: Row::new("the second member", asked_of(CLUSTER), page::MEMBERS),
    UpdateMember: Row::new("one of two members", asked_of(CLUSTER), page::MEMBERS),
    BackUpEtcd: Row::new("a backup with its test restore", [Rule(page::WHOLE); 6], page::BACKUPS),
    ForfeitLeadership: Row::new("the leader of three members", asked_of(ELECTION), page::LEADER),
    RemoveMember: Row::new("a member that no machine has recorded", asked_of(CLUSTER), page::MEMBERS),
    AcquireLock: Row::new("one of two members", asked_of(TURN), page::MEMBERS),
    ReleaseLock: Row::new("one of two members", asked_of(TURN), page::MEMBERS),
    DisarmAlarm: Row::new("an alarm of a former member", asked_of(CLUSTER), page::MEMBERS),
    DefragmentEtcd: Row::new("a member whose database is full", asked_of(CLUSTER), page::MEMBERS),
    LeaveEtcd: Row::new("one of two members", [Green, Green, Green, Rule(CLUSTER), Rule(CLUSTER), Rule(CLUSTER)], page::MEMBERS),
    RestoreEtcd: played("a restore from a snapshot", &scenes::restore_etcd(), None),
    PlaceEtcd: played("restored data while older data exists", &scenes::place_etcd(), None),
    SetEtcdAside: played("data during a discard operation", &scenes::set_etcd_aside(), None),
    FinishEtcdOrder: played("a recovery operation", &scenes::finish_etcd_order(), None),
    FinishBootstrap: played("the bootstrap record in the ledger", &scenes::finish_bootstrap(), None),
    ReleaseVirtualIp: Row::new("a control plane that shuts down", [Rule(page::ORDER); 6], page::GOING_DOWN),
    EvictPods: Row::new("one drain pass", [Rule(page::ORDER); 6], page::DRAINS),
    StopPods: Row::new("the controllers and the API server", [Rule(page::ORDER); 6], page::GOING_DOWN),
    GoDown: Row::new("each kind of operation", [Rule(page::ORDER); 6], page::GOING_DOWN),
    CallOff: Row::new("each kind of operation", [Rule(page::ORDER); 6], page::GOING_DOWN),
}

macro_rules! scripted {
    ($($name:ident,)+) => {
        /// The name of each scenario's test, with the effect that it covers.
        const SCRIPTED: &[(&str, &str)] = &[$((stringify!($name), scenes::$name().kind),)+];

        mod scripted {
            $(#[test]
            fn $name() {
                super::try_scripted(super::scenes::$name());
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
    set_routes,
    keep_membership,
    restore_etcd,
    place_etcd,
    set_etcd_aside,
    finish_etcd_order,
    finish_bootstrap,
}

fn try_scripted(scene: scenes::Scene) {
    machine::alone(Bench::scripted, async move |bench| {
        bench.on_start(scenes::restores);
        proven(scene.kind, trials::run(&scene, &bench).await);
    });
}

/// Asserts that the cells a test has covered are exactly those that the effect's row marks as
/// tested.
pub(crate) fn proven(kind: &str, cells: Proven) {
    let rows = rows();
    let (_, row) = rows.iter().find(|(name, _)| *name == kind).unwrap();
    let green = row.cells.map(|cell| matches!(cell, Green));
    assert_eq!(green, cells, "the tested cells of {kind} differ from its row in the matrix");
}

/// Returns a row that a scenario tests against the scripted systemd. `real` names the test against
/// real systemd, for effects on units.
fn played(object: &'static str, scene: &scenes::Scene, real: Option<&'static str>) -> Row {
    let during = if scene.steps { Green } else { Rule(ONE_STEP) };
    let cells = [Green, during, Green, Green, during, Green];
    let name = SCRIPTED.iter().find(|(_, kind)| *kind == scene.kind);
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
const fn under(way: &'static page::Why, whom: &'static page::Why) -> [Cell; 6] {
    let [before, _, after, ..] = asked_of(whom);
    let rule = Rule(whom);
    [before, Rule(way), after, rule, rule, rule]
}

/// Returns the cells of an effect that is a single request and stores nothing on this machine. The
/// rule `power_cut` covers power cuts.
const fn asked_of(whom: &'static page::Why) -> [Cell; 6] {
    let rule = Rule(whom);
    [Green, Rule(ONE_STEP), Green, rule, rule, rule]
}
