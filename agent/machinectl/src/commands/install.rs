//! The `install` command, which installs the OS to the disks of machines booted from an installer
//! image, or lists their disks.

mod consoles;

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use machine_plan::disks::Size;
use machined_proto::v1::{DiskSelector, InstallPlan, InstallRequest};
use serde_json::{Value, json};

use super::apply::{check_name, enrol_code, pair};
use crate::args::{Common, InstallArgs};
use crate::client::Link;
use crate::documents::{self, Document};
use crate::enrol;
use crate::failure::Failure;
use crate::fleet::{self, Outcome};
use crate::output::{self, table};
use crate::session::{self, Session};
use crate::target::{self, Target};
use crate::wait::{self, Goal, Progress, Reached};

struct Installed {
    plan: InstallPlan,
    result: &'static str,
}

/// Installs all selected machines in parallel, which is safe because none of them runs workloads
/// yet.
pub(super) async fn run(common: &Common, args: InstallArgs) -> Result<(), Failure> {
    let disk = args.disk.as_deref().map(selector).transpose()?;
    let documents = documents::read(&args.files, args.secrets.as_deref())?;
    let (args, disk) = (&args, &disk);
    let outcomes = if let Some(code) = &args.code {
        vec![Box::pin(with_code(common, args, documents, disk, code)).await?]
    } else if let Some(folder) = &args.consoles {
        by_consoles(common, args, documents, disk, folder).await?
    } else {
        let session = &Session::open(common)?;
        let pairs: &Vec<(Target, Option<Document>)> = &if documents.is_empty() {
            session
                .named_targets("install")?
                .into_iter()
                .map(|target| (target, None))
                .collect()
        } else {
            let pairs = pair(&common.node, session, documents, args.rename)?;
            pairs
                .into_iter()
                .map(|(target, document)| (target, Some(document)))
                .collect()
        };
        let targets = pairs.iter().map(|(target, _)| target.clone()).collect();
        fleet::ask(targets, |target| async move {
            let document = pairs.iter().find(|(other, _)| *other == target);
            let document = document.and_then(|(_, document)| document.as_ref());
            let link = session.connect_to_waiting(&target).await?;
            one(Some(session), &link, document, disk.clone(), args).await
        })
        .await
    };
    show(args, &outcomes)?;
    fleet::conclude(outcomes)
}

/// Installs each machine using the address and enrollment code found in its console log.
async fn by_consoles(
    common: &Common,
    args: &InstallArgs,
    documents: Vec<Document>,
    disk: &Option<DiskSelector>,
    folder: &Path,
) -> Result<Vec<Outcome<Installed>>, Failure> {
    if !common.node.is_empty() {
        return Err(
            Failure::usage("--consoles and -n cannot be combined: both specify the machines' addresses")
                .next("use either --consoles, or -n with the machine's enrollment code in --code"),
        );
    }
    let session = Session::open(common).ok();
    let mut waiting = Vec::new();
    for document in documents {
        let (target, code) = consoles::find(folder, &document.hostname())?;
        waiting.push((target, code, document));
    }
    let (session, waiting) = (session.as_ref(), &waiting);
    let targets = waiting.iter().map(|(target, ..)| target.clone()).collect();
    let limits = session::limits(common);
    let outcomes = fleet::ask(targets, |target| async move {
        let found = waiting.iter().find(|(other, ..)| *other == target);
        let Some((_, code, document)) = found else {
            return Err(Failure::failed(format!("{target}: no config was given for this machine")));
        };
        let link = enrol::proven(&target, code, limits).await?;
        one(session, &link, Some(document), disk.clone(), args).await
    });
    Ok(outcomes.await)
}

async fn with_code(
    common: &Common,
    args: &InstallArgs,
    mut documents: Vec<Document>,
    disk: &Option<DiskSelector>,
    code: &str,
) -> Result<Outcome<Installed>, Failure> {
    // An enrollment code needs no client certificate, so a context is optional.
    let session = Session::open(common);
    let known = session
        .as_ref()
        .map_or(&[][..], |session| session.context.nodes.as_slice());
    let target = target::choose_one(&common.node, known, "install --code CODE")?;
    if documents.len() > 1 {
        return Err(Failure::usage(
            "an enrollment code is valid for one machine, so --code accepts only one config file",
        ));
    }
    let document = documents.pop();
    if let Some(document) = &document {
        check_name(&target, known, document, args.rename)?;
    }
    let code = enrol_code(code)?;
    let link = enrol::proven(&target, &code, session::limits(common)).await?;
    let result = one(
        session.as_ref().ok(),
        &link,
        document.as_ref(),
        disk.clone(),
        args,
    )
    .await;
    Ok(Outcome { target, result })
}

