//! The simulated agent. It observes the model, runs the real planner and applies the planned
//! actions to the model.

use std::collections::BTreeMap;
use std::net::IpAddr;

use machine_plan::etcd::maintenance_lock::{ObservedLock, is_lock_renewal};
use machine_plan::etcd::membership::{EtcdMember, EtcdMembershipRecord};
use machine_plan::etcd::operation::EtcdOperationKind;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::ETCD_UNIT;
use machine_plan::reconcile::observed::{ObservedState, ObservedUnit};
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;

use crate::etcd::{Entry, LOG};
use crate::machine::{BootstrapState, Machine, Manifest, PlannedPass, Process};
use crate::schedule::KillPoint;
use crate::world::World;

impl World {
    /// Runs the first half of a reconcile pass: queries the member list and stores it for later.
    pub(crate) fn query_members(&mut self, at: usize) {
        if self.machines[at].power {
            self.machines[at].queried = Some(self.members_and_lock(at));
        }
    }

    /// Observes the machine and plans its actions. Uses the member list from an earlier
    /// `query_members`, if there is one, and reads the disks afterwards. If `blind` is set, the
    /// member query times out.
    pub(crate) fn observe_and_plan(&mut self, at: usize, blind: bool) {
        if !self.machines[at].power {
            return;
        }
        let before = self.machines[at].queried.take();
        let consistent = before.is_none() && !blind;
        let (members, maintenance_lock) = if blind {
            (
                Probe::Unreadable(String::new()),
                Probe::Unreadable(String::new()),
            )
        } else {
            before.unwrap_or_else(|| self.members_and_lock(at))
        };
        let target = self.machines[at].target();
        let observed = self.observe(at, members, maintenance_lock);
        let machine = &mut self.machines[at];
        let verdict_of = |stage| plan_single_stage(stage, &target.desired, &observed, machine.now);
        let mut actions = Vec::new();
        machine.next_step = None;
        let order = verdict_of(Stage::Order);
        let etcd = verdict_of(Stage::Etcd).expect("the etcd stage always has a verdict");
        // Releasing the maintenance lock does not wait for any other stage.
        let maintenance_lock = match etcd {
            Verdict::Settled => None,
            _ => verdict_of(Stage::MaintenanceLock),
        };
        match etcd {
            Verdict::Act { actions: more } => actions = more,
            Verdict::Blocked { next_step, .. } => machine.next_step = next_step,
            Verdict::Held { .. } => {}
            // These stages depend on the etcd stage and act in the same pass.
            Verdict::Settled => {
                let others = [
                    Stage::ControlPlane,
                    Stage::Members,
                    Stage::Cluster,
                    Stage::MaintenanceLock,
                ];
                let api = observed.kube.api_server == Probe::Seen(());
                let api = api || machine.identity.dedicated_etcd;
                let may = |stage: &Stage| {
                    *stage != Stage::Cluster || (api && observed.orders.bootstrap_ordered)
                };
                for stage in others.into_iter().filter(may) {
                    match verdict_of(stage) {
                        Some(Verdict::Act { actions: more }) => actions.extend(more),
                        Some(Verdict::Blocked { next_step, .. }) if next_step.is_some() => {
                            machine.next_step = next_step;
                        }
                        _ => {}
                    }
                }
            }
        }
        if let Some(Verdict::Act { actions: more }) = maintenance_lock {
            actions.extend(more);
        }
        if let Some(Verdict::Act { actions: first }) = order {
            actions.splice(..0, first);
        }
        machine.planned = Some(PlannedPass {
            actions,
            consistent,
            got_members: observed.etcd.members.seen().is_some(),
            api_listens: observed.kube.api_server != Probe::Absent,
        });
    }

    /// Runs a whole reconcile pass. If the agent is killed at an action, the remaining actions are
    /// lost.
    pub(crate) fn reconcile(&mut self, at: usize, blind: bool, killed: Option<(u8, KillPoint)>) {
        self.observe_and_plan(at, blind);
        self.execute_plan(at, true, killed);
        if killed.is_some() {
            self.machines[at].operations.killed();
        }
    }

