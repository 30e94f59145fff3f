//! A test machine with the real planner, ledger and etcd. It observes and executes as the agent
//! does.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use machine_config::ConfigBundle;
use machine_plan::etcd::membership::EtcdMember;
use machine_plan::etcd::operation::EtcdOperationKind;
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::{EtcdRestoreProgress, ObservedFile, ObservedState};
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;
use machine_plan::render::files::RenderedFile;

use crate::etcd::cluster::{EtcdClient, MembersReport, MembersToQuery, stored_peer_addresses};
use crate::etcd::data::EtcdDataDir;
use crate::ledger::{BootstrapState, Ledger};
use crate::testing::control_plane::{Ports, arguments, etcd_program, reroot, write_pki};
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
    pub(super) bundle: ConfigBundle,
    pub(super) scratch: Scratch,
    pub(super) ledger: Ledger,
    pub(super) cluster: EtcdClient,
    pub(super) ports: Ports,
    pub(super) data: EtcdDataDir,
    /// The last error, or the last verdict that was neither settled nor an action.
    pub(super) last_status: Mutex<String>,
}

impl EtcdMachine {
    pub(super) fn path(&self, path: &str) -> String {
        reroot(self.scratch.path(), path)
    }

    pub(super) fn manifest(&self) -> String {
        self.path("/etc/kubernetes/manifests/etcd.yaml")
    }

    pub(super) fn address(&self) -> IpAddr {
        self.addresses.lock().unwrap().0
    }

    fn previous_address(&self) -> Option<IpAddr> {
        self.addresses.lock().unwrap().1
    }

    pub(super) fn others(&self) -> BTreeSet<IpAddr> {
        self.others.lock().unwrap().clone()
    }

    /// Changes the configured address. The previous address remains assigned for now.
    pub(super) fn change_address(&self, address: IpAddr) {
        let before = self.address();
        *self.addresses.lock().unwrap() = (address, Some(before));
        // The certificates stage runs before the etcd stage.
        write_pki(self.scratch.path(), &self.desired(), &self.bundle);
    }

    /// Simulates the Kubernetes API reporting another machine's new address.
    pub(super) fn add_peer_address(&self, address: IpAddr) {
        self.others.lock().unwrap().insert(address);
    }

    pub(super) fn facts(&self) -> HostFacts {
        let mut facts = HostFacts::with_node_ip(self.address());
        facts.addresses.extend(self.previous_address());
        HostFacts {
            resolv_conf_stub: false,
            ..facts
        }
    }

    pub(super) fn desired(&self) -> DesiredState {
        let joined = self.ledger.etcd_membership().unwrap();
        let secrets = self.bundle.secrets.as_ref().unwrap();
        DesiredState::new(
            &self.bundle.config,
            secrets,
            &self.facts(),
            None,
            joined.as_ref(),
        )
    }

    pub(super) fn has_etcd_data(&self) -> bool {
        files::has_wal_file(Path::new(&self.path("/var/lib/etcd/member/wal"))) == Probe::Seen(())
    }

    pub(super) fn endpoints(&self, desired: &DesiredState) -> BTreeSet<IpAddr> {
        let joined = self.ledger.etcd_membership().unwrap();
        match MembersToQuery::choose(
            self.has_etcd_data(),
            self.ledger.is_bootstrapping(),
            joined.as_ref(),
        ) {
            MembersToQuery::Own => [self.address()].into(),
            MembersToQuery::Nobody => BTreeSet::new(),
            MembersToQuery::Others => {
                let known =
                    joined.map(|joined| stored_peer_addresses(&joined, &desired.etcd.peer_url));
                known
                    .unwrap_or_default()
                    .union(&self.others())
                    .copied()
                    .collect()
            }
        }
    }

    fn all_endpoints(&self) -> BTreeSet<IpAddr> {
        let mut at = self.others();
        at.insert(self.address());
        at.extend(self.previous_address());
        at
    }

