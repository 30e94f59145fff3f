//! Tests the order of a retirement, its guards, and the progress that `status` reports.

use machine_config::Role;
use serde_json::Value;

use super::RetireStep::*;
use super::*;
use crate::takeover::inventory::MemberFacts;
use crate::takeover::status;

/// A cluster of old1 (which is being retired), old2, the old worker w1 and the new control plane cp1.
struct Scenario {
    takeover: Takeover,
    inventory: Inventory,
    probe: InspectOldMachineResponse,
    confirmed: RetireConfirmations,
    has_virtual_ip: bool,
    holds_virtual_ip: bool,
    external_etcd: Option<Vec<Endpoint>>,
    local_volumes: Vec<String>,
}

impl Scenario {
    fn new() -> Self {
        let (mut machines, mut nodes, mut members) = (Vec::new(), Vec::new(), Vec::new());
        for (name, host) in [("old1", 11_u8), ("old2", 12), ("w1", 13), ("cp1", 21)] {
            let address = std::net::IpAddr::from([192, 0, 2, host]);
            let role = if name == "w1" {
                Role::Worker
            } else {
                Role::ControlPlane
            };
            nodes.push(NodeFacts {
                name: name.to_owned(),
                addresses: vec![address],
                ready: true,
                cordoned: false,
                control_plane: role.is_control_plane(),
                runs_machined: name == "cp1",
                verified: name == "cp1",
                ..NodeFacts::default()
            });
            if role.is_control_plane() {
                members.push(MemberFacts {
                    name: name.to_owned(),
                    peer_urls: vec![format!("https://{address}:2380")],
                    responds: true,
                });
            }
            if name != "cp1" {
                machines.push(OldMachine {
                    name: name.to_owned(),
                    address,
                    role,
                });
            }
        }
        Self {
            takeover: Takeover {
                from: TakeoverSource::Kubeadm,
                machines,
                etcd_minor: Some(6),
                virtual_ip_released: false,
            },
            inventory: Inventory { nodes, members },
            probe: InspectOldMachineResponse {
                drained: false,
                responds: true,
                kubelet_listens: true,
                api_server_listens: true,
                etcd_listens: true,
            },
            confirmed: RetireConfirmations {
                removed_from_load_balancer: true,
                ..Default::default()
            },
            has_virtual_ip: false,
            holds_virtual_ip: false,
            external_etcd: None,
            local_volumes: Vec::new(),
        }
    }

    fn next(&self, completed: &CompletedSteps) -> Result<Option<RetireStep>, Failure> {
        let goal = RetireGoal {
            takeover: &self.takeover,
            machine: &self.takeover.machines[0],
            confirmed: self.confirmed,
            has_virtual_ip: self.has_virtual_ip,
            has_gates: true,
            external_etcd: self.external_etcd.as_deref(),
        };
        if !goal.has_work(&self.inventory)? {
            return Ok(None);
        }
        goal.next_step(
            &self.inventory,
            &self.probe,
            &self.local_volumes,
            self.holds_virtual_ip,
            completed,
        )
        .map(Some)
    }

    /// Simulates a run that is killed after `limit` steps, with an operator who follows the instructions.
    fn run(&mut self, limit: usize) -> Vec<RetireStep> {
        let (mut steps, mut completed) = (Vec::new(), CompletedSteps::default());
        while steps.len() < limit
            && let Some(step) = self.next(&completed).unwrap()
        {
            match step {
                Drain => (self.probe.drained, self.inventory.nodes[0].cordoned) = (true, true),
                WaitForApiServerStop => self.probe.api_server_listens = false,
                RemoveMember => drop(self.inventory.members.remove(0)),
                WaitForPowerOff => self.power_off(),
                WaitForNotReady => self.inventory.nodes[0].ready = false,
                DeleteNode => drop(self.inventory.nodes.remove(0)),
                CheckEtcd | WaitForGates | WaitForReplacements | MoveLeadership => {}
            }
            completed.record(step);
            steps.push(step);
        }
        steps
    }

    fn power_off(&mut self) {
        self.probe = InspectOldMachineResponse {
            drained: self.probe.drained,
            ..Default::default()
        };
    }

    /// Makes old1 a worker, which keeps its etcd member.
    fn make_worker(&mut self) {
        self.takeover.machines[0].role = Role::Worker;
        self.inventory.nodes[0].control_plane = false;
        self.probe.api_server_listens = false;
    }

    fn first_step(&self) -> Option<RetireStep> {
        self.next(&CompletedSteps::default()).unwrap()
    }

    #[track_caller]
    fn assert_refused(&self, phrase: &str) {
        let failure = self.next(&CompletedSteps::default()).unwrap_err();
        assert!(failure.message.contains(phrase), "{failure}");
    }

    fn status(&self) -> Value {
        status::report(&self.takeover, &self.inventory, "cluster.yaml")
    }
}

