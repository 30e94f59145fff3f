//! Resets a machine, and deletes its Node.

use machined_proto::v1::{
    DeleteNodeRequest, ResetRequest, ResetResponse, ResetScope, StatusRequest,
};

use crate::client::fleet;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::command;
use crate::failure::Failure;
use crate::options::drain::DrainArgs;
use crate::wait::{self, ProgressPrinter};

/// The default time for a machine to leave etcd and go down, after its drain.
pub(crate) const RESET_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20 * 60);

/// Runs the preflight checks of a reset with the default scope, and returns the request to send.
pub(crate) async fn check_default_reset(
    session: &Session,
    target: &Target,
    drain: DrainArgs,
) -> Result<ResetRequest, Failure> {
    let mut request = ResetRequest {
        drain_seconds: drain.drain_timeout_seconds(),
        budget_seconds: drain.disruption_budget_timeout_seconds(),
        max_grace_seconds: drain.max_grace_seconds(),
        scope: ResetScope::Etcd.into(),
        ..ResetRequest::default()
    };
    let preview = ensure_accepted(target, send_reset(session, target, &request, true).await?)?;
    request.confirmed = preview.disks;
    Ok(request)
}

/// Resets one machine with a request from [`check_default_reset`].
pub(crate) async fn reset_with_default_timeout(
    session: &Session,
    target: &Target,
    request: &ResetRequest,
    drain: DrainArgs,
) -> Result<(), Failure> {
    let timeout = drain.total_wait_timeout(None, RESET_TIMEOUT);
    reset_and_delete_node(session, &[], target, request, timeout).await
}

/// Resets one machine of `all`, waits until it has gone down, and deletes its Node.
pub(crate) async fn reset_and_delete_node(
    session: &Session,
    all: &[Target],
    target: &Target,
    request: &ResetRequest,
    timeout: wait::OperationTimeout,
) -> Result<(), Failure> {
    let response = ensure_accepted(target, send_reset(session, target, request, false).await?)?;
    let mut progress = ProgressPrinter::new(target.label());
    progress.print_if_changed("operation", &response.order);
    wait::until_down_for_reset(session, target, &response.order, timeout, &mut progress).await?;
    if !response.node.is_empty() {
        progress.print_if_changed("node", &delete_node(session, all, target, response).await);
    }
    progress.print_if_changed(
        "reset",
        "the machine has gone down; it wipes its disks on the next boot and then waits for a \
         config (see its console)",
    );
    Ok(())
}

pub(crate) async fn send_reset(
    session: &Session,
    target: &Target,
    request: &ResetRequest,
    dry_run: bool,
) -> Result<ResetResponse, Failure> {
    let link = session.connect(target).await?;
    link.await_response(
        "reset",
        link.machine_client().reset(ResetRequest {
            dry_run,
            ..request.clone()
        }),
    )
    .await
}

pub(crate) fn ensure_accepted(
    target: &Target,
    response: ResetResponse,
) -> Result<ResetResponse, Failure> {
    if response.refused.is_empty() {
        Ok(response)
    } else {
        Err(Failure::failed(format!(
            "{target} refused the reset:\n  {}",
            response.refused.join("\n  ")
        )))
    }
}

/// Deletes the reset machine's Node object through one of the context's control planes, and returns
/// the result as a message.
async fn delete_node(
    session: &Session,
    all: &[Target],
    reset_target: &Target,
    response: ResetResponse,
) -> String {
    let request = &DeleteNodeRequest {
        name: response.node,
        order: response.order,
        not_ready: false,
    };
    let mut others = session.all_targets();
    others.retain(|other| {
        all.iter()
            .take_while(|one| *one != reset_target)
            .chain([reset_target])
            .all(|one| one.label() != other.label())
    });
    let control_planes = fleet::run_concurrently(others, |target| async move {
        let link = session.connect(&target).await?;
        let status = link
            .await_response("status", link.machine_client().status(StatusRequest {}))
            .await?;
        Ok((status.role == machine_config::Role::ControlPlane.as_str()).then_some(link))
    });
    let mut why =
        "cannot delete the Kubernetes Node object: no control plane in the context is reachable"
            .to_owned();
    for link in control_planes
        .await
        .into_iter()
        .filter_map(|outcome| outcome.result.ok().flatten())
    {
        match link
            .await_response(
                "delete the node",
                link.machine_client().delete_node(request.clone()),
            )
            .await
        {
            Ok(_) => return "deleted".to_owned(),
            Err(failure) => why = failure.message,
        }
    }
    format!(
        "{why}; if the cluster still exists, delete the node with: {}",
        command!("kubectl delete node {} --ignore-not-found", request.name)
    )
}
