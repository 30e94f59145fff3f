//! The `control-plane` and `controllers` stages, which write the static pod manifests. A manifest
//! is never removed because a component does not respond. The `order` stage removes the manifests
//! before a reboot or shutdown.

use super::context::{StageContext, plan_changed_file_writes};
use super::{bootstrap_subnets, maintenance_lock, takeover};
use crate::etcd::maintenance_lock::LockPurpose;
use crate::health::probe::Probe;
use crate::reconcile::action::Action;
use crate::reconcile::observed::PendingOperation;
use crate::reconcile::verdict::Verdict;
use crate::render::files::RenderedFile;
use crate::render::{STATIC_POD_DIR, with_new_uid_to_force_restart};
use crate::upgrade::minor_versions::VersionedComponent;

pub(super) const GOING_DOWN_MESSAGE: &str = "this machine is about to reboot or shut down";

/// Writes the API server's manifest. A changed manifest restarts the API server, which requires the
/// maintenance lock. No lock is needed if the API server is certainly not running.
pub(super) fn plan_api_server_manifest(ctx: &StageContext<'_>) -> Verdict {
    let observed = ctx.observed;
    if is_stopping_for_operation(ctx) {
        return Verdict::waiting(GOING_DOWN_MESSAGE);
    }
    let writes = plan_changed_file_writes(observed, &ctx.desired.api_server);
    let exists = ctx.desired.api_server.iter().any(|file| {
        let seen = observed.host.files.get(&file.path);
        matches!(seen, Some(Probe::Seen(_)))
    });
    if !exists
        && !writes.is_empty()
        && let Some(blocked) = takeover::check_api_server_may_join(ctx)
    {
        return blocked;
    }
    if let (Some(cluster), Some(own), false) = (
        observed.kube.cluster_minor,
        ctx.desired
            .component_minor_version(VersionedComponent::ApiServer),
        exists,
    ) && !(cluster..=cluster + 1).contains(&own)
    {
        return Verdict::needs_operator(
            format!(
                "refusing to start kube-apiserver v1.{own}: the cluster runs Kubernetes v1.{cluster}"
            ),
            format!("set cluster.kubernetesVersion to v1.{cluster} and apply the config"),
        );
    }
    if writes.is_empty() || !exists || observed.kube.api_server == Probe::Absent {
        return Verdict::from_actions(writes);
    }
    let blocked_message = "cannot restart the API server with its new settings yet";
    match maintenance_lock::plan_lock_acquire_or_renew(
        ctx,
        LockPurpose::RestartApiServer,
        None,
        blocked_message,
    ) {
        Ok(lock_actions) => Verdict::from_actions([lock_actions, writes].concat()),
        Err(verdict) => verdict,
    }
}

pub(super) fn plan_controller_manager_and_scheduler(ctx: &StageContext<'_>) -> Verdict {
    if is_stopping_for_operation(ctx) {
        return Verdict::waiting(GOING_DOWN_MESSAGE);
    }
    let manifests = ctx.desired.controllers.iter();
    let manifests = manifests.filter_map(|manifest| with_certificate_serial(ctx, manifest));
    let writes = plan_changed_file_writes(ctx.observed, &manifests.collect::<Vec<_>>());
    match bootstrap_subnets::controller_manager_wait_verdict(ctx) {
        Some(wait) if !writes.is_empty() => wait,
        _ => Verdict::from_actions(writes),
    }
}

/// Adds the serial number of the component's client certificate to its manifest, so that a new
/// kubeconfig restarts the pod. The controller manager and scheduler read their kubeconfig only at
/// startup. Returns `None` if the certificate cannot be read, so that nothing restarts.
fn with_certificate_serial(
    ctx: &StageContext<'_>,
    manifest: &RenderedFile,
) -> Option<RenderedFile> {
    let name = manifest.path.strip_prefix(STATIC_POD_DIR)?;
    let name = name.trim_start_matches("/kube-").replace(".yaml", ".conf");
    let seen = ctx.observed.host.leaves.get(&name)?.seen()?;
    Some(with_new_uid_to_force_restart(manifest, &seen.facts.serial))
}

/// Whether the `order` stage removes the manifests in this reconcile pass or has already removed
/// them.
pub(super) fn is_stopping_for_operation(ctx: &StageContext<'_>) -> bool {
    let open = ctx.observed.orders.machine.as_ref();
    open.is_some_and(PendingOperation::is_drained)
}

/// Returns a remove action for each of these manifests that may exist.
pub(super) fn plan_manifest_removals<'a>(
    ctx: &StageContext<'_>,
    files: impl IntoIterator<Item = &'a RenderedFile>,
) -> Vec<Action> {
    let exists = |file: &&RenderedFile| {
        let seen = ctx.observed.host.files.get(&file.path);
        !matches!(seen, None | Some(Probe::Absent))
    };
    let remove = |file: &RenderedFile| Action::RemoveFile {
        path: file.path.clone(),
    };
    files.into_iter().filter(exists).map(remove).collect()
}
