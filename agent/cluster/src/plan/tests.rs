mod architectures;
mod charts;
mod config_rollouts;
mod gitops;
mod mistakes;
mod pools;
mod rollout_warnings;
mod takeover;
mod takeover_finish;

use std::collections::BTreeSet;

use machine_config::{Architecture, Role};
use machine_plan::formats::api_states::RolloutPhase;

use super::*;
use crate::file::MachineState;
use crate::survey::{
    ConfigDifference, ConfigState, ConfiguredMachine, EtcdMember, Found, KubernetesNode,
    SurveyedMachine,
};

/// A cluster and the command that is planned for it. A name's first letter gives the role.
struct World {
    goal: Goal,
    survey: Survey,
}

impl World {
    /// Returns machines that all wait for their first config.
    fn new(names: &str) -> Self {
        let mut world = Self {
            goal: Goal {
                kubernetes_minor: 37,
                ..Goal::default()
            },
            survey: Survey {
                machines: Vec::new(),
                nodes: Err("no API server".to_owned()),
                members: Err("no etcd".to_owned()),
                rollout: None,
                config_rollout: None,
                upgrade_gates: None,
                pool_members: Vec::new(),
                finished_upgrade_start: None,
                version_for_new_machines: None,
                takeover: None,
                core_dns_losses: Ok(Vec::new()),
                takeover_finish: Default::default(),
            },
        };
        names.split(' ').for_each(|name| world.add(name));
        world
    }

    /// Returns a healthy cluster that matches its file.
    fn running(names: &str) -> Self {
        let mut world = Self::new(names);
        let (mut nodes, mut members) = (Vec::new(), Vec::new());
        for machine in &mut world.survey.machines {
            machine.found = Found::Configured(Box::new(ConfiguredMachine {
                os_version: "1.0.0".parse().ok(),
                kubernetes_minors: Some((37, 37)),
                is_bootstrapped: Some(true),
                has_joined: Some(true),
                is_healthy: true,
                config: ConfigState::Current,
                ..ConfiguredMachine::default()
            }));
            nodes.push(KubernetesNode {
                name: machine.name.clone(),
                control_plane: machine.role.is_control_plane(),
                runs_machined: true,
                ..KubernetesNode::default()
            });
            members.extend(machine.role.holds_ca_keys().then(|| EtcdMember {
                name: machine.name.clone(),
                ..EtcdMember::default()
            }));
        }
        (world.survey.nodes, world.survey.members) = (Ok(nodes), Ok(members));
        world
    }

    fn add(&mut self, name: &str) {
        self.survey.machines.push(SurveyedMachine {
            wanted_extensions: Default::default(),
            name: name.to_owned(),
            role: match &name[..1] {
                "c" => Role::ControlPlane,
                "e" => Role::Etcd,
                _ => Role::Worker,
            },
            state: MachineState::Present,
            found: Found::AwaitingWithBundle,
            erases: Vec::new(),
        });
    }

    fn machine(&mut self, name: &str) -> &mut SurveyedMachine {
        let mut machines = self.survey.machines.iter_mut();
        machines.find(|machine| machine.name == name).unwrap()
    }

    fn configured(&mut self, name: &str) -> &mut ConfiguredMachine {
        match &mut self.machine(name).found {
            Found::Configured(machine) => machine,
            other => panic!("{name} is {other:?}"),
        }
    }

    fn change(&mut self, names: &str) {
        for name in names.split(' ') {
            self.configured(name).config = ConfigState::Differs(ConfigDifference::default());
        }
    }

    fn power_off(&mut self, name: &str) {
        let reason = "no route".to_owned();
        self.machine(name).found = Found::Unreachable { reason };
    }

    /// Gives a machine a config, without a cluster.
    fn enrol(&mut self, name: &str) {
        self.machine(name).found = Found::Configured(Box::new(ConfiguredMachine {
            is_bootstrapped: Some(false),
            has_joined: Some(false),
            config: ConfigState::Current,
            ..ConfiguredMachine::default()
        }));
    }

    fn plan(&self) -> Plan {
        plan(&self.goal, &self.survey)
    }

    /// Returns the steps, with `|` between phases, after asserting that nothing blocks them.
    fn steps(&self) -> String {
        let plan = self.plan();
        assert_eq!(plan.blockers, []);
        let step = |step: &Step| {
            format!(
                "{:?} {}",
                step.action,
                step.machine.as_deref().unwrap_or("all")
            )
        };
        let phases = plan.steps.chunk_by(|a, b| a.phase == b.phase);
        let phases = phases.map(|steps| steps.iter().map(step).collect::<Vec<_>>().join(", "));
        phases.collect::<Vec<_>>().join(" | ")
    }

    fn blockers(&self) -> Vec<BlockerKind> {
        self.plan()
            .blockers
            .iter()
            .map(|blocker| blocker.kind)
            .collect()
    }
}

