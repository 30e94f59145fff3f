//! Previews and warnings that commands print before they drain a node.

use machined_proto::v1::{PreviewDrainRequest, PreviewDrainResponse};

use crate::client::fleet::{self, MachineOutcome};
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::files;
use crate::options::drain::DrainArgs;

/// Prints the pods that a drain of each machine would evict.
pub(crate) async fn print_pods_to_evict(
    session: &Session,
    targets: Vec<Target>,
    drain: DrainArgs,
) -> Result<(), Failure> {
    let previews = fetch_previews(session, targets, drain.max_grace_seconds()).await;
    let mut text = String::new();
    for MachineOutcome { target, result } in &previews {
        let Ok(preview) = result else { continue };
        let name = target.label();
        text += &format!("{name}: pods to evict: {}\n", preview.pods.len());
        text.extend(preview.pods.iter().map(|pod| format!("  {pod}\n")));
        text.extend(
            preview
                .warnings
                .iter()
                .map(|warning| format!("{name}: warning: {warning}\n")),
        );
    }
    files::print_to_stdout(&text)?;
    fleet::report_failures(previews)
}

/// Prints the drain's warnings to standard error, as a part of another command's dry run.
///
/// A machine that cannot answer does not fail that command: its agent may be older, or its cluster may be down.
pub(crate) async fn print_eviction_warnings(
    session: &Session,
    targets: Vec<Target>,
    max_grace_seconds: u32,
) {
    for MachineOutcome { target, result } in
        fetch_previews(session, targets, max_grace_seconds).await
    {
        let warnings = match result {
            Ok(preview) => preview.warnings,
            Err(failure) => vec![format!(
                "cannot check which pods the drain would evict: {}",
                failure.message
            )],
        };
        for warning in warnings {
            crate::tell!("{}: warning: {warning}", target.label());
        }
    }
}

/// Warns if the drain options let a machine go down in violation of a PodDisruptionBudget.
pub(crate) fn warn_if_timeout_overrides_pdbs(drain: DrainArgs, force: bool) {
    if drain.disruption_budget_timeout_seconds() == 0 && !force {
        crate::tell!(
            "warning: --drain-timeout on its own is a hard limit: after {} s the machine goes down regardless of \
             PodDisruptionBudgets and grace periods. Add --budget-timeout to respect them",
            drain.drain_timeout_seconds()
        );
    }
}

async fn fetch_previews(
    session: &Session,
    targets: Vec<Target>,
    max_grace_seconds: u32,
) -> Vec<MachineOutcome<PreviewDrainResponse>> {
    fleet::run_concurrently(targets, |target| async move {
        let link = session.connect(&target).await?;
        let request = PreviewDrainRequest { max_grace_seconds };
        link.await_response(
            "drain preview",
            link.machine_client().preview_drain(request),
        )
        .await
    })
    .await
}
