//! Distinguishes old machines from new ones, and keeps the steps of `apply` away from old machines.

use machine_config::OldMachine;

use super::health::describe_member;
use super::{Action, Blocker, BlockerKind, Plan, Survey, TakeoverSurvey, blocker};
use crate::survey::EtcdMember;
use crate::urls::host_of;

/// Returns the old machine that runs an etcd member. A new machine may have the name or the address
/// of a retired machine, and an old member's name may differ from its Node's.
pub(super) fn old_machine_of<'a>(
    member: &EtcdMember,
    survey: &Survey,
    takeover: &'a TakeoverSurvey,
) -> Option<&'a OldMachine> {
    if member.name.is_empty() || survey.runs_machined(&member.name) {
        return None;
    }
    let section = &takeover.settings.section;
    let by_address = section.machines.iter().find(|old| is_at(member, old));
    // A new machine that has failed may have a member but no Node.
    let is_old = |old: &&OldMachine| {
        survey.machine(&member.name).is_none() || has_old_node(takeover, &old.name)
    };
    by_address.filter(is_old).or(section.machine(&member.name))
}

fn is_at(member: &EtcdMember, old: &OldMachine) -> bool {
    let mut hosts = member.peer_urls.iter().filter_map(|url| peer_host(url));
    hosts.any(|host| host.parse::<std::net::IpAddr>() == Ok(old.address))
}

/// Also accepts a URL without TLS, which has its own blocker.
pub(super) fn peer_host(url: &str) -> Option<String> {
    host_of(&url.replacen("http://", "https://", 1))
}

fn has_old_node(takeover: &TakeoverSurvey, name: &str) -> bool {
    takeover.node(name).is_some_and(|node| node.is_old)
}

/// Checks that `cluster.takeover.machines` describes every old Node and etcd member.
pub(super) fn check_list(survey: &Survey, takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let (section, mut found) = (&takeover.settings.section, Vec::new());
    for node in takeover.old_nodes() {
        let name = &node.summary.name;
        let problem = match section.machine(name) {
            None if node.summary.is_kept => continue,
            None => "is missing from",
            Some(old) if old.role.is_control_plane() != node.summary.control_plane => {
                "has the wrong role in"
            }
            Some(old) if !node.addresses.is_empty() && !node.addresses.contains(&old.address) => {
                "has the wrong address in"
            }
            Some(_) => continue,
        };
        let message = format!("the old Node {name} {problem} cluster.takeover.machines");
        let next =
            "list the machine with the role and the INTERNAL-IP from: kubectl get nodes -o wide";
        found.push(blocker(BlockerKind::TakeoverMachines, message, next).on(name));
    }
    for member in takeover.etcd().into_iter().flat_map(|etcd| &etcd.members) {
        let (name, subject) = (&member.name, describe_member(member));
        if !takeover.settings.has_stacked_etcd() {
            found.extend(
                section
                    .machines
                    .iter()
                    .find(|old| is_at(member, old))
                    .map(|old| {
                        blocker(
                            BlockerKind::TakeoverEtcd,
                            format!(
                                "the external {subject} runs on {}, and would be lost when that \
                                 machine is retired",
                                old.name
                            ),
                            "to replace the members too, import the cluster again with \
                             --etcd-dir, into an empty directory; otherwise move the member to a \
                             machine outside the cluster",
                        )
                    }),
            );
        } else if !(name.is_empty()
            || survey.machine(name).is_some()
            || survey.runs_machined(name)
            || old_machine_of(member, survey, takeover).is_some())
        {
            found.push(blocker(
                BlockerKind::TakeoverMachines,
                format!("{subject} belongs to no machine in the cluster file"),
                advice_for_unknown_member(member),
            ));
        }
    }
    found
}

/// The member may use a second network of a listed machine. Removing it could lose the quorum.
fn advice_for_unknown_member(member: &EtcdMember) -> String {
    let id = member.id;
    let keep = format!(
        "add its machine to cluster.takeover.machines; if the machine is listed with another \
         address, add that address to the member's listen URLs and certificates, and run etcdctl \
         member update {id:x} --peer-urls https://NODE_IP:2380"
    );
    if member.silent.is_empty() {
        keep
    } else {
        format!("{keep}; if the machine no longer exists, run etcdctl member remove {id:x}")
    }
}

/// Refuses steps that would affect an old machine, or that need a control plane which is missing.
pub(super) fn check_steps(survey: &Survey, takeover: &TakeoverSurvey, plan: &Plan) -> Vec<Blocker> {
    let mut found = check_reuse(survey, takeover);
    if survey
        .machines
        .iter()
        .any(|machine| machine.is_configured_control_plane())
    {
        return found;
    }
    let gets_control_plane = plan.has_action(&[Action::SaveSnapshot]);
    let is_still_needed = takeover
        .old_nodes()
        .all(|node| node.ready_api_server().is_none())
        || survey
            .machines
            .iter()
            .any(|machine| machine.is_present() && machine.configured().is_some());
    for step in &plan.steps {
        let Some(machine) = step.machine_in(survey) else {
            continue;
        };
        let name = &machine.name;
        let refusal = match step.action {
            _ if found.iter().any(|other| other.machine == step.machine) => continue,
            Action::RemoveEtcdMember => blocker(
                BlockerKind::TakeoverEtcd,
                format!(
                    "cannot remove the etcd member {name}, because no new control plane responds"
                ),
                format!(
                    "on an old control plane, run etcdctl member remove {:x}",
                    survey.member(name).map_or(0, |member| member.id)
                ),
            ),
            _ if gets_control_plane => continue,
            Action::Enrol => blocker(
                BlockerKind::TakeoverMachines,
                format!(
                    "the worker {name} needs a new control plane, which renews its machine API certificate"
                ),
                "add a control plane to machines, and let it join first",
            ),
            Action::Reset if machine.role.is_control_plane() && is_still_needed => blocker(
                BlockerKind::TakeoverLastControlPlane,
                format!(
                    "removing {name} leaves no new control plane, but new workers remain or no old API server is ready"
                ),
                "to undo the takeover, make sure that an old control plane is healthy, and set state: removed on the new workers too",
            ),
            _ => continue,
        };
        found.push(refusal.on(name));
    }
    found
}

/// Refuses the name and the address of an old machine until that machine is retired.
fn check_reuse(survey: &Survey, takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let members = survey.members.iter().flatten();
    let mut remaining: Vec<_> = members
        .filter_map(|member| old_machine_of(member, survey, takeover))
        .collect();
    remaining.extend(
        takeover
            .settings
            .section
            .machines
            .iter()
            .filter(|old| has_old_node(takeover, &old.name)),
    );
    let mut found = Vec::new();
    for machine in survey
        .machines
        .iter()
        .filter(|machine| machine.configured().is_none())
    {
        let name = &machine.name;
        let address = takeover.settings.addresses.get(name);
        let owner = remaining
            .iter()
            .copied()
            .find(|old| old.name == *name || Some(&old.address) == address)
            .or_else(|| old_machine_of(survey.member(name)?, survey, takeover))
            .map(|old| &old.name)
            .or(survey
                .node(name)
                .filter(|node| !node.runs_machined)
                .map(|node| &node.name));
        if let Some(old) = owner {
            let message = format!(
                "{name} has the name or the address of the old machine {old}, which is still in the cluster"
            );
            let next = crate::command!(
                "delete {} from machines, or first run machinectl takeover retire {}",
                name,
                old
            );
            found.push(blocker(BlockerKind::TakeoverNotRetired, message, next).on(name));
        }
    }
    found
}
