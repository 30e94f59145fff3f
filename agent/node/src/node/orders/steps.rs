//! Executes the steps of a machine operation. If a step that only eases the shutdown for the
//! cluster fails, the failure is reported as an event and the operation continues.

use std::path::Path;
use std::time::Duration;

use machine_plan::drain::DrainLimits;
use machine_plan::machine_order::{MachineOrder, MachineVerb};
use machine_plan::observed::{Probe, Retire};
use machine_plan::render::etcd_peer_url;
use machine_plan::stable_text::operation_ended;

use super::{ANSWER_FIRST, virtual_ip};
use crate::host::logind;
use crate::kube::Kube;
use crate::kube::access::access_going_down;
use crate::kube::drain::{self, DrainPreview, Draining};
use crate::kube::{kubelet, retire};
use crate::ledger::Entry;
use crate::paths::LEAVING;
use crate::provision::reset;
use crate::upgrade::release;
use crate::{Node, NodeError, facts, files};

/// The interval between checks whether kubelet is still running.
const KUBELET_LOOKS: Duration = Duration::from_secs(1);

/// How long a dry run waits for the API server.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    fn tried(&self, object: &str, tried: Result<(), impl ToString>) {
        if let Err(why) = tried {
            (self.orders.tell)(object, why.to_string());
        }
    }

    pub(crate) async fn release_virtual_ip(
        &self,
        entry: &Entry,
        id: &str,
    ) -> Result<(), NodeError> {
        let _gate = self.orders.gate.lock().await;
        self.orders.step(id, |_| ())?;
        self.tried(
            "virtual IP",
            virtual_ip::release(&entry.bundle.config).await,
        );
        Ok(())
    }

    pub(crate) async fn evict_pods(&self, entry: &Entry, id: &str) -> Result<(), NodeError> {
        let config = &entry.bundle.config;
        let (order, running) = self
            .orders
            .step(id, |open| (open.order.clone(), open.drain.clone()))?;
        let mut drain = match running {
            Some(drain) => drain,
            None => {
                let kubelet = self.systemd.unit(kubelet::UNIT).await;
                let inactive = kubelet
                    .seen()
                    .is_some_and(|unit| unit.active_state == "inactive");
                Draining::new(DrainLimits::of(
                    &order,
                    !inactive && kubelet != Probe::Absent,
                ))
            }
        };
        if config.role().has_node() {
            let client = Kube::default().client(&access_going_down(entry).await);
            let tell = |message| (self.orders.tell)("drain", message);
            drain.pass(&client, config.hostname().as_str(), &tell).await;
        }
        self.orders.step(id, |open| open.drain = Some(drain))
    }

    /// Describes what a drain of this machine would do, without changing anything.
    pub async fn preview_drain(entry: &Entry, max_grace: Duration) -> Result<DrainPreview, String> {
        let config = &entry.bundle.config;
        if !config.role().has_node() {
            return Ok(DrainPreview::default());
        }
        let preview = async {
            let client = Kube::default().client(&access_going_down(entry).await)?;
            drain::preview(&client, config.hostname().as_str(), max_grace).await
        };
        let result = tokio::time::timeout(PREVIEW_TIMEOUT, preview).await;
        result.unwrap_or_else(|_| Err("the API server did not respond".to_owned()))
    }

    pub(crate) async fn stop_pods(
        &self,
        entry: &Entry,
        id: &str,
        pods: Retire,
        manifests: &[String],
    ) -> Result<(), NodeError> {
        self.orders.step(id, |_| ())?;
        let access = self.access(entry);
        let ended = async {
            manifests.iter().try_for_each(|path| files::remove(path))?;
            if pods == Retire::ApiServer {
                return retire::api_server_ends(&Kube::default(), &access).await;
            }
            retire::controllers_end().await?;
            retire::give_leases_up(
                self.kube.client(&access),
                entry.bundle.config.hostname().as_str(),
            )
            .await
        };
        let kubelet_away = async {
            while self
                .systemd
                .unit(kubelet::UNIT)
                .await
                .seen()
                .is_none_or(|unit| unit.active_state == "active")
            {
                tokio::time::sleep(KUBELET_LOOKS).await;
            }
        };
        self.tried(
            "control plane",
            retire::unless_left_alone(ended, kubelet_away).await,
        );
        self.orders.step(id, |open| open.retire = pods)
    }

    /// Reboots or powers off the machine. This is an operation's last step, and a forced
    /// operation's only one. If it fails, the operation ends.
    pub async fn go_down(&self, entry: &Entry, id: &str) -> Result<(), NodeError> {
        let _gate = self.orders.gate.lock().await;
        let Some(order) = self.revocable(id)? else {
            return Ok(());
        };
        if let Some(given) = self.orders.step(id, |open| open.given)? {
            tokio::time::sleep_until((given + ANSWER_FIRST).into()).await;
        }
        let config = &entry.bundle.config;
        // Transfer etcd leadership first, because a leader that just disappears forces an election.
        if config.has_etcd_member() {
            let own = facts::look(config).node_ip;
            match self.etcd.forfeit(own, &etcd_peer_url(own), true).await {
                Ok(None) => {}
                Ok(Some(next)) => (self.orders.tell)("etcd", format!("transferred etcd leadership to {next}")),
                Err(why) => {
                    (self.orders.tell)("etcd", format!("cannot transfer etcd leadership, so this machine may still be the leader: {why}"))
                }
            }
        }
        let goes = async {
            // Prepare the next boot only now, so that any earlier reboot starts the system
            // unchanged.
            self.next_start(&order, "start").await?;
            self.tried("virtual IP", virtual_ip::release(config).await);
            if order.verb.leaves() && config.role().has_node() {
                self.tried("node", reset::node::give_up(entry, id).await);
            }
            match order.verb {
                MachineVerb::Shutdown => logind::power_off(&self.systemd).await,
                _ => logind::reboot(&self.systemd).await,
            }
        };
        let Err(why) = goes.await else {
            return self.orders.step(id, |open| open.committed = true);
        };
        self.end(&order, "failed", &why).await?;
        Err(NodeError::Order(why))
    }

    /// Cancels an operation, so that the machine keeps running. The next reconcile pass restores
    /// its pods, uncordons its node and releases the maintenance lock.
    pub async fn call_off(&self, id: &str, why: &str) -> Result<(), NodeError> {
        let _gate = self.orders.gate.lock().await;
        let late = || {
            NodeError::Order(format!(
                "it is too late to cancel {id}: the machine is already shutting down"
            ))
        };
        self.end(&self.revocable(id)?.ok_or_else(late)?, "canceled", why)
            .await
    }

    fn revocable(&self, id: &str) -> Result<Option<MachineOrder>, NodeError> {
        self.orders
            .step(id, |open| (!open.committed).then(|| open.order.clone()))
    }

    /// Undoes an operation's preparations and then removes its record. If the agent stops in
    /// between, it still finds the operation and not only its side effects.
    async fn end(
        &self,
        order: &MachineOrder,
        outcome: &str,
        reason: &str,
    ) -> Result<(), NodeError> {
        let stays = self.next_start(order, "stay").await;
        files::forget_note(Path::new(LEAVING))?;
        self.orders.forget(&order.id)?;
        let word = order.verb.word();
        (self.orders.tell)(word, operation_ended(word, outcome, reason));
        stays.map_err(|why| {
            NodeError::Order(format!(
                "cannot revert the boot preparation, so the next boot may still carry out the {word}: {why}"
            ))
        })
    }

    /// Runs the privileged unit that prepares the next boot for the operation (`start`) or reverts
    /// that preparation (`stay`).
    async fn next_start(&self, order: &MachineOrder, work: &str) -> Result<(), String> {
        let unit = match &order.verb {
            MachineVerb::Reboot | MachineVerb::Shutdown => return Ok(()),
            MachineVerb::Reset(wipe) => reset::order(wipe).map(|()| "reset"),
            MachineVerb::Upgrade { version, works } => {
                let (version, by, works) = (*version, order.by.clone(), works.clone());
                release::order(&release::Order { version, by, works }).map(|()| "release")
            }
        };
        let unit = format!(
            "machined-{}@{work}.service",
            unit.map_err(|e| format!("{e:#}"))?
        );
        self.systemd.start(&unit).await.map_err(|e| e.to_string())
    }
}
