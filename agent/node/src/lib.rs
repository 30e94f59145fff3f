//! The machine as the reconciler sees it: the one seam between plans and
//! effects. Adapters below are dull: they look, or do one thing, and decide
//! nothing.

mod act;
mod api_access;
pub mod backup;
pub mod boot;
pub mod boot_loader;
pub mod certs;
pub mod clock;
pub mod conditions;
#[cfg(test)]
mod crash_matrix;
pub mod devices;
pub mod disk_space;
pub mod disks;
pub mod drain;
pub mod durable;
pub mod endpoint;
pub mod error;
pub mod etcd;
pub mod facts;
pub mod files;
mod firmware;
mod fsync;
pub mod hardware_watchdog;
pub mod host;
pub mod image;
pub mod install;
pub mod journal;
pub mod kernel_arguments;
pub mod kube;
pub mod kubelet;
pub mod kubelet_state;
pub mod ledger;
mod links;
mod locked_secrets;
pub mod logind;
pub mod neighbours;
pub mod pods;
pub mod pressure;
mod probe;
mod programs;
mod proxy;
pub mod release;
pub mod retire;
pub mod routes;
pub mod shutdown;
pub mod signer;
pub mod sources;
mod steady;
#[cfg(test)]
mod stored;
pub mod swap;
pub mod systemd;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod time;
pub mod trial;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::SystemTime;

use machine_config::Role;
use machine_plan::backup::BackupsSeen;
use machine_plan::desired::{Desired, OURS};
use machine_plan::facts::HostFacts;
use machine_plan::membership::Membership;
use machine_plan::observed::{Observed, Probe, ProxyLeft};

use crate::ledger::{Entry, Ledger, OrderState};
use crate::shutdown::ShutdownState;
pub use api_access::{access, access_going_down};
pub use error::NodeError;
use probe::{PROBE, if_so, limited, silent};

/// Where this boot's notes are: what units were started with, what was applied.
const NOTES: &str = "/run/machined";

/// There while this machine is about to go down: it no longer holds what it shares.
pub const LEAVING: &str = "/run/machined/leaving";

/// The real machine.
pub struct Node {
    systemd: systemd::Systemd,
    kube: Arc<kube::Kube>,
    leaves: certs::LeafCache,
    asked: Arc<kubelet::CertificateRequests>,
    ledger: Arc<Ledger>,
    /// The cluster's API where its endpoint leads: how a machine that is no member finds those
    /// that are.
    endpoint: Arc<kube::Kube>,
    endpoint_memory: endpoint::EndpointMemory,
    elsewhere: api_access::Elsewhere,
    etcd: etcd::cluster::EtcdClient,
    data: etcd::data::Data,
    etcd_memory: etcd::memory::EtcdMemory,
    locked_secrets: locked_secrets::LockedSecrets,
    shutdown: ShutdownState,
    /// See [`Observed::renewed`].
    renewed: AtomicI64,
}

impl Node {
    /// Connects to the system bus. `asked`: what is known of a worker kubelet's certificate.
    /// `going`: whether the API has the machine go down.
    pub fn new(
        systemd: systemd::Systemd,
        ledger: Arc<Ledger>,
        asked: Arc<kubelet::CertificateRequests>,
        shutdown: ShutdownState,
    ) -> Self {
        let data = etcd::data::Data::default();
        if let Ok(order) = ledger.etcd_order() {
            let open = order.filter(|order| !order.done);
            data.tidy_up(open.as_ref().map(|order| order.id.as_str()));
        }
        Self {
            systemd,
            asked,
            kube: Arc::default(),
            leaves: certs::LeafCache::default(),
            ledger,
            endpoint: Arc::default(),
            endpoint_memory: endpoint::EndpointMemory::default(),
            elsewhere: api_access::Elsewhere::default(),
            etcd: etcd::cluster::EtcdClient::default(),
            data,
            etcd_memory: etcd::memory::EtcdMemory::default(),
            locked_secrets: locked_secrets::LockedSecrets::default(),
            shutdown,
            renewed: AtomicI64::new(0),
        }
    }

    /// What the host says of itself, before anything is desired of it.
    pub fn facts(&self, entry: &Entry) -> HostFacts {
        HostFacts {
            control_planes: self.ledger.control_planes(),
            ..facts::look(&entry.bundle.config)
        }
    }

