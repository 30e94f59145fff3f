//! Observes the host for a reconcile pass: units, routes, files, certificates and disk space.

use std::collections::{BTreeMap, BTreeSet};

use machine_plan::desired::{CNI_FILE, OURS};
use machine_plan::observed::{HostSeen, Probe, Route, UnitSeen};

use super::Look;
use crate::network::routes;
use crate::paths::unit_note;
use crate::pki::certs;
use crate::probe::{PROBE, limited, silent};
use crate::storage::{disk_space, volumes};
use crate::upgrade::trial;
use crate::{boot, facts, files};

/// The results of querying systemd and the kernel.
pub(super) struct Answers {
    units: BTreeMap<String, Probe<UnitSeen>>,
    routes: Probe<Vec<Route>>,
}

pub(super) async fn ask(look: &Look<'_>) -> Answers {
    let (units, routes) = futures_util::join!(units(look), limited(routes::look()));
    Answers { units, routes }
}

async fn units(look: &Look<'_>) -> BTreeMap<String, Probe<UnitSeen>> {
    let names: Vec<&str> = look.desired.unit_names().collect();
    let listed = tokio::time::timeout(PROBE, look.node.systemd.units(&names)).await;
    let listed = listed.unwrap_or_else(|_| vec![Probe::Unreadable(silent()); names.len()]);
    let with_inputs = |(name, mut seen): (&str, Probe<UnitSeen>)| {
        if let Probe::Seen(unit) = &mut seen {
            unit.inputs = files::note(&unit_note(name));
        }
        (name.to_owned(), seen)
    };
    names.into_iter().zip(listed).map(with_inputs).collect()
}

impl Answers {
    pub(super) fn seen(mut self, look: &Look<'_>, holds_virtual_ip: bool) -> HostSeen {
        let bundle = &look.entry.bundle;
        volumes::judge(&mut self.units, bundle.config.volumes());
        let wanted = look.desired.files().map(|f| f.path.clone());
        let ours = OURS.iter().flat_map(|shape| files::of_shape(shape));
        let ours = ours.filter(|path| !files::belongs_to_addon(path));
        let paths: BTreeSet<String> = wanted.chain(ours).collect();
        let file = |path: String| {
            let seen = files::look(&path);
            (path, seen)
        };
        HostSeen {
            hostname: facts::hostname(),
            boot: boot::boot_id(),
            up: boot::uptime(),
            node_ip: if look.facts.node_ip.is_unspecified() {
                Probe::Absent
            } else {
                Probe::Seen(look.facts.node_ip)
            },
            addresses: look.facts.addresses.clone(),
            holds_virtual_ip,
            files: paths.into_iter().map(file).collect(),
            pod_network: files::shared_text(CNI_FILE),
            leaves: certs::look(&look.desired.leaves, bundle, &look.node.leaves),
            units: self.units,
            routes: self.routes,
            file_systems: disk_space::look(),
            on_trial: trial::goes_on(),
        }
    }
}
