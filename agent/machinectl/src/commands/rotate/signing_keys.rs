//! The `rotate start`, `rotate finish` and `rotate advance` commands, which replace the cluster's CAs
//! and its service account key.
//!
//! The workstation generates and saves the keys, and hands them to the machines that sign. A rollout
//! in the cluster then carries out the passes. Every command may be interrupted and repeated.

mod cluster;
mod decisions;
mod finish;
mod local_files;

use machine_config::{RotationScope, SigningKeyKind};
use machine_plan::pki::key_rotation::RotationPass;

use crate::args::{RotateAdvanceArgs, RotateKeysArgs, RotateStartArgs};
use crate::client::session::GlobalArgs;
use crate::failure::Failure;
use crate::operations::rollout::require_done;
use crate::output::OutputFormat;
use crate::{files, reports};
use cluster::{KeyHolder, RotatingCluster, RotationGoals};
use decisions::{KeySource, SavedKeys};
use local_files::RotationFiles;

/// Runs `rotate start`.
pub(super) async fn start(common: &GlobalArgs, args: &RotateStartArgs) -> Result<(), Failure> {
    let last_pass = decisions::last_pass(args.rotation.now, args.until);
    let (only, args) = (args.only.map(RotationScope::from), &args.rotation);
    let mut local = RotationFiles::read(&args.files)?;
    let is_new = Box::pin(choose_keys(common, &local, args)).await? == KeySource::Generated;
    if is_new {
        local.generate_keys(only)?;
    } else {
        local.check_scope(only)?;
        crate::tell!(
            "continuing the rotation to the keys in {}",
            local.next_path.display()
        );
    }
    let mut cluster = RotatingCluster::new(common, &local)?;
    let scopes = local.scopes();
    let mut goals: RotationGoals = scopes.iter().map(|scope| (*scope, last_pass)).collect();
    let planned = cluster.preflight(&goals, args, is_new).await?;
    let holders = cluster.key_holders(&planned, &local)?;
    let staged_only = scopes.iter().map(|scope| (*scope, RotationPass::Staged));
    cluster
        .stage(
            &holders,
            &local,
            &staged_only.collect(),
            &args.without,
            true,
        )
        .await?;
    if args.now {
        finish::report_what_breaks(&cluster, &holders, &local, args).await?;
    } else if last_pass == RotationPass::Issue && !may_issue(&cluster, &holders, &local).await? {
        goals.insert(RotationScope::Kubernetes, RotationPass::Trust);
    }
    let coverage = if args.now && !is_new {
        decisions::check_leaked_keys_are_replaced(only, &scopes, local.secrets_file_has_new_keys())
    } else {
        Ok(())
    };
    // A dry run, or a run that is interrupted, never returns this failure.
    if let Err(failure) = &coverage {
        crate::tell!("warning: {failure}");
    }
    if args.dry_run {
        let planned = cluster.preflight(&goals, args, is_new).await?;
        return files::print_to_stdout(&reports::rollout::format_dry_run(&planned, &[]));
    }
    if is_new {
        local.save_new_keys()?;
    }
    local.print_fingerprints();
    if args.now {
        let outcome = Box::pin(start_and_finish(cluster, &holders, &local, args)).await;
        if !is_new && coverage.is_ok() {
            crate::tell!(
                "warning: this run generated no keys: it continued the rotation to the keys in \
                 {}. If that file may have leaked too, a second rotation is needed: run this \
                 command again when the rollout is done",
                local.next_path.display()
            );
        }
        return outcome.and(coverage);
    }
    if last_pass == RotationPass::Trust {
        print_steps_after_trust(&local)?;
    }
    let rollout = cluster
        .stage_and_start(&holders, &local, &goals, args)
        .await?;
    let control_planes = &mut cluster.control_planes;
    control_planes
        .follow_and_print(rollout, args.follow, OutputFormat::Table)
        .await
}

/// Queries the machines to find out whether saved keys belong to an unfinished rotation.
async fn choose_keys(
    common: &GlobalArgs,
    local: &RotationFiles<'_>,
    args: &RotateKeysArgs,
) -> Result<KeySource, Failure> {
    let scopes = local.scopes();
    if !local.has_saved_keys() || scopes.is_empty() {
        return Ok(KeySource::Generated);
    }
    let mut cluster = RotatingCluster::new(common, local)?;
    // This dry run only lists the machines. The preflight checks for new keys cover the workers.
    let goals: RotationGoals = scopes
        .iter()
        .map(|scope| (*scope, RotationPass::Trust))
        .collect();
    let planned = cluster.list_machines(&goals, args).await?;
    let holders = cluster.key_holders(&planned, local)?;
    let mut slowest_pass = RotationPass::Forget;
    for scope in scopes {
        let (pass, _) = cluster.slowest_progress(&holders, local, scope).await?;
        slowest_pass = slowest_pass.min(pass);
    }
    let saved = SavedKeys {
        in_secrets_file: local.secrets_file_has_new_keys(),
        slowest_pass,
    };
    decisions::choose_keys(saved, args.now, &local.next_path)
}