    /// One look: all probes at once, each with its own deadline.
    pub async fn observe(&self, entry: &Entry, desired: &Desired, facts: &HostFacts) -> Observed {
        let units = async {
            let names: Vec<&str> = desired.unit_names().collect();
            let listed = tokio::time::timeout(PROBE, self.systemd.units(&names)).await;
            let listed = listed.unwrap_or_else(|_| vec![Probe::Unreadable(silent()); names.len()]);
            let named = names.into_iter().zip(listed);
            named
                .map(|(name, seen)| (name.to_owned(), with_inputs(name, seen)))
                .collect::<BTreeMap<_, _>>()
        };
        let address = facts.node_ip;
        let role = desired.role;
        let api = if_so(role.is_control_plane(), self.own_api(entry));
        let certificate = {
            let folder = Path::new(kubelet::PKI);
            self.asked
                .look(folder, &desired.hostname, SystemTime::now())
        };
        let order = self.ledger.bootstrap_order();
        let order_is = |state| matches!(&order, Ok(Some(order)) if order.state == state);
        let ordered = order_is(OrderState::Ordered);
        // Whether there is a cluster, where no member of etcd could tell.
        let unknown = desired.etcd_elsewhere && desired.control_planes.is_empty() && !ordered;
        let endpoint = async {
            match (role, &entry.bundle.secrets) {
                (Role::ControlPlane, Some(secrets)) if unknown => {
                    match endpoint::answers(&entry.bundle.config, secrets).await {
                        true => Probe::Seen(()),
                        false => Probe::Absent,
                    }
                }
                (Role::Worker, Some(secrets)) if certificate.seen().is_none() => {
                    match endpoint::answers(&entry.bundle.config, secrets).await {
                        true => {
                            self.asked.endpoint_answers();
                            Probe::Seen(())
                        }
                        false => Probe::Absent,
                    }
                }
                _ => Probe::Seen(()),
            }
        };
        // What is no node has nobody to ask about nodes.
        let nodes = role.has_node();
        let node = if_so(nodes, self.own_node(entry, &desired.hostname));
        let peers = if_so(nodes, self.other_nodes(entry, &desired.hostname));
        let (serving, serving_reported) = self.kube.serving();
        let routes = limited(routes::look());
        let machines = if_so(unknown || ordered, etcd::listens(&desired.etcd_machines));
        let (etcd_order, restored, etcd_runs) = self.etcd_order();
        let etcd = async {
            let health = etcd::health(desired, address).await;
            let asked = self.members(entry, desired, address, &health);
            let asked = tokio::time::timeout(PROBE, Box::pin(asked)).await;
            let asked = asked.unwrap_or_else(|_| etcd::cluster::MembersReport::silence(&silent()));
            (health, asked)
        };
        // Asked before and after whose turn it is: an order that begins or ends meanwhile counts.
        let going_down = self.shutdown.in_progress();
        let founds = ordered && desired.etcd.is_some();
        let begun = async {
            match founds {
                true => {
                    self.begun_elsewhere(entry, &desired.etcd_peer_url, address)
                        .await
                }
                false => None,
            }
        };
        let writes = async {
            match desired.etcd.is_some() {
                true => self.etcd_memory.writes.look().await,
                false => None,
            }
        };
        let local = futures_util::future::join5(units, routes, etcd, begun, writes);
        let (local, api_server, endpoint, node, peers, etcd_listens) =
            futures_util::join!(local, api, endpoint, node, peers, machines);
        let (mut units, routes, (etcd_health, asked), begun_elsewhere, slow_writes) = local;
        let going_down = going_down || self.shutdown.in_progress();
        let joined = match role {
            Role::ControlPlane => api_server.seen().is_some(),
            Role::Worker => certificate.seen().is_some(),
            Role::Etcd => false,
        };
        let endpoint_silence = self.endpoint_memory.look(entry, joined, &facts.addresses);
        let backups = match desired.backup_interval {
            Some(_) => self.backups(asked.backup, desired.backup_sends).await,
            None => BackupsSeen::default(),
        };
        // After the members were listed: a member that began meanwhile is listed under its name, and
        // must not look as if its data were gone.
        let etcd_data = files::has_etcd_member();
        // Only then: data that goes with its disk is not gone for good.
        volumes::judge(&mut units, entry.bundle.config.volumes());
        let membership = membership(&self.ledger);
        let holds_virtual_ip = facts::holds_virtual_ip(&entry.bundle.config);
        // Asked only where it is about to be restarted: what it reads is no news at every look.
        let kubelet_gives_anew = desired.kubelet.as_ref().is_some_and(|unit| {
            let inputs = units
                .get(unit.name)
                .and_then(|seen| seen.seen()?.inputs.as_ref());
            inputs.is_some_and(|inputs| !inputs.starts_with(&unit.inputs))
                && kubelet_state::gives_anew(unit)
        });
        let wanted = desired.files().map(|f| f.path.clone());
        let ours = OURS.iter().flat_map(|shape| files::of_shape(shape));
        let paths: BTreeSet<String> = wanted.chain(ours).collect();
        Observed {
            hostname: facts::hostname(),
            boot: crate::boot::boot_id(),
            node_ip: match address.is_unspecified() {
                true => Probe::Absent,
                false => Probe::Seen(address),
            },
            addresses: facts.addresses.clone(),
            holds_virtual_ip,
            files: paths
                .into_iter()
                .map(|path| {
                    let seen = files::look(&path);
                    (path, seen)
                })
                .collect(),
            leaves: certs::look(&desired.leaves, &entry.bundle, &self.leaves),
            units,
            etcd_data,
            membership,
            quorum_recently_lost: self.etcd_memory.quorum.recently_lost(&asked.members),
            members: asked.members,
            alarms_left: asked.alarms_left,
            alarms: asked.alarms,
            etcd_told: asked.told,
            defragmented: self.etcd_memory.defragmented.lately(),
            leads_though_slow: self.etcd_memory.slow_disk.active(slow_writes.is_some()),
            slow_writes,
            begun_elsewhere,
            member_at_old_address: asked.astray,
            keeps_leadership: self.etcd_memory.virtual_ip.active(holds_virtual_ip),
            maintenance_lock: asked.maintenance_lock,
            backups,
            going_down,
            on_trial: trial::goes_on(),
            retire: self.shutdown.retire(),
            etcd_order,
            up: crate::boot::uptime(),
            restored,
            etcd_runs,
            bootstrap_ordered: ordered,
            bootstrap_done: order_is(OrderState::Done),
            bootstrap_earlier: match &order {
                Ok(Some(order)) => order.boot != crate::boot::boot_id(),
                _ => false,
            },
            bootstrap_since: match &order {
                Ok(Some(order)) => order.ordered_ms / 1000,
                _ => 0,
            },
            locked_secrets: self.locked_secrets.look(entry, address, &api_server),
            api_server,
            endpoint,
            endpoint_silence,
            kubelet_certificate: certificate.clone(),
            kubelet_gives_anew,
            node,
            peers,
            serving,
            serving_reported,
            routes,
            proxy_left: match nodes && !desired.has_proxy() {
                true => proxy::look(),
                false => ProxyLeft::Nothing,
            },
            applied: files::note(&note("applied")),
            file_systems: disk_space::look(),
            etcd_health,
            etcd_listens,
            renewed: self.renewed.load(Ordering::Relaxed),
            static_pods: pods::restarts(desired.pod_logs(), &desired.hostname),
        }
    }