fn names(text: &str) -> BTreeSet<String> {
    text.split(' ').map(str::to_owned).collect()
}

#[test]
fn matching_cluster_has_no_steps_even_with_bootstrap() {
    let mut world = World::running("c1 c2 c3 w1");
    world.goal.bootstrap = true;
    assert_eq!(world.steps(), "");
}

#[test]
fn new_cluster_is_bootstrapped_only_on_request_and_before_workers_are_enrolled() {
    let mut world = World::new("w1 c1 c2");
    assert_eq!(world.blockers(), [BlockerKind::NeedsBootstrap]);
    world.goal.bootstrap = true;
    assert_eq!(
        world.steps(),
        "Enrol c1, Enrol c2 | Bootstrap c1 | Enrol w1"
    );
    world.enrol("c1");
    assert_eq!(world.steps(), "Enrol c2 | Bootstrap c1 | Enrol w1");
    world.enrol("c2");
    world.configured("c2").is_bootstrapped = Some(true);
    assert_eq!(world.steps(), "Wait c1, Wait c2 | Enrol w1");
}

#[test]
fn dedicated_etcd_is_bootstrapped_first_and_once() {
    let mut world = World::new("c1 e1 e2");
    world.goal.bootstrap = true;
    ["c1", "e1", "e2"]
        .into_iter()
        .for_each(|name| world.enrol(name));
    assert_eq!(world.steps(), "Bootstrap e1, Bootstrap c1");
    world.configured("e2").is_bootstrapped = Some(true);
    assert_eq!(world.steps(), "Bootstrap c1");
}

#[test]
fn bootstrap_is_refused_unless_every_machine_shows_that_it_was_in_no_cluster() {
    let refusal = |change: fn(&mut World)| {
        let mut world = World::new("c1 c2 w1");
        world.goal.bootstrap = true;
        ["c1", "c2", "w1"]
            .into_iter()
            .for_each(|name| world.enrol(name));
        assert_eq!(world.steps(), "Bootstrap c1");
        change(&mut world);
        assert!(
            world
                .plan()
                .steps
                .iter()
                .all(|step| step.action != Action::Bootstrap)
        );
        world.blockers()[0]
    };
    use BlockerKind::{ClusterLost, NeedsBootstrap, Unreachable};
    assert_eq!(refusal(|w| w.power_off("w1")), Unreachable);
    assert_eq!(refusal(|w| w.power_off("c2")), Unreachable);
    assert_eq!(
        refusal(|w| w.configured("c2").is_bootstrapped = None),
        Unreachable
    );
    assert_eq!(
        refusal(|w| w.configured("w1").has_joined = Some(true)),
        ClusterLost
    );
    assert_eq!(
        refusal(|w| w.configured("w1").has_joined = None),
        ClusterLost
    );
    assert_eq!(
        refusal(|w| w.goal.selected = Some(names("c1"))),
        NeedsBootstrap
    );
    let gone = |w: &mut World| {
        w.machine("c2").state = MachineState::Gone;
        w.machine("c2").found = Found::NotContacted;
    };
    assert_eq!(refusal(gone), ClusterLost);
}

#[test]
fn control_plane_of_a_lost_cluster_is_enrolled_only_with_replace() {
    let mut world = World::new("c1 c2 w1");
    world.enrol("w1");
    world.configured("w1").has_joined = Some(true);
    assert_eq!(world.blockers(), [BlockerKind::ClusterLost]);
    world.goal.replace = names("c1");
    assert_eq!(world.blockers(), [BlockerKind::NamesUnknown]);
    world.goal.selected = Some(names("c1"));
    assert_eq!(world.steps(), "Enrol c1");
}

#[test]
fn name_of_a_node_or_member_is_enrolled_only_with_replace() {
    let mut world = World::running("c1 c2 c3 w1");
    world.add("w2");
    assert_eq!(world.steps(), "Enrol w2");
    world.machine("w1").found = Found::AwaitingWithBundle;
    world.machine("c3").found = Found::AwaitingWithBundle;
    world
        .survey
        .nodes
        .as_mut()
        .unwrap()
        .retain(|node| node.name != "c3");
    assert_eq!(world.blockers(), [BlockerKind::NameTaken; 2]);
    world.goal.replace = names("c3 w1");
    assert_eq!(
        world.steps(),
        "RemoveEtcdMember c3 | Enrol c3 | Enrol w1, Enrol w2"
    );
}

#[test]
fn enrolment_never_runs_while_the_node_names_are_unknown() {
    let mut world = World::running("c1");
    world.add("w1");
    world.survey.nodes = Err("the API server is down".to_owned());
    assert_eq!(world.blockers(), [BlockerKind::NamesUnknown]);
    world.change("c1");
    assert_eq!(world.steps(), "UpdateConfig c1 | Enrol w1");
    assert_eq!(world.plan().first_phase().len(), 1);
}