    // Mirrors the agent: if the local member does not answer, the other members may report that it
    // was removed.
    async fn query_members(&self, desired: &DesiredState) -> MembersReport {
        let joined = self.ledger.etcd_membership().unwrap();
        let operation = self.ledger.etcd_operation().unwrap();
        let leaving = operation.is_some_and(|o| !o.done && o.verb == EtcdOperationKind::Leave);
        let mut at = self.endpoints(desired);
        if leaving {
            at.extend(&self.others());
        }
        let report = self.cluster.query_members_report(&at).await;
        let own = joined.as_ref().is_some_and(|joined| joined.voter);
        if report.members.seen().is_some() || !own {
            return report;
        }
        // The agent queries its loopback address, but the machines of this test share that address.
        if let Some(former) = self.previous_address() {
            let report = self.cluster.query_members_report(&[former].into()).await;
            if report.members.seen().is_some() {
                return MembersReport {
                    loopback_only: true,
                    ..report
                };
            }
        }
        let elsewhere = self.cluster.query_members_report(&self.others()).await;
        let here = |m: &EtcdMember| {
            Some(m.id) == joined.as_ref().map(|j| j.id)
                && m.peer_urls.contains(&desired.etcd.peer_url)
        };
        let listed = |all: &Vec<EtcdMember>| all.iter().any(here);
        if elsewhere.members.seen().is_some_and(|all| !listed(all)) {
            elsewhere
        } else {
            report
        }
    }

    pub(super) async fn observe(&self, desired: &DesiredState) -> ObservedState {
        let path = desired.etcd.start.as_ref().unwrap().path.clone();
        let operation = self.ledger.bootstrap_operation().unwrap().map(|o| o.state);
        let etcd_operation = self.ledger.etcd_operation().unwrap();
        let open = etcd_operation.as_ref().filter(|operation| !operation.done);
        let membership = self.ledger.etcd_membership().unwrap();
        // Like the agent, query the members before checking for data.
        let report = self.query_members(desired).await;
        let mut observed = ObservedState::default();
        observed.etcd.data = if self.has_etcd_data() {
            Probe::Seen(())
        } else {
            Probe::Absent
        };
        observed.etcd.empty_log = self.data.probe_empty_log();
        observed.host.boot = crate::boot::boot_id();
        observed.host.up = crate::boot::uptime();
        observed.etcd.membership = membership.map_or(Probe::Absent, Probe::Seen);
        observed.etcd.members = report.members;
        observed.etcd.maintenance_lock = report.maintenance_lock;
        observed.etcd.member_at_old_address = report.loopback_only;
        observed.etcd.stale_alarms = report.stale_alarms;
        observed.etcd.alarms = report.alarms;
        observed.etcd.told = report.statuses;
        observed.host.addresses = self.facts().addresses;
        observed.orders.restored = open.map_or(EtcdRestoreProgress::Nothing, |operation| {
            self.data.restore_progress(&operation.id)
        });
        observed.orders.etcd_runs =
            open.map_or(Probe::Absent, |_| self.data.probe_database_file_lock());
        observed.orders.etcd = etcd_operation.map_or(Probe::Absent, Probe::Seen);
        observed.orders.bootstrap_ordered = operation == Some(BootstrapState::Ordered);
        observed.orders.bootstrap_done = operation == Some(BootstrapState::Done);
        observed.host.files = [(path, files::probe_digest_and_mode(&self.manifest()))].into();
        observed
    }