    /// Executes the planned actions. Unless `now` is set, the observation behind them may be stale.
    pub(crate) fn execute_plan(&mut self, at: usize, now: bool, killed: Option<(u8, KillPoint)>) {
        let Some(seen) = self.machines[at].planned.take() else {
            return;
        };
        let (actions, boot) = (&seen.actions, self.machines[at].boot);
        for (index, action) in actions.iter().enumerate() {
            self.log(|| format!("    m{at}: {action}"));
            // The observation is accurate only until the agent's first action, not counting lock
            // acquisition.
            let maintenance_lock = |a: &Action| matches!(a, Action::AcquireLock { .. });
            let fresh = now && seen.consistent && actions[..index].iter().all(maintenance_lock);
            let guarded = actions[..index].iter().any(maintenance_lock);
            self.check_action(at, action, fresh);
            self.check_disruption(at, action, &seen, fresh || guarded);
            if let Action::GoDown { .. } = action {
                self.check_going_down(at, &seen, fresh, fresh || guarded);
            }
            match killed.filter(|(when, _)| usize::from(*when) == index) {
                None if self.execute_action(at, action, true) && self.machines[at].boot == boot => {
                }
                None | Some((_, KillPoint::Before)) => return,
                Some((_, KillPoint::After)) => {
                    self.execute_action(at, action, false);
                    return;
                }
                Some((_, KillPoint::InFlight)) => {
                    let machine = &mut self.machines[at];
                    machine.in_flight = Some(action.clone());
                    // The unit's recorded inputs are marked as unknown before the unit is touched.
                    if let Action::RestartUnit { .. } | Action::StartUnit { .. } = action {
                        machine.unit_inputs = Some(String::new());
                    }
                    return;
                }
            }
        }
    }

    /// Delivers the etcd request that was in flight when the agent was killed.
    pub(crate) fn deliver_in_flight_request(&mut self, at: usize) {
        let asked = self.machines[at].in_flight.take();
        let etcd_request = asked.filter(|action| {
            matches!(
                action,
                Action::JoinEtcd { .. }
                    | Action::PromoteMember { .. }
                    | Action::UpdateMember { .. }
                    | Action::RemoveMember { .. }
                    | Action::LeaveEtcd { .. }
                    | Action::AcquireLock { .. }
                    | Action::ReleaseLock { .. }
            )
        });
        if let Some(action) = etcd_request {
            self.log(|| format!("    m{at}: {action} arrives"));
            self.execute_action(at, &action, false);
        }
    }

    /// Returns the members and the maintenance lock, both from the same response.
    fn members_and_lock(&self, at: usize) -> (Probe<Vec<EtcdMember>>, Probe<ObservedLock>) {
        let members = self.members(at);
        let maintenance_lock = match &members {
            Probe::Seen(_) => self.cluster.lock_holder(),
            Probe::Absent => Probe::Absent,
            Probe::Unreadable(why) => Probe::Unreadable(why.clone()),
        };
        (members, maintenance_lock)
    }

