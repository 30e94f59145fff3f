//! A test machine with the real planner, ledger and etcd. It observes and executes as the agent
//! does.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use machine_config::Bundle;
use machine_plan::action::Action;
use machine_plan::desired::Desired;
use machine_plan::facts::HostFacts;
use machine_plan::files::RenderedFile;
use machine_plan::membership::Member;
use machine_plan::observed::{FileSeen, Observed, Probe, Restored};
use machine_plan::order::EtcdVerb;
use machine_plan::stages::{Stage, verdict};
use machine_plan::verdict::Verdict;

use crate::etcd::cluster::{EtcdClient, EtcdPeers, MembersReport, remembered};
use crate::etcd::data::Data;
use crate::ledger::{Ledger, OrderState};
use crate::testing::control_plane::{Ports, arguments, below, etcd_program, place};
use crate::testing::etcdutl::restore;
use crate::testing::{Process, Scratch};
use crate::{NodeError, files};

/// The etcd-related part of one machine's agent.
pub(super) struct EtcdMachine {
    pub(super) name: String,
    /// The current and the previous address. A member listens on the previous address until it
    /// restarts.
    pub(super) addresses: Mutex<(IpAddr, Option<IpAddr>)>,
    /// The other machines' addresses. The Kubernetes API, which normally provides them, is not part
    /// of this test.
    pub(super) others: Mutex<BTreeSet<IpAddr>>,
    pub(super) bundle: Bundle,
    pub(super) scratch: Scratch,
    pub(super) ledger: Ledger,
    pub(super) cluster: EtcdClient,
    pub(super) ports: Ports,
    pub(super) data: Data,
    /// The last error, or the last verdict that was neither settled nor an action.
    pub(super) said: Mutex<String>,
}

impl EtcdMachine {
    pub(super) fn path(&self, path: &str) -> String {
        below(self.scratch.path(), path)
    }

    pub(super) fn manifest(&self) -> String {
        self.path("/etc/kubernetes/manifests/etcd.yaml")
    }

    pub(super) fn address(&self) -> IpAddr {
        self.addresses.lock().unwrap().0
    }

    fn former(&self) -> Option<IpAddr> {
        self.addresses.lock().unwrap().1
    }

    pub(super) fn others(&self) -> BTreeSet<IpAddr> {
        self.others.lock().unwrap().clone()
    }

    /// Changes the configured address. The previous address remains assigned for now.
    pub(super) fn moves_to(&self, address: IpAddr) {
        let before = self.address();
        *self.addresses.lock().unwrap() = (address, Some(before));
        // The certificates stage runs before the etcd stage.
        place(self.scratch.path(), &self.desired(), &self.bundle);
    }

    /// Simulates the Kubernetes API reporting another machine's new address.
    pub(super) fn hears_of(&self, address: IpAddr) {
        self.others.lock().unwrap().insert(address);
    }

    pub(super) fn facts(&self) -> HostFacts {
        let mut facts = HostFacts::at(self.address());
        facts.addresses.extend(self.former());
        HostFacts {
            resolv_conf_stub: false,
            ..facts
        }
    }

    pub(super) fn desired(&self) -> Desired {
        let joined = self.ledger.membership().unwrap();
        let secrets = self.bundle.secrets.as_ref().unwrap();
        Desired::new(
            &self.bundle.config,
            secrets,
            &self.facts(),
            None,
            joined.as_ref(),
        )
    }

    pub(super) fn begun(&self) -> bool {
        files::has_log(Path::new(&self.path("/var/lib/etcd/member/wal"))) == Probe::Seen(())
    }

    pub(super) fn at(&self, desired: &Desired) -> BTreeSet<IpAddr> {
        let joined = self.ledger.membership().unwrap();
        match EtcdPeers::of(self.begun(), self.ledger.bootstrapping(), joined.as_ref()) {
            EtcdPeers::Own => [self.address()].into(),
            EtcdPeers::Nobody => BTreeSet::new(),
            EtcdPeers::Others => {
                let known = joined.map(|joined| remembered(&joined, &desired.etcd.peer_url));
                known
                    .unwrap_or_default()
                    .union(&self.others())
                    .copied()
                    .collect()
            }
        }
    }

    fn anywhere(&self) -> BTreeSet<IpAddr> {
        let mut at = self.others();
        at.insert(self.address());
        at.extend(self.former());
        at
    }