/// Prints the new service account public key on standard output, and how to continue.
fn print_steps_after_trust(local: &RotationFiles<'_>) -> Result<(), Failure> {
    let key = local
        .new_secrets()
        .signing_key(SigningKeyKind::ServiceAccount);
    if let Some(key) = key.filter(|_| local.scopes().contains(&RotationScope::Kubernetes)) {
        crate::tell!("add this service account public key to every verifier outside the cluster:");
        files::print_to_stdout(&format!("{}\n", key.public.trim_end()))?;
    }
    crate::tell!(
        "note: this run ends after the trust pass; to continue, run this command without --until"
    );
    Ok(())
}

/// Rotates without a pause. Only a context from the new machine CA may approve the forget pass, so
/// the command waits until the machines have issued their certificates with that CA.
async fn start_and_finish(
    mut cluster: RotatingCluster,
    holders: &[KeyHolder],
    local: &RotationFiles<'_>,
    args: &RotateKeysArgs,
) -> Result<(), Failure> {
    if local.scopes().contains(&RotationScope::MachineApi) {
        let goals = [(RotationScope::MachineApi, RotationPass::Issue)].into();
        cluster
            .stage(holders, local, &goals, &args.without, false)
            .await?;
        let rollout = cluster.start_rollout(&goals, args).await?;
        crate::tell!(
            "waiting for all machines to use the new machine API CA; if this command is interrupted, run it again"
        );
        require_done(&cluster.control_planes.follow(rollout, args.follow).await?)?;
    }
    Box::pin(finish::retire_old_keys(cluster, holders, local, args)).await
}

/// Whether the Kubernetes issue pass may follow the trust pass at once. Without a cross certificate,
/// a pod that has loaded only the old CA cannot verify the API server after the issue pass.
async fn may_issue(
    cluster: &RotatingCluster,
    holders: &[KeyHolder],
    local: &RotationFiles<'_>,
) -> Result<bool, Failure> {
    let scope = RotationScope::Kubernetes;
    let ca = local
        .new_secrets()
        .signing_key(SigningKeyKind::KubernetesCa);
    if !local.scopes().contains(&scope)
        || ca.is_none_or(|ca| !ca.history.cross_certificates.is_empty())
    {
        return Ok(true);
    }
    let reason = "the old Kubernetes CA has pathlen:0 and cannot cross-sign the new CA";
    match cluster.slowest_progress(holders, local, scope).await?.0 {
        RotationPass::Staged => {
            crate::tell!("note: {reason}, so this run ends after the trust pass");
            return Ok(false);
        }
        RotationPass::Trust => {}
        RotationPass::Issue | RotationPass::Forget => return Ok(true),
    }
    let pods = cluster.impact(holders, local, true).await?.old_pods;
    if pods.is_empty() {
        return Ok(true);
    }
    Err(Failure::refused(format!(
        "{reason}, and these pods started before the cluster trusted the new CA:\n  {}",
        pods.join("\n  ")
    ))
    .with_next_step(
        "restart these pods and give everyone a new kubeconfig, then run this command again",
    ))
}

/// Runs `rotate finish`.
pub(super) async fn finish(common: &GlobalArgs, args: &RotateKeysArgs) -> Result<(), Failure> {
    let local = RotationFiles::read(&args.files)?;
    local.require_rotation()?;
    let mut cluster = RotatingCluster::new(common, &local)?;
    let goals = finish::goals(&local);
    let planned = cluster.list_machines(&goals, args).await?;
    // The goals of a repeated run include scopes whose rotation is complete.
    if Box::pin(cluster.may_restart_kubelets(&planned, &local, &args.without)).await? {
        cluster.preflight(&goals, args, false).await?;
    }
    let holders = cluster.key_holders(&planned, &local)?;
    let wait = finish::time_until_tokens_are_replaced(&cluster, &holders, &local, args).await?;
    // Report the token Secrets first, because the operator can renew them during the wait.
    finish::report_what_breaks(&cluster, &holders, &local, args).await?;
    finish::refuse_if_too_early(wait)?;
    local.print_fingerprints();
    if args.dry_run {
        local.edited_files()?;
        return files::print_to_stdout(&reports::rollout::format_dry_run(&planned, &[]));
    }
    Box::pin(finish::retire_old_keys(cluster, &holders, &local, args)).await
}

/// Runs `rotate advance`.
pub(super) async fn advance(common: &GlobalArgs, args: &RotateAdvanceArgs) -> Result<(), Failure> {
    let local = RotationFiles::read(&args.files)?;
    local.require_rotation()?;
    let (scope, pass) = (args.only.into(), args.pass.into());
    let mut cluster = RotatingCluster::new(common, &local)?;
    let targets = (cluster.control_planes.session).require_explicit_targets("rotate advance")?;
    if (scope, pass) == (RotationScope::MachineApi, RotationPass::Forget) {
        cluster.use_new_machine_ca(&local)?;
    }
    for target in targets {
        let role = local.role_in_configs(target.label());
        if let Some(role) = role.filter(|role| role.holds_ca_keys()) {
            let holder = KeyHolder {
                target: target.clone(),
                role,
            };
            cluster
                .stage(&[holder], &local, &[(scope, pass)].into(), &[], false)
                .await?;
        }
        cluster.advance(&target, &local, scope, pass).await?;
        crate::tell!(
            "{}: entered the {pass} pass for the {scope}",
            target.label()
        );
    }
    Ok(())
}