#[test]
fn api_server_stops_before_the_member_leaves_and_the_machine_powers_off_last() {
    let expected = [
        CheckEtcd,
        WaitForGates,
        Drain,
        WaitForGates,
        WaitForReplacements,
        MoveLeadership,
        WaitForApiServerStop,
        RemoveMember,
        WaitForPowerOff,
        WaitForNotReady,
        DeleteNode,
    ];
    assert_eq!(Scenario::new().run(20), expected);
}

#[test]
fn run_that_is_killed_at_any_step_is_completed_by_the_next_run() {
    for limit in 0..=11 {
        let mut cluster = Scenario::new();
        let mut steps = [cluster.run(limit), cluster.run(20)].concat();
        steps.retain(|step| {
            matches!(
                step,
                Drain | WaitForApiServerStop | RemoveMember | DeleteNode
            )
        });
        assert_eq!(
            steps,
            [Drain, WaitForApiServerStop, RemoveMember, DeleteNode]
        );
    }
}

#[test]
fn not_ready_node_is_kept_while_its_machine_is_on() {
    let mut cluster = Scenario::new();
    cluster.run(8);
    cluster.inventory.nodes[0].ready = false;
    cluster.confirmed.powered_off = true;
    assert_eq!(cluster.first_step(), Some(WaitForPowerOff));
    cluster.power_off();
    cluster.probe.responds = true;
    assert_eq!(cluster.first_step(), Some(DeleteNode));
    cluster.confirmed.powered_off = false;
    assert_eq!(cluster.first_step(), Some(WaitForPowerOff));
}

#[test]
fn dead_machine_needs_confirmation_and_skips_the_drain_and_the_gates() {
    let mut cluster = Scenario::new();
    cluster.power_off();
    assert_eq!(cluster.run(1), [WaitForNotReady]);
    cluster.assert_refused("--powered-off");
    cluster.confirmed = RetireConfirmations {
        powered_off: true,
        ..Default::default()
    };
    assert_eq!(cluster.run(20), [CheckEtcd, RemoveMember, DeleteNode]);
}

#[test]
fn new_machine_with_the_old_name_or_address_is_never_retired() {
    let mut cluster = Scenario::new();
    cluster.inventory.nodes[0].runs_machined = true;
    cluster.assert_refused("runs machined");
    assert_eq!(cluster.status()["machines"][0]["node"], "replaced");
    cluster.inventory.nodes[0].name = "cp2".to_owned();
    cluster.inventory.members[0].name = "cp2".to_owned();
    assert_eq!(cluster.first_step(), None);
    cluster.inventory.nodes.remove(0);
    cluster.assert_refused("a new machine that is joining");
}

#[test]
fn volumes_and_the_load_balancer_are_reported_together_until_confirmed() {
    let mut cluster = Scenario::new();
    cluster.confirmed = RetireConfirmations::default();
    cluster.local_volumes = vec!["postgres-0".to_owned()];
    cluster.assert_refused("postgres-0");
    cluster.assert_refused("--removed-from-load-balancer");
    cluster.confirmed.removed_from_load_balancer = true;
    cluster.confirmed.abandon_local_volumes = true;
    assert_eq!(cluster.first_step(), Some(CheckEtcd));
}

#[test]
fn control_plane_needs_a_verified_replacement() {
    let mut cluster = Scenario::new();
    cluster.inventory.nodes[3].verified = false;
    cluster.assert_refused("cp1 has not been tested");
    cluster.inventory.nodes.pop();
    cluster.assert_refused("no machined control plane");
}

#[test]
fn last_working_control_plane_stays_for_the_virtual_ip_and_for_talos_workers() {
    let mut cluster = Scenario::new();
    cluster.has_virtual_ip = true;
    cluster.takeover.from = TakeoverSource::Talos;
    assert_eq!(cluster.first_step(), Some(CheckEtcd));
    cluster.inventory.nodes[1].ready = false;
    cluster.assert_refused("virtualIPReleased");
    cluster.takeover.virtual_ip_released = true;
    cluster.assert_refused("retire them first: w1");
    cluster.inventory.nodes.remove(2);
    assert_eq!(cluster.first_step(), Some(CheckEtcd));
}

#[test]
fn holder_of_the_virtual_ip_stays_until_the_handover() {
    let holder = || Scenario {
        has_virtual_ip: true,
        holds_virtual_ip: true,
        ..Scenario::new()
    };
    holder().assert_refused("holds the virtual IP");
    let changes: [fn(&mut Scenario); 3] = [
        |cluster| cluster.takeover.virtual_ip_released = true,
        |cluster| cluster.takeover.from = TakeoverSource::Talos,
        |cluster| cluster.probe.api_server_listens = false,
    ];
    for change in changes {
        let mut cluster = holder();
        change(&mut cluster);
        assert_eq!(cluster.first_step(), Some(CheckEtcd));
    }
}