    // Mirrors the agent: if the local member does not answer, the other members may report that it
    // was removed.
    async fn asked(&self, desired: &Desired) -> MembersReport {
        let joined = self.ledger.membership().unwrap();
        let order = self.ledger.etcd_order().unwrap();
        let leaving = order.is_some_and(|o| !o.done && o.verb == EtcdVerb::Leave);
        let mut at = self.at(desired);
        if leaving {
            at.extend(&self.others());
        }
        let asked = self.cluster.ask(&at).await;
        let own = joined.as_ref().is_some_and(|joined| joined.voter);
        if asked.members.seen().is_some() || !own {
            return asked;
        }
        // The agent queries its loopback address, but the machines of this test share that address.
        if let Some(former) = self.former() {
            let asked = self.cluster.ask(&[former].into()).await;
            if asked.members.seen().is_some() {
                return MembersReport {
                    astray: true,
                    ..asked
                };
            }
        }
        let elsewhere = self.cluster.ask(&self.others()).await;
        let here = |m: &Member| {
            Some(m.id) == joined.as_ref().map(|j| j.id)
                && m.peer_urls.contains(&desired.etcd.peer_url)
        };
        let listed = |all: &Vec<Member>| all.iter().any(here);
        if elsewhere.members.seen().is_some_and(|all| !listed(all)) {
            elsewhere
        } else {
            asked
        }
    }

    pub(super) async fn observe(&self, desired: &Desired) -> Observed {
        let path = desired.etcd.start.as_ref().unwrap().path.clone();
        let order = self.ledger.bootstrap_order().unwrap().map(|o| o.state);
        let etcd_order = self.ledger.etcd_order().unwrap();
        let open = etcd_order.as_ref().filter(|order| !order.done);
        let membership = self.ledger.membership().unwrap();
        // Like the agent, query the members before checking for data.
        let asked = self.asked(desired).await;
        let mut observed = Observed::default();
        observed.etcd.data = if self.begun() {
            Probe::Seen(())
        } else {
            Probe::Absent
        };
        observed.host.boot = crate::boot::boot_id();
        observed.host.up = crate::boot::uptime();
        observed.etcd.membership = membership.map_or(Probe::Absent, Probe::Seen);
        observed.etcd.members = asked.members;
        observed.etcd.maintenance_lock = asked.maintenance_lock;
        observed.etcd.member_at_old_address = asked.astray;
        observed.etcd.alarms_left = asked.alarms_left;
        observed.etcd.alarms = asked.alarms;
        observed.etcd.told = asked.told;
        observed.host.addresses = self.facts().addresses;
        observed.orders.restored =
            open.map_or(Restored::Nothing, |order| self.data.restored(&order.id));
        observed.orders.etcd_runs = open.map_or(Probe::Absent, |_| self.data.runs());
        observed.orders.etcd = etcd_order.map_or(Probe::Absent, Probe::Seen);
        observed.orders.bootstrap_ordered = order == Some(OrderState::Ordered);
        observed.orders.bootstrap_done = order == Some(OrderState::Done);
        observed.host.files = [(path, files::look(&self.manifest()))].into();
        observed
    }

    /// Runs one reconcile pass of the etcd stages. Returns whether all of them were settled.
    pub(super) async fn maintenance_lock(&self) -> bool {
        let desired = self.desired();
        let mut observed = self.observe(&desired).await;
        for stage in [
            Stage::Etcd,
            Stage::Members,
            Stage::Space,
            Stage::MaintenanceLock,
        ] {
            // Mocks an API server that is healthy whenever etcd is.
            if stage == Stage::MaintenanceLock {
                observed.kube.api_server = Probe::Seen(());
                let files = desired.api_server.iter();
                let there = |file: &RenderedFile| {
                    let seen = FileSeen {
                        digest: file.digest(),
                        mode: file.mode,
                    };
                    (file.path.clone(), Probe::Seen(seen))
                };
                observed.host.files.extend(files.map(there));
            }
            let now = crate::time::now_ms() / 1000;
            match verdict(stage, &desired, &observed, now).unwrap() {
                Verdict::Settled => {}
                Verdict::Act { actions } => {
                    for action in actions {
                        if let Err(error) = self.execute(&desired, &action).await {
                            let said = format!("{action}: {error}");
                            eprintln!("{}: {said}", self.name);
                            *self.said.lock().unwrap() = said;
                            return false;
                        }
                    }
                    return false;
                }
                other => {
                    let said = format!("{other:?}");
                    eprintln!("{}: {said}", self.name);
                    *self.said.lock().unwrap() = said;
                    return false;
                }
            }
        }
        if self.begun() && self.ledger.bootstrapping() {
            self.ledger.finish_bootstrap().unwrap();
        }
        self.said.lock().unwrap().clear();
        true
    }

