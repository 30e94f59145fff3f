//! `rollback`: boots the version that each machine ran before its current one.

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
            .next("machinectl upgrade installs any release, also an older one"));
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
    /// That version, by the machine's label.
    versions: BTreeMap<String, String>,
    /// The other machines, each with the reason.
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

/// An agent without `CheckRollback` does not report what ran before. Only a lower version after a trial is taken for it.
fn check_for_older_agent(system: &SystemVersions) -> CheckRollbackResponse {
    let SystemVersions {
        running,
        other,
        tried,
        ..
    } = system;
    let mut check = CheckRollbackResponse::default();
    if other.is_empty() {
        check.unavailable = format!("there is no other version beside {running}");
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
