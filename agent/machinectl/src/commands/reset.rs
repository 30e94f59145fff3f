//! The `reset` command. It runs the preflight checks on all machines before it resets the first.

use std::io::IsTerminal;

use machined_proto::v1::{
    DeleteNodeRequest, ResetRequest, ResetResponse, ResetScope, StatusRequest,
};
use serde_json::{Value, json};

use super::drain;
use crate::args::{DrainArgs, GlobalArgs, ResetArgs, WipeTarget};
use crate::failure::Failure;
use crate::fleet::{self, MachineOutcome};
use crate::session::Session;
use crate::target::Target;
use crate::wait::{self, ProgressPrinter};
use crate::{command, name, output};

/// The default time for a machine to leave etcd and go down, after its drain.
const RESET_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20 * 60);

/// Resets the named machines, one at a time.
pub(super) async fn run(common: &GlobalArgs, args: ResetArgs) -> Result<(), Failure> {
    let request = &build_request(&args)?;
    let session = &Session::open(common)?;
    let targets = session.require_explicit_targets("reset")?;
    let previews = fleet::run_concurrently(targets.clone(), |target| async move {
        send_reset(session, &target, request, true).await
    })
    .await;
    output::print_result(
        args.output.format,
        &fleet::outcomes_to_json(&previews, response_to_json),
        || format_lost_and_kept(&previews),
    )?;
    let mut confirmed = std::collections::BTreeMap::new();
    for (name, response) in fleet::successes(&previews) {
        confirmed.insert(name.to_owned(), response.disks.clone());
        for warning in &response.warnings {
            crate::tell!("{name}: warning: {warning}");
        }
    }
    let confirmed = &confirmed;
    let checked = previews
        .into_iter()
        .map(|MachineOutcome { target, result }| MachineOutcome {
            result: result.and_then(|response| ensure_accepted(&target, response)),
            target,
        });
    fleet::report_failures(checked.collect())?;
    drain::warn_if_timeout_overrides_pdbs(args.drain, args.force);
    if !args.force {
        drain::print_eviction_warnings(session, targets.clone(), request.max_grace_seconds).await;
    }
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        confirm(&targets)?;
    }
    let (timeout, all) = (
        args.drain.total_wait_timeout(args.timeout, RESET_TIMEOUT),
        &targets,
    );
    let done = fleet::run_sequentially(targets.clone(), |target| async move {
        let request = &ResetRequest {
            confirmed: confirmed.get(target.label()).cloned().flatten(),
            ..request.clone()
        };
        reset_and_delete_node(session, all, &target, request, timeout).await
    });
    done.await.into_result(None)
}

/// Runs the preflight checks of a reset with the default scope, and returns the request to send.
pub(super) async fn check_default_reset(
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
pub(super) async fn reset_with_default_timeout(
    session: &Session,
    target: &Target,
    request: &ResetRequest,
    drain: DrainArgs,
) -> Result<(), Failure> {
    let timeout = drain.total_wait_timeout(None, RESET_TIMEOUT);
    reset_and_delete_node(session, &[], target, request, timeout).await
}

/// Resets one machine of `all`, waits until it has gone down, and deletes its Node.
async fn reset_and_delete_node(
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
    progress.print_if_changed("reset", "the machine has gone down; it wipes its disks on the next boot and then waits for a config (see its console)");
    Ok(())
}

fn build_request(args: &ResetArgs) -> Result<ResetRequest, Failure> {
    let has = |what| args.wipe.contains(&what);
    let scope = match (
        has(WipeTarget::Everything),
        has(WipeTarget::State),
        has(WipeTarget::Etcd),
    ) {
        (true, ..) => ResetScope::Everything,
        (_, true, true) => ResetScope::Etcd,
        (_, true, false) => ResetScope::State,
        (_, false, _) => {
            return Err(Failure::usage(
                "--wipe must include `state`: a reset always wipes the state partition",
            )
            .with_next_step(
                "use --wipe state,etcd; to remove only the etcd data: machinectl etcd leave",
            ));
        }
    };
    Ok(ResetRequest {
        drain_seconds: args.drain.drain_timeout_seconds(),
        force: args.force,
        budget_seconds: args.drain.disruption_budget_timeout_seconds(),
        max_grace_seconds: args.drain.max_grace_seconds(),
        dry_run: true,
        scope: scope.into(),
        disks: args.disks.clone(),
        quick: args.quick,
        confirmed: None,
    })
}

async fn send_reset(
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

fn ensure_accepted(target: &Target, response: ResetResponse) -> Result<ResetResponse, Failure> {
    if response.refused.is_empty() {
        Ok(response)
    } else {
        Err(Failure::failed(format!(
            "{target} refused the reset:\n  {}",
            response.refused.join("\n  ")
        )))
    }
}

fn response_to_json(response: &ResetResponse) -> Value {
    json!({ "lost": response.lost, "kept": response.kept, "refused": response.refused, "warnings": response.warnings })
}

fn format_lost_and_kept(previews: &[MachineOutcome<ResetResponse>]) -> String {
    let mut text = String::new();
    for (node, response) in fleet::successes(previews) {
        for (verb, lines) in [("loses", &response.lost), ("keeps", &response.kept)] {
            text.extend(lines.iter().map(|line| format!("{node} {verb} {line}\n")));
        }
    }
    name::insert_program_name_and_context(text)
}

/// Prompts the user to confirm a destructive change by typing `expected`.
pub(super) fn confirm_by_typing(expected: &str) -> bool {
    crate::tell!("This cannot be undone. To continue, type {expected}");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).is_ok() && line.trim() == expected
}

fn confirm(targets: &[Target]) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(
            "a reset cannot be undone and needs confirmation, but standard input is not a terminal",
        )
        .with_next_step("to confirm the reset without a prompt, run the same command with --yes"));
    }
    let names = targets
        .iter()
        .map(Target::label)
        .collect::<Vec<_>>()
        .join(",");
    if confirm_by_typing(&names) {
        Ok(())
    } else {
        Err(Failure::failed(
            "the reset was not confirmed; nothing was changed",
        ))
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