#[test]
fn machine_with_a_code_needs_a_terminal_or_console_logs() {
    let mut world = World::running("c1");
    world.add("w1");
    world.machine("w1").found = Found::AwaitingWithCode;
    assert_eq!(world.blockers(), [BlockerKind::NeedsCode]);
    world.goal.can_read_codes = true;
    assert_eq!(world.steps(), "Enrol w1");
}

#[test]
fn configs_change_by_role_and_never_past_an_unhealthy_machine() {
    let mut world = World::running("w1 w2 c1 c2 e1");
    world.change("w1 c1 c2 e1");
    let all = "UpdateConfig e1, UpdateConfig c1, UpdateConfig c2, UpdateConfig w1";
    assert_eq!(world.steps(), all);
    let mut world = World::running("c1 c2 w1 w2");
    world.change("c1");
    world.configured("c2").is_healthy = false;
    world.configured("w2").is_healthy = false;
    assert_eq!(world.steps(), "Wait c2, Wait w2, UpdateConfig c1");
    world.change("c2 w1");
    assert_eq!(
        world.steps(),
        "UpdateConfig c2, Wait w2, UpdateConfig c1, UpdateConfig w1"
    );
}

#[test]
fn unreachable_worker_is_skipped_and_unreachable_control_plane_blocks_unless_left_out() {
    let mut world = World::running("c1 c2 c3 w1");
    world.change("c1 c2");
    world.power_off("w1");
    assert_eq!(world.steps(), "UpdateConfig c1, UpdateConfig c2");
    assert_eq!(world.plan().skipped, ["w1"]);
    world.power_off("c3");
    assert_eq!(world.blockers(), [BlockerKind::Unreachable]);
    world.goal.selected = Some(names("c2"));
    assert_eq!(world.steps(), "UpdateConfig c2");
    assert!(world.plan().skipped.is_empty());
}

#[test]
fn deleted_line_removes_nothing_and_keeps_the_node_out_of_rollouts() {
    let mut world = World::running("c1 c2 c3 w1");
    world.survey.machines.pop();
    assert_eq!(
        (world.steps().as_str(), world.plan().unlisted),
        ("", vec!["w1".to_owned()])
    );
    world.goal.release = "1.1.0".parse().ok();
    assert_eq!(world.plan().rollout.unwrap().except, ["w1"]);
    world.survey.machines.pop();
    assert_eq!(world.blockers(), [BlockerKind::UnlistedControlPlane]);
}

#[test]
fn gone_machine_leaves_before_its_replacement_joins_unless_it_responds() {
    let mut world = World::running("c1 c2 c3");
    world.add("c4");
    world.machine("c3").state = MachineState::Gone;
    assert_eq!(world.blockers(), [BlockerKind::StillResponds]);
    world.power_off("c3");
    assert_eq!(
        world.steps(),
        "RemoveEtcdMember c3, DeleteNode c3 | Enrol c4"
    );
    assert!(world.plan().skipped.is_empty());
}

#[test]
fn removed_machines_are_reset_workers_first_and_an_interrupted_removal_is_finished() {
    let mut world = World::running("c1 c2 w1");
    world.machine("c2").state = MachineState::Removed;
    world.machine("w1").state = MachineState::Removed;
    assert_eq!(world.steps(), "Reset w1, Reset c2");
    world.power_off("w1");
    assert_eq!(
        (world.steps().as_str(), world.plan().skipped.len()),
        ("Reset c2", 1)
    );
    world.survey.nodes.as_mut().unwrap()[2].reset_operation = "id".to_owned();
    assert_eq!(world.steps(), "DeleteNode w1 | Reset c2");
    world.survey.nodes.as_mut().unwrap().pop();
    world.machine("w1").found = Found::AwaitingWithBundle;
    assert_eq!(
        (world.steps().as_str(), world.plan().skipped.len()),
        ("Reset c2", 0)
    );
}

#[test]
fn upgrade_is_one_rollout_followed_by_the_configs_for_the_new_version() {
    let mut world = World::running("c1 w1");
    world.goal.release = "1.1.0".parse().ok();
    for name in ["c1", "w1"] {
        world.configured(name).kubernetes_minors = Some((36, 36));
        world.configured(name).held_version = Some("v1.36".to_owned());
    }
    world.change("w1");
    let after = "StartRollout all | UpdateConfig c1, UpdateConfig w1";
    assert_eq!(world.steps(), format!("UpdateConfig w1 | {after}"));
    let target = world.plan().rollout.unwrap();
    assert_eq!(
        (target.release, target.kubernetes_minor),
        (world.goal.release, Some(37))
    );

    let reason = "unknown field".to_owned();
    world.configured("c1").config = ConfigState::Refused {
        reason,
        is_by_component: false,
    };
    assert_eq!(world.steps(), after);
    assert!(world.plan().warnings[0].ends_with("unknown field"));
    (world.goal.release, world.goal.kubernetes_minor) = (None, 36);
    assert_eq!(world.blockers(), [BlockerKind::ConfigRefused]);
    assert_eq!(world.plan().blocker_that_fails_diff(&world.survey), None);
}