    // Mirrors the agent's rule for choosing which members to query.
    fn members(&self, at: usize) -> Probe<Vec<EtcdMember>> {
        let machine = &self.machines[at];
        let unreadable = Probe::Unreadable(String::new());
        let own = match &machine.membership {
            None if machine.data.is_none() && machine.bootstrap == BootstrapState::Requested => {
                return Probe::Absent;
            }
            None => machine.data.is_some(),
            Some(joined) => machine.data.is_some() && joined.voter,
        };
        let leaving = machine.pending_etcd_operation() == Some(&EtcdOperationKind::Leave)
            || machine.operations.leaves();
        if own && self.etcd_responds(at) {
            return Probe::Seen(self.member_list(at));
        }
        let told =
            !self.known_peer_urls(at).is_empty() || self.has_configured_members(at) || leaving;
        if !own && !told && !self.endpoint_responds(at) {
            return Probe::Absent;
        }
        let listed = self.members_from_peers(at);
        // While the local member is not responding, the list from other members is used only if it
        // shows that the member was removed or is listed at another address.
        let url = peer_url(machine);
        let still_listed = |all: &Vec<EtcdMember>| {
            let joined = machine.membership.as_ref();
            let here = |m: &EtcdMember, id| m.id == id && m.peer_urls[0] == url;
            joined.is_none_or(|joined| all.iter().any(|m| here(m, joined.id)))
        };
        let changed_list = listed.filter(|all| !own || leaving || !still_listed(all));
        changed_list.map_or(unreadable, Probe::Seen)
    }

    /// Whether the machine's config lists the other members.
    fn has_configured_members(&self, at: usize) -> bool {
        self.machines[at].identity.dedicated_etcd && self.machines.len() > 1
    }

    /// Returns the peer URLs of the other members in the machine's stored membership.
    fn known_peer_urls(&self, at: usize) -> Vec<&String> {
        let machine = &self.machines[at];
        let known = machine
            .membership
            .iter()
            .flat_map(|joined| &joined.initial_cluster);
        let own_url = peer_url(machine);
        known
            .map(|(_, url)| url)
            .filter(|url| **url != own_url)
            .collect()
    }

    /// Returns the member list from another member, found through the stored membership, the config
    /// or the API.
    pub(crate) fn members_from_peers(&self, at: usize) -> Option<Vec<EtcdMember>> {
        let (known, endpoint) = (self.known_peer_urls(at), self.endpoint_responds(at));
        let asked = |(index, other): (usize, &Machine)| {
            let may = index != at && self.can_reach(at, index) && self.etcd_responds(index);
            let there = may && other.has_address(&other.listen_url);
            there
                && (endpoint
                    || self.has_configured_members(at)
                    || self.machines[at].operations.leaves()
                    || known.contains(&&other.listen_url))
        };
        let responded = self.machines.iter().enumerate().any(asked);
        responded.then(|| self.member_list(at))
    }

    fn observe(
        &mut self,
        at: usize,
        members: Probe<Vec<EtcdMember>>,
        maintenance_lock: Probe<ObservedLock>,
    ) -> ObservedState {
        let responds = self.etcd_responds(at);
        let machine = &mut self.machines[at];
        let target = machine.target();
        let probe = |seen: Option<_>| seen.map_or(Probe::Absent, Probe::Seen);
        let unit = target.desired.etcd.is_unit;
        let file = if unit {
            &machine.arguments
        } else {
            &machine.manifest
        };
        let manifest = file.as_ref().map(|m| m.seen.clone());
        let state = if machine.manifest.is_some() {
            "active"
        } else {
            "inactive"
        };
        let seen = ObservedUnit {
            active_state: state.to_owned(),
            inputs: machine.unit_inputs.clone(),
            ..ObservedUnit::default()
        };
        let seen = (ETCD_UNIT.to_owned(), Probe::Seen(seen));
        let own = [Some(machine.identity.address), machine.former_address];
        let address = |of: u8| IpAddr::from([192, 0, 2, of + 1]);
        let member_at_old_address = responds && machine.listen_url != peer_url(machine);
        let mut observed = ObservedState::default();
        observed.host.units = unit.then_some(seen).into_iter().collect();
        observed.host.boot = machine.boot.to_string();
        observed.host.addresses = own.into_iter().flatten().map(address).collect();
        observed.etcd.member_at_old_address = member_at_old_address;
        observed.etcd.data = probe(machine.data.map(|_| ()));
        observed.etcd.membership = machine
            .membership
            .clone()
            .map_or(Probe::Absent, Probe::Seen);
        observed.etcd.members = members;
        observed.etcd.maintenance_lock = maintenance_lock;
        observed.orders.going_down = machine.operations.pending.is_some();
        observed
            .orders
            .machine
            .clone_from(&machine.operations.pending);
        observed.orders.retire = machine.operations.retire;
        observed.orders.bootstrap_ordered = machine.bootstrap == BootstrapState::Requested;
        observed.orders.bootstrap_done = machine.bootstrap == BootstrapState::Done;
        observed.kube.api_server = match machine.api {
            Some(0) if responds => Probe::Seen(()),
            Some(0) => Probe::Unreadable(String::new()),
            _ => Probe::Absent,
        };
        // The simulated uptime stands still, so the wait for the API server to stop never times out.
        observed.kube.api_server_manifest_removed_at =
            machine.api_manifest.is_none().then_some(observed.host.up);
        observed.orders.etcd = machine
            .etcd_operation
            .clone()
            .map_or(Probe::Absent, Probe::Seen);
        observed.orders.etcd_runs = probe(matches!(machine.etcd, Process::Up(_)).then_some(()));
        observed.kube.applied = Some(target.objects.clone());
        observed.host.files = BTreeMap::from([
            (
                target.path.clone(),
                manifest.map_or(Probe::Absent, Probe::Seen),
            ),
            (
                target.api_path.clone(),
                machine
                    .api_manifest
                    .clone()
                    .map_or(Probe::Absent, Probe::Seen),
            ),
        ]);
        observed
    }

