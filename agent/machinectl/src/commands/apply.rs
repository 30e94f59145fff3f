//! `machinectl apply-config`: matches config files to machines, applies them, and enrols machines
//! that have no config yet.

mod together;

use std::io::Write;
use std::time::Duration;

use jiff::Timestamp;
use machine_pki::code::EnrolmentCode;
use machined_proto::v1::{ApplyConfigRequest, ApplyConfigResponse, ApplyMode};
use serde_json::{Value, json};

use crate::args::{ApplyArgs, Common, Mode};
use crate::client::Limits;
use crate::documents::{self, Document};
use crate::enrol;
use crate::failure::Failure;
use crate::fleet::{self, Outcome};
use crate::output::{self, table, yes};
use crate::session::{self, Session};
use crate::target::{self, Node, Target};
use crate::time;
use crate::wait::{self, Goal, Reached};

/// The default `--timeout` for `--mode try`, after which the config is reverted. It matches the
/// agent's default.
const TRY: Duration = Duration::from_secs(300);
/// The default `--timeout` for `--wait`.
const WAIT: Duration = Duration::from_secs(900);

struct Applied {
    enrolled: bool,
    answer: ApplyConfigResponse,
    /// The state that the machine reached, if `--wait` was given.
    reached: Option<Reached>,
}

/// Runs `machinectl apply-config`.
pub(super) async fn run(common: &Common, args: ApplyArgs) -> Result<(), Failure> {
    let documents = documents::read(&args.files, args.secrets.as_deref())?;
    if let Some(code) = &args.code {
        let outcomes = vec![with_code(common, &args, documents, code).await?];
        show(&args, &outcomes, &[])?;
        return fleet::conclude(outcomes);
    }
    let session = &Session::open(common)?;
    let pairs = &pair(&common.node, session, documents, args.rename)?;
    let targets: Vec<_> = pairs.iter().map(|(target, _)| target.clone()).collect();
    let work = |target: Target| {
        let mut documents = pairs.iter().filter(move |(other, _)| *other == target);
        let args = &args;
        async move {
            let document = documents.next();
            let (target, document) = document.ok_or_else(|| Failure::failed("no config was found for the target machine"))?;
            one(session, target, document, args).await
        }
    };
    if args.mode == Mode::Try && args.wait && !args.at_once && targets.len() > 1 {
        let message = "--mode try --wait supports only one machine: the first machine would revert its config while the command waits for the others";
        return Err(Failure::usage(message)
            .next("try the config on one machine and then apply it to the others, or use --at-once to update all machines in parallel"));
    }
    if !args.dry_run {
        together::read_what_is_written(session, pairs).await?;
    }
    // Apply to one machine at a time, so that a component that the config restarts is not down
    // everywhere at once.
    if args.wait && !args.at_once && targets.len() > 1 {
        let done = fleet::one_by_one(targets, work).await;
        show(&args, &done.outcomes, &done.left)?;
        return done.conclude(Some(
            "when the failed machine is healthy, run the same command again: machines that already have their config are not changed"
                .to_owned(),
        ));
    }
    let outcomes = fleet::ask(targets, work).await;
    show(&args, &outcomes, &[])?;
    fleet::conclude(outcomes)
}

/// Matches each config to its target machine by hostname. A hostname that differs from the
/// machine's name usually means the wrong file, so it is an error unless `rename` is set.
pub(super) fn pair(
    asked: &[String],
    session: &Session,
    mut documents: Vec<Document>,
    rename: bool,
) -> Result<Vec<(Target, Document)>, Failure> {
    let known = &session.context.nodes;
    let targets = match asked {
        // Without -n, the configs' hostnames select the machines.
        [] => {
            let names: Vec<String> = documents.iter().map(Document::hostname).collect();
            if let Some(name) = names
                .iter()
                .find(|name| !known.iter().any(|n| n.name == **name))
            {
                return Err(Failure::usage(format!(
                    "context {} has no node named {name}",
                    session.context.name
                ))
                .next(format!("specify the machine's address: -n {name}=ADDRESS")));
            }
            target::choose(&names, known)?
        }
        asked => target::choose(asked, known)?,
    };
    if targets.len() != documents.len() {
        return Err(Failure::usage(format!(
            "got {} configs for {} machines",
            documents.len(),
            targets.len()
        ))
        .next("give one config per machine, because each has its own hostname"));
    }
    if let ([target], [document]) = (targets.as_slice(), documents.as_slice()) {
        check_name(target, known, document, rename)?;
        return Ok(targets.into_iter().zip(documents).collect());
    }
    let mut pairs = Vec::new();
    for target in targets {
        let index = documents
            .iter()
            .position(|doc| doc.hostname() == target.label());
        let index = index.ok_or_else(|| {
            Failure::usage(format!(
                "none of the configs has the hostname {}",
                target.label()
            ))
        })?;
        pairs.push((target, documents.swap_remove(index)));
    }
    Ok(pairs)
}

