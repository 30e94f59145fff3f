//! The `control-plane` and `controllers` stages, which write the static pod manifests. A manifest
//! is never removed because a component does not respond. The `order` stage removes the manifests
//! before a reboot or shutdown.

use super::look::{Look, writes};
use super::{bootstrap_subnets, maintenance_lock};
use crate::action::Action;
use crate::files::RenderedFile;
use crate::maintenance_lock::Purpose;
use crate::minors::Part;
use crate::observed::{OpenOrder, Probe};
use crate::render::{MANIFESTS, anew};
use crate::verdict::Verdict;

pub(super) const GOES_DOWN: &str = "this machine is about to reboot or shut down";

/// Writes the API server's manifest. A changed manifest restarts the API server, which requires the
/// maintenance lock. No lock is needed if the API server is certainly not running.
pub(super) fn control_plane(look: &Look<'_>) -> Verdict {
    let observed = look.observed;
    if ends(look) {
        return Verdict::wait(GOES_DOWN);
    }
    let writes = writes(observed, &look.desired.api_server);
    let there = look.desired.api_server.iter().any(|file| {
        let seen = observed.host.files.get(&file.path);
        matches!(seen, Some(Probe::Seen(_)))
    });
    if let (Some(cluster), Some(own), false) = (
        observed.kube.cluster_minor,
        look.desired.minor(Part::ApiServer),
        there,
    ) && !(cluster..=cluster + 1).contains(&own)
    {
        return Verdict::blocked(
            format!(
                "refusing to start kube-apiserver v1.{own}: the cluster runs Kubernetes v1.{cluster}"
            ),
            format!("set cluster.kubernetesVersion to v1.{cluster} and apply the config"),
        );
    }
    if writes.is_empty() || !there || observed.kube.api_server == Probe::Absent {
        return Verdict::act(writes);
    }
    let waits = "cannot restart the API server with its new settings yet";
    match maintenance_lock::before(look, Purpose::RestartApiServer, None, waits) {
        Ok(first) => Verdict::act([first, writes].concat()),
        Err(verdict) => verdict,
    }
}

pub(super) fn controllers(look: &Look<'_>) -> Verdict {
    if ends(look) {
        return Verdict::wait(GOES_DOWN);
    }
    let manifests = look.desired.controllers.iter();
    let manifests = manifests.filter_map(|manifest| with_its_certificate(look, manifest));
    let writes = writes(look.observed, &manifests.collect::<Vec<_>>());
    match bootstrap_subnets::controllers_wait(look) {
        Some(waits) if !writes.is_empty() => waits,
        _ => Verdict::act(writes),
    }
}

/// Adds the serial number of the component's client certificate to its manifest, so that a new
/// kubeconfig restarts the pod. The controller manager and scheduler read their kubeconfig only at
/// startup. Returns `None` if the certificate cannot be read, so that nothing restarts.
fn with_its_certificate(look: &Look<'_>, manifest: &RenderedFile) -> Option<RenderedFile> {
    let name = manifest.path.strip_prefix(MANIFESTS)?;
    let name = name.trim_start_matches("/kube-").replace(".yaml", ".conf");
    let seen = look.observed.host.leaves.get(&name)?.seen()?;
    Some(anew(manifest, &seen.facts.serial))
}

/// Whether the `order` stage removes the manifests in this reconcile pass or has already removed
/// them.
fn ends(look: &Look<'_>) -> bool {
    let open = look.observed.orders.machine.as_ref();
    open.is_some_and(OpenOrder::drained)
}

/// Returns a remove action for each of these manifests that may exist.
pub(super) fn removals<'a>(
    look: &Look<'_>,
    files: impl IntoIterator<Item = &'a RenderedFile>,
) -> Vec<Action> {
    let there = |file: &&RenderedFile| {
        let seen = look.observed.host.files.get(&file.path);
        !matches!(seen, None | Some(Probe::Absent))
    };
    let remove = |file: &RenderedFile| Action::RemoveFile {
        path: file.path.clone(),
    };
    files.into_iter().filter(there).map(remove).collect()
}