    /// Executes an action and returns whether it succeeded. `records_result` is false if the agent
    /// is killed before it can store the result.
    fn execute_action(&mut self, at: usize, action: &Action, records_result: bool) -> bool {
        match action {
            Action::WriteFile { file } => self.write(at, file),
            Action::KeepMembership { membership } => {
                self.machines[at].membership = Some(membership.clone());
                true
            }
            Action::FinishBootstrap => {
                self.machines[at].bootstrap = BootstrapState::Done;
                true
            }
            Action::JoinEtcd { name, peer_url } => {
                if !self.can_write_to_etcd(at) {
                    return false;
                }
                if self.cluster.at(peer_url).is_none() {
                    // Another machine was faster, and etcd allows only one learner.
                    if self.cluster.learner().is_some() {
                        return false;
                    }
                    self.cluster.add(peer_url, true);
                }
                if records_result {
                    let members = self.member_list(at);
                    let own = self.cluster.at(peer_url).expect("just added").member.id;
                    let boot = self.machines[at].boot.to_string();
                    let joined = EtcdMembershipRecord::from_member_list(&members, own, name, false)
                        .with_boot_id_when_added(&boot);
                    self.machines[at].membership = Some(joined);
                }
                true
            }
            Action::PromoteMember { id, .. } => {
                let runs = self.machine_running(*id).is_some();
                let ready = self.can_write_to_etcd(at) && runs;
                let mut entries = self.cluster.members.iter_mut();
                let Some(entry) = entries.find(|e| e.member.id == *id && ready) else {
                    return false;
                };
                let ready = entry.log * 10 >= LOG * 9;
                entry.member.learner &= !ready;
                ready
            }
            Action::UpdateMember { id, peer_url, .. } => {
                let free = |e: &Entry| e.member.id == *id || e.member.peer_urls[0] != *peer_url;
                let told = self.can_write_to_etcd(at) && self.cluster.members.iter().all(free);
                told && self.cluster.set_peer_url(*id, peer_url)
            }
            Action::RemoveMember { id, .. } | Action::LeaveEtcd { id, .. } => {
                self.remove_member(at, *id)
            }
            Action::AcquireLock {
                maintenance_lock,
                over,
            } => {
                // An agent that fails to renew its lock stops this pass. An agent that fails to
                // acquire a new lock observes again.
                self.can_write_to_etcd(at)
                    && (self.cluster.acquire_lock(maintenance_lock, over.as_ref())
                        || !is_lock_renewal(maintenance_lock, over.as_ref()))
            }
            Action::ReleaseLock { seen } => {
                let open = self.can_write_to_etcd(at);
                if open && self.cluster.maintenance_lock.as_ref() == Some(seen) {
                    self.cluster.maintenance_lock = None;
                    self.machines[at].disrupted = false;
                }
                open
            }
            Action::RemoveFile { path } => self.remove_file(at, path),
            Action::RestartUnit { inputs, .. } | Action::StartUnit { inputs, .. } => {
                let machine = &mut self.machines[at];
                machine.manifest.clone_from(&machine.arguments);
                machine.etcd = Process::Down;
                machine.unit_inputs = Some(if records_result {
                    inputs.clone()
                } else {
                    String::new()
                });
                machine.manifest.is_some()
            }
            Action::StopUnit { .. } => {
                let machine = &mut self.machines[at];
                machine.manifest = None;
                machine.etcd = Process::Down;
                if records_result {
                    machine.unit_inputs = None;
                }
                true
            }
            Action::SetEtcdAside { .. } => {
                self.set_aside(at);
                true
            }
            Action::FinishEtcdOrder { order } => {
                let of = self.machines[at].etcd_operation.as_mut();
                if let Some(of) = of.filter(|of| of.id == *order) {
                    of.done = true;
                }
                true
            }
            Action::ReleaseVirtualIp { order }
            | Action::EvictPods { order, .. }
            | Action::StopPods { order, .. }
            | Action::GoDown { order }
            | Action::CallOff { order, .. } => {
                self.execute_operation_step(at, order, action, records_result)
            }
            other => panic!("unexpected action in the etcd simulation: {other}"),
        }
    }