#[test]
fn open_rollout_is_followed_first_although_a_control_plane_is_rebooting() {
    let mut world = World::running("c1 c2 c3");
    world.goal.release = "1.1.0".parse().ok();
    world.change("c2");
    world.survey.rollout = Some(RolloutPhase::Stopped);
    assert_eq!(world.steps(), "UpdateConfig c2 | FollowRollout all");
    world.survey.rollout = Some(RolloutPhase::Running);
    world.power_off("c1");
    assert_eq!(world.steps(), "FollowRollout all | UpdateConfig c2");
}

#[test]
fn downgrades_are_refused() {
    for (release, minor) in [("0.9.0", 37), ("1.0.0", 36)] {
        let mut world = World::running("c1");
        (world.goal.release, world.goal.kubernetes_minor) = (release.parse().ok(), minor);
        assert_eq!(world.blockers(), [BlockerKind::Downgrade]);
    }
}

#[test]
fn machines_reboot_only_on_request() {
    let mut world = World::running("w1 c1 c2");
    world.configured("w1").pending_reboot = vec!["a sysctl".to_owned()];
    world.configured("c2").config = ConfigState::Differs(ConfigDifference {
        needs_reboot: vec!["a module".to_owned()],
        ..ConfigDifference::default()
    });
    assert_eq!(world.steps(), "UpdateConfig c2");
    world.goal.reboot = true;
    assert_eq!(world.steps(), "UpdateConfig c2 | Reboot c2, Reboot w1");
}

#[test]
fn extension_files_follow_the_configs_and_a_name_without_a_file_blocks_the_plan() {
    let mut world = World::running("c1 w1");
    world.change("w1");
    world.machine("w1").wanted_extensions = vec!["zfs".to_owned()];
    world.configured("w1").extensions.level = Some("old".to_owned());
    world.goal.extension_files = vec![("zfs".to_owned(), "new".to_owned())];
    assert_eq!(world.plan().blockers[0].kind, BlockerKind::MissingExtension);
    // The worker can fetch a file from the control plane.
    world.configured("c1").extensions.stored = vec![("zfs".to_owned(), "old".to_owned())];
    assert_eq!(world.steps(), "UpdateConfig w1");
    let extensions = &mut world.configured("w1").extensions;
    (extensions.to_send, extensions.will_change) = (vec!["zfs 2".to_owned()], true);
    world.goal.reboot = true;
    assert_eq!(
        world.steps(),
        "UpdateConfig w1 | SendExtensions w1 | Reboot w1"
    );
}

#[test]
fn extensions_that_one_machine_has_rolled_back_are_not_booted_on_the_next() {
    let mut world = World::running("c1 w1 w2");
    world.goal.reboot = true;
    world.configured("w1").extensions.refusal = Some("the machine crashed".to_owned());
    world.configured("w2").pending_reboot = vec!["machine.extensions".to_owned()];
    assert_eq!(world.plan().blockers[0].kind, BlockerKind::ExtensionsFailed);
    world.configured("w1").extensions.will_change = true;
    assert_eq!(world.steps(), "Reboot w1, Reboot w2");
}

#[test]
fn installed_disk_is_erased_only_with_its_own_flag() {
    for mut world in [World::new("c1"), World::running("c1 c2 c3")] {
        let disks = vec!["/dev/sda has a machined installation".to_owned()];
        world.machine("c1").found = Found::InstalledInInstaller { disks };
        assert_eq!(world.blockers(), [BlockerKind::AlreadyInstalled]);
        world.goal.bootstrap = true;
        world.goal.replace.insert("c1".to_owned());
        assert_eq!(world.blockers(), [BlockerKind::AlreadyInstalled]);
        assert!(world.plan().blockers[0].message.contains("/dev/sda"));
        world.goal.erase_installation.insert("c1".to_owned());
        assert!(world.steps().contains("Enrol c1"));
        assert!(world.plan().warnings.concat().contains("/dev/sda"));
    }
}

#[test]
fn machine_that_is_the_endpoint_is_not_removed() {
    let mut world = World::running("c1 c2 c3");
    world.goal.removed_endpoints.insert("c1".to_owned());
    world.machine("c1").state = MachineState::Removed;
    assert_eq!(world.blockers(), [BlockerKind::EndpointRemoved]);
    world.machine("c1").state = MachineState::Gone;
    world.power_off("c1");
    assert_eq!(world.blockers(), [BlockerKind::EndpointRemoved]);
}
