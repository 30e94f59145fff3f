//! Static pods. A manifest is written when it should be there and never taken
//! away because something does not answer. Before the machine goes down the stage `order` does that.

use super::look::{Look, writes};
use super::{bootstrap_subnets, maintenance_lock};
use crate::action::Action;
use crate::files::RenderedFile;
use crate::maintenance_lock::Purpose;
use crate::minors::Part;
use crate::observed::{OpenOrder, Probe};
use crate::render::{MANIFESTS, anew};
use crate::verdict::Verdict;

pub(super) const GOES_DOWN: &str = "this machine goes down";

/// A changed manifest restarts the API server, which the others then have to do without: in this
/// machine's turn. One that certainly is not there cannot be taken from anybody.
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
                "kube-apiserver v1.{own} is not started: the cluster has Kubernetes v1.{cluster}"
            ),
            format!("name v1.{cluster} in cluster.kubernetesVersion, and apply the config"),
        );
    }
    if writes.is_empty() || !there || observed.kube.api_server == Probe::Absent {
        return Verdict::act(writes);
    }
    let waits = "the API server is not restarted with what is new";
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

/// Controller manager and scheduler read their kubeconfig when they start, and never again. So one that is made
/// anew, for its certificate is old or leads elsewhere, is another pod. Where it cannot be seen now nothing is
/// restarted for it.
fn with_its_certificate(look: &Look<'_>, manifest: &RenderedFile) -> Option<RenderedFile> {
    let name = manifest.path.strip_prefix(MANIFESTS)?;
    let name = name.trim_start_matches("/kube-").replace(".yaml", ".conf");
    let seen = look.observed.host.leaves.get(&name)?.seen()?;
    Some(anew(manifest, &seen.facts.serial))
}

/// Whether the stage `order` takes them away in this look, or has done so.
fn ends(look: &Look<'_>) -> bool {
    let open = look.observed.orders.machine.as_ref();
    open.is_some_and(OpenOrder::drained)
}

/// What takes those away that may be there.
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