    fn write(&mut self, at: usize, file: &machine_plan::render::files::RenderedFile) -> bool {
        let machine = &mut self.machines[at];
        let manifest = Manifest::parse(file);
        if file.path == machine.target().api_path {
            machine.api_manifest = Some(manifest.seen);
            machine.api = None;
            return true;
        }
        if machine.target().desired.etcd.is_unit {
            machine.arguments = Some(manifest);
            return true;
        }
        // The kubelet notices the change immediately and stops a pod that runs from a different
        // manifest.
        if machine
            .manifest
            .as_ref()
            .is_none_or(|m| m.seen != manifest.seen)
        {
            machine.etcd = Process::Down;
        }
        machine.manifest = Some(manifest);
        true
    }

    // The kubelet stops the manifest's pod at its next tick.
    fn remove_file(&mut self, at: usize, path: &str) -> bool {
        let machine = &mut self.machines[at];
        let target = machine.target();
        if path == target.path && target.desired.etcd.is_unit {
            machine.arguments = None;
        } else if path == target.path {
            machine.manifest = None;
        } else if path == target.api_path {
            machine.api_manifest = None;
        }
        true
    }

    /// Removes a member. etcd's own check is the last safeguard: it refuses a removal that would
    /// lose quorum.
    pub(crate) fn remove_member(
        &mut self,
        at: usize,
        id: machine_plan::etcd::membership::MemberId,
    ) -> bool {
        if self.cluster.find(id).is_none() {
            return self.can_write_to_etcd(at);
        }
        if !self.can_write_to_etcd(at)
            || (self.cluster.is_voter(id) && !self.has_quorum_without(at, id))
        {
            return false;
        }
        self.cluster.members.retain(|e: &Entry| e.member.id != id);
        true
    }

    // Whether this machine can reach a voter that has quorum.
    fn can_write_to_etcd(&self, at: usize) -> bool {
        let mut others = 0..self.machines.len();
        let there = |m: &Machine| m.has_address(&m.listen_url);
        others.any(|other| {
            let found = other == at || there(&self.machines[other]);
            found && self.can_reach(at, other) && self.etcd_responds(other)
        })
    }
}

pub(crate) fn peer_url(machine: &Machine) -> String {
    crate::machine::url(machine.identity.address)
}
