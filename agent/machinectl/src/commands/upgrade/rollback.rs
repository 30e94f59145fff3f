//! The `rollback` command, which boots each machine into the OS version that it ran before the
//! current one.

use machine_plan::api_states::UpgradeState;
use std::collections::BTreeMap;

use machined_proto::v1::{CheckRollbackRequest, CheckRollbackResponse, SystemVersions};
use tonic::{Code, Response};

use super::{Asked, Switch, ask, conclude, drain, in_order, is_older, start};
use crate::args::{Common, RollbackArgs};
use crate::client::Link;
use crate::failure::Failure;
use crate::files;
use crate::fleet::{self, Outcome};
use crate::output::table;
use crate::session::Session;

/// Checks all named machines first, and then rolls them back one at a time.
pub(in crate::commands) async fn run(common: &Common, args: RollbackArgs) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    let checked = fleet::ask(session.named_targets("rollback")?, |target| async move {
        let link = session.connect(&target).await?;
        let asked = ask(&link).await?;
        let check = check(&link, &asked.system, args.power.force).await?;
        match check.refused.first() {
            Some(reason) => Err(Failure::failed(format!("{target}: {reason}"))),
            None => Ok((asked, check)),
        }
    })
    .await;
    if checked.iter().any(|outcome| outcome.result.is_err()) {
        return fleet::conclude(checked);
    }
    let Selection {
        machines,
        versions,
        skipped,
    } = select(checked);
    if machines.is_empty() {
        let message = format!(
            "there is no version to roll back to:\n  {}",
            skipped.join("\n  ")
        );
        return Err(Failure::refused(message)
            .next("to install any other release, including an older one, use machinectl upgrade"));
    }
    for reason in skipped {
        crate::tell!("skipping {reason}");
    }
    drain::warn_about_hard_limit(args.power.drain, args.power.force);
    if args.dry_run {
        let row = |(name, asked): (&str, &Asked)| {
            vec![
                name.to_owned(),
                asked.system.running.clone(),
                versions[name].clone(),
            ]
        };
        files::print(&table(
            &["NODE", "RUNNING", "ROLLS BACK TO"],
            fleet::good(&machines).map(row),
        ))?;
        if !args.power.force {
            drain::warn_about_pods(
                session,
                in_order(machines),
                args.power.drain.max_grace_seconds(),
            )
            .await;
        }
        return Ok(());
    }
    let versions = &versions;
    let done = fleet::one_by_one(in_order(machines), |target| async move {
        let switch = Switch {
            version: &versions[target.label()],
            rollback: true,
            power: args.power,
            timeout: args.timeout,
        };
        Box::pin(start(session, &target, switch)).await
    });
    conclude(
        session,
        done.await,
        "rolled back",
        "machinectl rollback".to_owned(),
        args.power,
    )
}

#[derive(Default)]
struct Selection {
    /// The machines that have a version to roll back to.
    machines: Vec<Outcome<Asked>>,
    /// The rollback version of each machine, by machine label.
    versions: BTreeMap<String, String>,
    /// The machines that cannot be rolled back, each with the reason.
    skipped: Vec<String>,
}

fn select(checked: Vec<Outcome<(Asked, CheckRollbackResponse)>>) -> Selection {
    let mut selection = Selection::default();
    for Outcome { target, result } in checked {
        let Ok((asked, check)) = result else { continue };
        for warning in &check.warnings {
            crate::tell!("{}: warning: {warning}", target.label());
        }
        if check.version.is_empty() {
            selection
                .skipped
                .push(format!("{}: {}", target.label(), check.unavailable));
        } else {
            selection
                .versions
                .insert(target.label().to_owned(), check.version);
            selection.machines.push(Outcome {
                target,
                result: Ok(asked),
            });
        }
    }
    selection
}

async fn check(
    link: &Link,
    system: &SystemVersions,
    force: bool,
) -> Result<CheckRollbackResponse, Failure> {
    let call = async {
        match link
            .machine()
            .check_rollback(CheckRollbackRequest { force })
            .await
        {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(check_for_older_agent(system)))
            }
            answer => answer,
        }
    };
    link.call("rollback", call).await
}

/// Infers the rollback version for an older agent without `CheckRollback`, which does not report
/// its previous version. The inactive slot is accepted only if it holds a lower version and the
/// running version came from a trial boot.
fn check_for_older_agent(system: &SystemVersions) -> CheckRollbackResponse {
    let SystemVersions {
        running,
        other,
        tried,
        ..
    } = system;
    let mut check = CheckRollbackResponse::default();
    if other.is_empty() {
        check.unavailable = format!("no version other than {running} is installed");
    } else if system.state == UpgradeState::RolledBack && tried == other {
        check.unavailable = format!("version {other} failed on this machine: {}", system.message);
    } else if tried == running && is_older(other, running) {
        check.version.clone_from(other);
    } else {
        check.unavailable = format!(
            "version {other} may be only staged, or this machine was already rolled back from it"
        );
    }
    check
}