    pub(super) async fn execute(
        &self,
        desired: &Desired,
        action: &Action,
    ) -> Result<(), NodeError> {
        let at = self.at(desired);
        if let Action::RestoreEtcd { order, .. } | Action::PlaceEtcd { order } = action {
            self.cluster
                .may_recover(&self.others(), order.as_str(), &self.ledger)
                .await?;
        }
        match action {
            Action::WriteFile { file } => {
                let path = self.manifest();
                files::write(&RenderedFile {
                    path,
                    ..file.clone()
                })
            }
            Action::JoinEtcd { name, peer_url } => {
                self.cluster.join(&at, name, peer_url, &self.ledger).await
            }
            Action::PromoteMember { id, name } => self.cluster.promote(&at, *id, name).await,
            Action::UpdateMember { id, name, peer_url } => {
                let at = self.anywhere();
                self.cluster.update(&at, *id, name, peer_url).await
            }
            Action::ForfeitLeadership { .. } => {
                let forfeited = self
                    .cluster
                    .forfeit(self.address(), &desired.etcd.peer_url, true);
                forfeited.await.map(drop).map_err(|why| panic!("{why}"))
            }
            Action::RemoveMember { id, name, .. } => self.cluster.remove(&at, *id, name).await,
            Action::AcquireLock {
                maintenance_lock,
                over,
            } => {
                let at = self.anywhere();
                self.cluster
                    .acquire_lock(&at, maintenance_lock, over.as_ref())
                    .await
            }
            Action::ReleaseLock { seen } => self.cluster.release_lock(&at, seen).await,
            Action::DefragmentEtcd { ip, full, .. } => {
                let url = &desired.etcd.peer_url;
                let own = (self.address(), url.as_str());
                let done = self.cluster.give_back(own, *ip, *full).await;
                done.map_err(|why| panic!("{why}"))
            }
            Action::DisarmAlarm { id, alarm, .. } => {
                let disarmed = self.cluster.disarm(&at, *id, alarm).await;
                disarmed.map_err(|why| panic!("{why}"))
            }
            Action::RemoveFile { path } => files::remove(&self.path(path)),
            Action::LeaveEtcd { id, name } => self.cluster.remove(&at, *id, name).await,
            Action::RestoreEtcd {
                order,
                from,
                name,
                peer_url,
            } => {
                let told = self.data.prepare(
                    order,
                    from,
                    name.as_str(),
                    peer_url.as_str(),
                    &self.ledger,
                )?;
                restore(&told).await;
                self.data.settle(order)
            }
            Action::PlaceEtcd { order } => self.data.place(order, &self.ledger),
            Action::SetEtcdAside { order } => self.data.set_aside(order, &self.ledger),
            Action::FinishEtcdOrder { order } => Ok(self.data.finish(order, &self.ledger)?),
            Action::KeepMembership { membership } => Ok(self.ledger.keep_membership(membership)?),
            other => panic!("not an etcd action: {other}"),
        }
    }

    pub(super) fn start(&self) -> Process {
        let manifest = self.desired().etcd.start.unwrap();
        let written = std::fs::read_to_string(self.manifest()).unwrap();
        let manifest = RenderedFile {
            content: machine_plan::files::Content::Secret(machine_pki::Secret::new(written)),
            ..manifest
        };
        let words = arguments(&manifest);
        let words = words.iter().map(|word| self.ports.moved(&self.path(word)));
        let log = self.scratch.path().join("etcd.log");
        Process::start(Command::new(etcd_program()).args(words), log)
    }

    pub(super) fn wipe(&self) {
        for folder in ["/var/lib/etcd", "/etc/kubernetes/manifests"] {
            std::fs::remove_dir_all(self.path(folder)).unwrap();
        }
    }
}