pub(super) fn check_name(
    target: &Target,
    known: &[Node],
    document: &Document,
    rename: bool,
) -> Result<(), Failure> {
    let hostname = document.hostname();
    let Some(name) = &target.name else {
        // Two machines with the same hostname would displace each other in the cluster.
        let other = known.iter().find(|node| node.name == hostname);
        let at = other.and_then(|node| node.address.parse::<Target>().ok());
        return match at.filter(|at| (&at.host, at.port) != (&target.host, target.port)) {
            Some(at) => Err(Failure::refused(format!(
                "config {} is for {hostname}, whose address in the context is {}, not {}",
                document.path.display(),
                at.address(),
                target.address()
            ))
            .next(format!(
                "check that this is the right config file; if {hostname} has moved, use -n {hostname}={}",
                target.host
            ))),
            None => Ok(()),
        };
    };
    if rename || *name == hostname {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "config {} is for machine {hostname}, not for {name}",
        document.path.display()
    ))
    .next("check that this is the right config file; to rename the machine, add --rename"))
}

async fn one(
    session: &Session,
    target: &Target,
    document: &Document,
    args: &ApplyArgs,
) -> Result<Applied, Failure> {
    let link = session.connect(target).await?;
    let stream = document.stream.expose().as_bytes();
    let enrolled = link.awaits_enrolment();
    let answer = if enrolled {
        for_good(args)?;
        let generation = enrol::by_credential(&link, stream, args.dry_run).await?;
        ApplyConfigResponse {
            generation,
            changed: !args.dry_run,
            ..Default::default()
        }
    } else {
        let mut machine = link.machine();
        let call = machine.apply_config(request(args, stream));
        link.call("apply-config", call).await?
    };
    // The machine closes this connection when it leaves maintenance mode.
    drop(link);
    finish(session, target, args, answer, enrolled).await
}

/// Rejects `--mode try` and `--mode staged` for a machine's first config, because there is no
/// earlier config to use instead.
fn for_good(args: &ApplyArgs) -> Result<(), Failure> {
    match args.mode {
        Mode::Auto => Ok(()),
        _ => Err(Failure::usage(
            "a machine's first config always takes effect immediately and permanently, because there is no earlier config to revert to",
        )
        .next("omit --mode")),
    }
}

fn request(args: &ApplyArgs, document: &[u8]) -> machined_proto::v1::ApplyConfigRequest {
    let mode = match args.mode {
        Mode::Auto => ApplyMode::Auto,
        Mode::Staged => ApplyMode::Staged,
        Mode::Try => ApplyMode::Try,
    };
    let seconds = match args.mode {
        Mode::Try => u32::try_from(args.timeout.unwrap_or(TRY).as_secs()).unwrap_or(u32::MAX),
        _ => 0,
    };
    ApplyConfigRequest {
        document: document.to_vec(),
        mode: mode.into(),
        try_timeout_seconds: seconds,
        dry_run: args.dry_run,
        expected_generation: args.expected_generation,
        sent_ms: Timestamp::now().as_millisecond(),
    }
}

async fn finish(
    session: &Session,
    target: &Target,
    args: &ApplyArgs,
    answer: ApplyConfigResponse,
    enrolled: bool,
) -> Result<Applied, Failure> {
    let mut applied = Applied {
        enrolled,
        answer,
        reached: None,
    };
    if args.wait && args.mode != Mode::Staged {
        let goal = Goal::Applied(applied.answer.generation);
        let timeout = args.timeout.unwrap_or(WAIT);
        applied.reached = Some(wait::until(session, target, goal, timeout).await?);
    }
    Ok(applied)
}

