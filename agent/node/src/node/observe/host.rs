//! Observes the host for a reconcile pass: units, routes, files, certificates and disk space.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use machine_plan::health::probe::Probe;
use machine_plan::network::tunnel::ObservedTunnel;
use machine_plan::reconcile::desired::{BRIDGE_CNI_CONFIG_FILE, MANAGED_PATH_PATTERNS};
use machine_plan::reconcile::observed::{ObservedHost, ObservedUnit};

use super::ObserveContext;
use crate::network::routes;
use crate::paths::{TUNNEL_KEY_FILE, unit_note_path};
use crate::pki::certs;
use crate::probe::{PROBE_TIMEOUT, probe_timeout_message, with_probe_timeout};
use crate::storage::{disk_space, volumes};
use crate::upgrade::trial;
use crate::{boot, facts, files};

/// The results of querying systemd and the kernel.
pub(super) struct HostProbeResults {
    units: BTreeMap<String, Probe<ObservedUnit>>,
    routes: Probe<routes::RoutingTable>,
    tunnel: Probe<ObservedTunnel>,
}

pub(super) async fn query_units_and_routes(context: &ObserveContext<'_>) -> HostProbeResults {
    let (units, routes, tunnel) = futures_util::join!(
        query_units(context),
        with_probe_timeout(routes::observe_routing_table()),
        Box::pin(context.node.tunnel.observe())
    );
    HostProbeResults {
        units,
        routes,
        tunnel,
    }
}

async fn query_units(context: &ObserveContext<'_>) -> BTreeMap<String, Probe<ObservedUnit>> {
    let names: Vec<&str> = context.desired.observed_unit_names().collect();
    let listed =
        tokio::time::timeout(PROBE_TIMEOUT, context.node.systemd.unit_states(&names)).await;
    let listed =
        listed.unwrap_or_else(|_| vec![Probe::Unreadable(probe_timeout_message()); names.len()]);
    let with_inputs = |(name, mut observed): (&str, Probe<ObservedUnit>)| {
        if let Probe::Seen(unit) = &mut observed {
            unit.inputs = files::read_per_boot_note(&unit_note_path(name));
        }
        (name.to_owned(), observed)
    };
    names.into_iter().zip(listed).map(with_inputs).collect()
}

impl HostProbeResults {
    /// Probes the files, certificates and free space, and adds the earlier results. If a data volume
    /// is no longer mounted, alters its unit's observation so that the planner runs the unit again.
    pub(super) fn finish_observation(
        mut self,
        context: &ObserveContext<'_>,
        holds_virtual_ip: bool,
    ) -> ObservedHost {
        let bundle = &context.entry.bundle;
        volumes::force_mount_unit_rerun_if_volume_lost(
            &mut self.units,
            bundle.config.data_volumes(),
        );
        let desired_paths = context.desired.files().map(|f| f.path.clone());
        let managed = MANAGED_PATH_PATTERNS
            .iter()
            .flat_map(|pattern| files::expand_path_glob(pattern));
        let managed = managed.filter(|path| !files::is_unmanaged_containerd_hosts_toml(path));
        let paths: BTreeSet<String> = desired_paths.chain(managed).collect();
        let file = |path: String| {
            let observed = files::probe_digest_and_mode(&path);
            (path, observed)
        };
        let (routes, on_link_subnets) = match self.routes {
            Probe::Seen(table) => (Probe::Seen(table.pod_routes), Some(table.on_link_subnets)),
            Probe::Absent => (Probe::Absent, None),
            Probe::Unreadable(why) => (Probe::Unreadable(why), None),
        };
        ObservedHost {
            hostname: facts::hostname(),
            boot: boot::boot_id(),
            up: boot::uptime(),
            node_ip: if context.facts.node_ip.is_unspecified() {
                Probe::Absent
            } else {
                Probe::Seen(context.facts.node_ip)
            },
            addresses: context.facts.addresses.clone(),
            holds_virtual_ip,
            files: paths.into_iter().map(file).collect(),
            pod_network: files::read_file_shared_with_addons(BRIDGE_CNI_CONFIG_FILE),
            leaves: certs::observe_leaf_certificates(
                &context.desired.leaves,
                bundle,
                &context.node.leaves,
            ),
            units: self.units,
            routes,
            on_link_subnets,
            tunnel: self.tunnel,
            has_tunnel_key: Path::new(TUNNEL_KEY_FILE).is_file(),
            file_systems: disk_space::observe_disk_space(),
            on_trial: trial::trial_in_progress(),
        }
    }
}
