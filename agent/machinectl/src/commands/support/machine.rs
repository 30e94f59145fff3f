//! What one machine tells of itself. Each question has a deadline, and one without an answer costs no other.

use machine_config::Role;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use machined_proto::v1::{
    EtcdStatusRequest, EventsRequest, InspectRequest, Intermediate, ListServicesRequest,
    StatusRequest, VersionRequest,
};
use serde_json::Value;
use tokio::time::Instant;

use super::log::{self, Lines};
use crate::args::{ClientRole, Format};
use crate::client::Link;
use crate::commands::health::{self, Heard};
use crate::commands::{config, etcd, events, services, status, version};
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::target::Target;

/// Questions that a machine is asked at once.
const AT_ONCE: usize = 4;

/// Configs that are taken: the newest, and those before it.
const CONFIGS: usize = 5;

/// Units whose logs matter where the machine cannot list its own.
const UNITS: [&str; 4] = ["machined", "containerd", "kubelet", "systemd-networkd"];

/// What is asked, by whom, and for how long.
pub(super) struct Wish {
    pub(super) role: ClientRole,
    /// Logs since then, in milliseconds since the epoch.
    pub(super) since_ms: i64,
    /// For all questions to one machine.
    pub(super) timeout: Duration,
}

/// What came of it.
pub(super) struct MachineFindings {
    pub(super) heard: Result<Heard, Failure>,
    /// Names below the machine's folder, and texts.
    pub(super) files: Vec<(String, String)>,
    /// What is missing, and why.
    pub(super) missing: Vec<(String, String)>,
}

type Answer<'a> = BoxFuture<'a, Result<String, Failure>>;

struct Questions<'a> {
    role: ClientRole,
    asked: Vec<(String, Answer<'a>)>,
}

impl<'a> Questions<'a> {
    /// Asks for a file, unless that takes another role.
    fn add(
        &mut self,
        role: ClientRole,
        name: impl Into<String>,
        answer: impl Future<Output = Result<String, Failure>> + Send + 'a,
    ) {
        if self.role >= role {
            self.asked.push((name.into(), answer.boxed()));
        }
    }
}

/// Asks one machine for everything.
pub(super) async fn ask(session: &Session, target: &Target, wish: &Wish) -> MachineFindings {
    let until = Instant::now() + wish.timeout;
    let mut told = MachineFindings {
        heard: Err(Failure::failed("not asked")),
        files: Vec::new(),
        missing: Vec::new(),
    };
    let link = match session.connect_to_waiting(target).await {
        Ok(link) => link,
        Err(failure) => {
            told.heard = Err(failure);
            return told;
        }
    };
    let late = format!(
        "not answered within {} for all of this machine",
        crate::time::span(wish.timeout)
    );
    let heard = tokio::time::timeout_at(until, health::heard(&link)).await;
    told.heard = heard.unwrap_or_else(|_| Err(Failure::unreachable(&late)));
    if link.awaits_enrolment() {
        return told;
    }
    let asked = questions(&link, wish, &told.heard);
    let Ok(questions) = tokio::time::timeout_at(until, asked).await else {
        return told;
    };
    let mut open: Vec<String> = questions.iter().map(|(name, _)| name.clone()).collect();
    let answers = questions
        .into_iter()
        .map(|(name, answer)| async move { (name, answer.await) });
    let mut answers = futures_util::stream::iter(answers).buffer_unordered(AT_ONCE);
    while let Ok(Some((name, answer))) = tokio::time::timeout_at(until, answers.next()).await {
        open.retain(|other| *other != name);
        match answer {
            // Of a unit that has logged nothing.
            Ok(text) if text.is_empty() => {}
            Ok(text) => told.files.push((name, text)),
            Err(failure) => {
                let own = format!("{}: ", target.label());
                let why = failure.message;
                let why = why.strip_prefix(&own).unwrap_or(&why).to_owned();
                told.missing.push((name, why));
            }
        }
    }
    told.missing
        .extend(open.into_iter().map(|name| (name, late.clone())));
    told.missing.sort();
    told
}