async fn with_code(
    common: &Common,
    args: &ApplyArgs,
    documents: Vec<Document>,
    code: &str,
) -> Result<Outcome<Applied>, Failure> {
    // Enrolment by code needs no client certificate, so the context is optional.
    let session = Session::open(common);
    let known = session
        .as_ref()
        .map_or(&[][..], |session| session.context.nodes.as_slice());
    let target = target::choose_one(&common.node, known, "apply-config --code CODE")?;
    let [document] = documents.as_slice() else {
        return Err(Failure::usage(
            "an enrolment code belongs to one machine, so --code requires exactly one config",
        ));
    };
    check_name(&target, known, document, args.rename)?;
    for_good(args)?;
    let code = enrol_code(code)?;
    let limits: Limits = session::limits(common);
    let stream = document.stream.expose().as_bytes();
    let generation = enrol::by_code(&target, &code, stream, args.dry_run, limits).await?;
    let answer = ApplyConfigResponse {
        generation,
        changed: !args.dry_run,
        ..Default::default()
    };
    let result = match session {
        Ok(session) => finish(&session, &target, args, answer, true).await,
        Err(failure) if args.wait => Err(failure),
        Err(_) => Ok(Applied {
            enrolled: true,
            answer,
            reached: None,
        }),
    };
    Ok(Outcome { target, result })
}

pub(super) fn enrol_code(text: &str) -> Result<EnrolmentCode, Failure> {
    if text != "-" {
        return enrol::code(text);
    }
    let told = |error| Failure::usage(format!("cannot read the enrolment code: {error}"));
    let mut out = std::io::stderr();
    write!(out, "enrolment code from the machine's console: ").map_err(told)?;
    out.flush().map_err(told)?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(told)?;
    enrol::code(line.trim())
}

fn show(args: &ApplyArgs, outcomes: &[Outcome<Applied>], left: &[Target]) -> Result<(), Failure> {
    let mut value = fleet::as_value(outcomes, shape);
    let entries = left
        .iter()
        .map(|t| json!({ "node": t.label(), "notBegun": true }));
    if let Some(all) = value.as_array_mut() {
        all.extend(entries);
    }
    output::show(args.output.format, &value, || {
        let header = ["NODE", "GENERATION", "CHANGED", "RESULT"];
        let rows = fleet::good(outcomes).map(|(node, applied)| {
            vec![
                node.to_owned(),
                applied.answer.generation.to_string(),
                yes(applied.answer.changed),
                result(args, applied),
            ]
        });
        let unknown = |node: &Target, result: &str| {
            let dash = || "-".to_owned();
            vec![node.label().to_owned(), dash(), dash(), result.to_owned()]
        };
        // If a sequential run stopped early, also list the failed and skipped machines, so that the
        // table shows them all.
        let failed = outcomes
            .iter()
            .filter(|o| !left.is_empty() && o.result.is_err());
        let failed = failed.map(|o| unknown(&o.target, "failed"));
        let left = left.iter().map(|target| unknown(target, "not started"));
        let mut text = table(&header, rows.chain(failed).chain(left));
        for (node, applied) in fleet::good(outcomes) {
            if !applied.answer.diff.is_empty() {
                text.push_str(&format!("\n{node}:\n{}", applied.answer.diff));
            }
        }
        text
    })
}

fn result(args: &ApplyArgs, applied: &Applied) -> String {
    let answer = &applied.answer;
    if args.dry_run {
        return "config is valid; nothing was changed (dry run)".into();
    }
    if answer.revert_at_ms != 0 {
        return format!(
            "config is applied until {}, then reverted unless you run machinectl confirm",
            time::shown(answer.revert_at_ms)
        );
    }
    match applied.reached {
        Some(Reached::NeedsBootstrap) => {
            return "config applied; to start the cluster, run machinectl bootstrap".into();
        }
        Some(Reached::NextBoot) => {
            return "config applied, but some settings need a reboot: see machinectl status".into();
        }
        Some(Reached::Goal) | None => {}
    }
    match (applied.enrolled, args.mode, args.wait) {
        (_, Mode::Staged, _) => "config accepted; takes effect at the next boot".into(),
        (_, _, true) => "config applied".into(),
        (true, _, _) => "enrolled".into(),
        _ => "accepted".into(),
    }
}

fn shape(applied: &Applied) -> Value {
    json!({
        "generation": applied.answer.generation,
        "changed": applied.answer.changed,
        "enrolled": applied.enrolled,
        "diff": applied.answer.diff,
        "revertAt": time::shown(applied.answer.revert_at_ms),
        "needsBootstrap": applied.reached == Some(Reached::NeedsBootstrap),
        "nextBoot": applied.reached == Some(Reached::NextBoot),
    })
}
