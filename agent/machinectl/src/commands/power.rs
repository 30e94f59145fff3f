//! The `reboot`, `shutdown` and `cancel` commands.

use std::cell::Cell;
use std::time::{Duration, Instant};

use machined_proto::v1::{CancelOrderRequest, RebootRequest, ShutdownRequest};

use super::drain;
use crate::args::{Common, PowerArgs, RebootArgs, ShutdownArgs};
use crate::command;
use crate::failure::Failure;
use crate::files;
use crate::fleet::{self, OneByOne, Outcome};
use crate::output::table;
use crate::session::Session;
use crate::target::Target;
use crate::time;
use crate::wait::{self, Progress};

/// The default time for a machine to reboot and become healthy, after its drain.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

const HEADER: [&str; 3] = ["NODE", "RESULT", "DETAIL"];

/// Reboots the named machines. Unless forced, several machines reboot one at a time, and each must
/// be healthy again before the next starts.
pub(super) async fn reboot(common: &Common, args: RebootArgs) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    let targets = session.named_targets("reboot")?;
    drain::warn_about_hard_limit(args.power.drain, args.power.force);
    if args.dry_run {
        return drain::dry_run(session, targets, args.power.drain).await;
    }
    let timeout = args.power.drain.timeout(args.timeout, REBOOT_TIMEOUT);
    if args.power.force || (targets.len() == 1 && !args.wait) {
        let asked = fleet::ask(targets, |target| async move {
            ordered(session, &target, args.power).await.map(drop)
        });
        return report(asked.await, "reboots");
    }
    // Whether the machine being rebooted has started to go down.
    let down = Cell::new(false);
    let done = fleet::one_by_one(targets, |target| {
        let down = &down;
        async move {
            down.set(false);
            let before = ordered(session, &target, args.power).await?;
            back(session, &target, (&before, down), timeout).await
        }
    });
    conclude(session, args, done.await, down.get())
}

/// Requests a reboot and returns the ID of the machine's current boot.
async fn ordered(session: &Session, target: &Target, args: PowerArgs) -> Result<String, Failure> {
    let link = session.connect(target).await?;
    let boot = wait::boot(&link).await?;
    let request = RebootRequest {
        drain_seconds: args.drain.drain_seconds(),
        budget_seconds: args.drain.budget_seconds(),
        max_grace_seconds: args.drain.max_grace_seconds(),
        force: args.force,
    };
    link.call("reboot", link.machine().reboot(request)).await?;
    Ok(boot)
}

async fn back(
    session: &Session,
    target: &Target,
    before: (&str, &Cell<bool>),
    timeout: Duration,
) -> Result<Duration, Failure> {
    let began = Instant::now();
    let mut progress = Progress::new(target.label());
    progress.tell("reboot", "ordered");
    wait::rebooted(session, target, before, timeout, &mut progress).await?;
    Ok(began.elapsed())
}

fn conclude(
    session: &Session,
    args: RebootArgs,
    done: OneByOne<Duration>,
    down: bool,
) -> Result<(), Failure> {
    let row = |outcome: &Outcome<Duration>| {
        let (result, detail) = match &outcome.result {
            Ok(took) => (
                "rebooted",
                format!("healthy again after {}", time::span(*took)),
            ),
            Err(failure) if down => ("not healthy", first_line(failure)),
            Err(failure) => ("not rebooted", first_line(failure)),
        };
        vec![outcome.target.label().to_owned(), result.to_owned(), detail]
    };
    let left = |target: &Target| vec![target.label().to_owned(), "not started".into(), String::new()];
    let rows = done.outcomes.iter().map(row);
    files::print(&table(&HEADER, rows.chain(done.left.iter().map(left))))?;
    // Leave a machine that already went down out of the suggested command, so that it is not
    // rebooted twice.
    let failed = done.outcomes.iter().filter(|o| o.result.is_err() && !down);
    let again: Vec<_> = failed.map(|o| &o.target).chain(&done.left).collect();
    let next = (!again.is_empty()).then(|| {
        let nodes: Vec<_> = again.iter().map(|target| session.said(target)).collect();
        let command =
            command!("machinectl reboot -n {}", nodes.join(",")) + &args.power.drain.as_flags();
        format!("when the machine is healthy, continue with: {command}")
    });
    done.conclude(next)
}

/// Shuts down the named machines.
pub(super) async fn shutdown(common: &Common, args: ShutdownArgs) -> Result<(), Failure> {
    let (session, power) = (&Session::open(common)?, args.power);
    let targets = session.named_targets("shutdown")?;
    drain::warn_about_hard_limit(power.drain, power.force);
    if args.dry_run {
        return drain::dry_run(session, targets, power.drain).await;
    }
    let outcomes = fleet::ask(targets, |target| async move {
        let link = session.connect(&target).await?;
        let request = ShutdownRequest {
            drain_seconds: power.drain.drain_seconds(),
            budget_seconds: power.drain.budget_seconds(),
            max_grace_seconds: power.drain.max_grace_seconds(),
            force: power.force,
        };
        link.call("shutdown", link.machine().shutdown(request))
            .await
            .map(drop)
    });
    report(outcomes.await, "shutting down")
}

/// Cancels the pending operation on each of the named machines.
pub(super) async fn cancel(common: &Common, order: String) -> Result<(), Failure> {
    let (session, request) = (&Session::open(common)?, &CancelOrderRequest { order });
    let outcomes = fleet::ask(session.named_targets("cancel")?, |target| async move {
        let link = session.connect(&target).await?;
        link.call("cancel", link.machine().cancel_order(request.clone()))
            .await
            .map(drop)
    });
    report(outcomes.await, "operation canceled")
}

fn report(outcomes: Vec<Outcome<()>>, does: &str) -> Result<(), Failure> {
    let text = match outcomes.as_slice() {
        [one] if one.result.is_ok() => format!("{}: {does}\n", one.target.label()),
        [_] => String::new(),
        several => table(
            &HEADER,
            several.iter().map(|outcome| {
                let (result, detail) = match &outcome.result {
                    Ok(()) => (does, String::new()),
                    Err(failure) => ("failed", first_line(failure)),
                };
                vec![outcome.target.label().to_owned(), result.to_owned(), detail]
            }),
        ),
    };
    files::print(&text)?;
    fleet::conclude(outcomes)
}

fn first_line(failure: &Failure) -> String {
    failure
        .message
        .lines()
        .next()
        .unwrap_or_default()
        .to_owned()
}
