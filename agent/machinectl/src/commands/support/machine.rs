//! Collects one machine's data for the support archive. Each query has a deadline, and a failed
//! query does not affect the others.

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

/// How many queries run concurrently against one machine.
const AT_ONCE: usize = 4;

/// How many of the newest config generations are collected.
const CONFIGS: usize = 5;

/// The units whose logs are collected if the machine cannot list its services.
const UNITS: [&str; 4] = ["machined", "containerd", "kubelet", "systemd-networkd"];

/// The client's role and the time limits for collecting support data.
pub(super) struct Wish {
    pub(super) role: ClientRole,
    /// The start time of the collected logs, in milliseconds since the epoch.
    pub(super) since_ms: i64,
    /// The total time allowed for all queries to one machine.
    pub(super) timeout: Duration,
}

/// The data collected from one machine for the support archive.
pub(super) struct MachineFindings {
    pub(super) heard: Result<Heard, Failure>,
    /// The path (relative to the machine's directory) and content of each collected file.
    pub(super) files: Vec<(String, String)>,
    /// The name of each file that could not be collected, with the reason.
    pub(super) missing: Vec<(String, String)>,
}

type Answer<'a> = BoxFuture<'a, Result<String, Failure>>;

struct Questions<'a> {
    role: ClientRole,
    asked: Vec<(String, Answer<'a>)>,
}

impl<'a> Questions<'a> {
    /// Adds a query for the file `name`, unless it requires a higher role than the client has.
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

/// Collects all support data that the client's role allows from one machine.
pub(super) async fn ask(session: &Session, target: &Target, wish: &Wish) -> MachineFindings {
    let until = Instant::now() + wish.timeout;
    let mut told = MachineFindings {
        heard: Err(Failure::failed("the machine was not queried")),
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
        "no response within this machine's total time limit of {}",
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
            // Skip empty output, such as the log of a unit that logged nothing.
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

/// Returns the names of the services that exist on the machine, without `.service`.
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
    let value = value.map_err(|error| Failure::failed(format!("the machine's response is not valid JSON: {error}")))?;
    output::encode(&value, Format::Yaml)
}