async fn one(
    session: Option<&Session>,
    link: &Link,
    document: Option<&Document>,
    disk: Option<DiskSelector>,
    args: &InstallArgs,
) -> Result<Installed, Failure> {
    let target = link.target();
    if link.is_configured() {
        return Err(Failure::failed(format!("{target} already has a config"))
            .next("to reinstall the machine, boot it from an installer image"));
    }
    let request = InstallRequest {
        document: document.map_or_else(Vec::new, |d| d.stream.expose().as_bytes().to_vec()),
        disk,
        dry_run: args.dry_run,
        sent_ms: Timestamp::now().as_millisecond(),
    };
    let mut progress = Progress::new(target.label());
    let mut plan = InstallPlan::default();
    let mut percent = 0;
    let hear = async {
        let asked = link.enrolment().install(request).await;
        let mut answers = asked
            .map_err(|status| link.told("install", &status))?
            .into_inner();
        while let Some(answer) = answers
            .message()
            .await
            .map_err(|status| link.told("install", &status))?
        {
            if let Some(told) = answer.plan {
                if !told.device.is_empty() && !args.dry_run {
                    progress.tell("disk", &described(&told));
                }
                plan = told;
            } else if !answer.step.is_empty() {
                percent = answer.percent;
                progress.tell("install", &format!("{percent} %, {}", answer.step));
                // The machine reboots now, which drops the connection.
                if percent == 100 {
                    break;
                }
            }
        }
        Ok::<_, Failure>(())
    };
    match tokio::time::timeout(args.timeout, hear).await {
        Ok(heard) => heard?,
        Err(_) => return Err(too_long(target, args.timeout)),
    }
    let result = match document {
        None => "nothing was written",
        Some(_) if args.dry_run => "nothing was written (dry run)",
        Some(_) if percent < 100 => {
            return Err(Failure::unreachable(format!(
                "{target}: the connection was lost at {percent} % of the install"
            ))
            .next("check the machine's console, then run the same command again to resume"));
        }
        Some(_) => "installed, restarts from its disk",
    };
    if let (true, Some(session)) = (args.wait, session) {
        let reached = wait::until(session, target, Goal::Applied(1), args.timeout).await?;
        let result = match reached {
            Reached::NeedsBootstrap => "in effect; the cluster waits for: machinectl bootstrap",
            Reached::Goal | Reached::NextBoot => "in effect",
        };
        return Ok(Installed { plan, result });
    }
    Ok(Installed { plan, result })
}

fn too_long(target: &Target, timeout: Duration) -> Failure {
    let waited = crate::time::span(timeout);
    Failure::unreachable(format!(
        "{target}: the install did not finish within {waited}"
    ))
    .next("the install continues on the machine; run the same command again to see its progress")
}

/// Parses `--disk`, which is a device path (`/dev/…`) or a list of properties (`serial=…,size=…`).
fn selector(text: &str) -> Result<DiskSelector, Failure> {
    let mut disk = DiskSelector::default();
    if text.starts_with("/dev/") {
        disk.path = text.to_owned();
        return Ok(disk);
    }
    let usage = || {
        Failure::usage(format!("--disk {text} is not a valid disk selector"))
            .next("specify a device path, or a comma-separated list of serial=, wwn=, model=, size= or path=")
    };
    for part in text.split(',') {
        let (key, value) = part.split_once('=').ok_or_else(usage)?;
        let place = match key.trim() {
            "serial" => &mut disk.serial,
            "wwn" => &mut disk.wwn,
            "model" => &mut disk.model,
            "size" => &mut disk.size,
            "path" => &mut disk.path,
            _ => return Err(usage()),
        };
        if value.trim().is_empty() || !place.is_empty() {
            return Err(usage());
        }
        *place = value.trim().to_owned();
    }
    Ok(disk)
}

fn described(plan: &InstallPlan) -> String {
    let disk = plan.disks.iter().find(|disk| disk.device == plan.device);
    disk.map_or_else(
        || format!("{}; install already in progress", plan.device),
        |disk| {
            format!(
                "{} {}, {}, {}: {}",
                disk.device,
                disk.model,
                Size(disk.bytes),
                disk.serial,
                disk.holds
            )
        },
    )
}

fn show(args: &InstallArgs, outcomes: &[Outcome<Installed>]) -> Result<(), Failure> {
    output::show(
        args.output.format,
        &fleet::as_value(outcomes, shape),
        || {
            if !args.files.is_empty() && !args.dry_run {
                let rows = fleet::good(outcomes).map(|(node, done)| {
                    vec![
                        node.to_owned(),
                        done.plan.device.clone(),
                        done.result.to_owned(),
                    ]
                });
                return table(&["NODE", "DISK", "RESULT"], rows);
            }
            let rows = fleet::good(outcomes).flat_map(|(node, done)| {
                done.plan.disks.iter().map(move |disk| {
                    let here = if disk.device == done.plan.device {
                        "install target"
                    } else {
                        ""
                    };
                    vec![
                        node.to_owned(),
                        disk.device.clone(),
                        disk.model.clone(),
                        disk.serial.clone(),
                        Size(disk.bytes).to_string(),
                        disk.holds.clone(),
                        here.to_owned(),
                    ]
                })
            });
            table(
                &["NODE", "DISK", "MODEL", "SERIAL", "SIZE", "HOLDS", ""],
                rows,
            )
        },
    )
}

fn shape(done: &Installed) -> Value {
    let disks = done.plan.disks.iter().map(|disk| {
        json!({
            "device": disk.device,
            "model": disk.model,
            "serial": disk.serial,
            "wwn": disk.wwn,
            "bytes": disk.bytes,
            "holds": disk.holds,
            "free": disk.free,
        })
    });
    json!({
        "device": done.plan.device,
        "disks": disks.collect::<Value>(),
        "result": done.result,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_named_by_its_device_or_by_what_fits() {
        assert_eq!(selector("/dev/nvme0n1").unwrap().path, "/dev/nvme0n1");
        let both = selector("serial=S1, size=>= 1TB").unwrap();
        assert_eq!((both.serial.as_str(), both.size.as_str()), ("S1", ">= 1TB"));
        for text in [
            "",
            "S1",
            "serial=",
            "serial=a,serial=b",
            "colour=red",
            "nvme0n1",
        ] {
            assert!(selector(text).is_err(), "{text}");
        }
    }
}