#[test]
fn external_etcd_is_left_alone_and_must_not_run_on_the_machine() {
    let mut cluster = Scenario::new();
    cluster.inventory.members.clear();
    for (endpoint, listens) in [("etcd.example:2379", true), ("192.0.2.11:12379", false)] {
        cluster.external_etcd = Some(vec![endpoint.parse().unwrap()]);
        cluster.probe.etcd_listens = listens;
        cluster.assert_refused("external etcd");
    }
    cluster.external_etcd = Some(vec!["192.0.2.50:2379".parse().unwrap()]);
    let expected = [
        WaitForGates,
        Drain,
        WaitForGates,
        WaitForReplacements,
        WaitForApiServerStop,
        WaitForPowerOff,
        WaitForNotReady,
        DeleteNode,
    ];
    assert_eq!(cluster.run(20), expected);
}

#[test]
fn status_follows_the_nodes_and_members() {
    let mut cluster = Scenario::new();
    for (steps, state) in [(0, "active"), (3, "retiring"), (20, "retired")] {
        cluster.run(steps);
        assert_eq!(cluster.status()["machines"][0]["state"], state);
    }
    cluster.takeover.machines.truncate(1);
    cluster.inventory.nodes.retain(|node| node.runs_machined);
    assert_eq!(cluster.status()["unlisted"][0], "old2");
    assert_eq!(cluster.status()["readyToFinish"], false);
    cluster.inventory.members.remove(0);
    assert_eq!(cluster.status()["readyToFinish"], true);
}

#[test]
fn volume_that_appears_during_a_retirement_stops_the_next_step() {
    for steps in 0..11 {
        let mut cluster = Scenario::new();
        cluster.run(steps);
        cluster.local_volumes = vec!["postgres-1".to_owned()];
        cluster.assert_refused("postgres-1");
    }
}

#[test]
fn repeated_command_waits_for_replacements_only_while_the_machine_serves() {
    let mut cluster = Scenario::new();
    cluster.run(3);
    assert!(cluster.run(6).contains(&WaitForReplacements));
    assert!(!cluster.probe.api_server_listens);
    assert!(!cluster.run(20).contains(&WaitForReplacements));
}

#[test]
fn host_etcd_member_is_found_by_address_on_a_worker_too() {
    let mut cluster = Scenario::new();
    cluster.make_worker();
    cluster.inventory.members[0].name = "etcd1".to_owned();
    cluster.inventory.members[1].name = "old1".to_owned();
    assert_eq!(cluster.status()["machines"][0]["state"], "active");
    assert_eq!(cluster.status()["unlisted"], serde_json::json!([]));
    let node = cluster.inventory.nodes.remove(0);
    cluster.assert_refused("no Node");
    let failure = cluster.next(&CompletedSteps::default()).unwrap_err();
    assert!(format!("{failure:?}").contains("remove-member etcd1"));
    cluster.inventory.nodes.insert(0, node);
    let steps = cluster.run(20);
    assert_eq!(
        steps[4..7],
        [WaitForReplacements, RemoveMember, WaitForPowerOff]
    );
    assert_eq!(cluster.inventory.members.len(), 2);
}

#[test]
fn no_running_api_server_loses_its_last_etcd_server() {
    for (hosts, own_member_responds, is_refused) in [
        ("127.0.0.1", true, false),
        ("192.0.2.11 192.0.2.12", true, false),
        ("192.0.2.11 192.0.2.12", false, true),
        ("192.0.2.11 192.0.2.13 192.0.2.99", true, true),
        ("192.0.2.11 192.0.2.21", false, false),
        ("old1", true, true),
        ("etcd.example", true, false),
    ] {
        let mut cluster = Scenario::new();
        cluster.inventory.nodes[1].etcd_hosts = hosts.split(' ').map(str::to_owned).collect();
        cluster.inventory.members[1].responds = own_member_responds;
        if is_refused {
            cluster.assert_refused("API server on old2 would lose");
            cluster.inventory.members[0].responds = false;
        }
        assert_eq!(cluster.first_step(), Some(CheckEtcd), "{hosts}");
    }
}

#[test]
fn kept_worker_is_not_retired_and_allows_the_finish_unless_it_runs_etcd() {
    let mut cluster = Scenario::new();
    cluster.make_worker();
    cluster.inventory.nodes[0].is_kept = true;
    cluster.assert_refused("keeps a worker");
    cluster.inventory.nodes.drain(1..3);
    cluster.inventory.members.remove(1);
    assert_eq!(cluster.status()["readyToFinish"], false);
    cluster.inventory.members.remove(0);
    assert_eq!(cluster.status()["machines"][0]["state"], "kept");
    assert_eq!(cluster.status()["readyToFinish"], true);
}

#[test]
fn status_reports_whether_new_nodes_are_ready() {
    let mut cluster = Scenario::new();
    cluster.inventory.nodes[3].ready = false;
    let expected = serde_json::json!([{ "name": "cp1", "ready": false }]);
    assert_eq!(cluster.status()["newNodes"], expected);
}