    /// Whether the machine goes down, whoever has told it to.
    pub async fn goes_down(&self) -> bool {
        self.systemd.stops_all().await
    }

    /// Changes of nodes, until the API server ends the watch.
    pub async fn changes(
        &self,
        entry: &Entry,
    ) -> Result<impl futures_util::Stream<Item = ()> + use<>, String> {
        let name = entry.bundle.config.hostname().as_str();
        self.kube.changes(&self.access(entry), name).await
    }
}

fn membership(ledger: &Ledger) -> Probe<Membership> {
    match ledger.membership() {
        Ok(Some(kept)) => Probe::Seen(kept),
        Ok(None) => Probe::Absent,
        Err(error) => Probe::Unreadable(crate::error::chain(&error)),
    }
}

fn with_inputs(
    unit: &str,
    seen: Probe<machine_plan::observed::UnitSeen>,
) -> Probe<machine_plan::observed::UnitSeen> {
    match seen {
        Probe::Seen(seen) => Probe::Seen(machine_plan::observed::UnitSeen {
            inputs: files::note(&unit_note(unit)),
            ..seen
        }),
        other => other,
    }
}

fn note(name: &str) -> PathBuf {
    PathBuf::from(NOTES).join(name)
}

fn unit_note(unit: &str) -> PathBuf {
    note("units").join(unit)
}

#[cfg(test)]
mod tests {
    mod firewall;
}