async fn questions<'a>(
    link: &'a Link,
    wish: &Wish,
    heard: &Result<Heard, Failure>,
) -> Vec<(String, Answer<'a>)> {
    use ClientRole::{Admin, Operator, Reader};
    let mut all = Questions {
        role: wish.role,
        asked: Vec::new(),
    };
    let about = |value: Value| output::encode(&value, Format::Yaml);
    all.add(Reader, "status.yaml", async move {
        let mut machine = link.machine();
        let answer = link.call("status", machine.status(StatusRequest {}));
        about(status::shape(&answer.await?))
    });
    all.add(Reader, "version.yaml", async move {
        let mut machine = link.machine();
        let answer = link.call("version", machine.version(VersionRequest {}));
        about(version::shape(&answer.await?))
    });
    all.add(Reader, "services.yaml", async move {
        let mut machine = link.machine();
        let answer = link.call("services", machine.list_services(ListServicesRequest {}));
        about(answer.await?.services.iter().map(services::shape).collect())
    });
    all.add(Reader, "events.txt", told_events(link));
    for (name, what) in [
        ("plan.yaml", Intermediate::Plan),
        ("plan-desired.yaml", Intermediate::Desired),
        ("plan-observed.yaml", Intermediate::Observed),
    ] {
        all.add(Reader, name, inspected(link, what));
    }
    all.add(Reader, "metrics.txt", link.text("/metrics"));
    all.add(Reader, "config-history.yaml", async move {
        let kept = config::generations(link).await?;
        about(kept.iter().map(config::shape).collect())
    });
    if !heard
        .as_ref()
        .is_ok_and(|heard| heard.version.role == Role::Worker.as_str())
    {
        all.add(Reader, "etcd.yaml", async move {
            let mut machine = link.machine();
            let answer = link.call("etcd status", machine.etcd_status(EtcdStatusRequest {}));
            about(etcd::care::value(&answer.await?))
        });
        all.add(Reader, "metrics-etcd.txt", link.text("/metrics/etcd"));
    }
    if wish.role >= Admin {
        let kept = config::generations(link).await.unwrap_or_default();
        for one in kept.iter().rev().take(CONFIGS) {
            let number = one.number;
            all.add(
                Admin,
                format!("configs/generation-{number}.yaml"),
                async move { Ok(config::document(link, number).await?.document) },
            );
        }
    }
    let units = heard.as_ref().map(there).unwrap_or_default();
    let units = if units.is_empty() {
        UNITS.map(str::to_owned).to_vec()
    } else {
        units
    };
    for unit in units {
        let name = format!("logs/{unit}.txt");
        all.add(
            Operator,
            name,
            log::of(link, Lines::Unit(unit), wish.since_ms),
        );
    }
    let before = log::of(link, Lines::BootBefore, wish.since_ms);
    all.add(Operator, "logs/boot-before.txt", before);
    all.add(Operator, "dmesg.txt", log::of(link, Lines::Kernel, 0));
    all.asked
}

/// The services that the machine has.
fn there(heard: &Heard) -> Vec<String> {
    let services = heard.services.iter();
    let there = services.filter(|service| !service.active_state.is_empty());
    let names = there.map(|service| service.name.trim_end_matches(".service").to_owned());
    names.collect()
}

async fn told_events(link: &Link) -> Result<String, Failure> {
    let request = EventsRequest {
        from: 0,
        follow: false,
    };
    let mut stream = link.call("events", link.machine().events(request)).await?;
    let read = async {
        let mut text = String::new();
        while let Some(event) = stream
            .message()
            .await
            .map_err(|status| link.told("events", &status))?
        {
            text.push_str(&events::line(None, &event));
        }
        Ok(text)
    };
    link.in_time("events", read).await
}

async fn inspected(link: &Link, what: Intermediate) -> Result<String, Failure> {
    let request = InspectRequest { what: what.into() };
    let answer = link.call("plan", link.machine().inspect(request)).await?;
    let value = serde_json::from_str::<Value>(&answer.json);
    let value = value.map_err(|error| Failure::failed(format!("it is no JSON: {error}")))?;
    output::encode(&value, Format::Yaml)
}
