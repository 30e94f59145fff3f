//! The `support` command, which collects the machines' status, logs and redacted configs into one
//! archive for troubleshooting.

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

/// Collects the data and writes the support archive.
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
    // Open the file first, so that an unusable path fails before minutes of collection.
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
        "collecting from {} machines, with a limit of {} each",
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
            "all data"
        } else {
            "health status"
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
        progress.tell(&format!("kubectl: collected {} files", told.files.len()));
        for (name, text) in &told.files {
            archive.add(&format!("cluster/{name}"), text)?;
        }
        let gaps = told.missing.into_iter();
        missing.extend(gaps.map(|(what, why)| ("cluster".to_owned(), what, why)));
    }

    let findings = health::found(session, &machines);
    let user = facts.map(|facts| facts.common_name).unwrap_or_default();
    let made = format!(
        "Support archive of {}, created {} by {user} ({}) with machinectl {}",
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
        "known secrets and values that look like secrets were removed from the archive; names and addresses were not. Start with its summary.txt"
    );
    match health::nobody(&machines) {
        Some(kind) => Err(Failure::new(
            kind,
            "no machine responded; the support archive lists the errors",
        )),
        None => Ok(()),
    }
}

/// Prints progress lines to standard error, each with the time elapsed since the start.
struct Progress(Instant);

impl Progress {
    fn tell(&self, what: &str) {
        crate::tell!("[{:>6}] {what}", time::span(self.0.elapsed()));
    }

    fn machine(&self, node: &str, told: &MachineFindings) {
        match &told.heard {
            Err(failure) if told.files.is_empty() => {
                self.tell(&format!("{node}: nothing collected: {}", failure.message));
            }
            _ if told.missing.is_empty() => {
                self.tell(&format!("{node}: collected {} files", told.files.len()));
            }
            _ => {
                let (files, missing) = (told.files.len(), told.missing.len());
                self.tell(&format!("{node}: collected {files} files, {missing} missing"));
            }
        }
    }
}

/// Describes the data that is skipped because the client's role may not read it. Requesting it
/// anyway would add a denial to the audit log for each call.
fn unasked(role: ClientRole) -> Option<&'static str> {
    match role {
        ClientRole::Reader => Some(
            "not collected: logs, which require the operator role; configs and kubectl output, which require the admin role",
        ),
        ClientRole::Operator => {
            Some("not collected: configs and kubectl output, which require the admin role")
        }
        ClientRole::Admin => None,
    }
}

/// Makes a name safe to use as a path component.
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