    /// Runs one reconcile pass of the etcd stages. Returns whether all of them were settled.
    pub(super) async fn reconcile_once(&self) -> bool {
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
                    let seen = ObservedFile {
                        digest: file.digest(),
                        mode: file.mode,
                    };
                    (file.path.clone(), Probe::Seen(seen))
                };
                observed.host.files.extend(files.map(there));
            }
            let now = crate::time::now_ms() / 1000;
            match plan_single_stage(stage, &desired, &observed, now).unwrap() {
                Verdict::Settled => {}
                Verdict::Act { actions } => {
                    for action in actions {
                        if let Err(error) = self.execute(&desired, &action).await {
                            let status = format!("{action}: {error}");
                            eprintln!("{}: {status}", self.name);
                            *self.last_status.lock().unwrap() = status;
                            return false;
                        }
                    }
                    return false;
                }
                other => {
                    let status = format!("{other:?}");
                    eprintln!("{}: {status}", self.name);
                    *self.last_status.lock().unwrap() = status;
                    return false;
                }
            }
        }
        // Like the agent, finish a bootstrap only after etcd has responded.
        if self.ledger.is_bootstrapping() && self.ledger.etcd_membership().unwrap().is_some() {
            self.ledger.finish_bootstrap().unwrap();
        }
        self.last_status.lock().unwrap().clear();
        true
    }

    pub(super) async fn execute(
        &self,
        desired: &DesiredState,
        action: &Action,
    ) -> Result<(), NodeError> {
        let at = self.endpoints(desired);
        if let Action::RestoreEtcd {
            order: operation, ..
        }
        | Action::PlaceEtcd { order: operation } = action
        {
            self.cluster
                .check_recovery_is_safe(&self.others(), operation.as_str(), &self.ledger)
                .await?;
        }
        match action {
            Action::WriteFile { file } => {
                let path = self.manifest();
                files::write_atomically(&RenderedFile {
                    path,
                    ..file.clone()
                })
            }
            Action::JoinEtcd { name, peer_url } => {
                self.cluster
                    .join_as_learner(&at, name, peer_url, &self.ledger)
                    .await
            }
            Action::PromoteMember { id, name } => {
                self.cluster.promote_learner(&at, *id, name).await
            }
            Action::UpdateMember { id, name, peer_url } => {
                let at = self.all_endpoints();
                self.cluster.update_peer_url(&at, *id, name, peer_url).await
            }
            Action::ForfeitLeadership { .. } => {
                let forfeited =
                    self.cluster
                        .transfer_leadership(self.address(), &desired.etcd.peer_url, true);
                forfeited.await.map(drop).map_err(|why| panic!("{why}"))
            }
            Action::RemoveMember { id, name, .. } => {
                self.cluster.remove_member(&at, *id, name).await
            }
            Action::AcquireLock {
                maintenance_lock,
                over,
            } => {
                let at = self.all_endpoints();
                self.cluster
                    .try_acquire_or_renew_lock(&at, maintenance_lock, over.as_ref())
                    .await
            }
            Action::ReleaseLock { seen } => self.cluster.release_lock(&at, seen).await,
            Action::DefragmentEtcd { ip, full, .. } => {
                let url = &desired.etcd.peer_url;
                let own = (self.address(), url.as_str());
                let done = self.cluster.prepare_and_defragment(own, *ip, *full).await;
                done.map_err(|why| panic!("{why}"))
            }
            Action::DisarmAlarm { id, alarm, .. } => {
                let disarmed = self.cluster.disarm_alarm(&at, *id, alarm).await;
                disarmed.map_err(|why| panic!("{why}"))
            }
            Action::RemoveFile { path } => files::remove_if_present(&self.path(path)),
            Action::LeaveEtcd { id, name } => self.cluster.remove_member(&at, *id, name).await,
            Action::RestoreEtcd {
                order: operation,
                from,
                name,
                peer_url,
            } => {
                let restore_job = self.data.prepare_restore_env_file(
                    operation,
                    from,
                    name.as_str(),
                    peer_url.as_str(),
                    &self.ledger,
                )?;
                restore(&restore_job).await;
                self.data.sync_and_mark_restore_complete(operation)
            }
            Action::PlaceEtcd { order: operation } => {
                self.data.install_restored(operation, &self.ledger)
            }
            Action::SetEtcdAside { order: operation } => {
                self.data.move_current_data_aside(operation, &self.ledger)
            }
            Action::FinishEtcdOrder { order: operation } => Ok(self
                .data
                .finish_operation_and_clean_up(operation, &self.ledger)?),
            Action::KeepMembership { membership } => {
                Ok(self.ledger.store_etcd_membership(membership)?)
            }
            other => panic!("not an etcd action: {other}"),
        }
    }

    pub(super) fn start(&self) -> Process {
        let manifest = self.desired().etcd.start.unwrap();
        let written = std::fs::read_to_string(self.manifest()).unwrap();
        let manifest = RenderedFile {
            content: machine_plan::render::files::FileContent::Secret(machine_pki::Secret::new(
                written,
            )),
            ..manifest
        };
        let args = arguments(&manifest);
        let args = args
            .iter()
            .map(|word| self.ports.substitute(&self.path(word)));
        let log = self.scratch.path().join("etcd.log");
        Process::start(Command::new(etcd_program()).args(args), log)
    }

    pub(super) fn wipe(&self) {
        for folder in ["/var/lib/etcd", "/etc/kubernetes/manifests"] {
            std::fs::remove_dir_all(self.path(folder)).unwrap();
        }
    }
}
