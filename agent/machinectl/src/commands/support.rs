//! `support`: one archive with what machines tell of themselves, for somebody who is to help.

mod archive;
mod cluster;
mod log;
mod machine;
mod redact;
mod summary;

use std::path::PathBuf;
use std::time::Instant;

use futures_util::StreamExt;
use jiff::Timestamp;

use crate::args::{ClientRole, Common, SupportArgs};
use crate::commands::health;
use crate::failure::Failure;
use crate::files::{self, NewFile};
use crate::fleet::{self, Outcome};
use crate::session::Session;
use crate::time;
use archive::Archive;
use machine::{MachineFindings, Wish};
use redact::Redactor;
use summary::Summary;

/// Makes the archive.
pub(super) async fn run(common: &Common, args: SupportArgs) -> Result<(), Failure> {
    let session = &Session::open(common)?;
    let targets = session.targets()?;
    let now = Timestamp::now();
    let folder = format!(
        "machined-support-{}-{}",
        file_name(&session.context.name),
        now.strftime("%Y%m%dT%H%M%SZ")
    );
    let path = args
        .file
        .unwrap_or_else(|| PathBuf::from(format!("{folder}.tar.gz")));
    // Before anybody is asked: a name that cannot be taken costs no minutes.
    let file = NewFile::open(&path, false)?;
    let facts = machine_pki::inspect(&session.context.certificate).ok();
    let role = facts
        .as_ref()
        .and_then(|facts| ClientRole::of(&facts.organizations));
    let wish = &Wish {
        role: role.unwrap_or(ClientRole::Reader),
        since_ms: time::since(&args.since, now).map_err(Failure::usage)?,
        timeout: args.timeout,
    };

    let mut archive = Archive::new(Redactor::knowing(&session.context.key))?;
    let (mut machines, mut missing) = (Vec::new(), Vec::new());
    let progress = &Progress(Instant::now());
    progress.tell(&format!(
        "{} machines are asked; each is given {} at most",
        targets.len(),
        time::span(wish.timeout)
    ));
    let asked = targets.into_iter().map(|target| async move {
        let told = machine::ask(session, &target, wish).await;
        progress.machine(target.label(), &told);
        (target, told)
    });
    let mut asked = futures_util::stream::iter(asked).buffered(fleet::AT_ONCE);
    while let Some((target, told)) = asked.next().await {
        let node = target.label();
        let place = format!("machines/{}", file_name(node));
        for (name, text) in &told.files {
            archive.add(&format!("{place}/{name}"), text)?;
        }
        let silent = told.heard.as_ref().err();
        let what = if told.files.is_empty() {
            "all of it"
        } else {
            "whether it is well"
        };
        let silent = silent.map(|failure| (what.to_owned(), failure.message.clone()));
        let gaps = silent.into_iter().chain(told.missing);
        missing.extend(gaps.map(|(what, why)| (node.to_owned(), what, why)));
        machines.push(Outcome {
            target,
            result: told.heard,
        });
    }
    if wish.role == ClientRole::Admin {
        let told = cluster::ask(session, &machines).await;
        progress.tell(&format!("kubectl: {} files", told.files.len()));
        for (name, text) in &told.files {
            archive.add(&format!("cluster/{name}"), text)?;
        }
        let gaps = told.missing.into_iter();
        missing.extend(gaps.map(|(what, why)| ("cluster".to_owned(), what, why)));
    }

    let findings = health::found(session, &machines);
    let user = facts.map(|facts| facts.common_name).unwrap_or_default();
    let made = format!(
        "Support archive of {}, made {} by {user} ({}) with machinectl {}",
        session.context.name,
        time::shown(now.as_millisecond()),
        wish.role.word(),
        env!("CARGO_PKG_VERSION")
    );
    let summary = Summary {
        made,
        machines: &machines,
        findings: &findings,
        missing: &missing,
        unasked: unasked(wish.role),
    };
    archive.add("summary.txt", &summary.text())?;
    archive.write(&folder, now.as_second(), file)?;
    files::print(&format!("{}\n", path.display()))?;
    crate::tell!(
        "what is known to be a secret, or looks like one, is not in it; names and addresses are. Its summary.txt comes first"
    );
    match health::nobody(&machines) {
        Some(kind) => Err(Failure::new(
            kind,
            "no machine answered; the archive says why",
        )),
        None => Ok(()),
    }
}

/// Lines on standard error, with the time since it began.
struct Progress(Instant);

impl Progress {
    fn tell(&self, what: &str) {
        crate::tell!("[{:>6}] {what}", time::span(self.0.elapsed()));
    }

    fn machine(&self, node: &str, told: &MachineFindings) {
        match &told.heard {
            Err(failure) if told.files.is_empty() => {
                self.tell(&format!("{node}: nothing: {}", failure.message));
            }
            _ if told.missing.is_empty() => {
                self.tell(&format!("{node}: {} files", told.files.len()));
            }
            _ => {
                let (files, missing) = (told.files.len(), told.missing.len());
                self.tell(&format!("{node}: {files} files, {missing} missing"));
            }
        }
    }
}

/// What a role may not see, and so is not asked for: each refusal would be a line of the audit log.
fn unasked(role: ClientRole) -> Option<&'static str> {
    match role {
        ClientRole::Reader => Some(
            "not asked for: logs, which take the role operator; configs and what kubectl says, which take the role admin",
        ),
        ClientRole::Operator => {
            Some("not asked for: configs and what kubectl says, which take the role admin")
        }
        ClientRole::Admin => None,
    }
}

/// A name as a part of a path.
fn file_name(name: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let kept = name.chars().map(|c| if plain(c) { c } else { '_' });
    let kept: String = kept.collect();
    match kept.trim_start_matches('.') {
        "" => "_".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_in_its_folder() {
        for (name, expected) in [
            ("cp1", "cp1"),
            ("fd00::1", "fd00__1"),
            ("../../x", "_.._x"),
            ("..", "_"),
        ] {
            assert_eq!(file_name(name), expected);
        }
    }
}
