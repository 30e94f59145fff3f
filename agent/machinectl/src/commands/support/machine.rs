//! Collects one machine's data for the support archive. Each query has a deadline, and a failed
//! query does not affect the others.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use machine_config::Role;
use machined_proto::v1::{
    EtcdStatusRequest, EventsRequest, InspectRequest, Intermediate, ListServicesRequest,
    StatusRequest, VersionRequest,
};
use serde_json::Value;
use tokio::time::Instant;

use super::log::{self, LogSelector};
use crate::client::connection::ApiConnection;
use crate::client::identity::ClientRole;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::operations::configs::{fetch_config, list_generations};
use crate::output::{self, OutputFormat};
use crate::reports::etcd;
use crate::reports::health::{self, MachineHealthReport};
use crate::reports::host::{self, HostQuery};
use crate::reports::logs::format_event;
use crate::reports::machine::{
    generation_to_json, service_to_json, status_to_json, version_to_json,
};

/// How many queries run concurrently against one machine.
const MAX_CONCURRENT_QUERIES: usize = 4;

/// How many of the newest config generations are collected.
const MAX_CONFIG_GENERATIONS: usize = 5;

/// The units whose logs are collected if the machine cannot list its services.
const FALLBACK_UNITS: [&str; 4] = ["machined", "containerd", "kubelet", "systemd-networkd"];

/// The components whose pod logs are collected from the machines that run them.
const STATIC_PODS: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// The client's role and the time limits for collecting support data.
pub(super) struct CollectOptions {
    pub(super) role: ClientRole,
    /// The start time of the collected logs, in milliseconds since the epoch.
    pub(super) since_ms: i64,
    /// The total time allowed for all queries to one machine.
    pub(super) timeout: Duration,
}

/// The data collected from one machine for the support archive.
pub(super) struct CollectedMachineData {
    pub(super) report: Result<MachineHealthReport, Failure>,
    /// The path (relative to the machine's directory) and content of each collected file.
    pub(super) files: Vec<(String, String)>,
    /// The name of each file that could not be collected, with the reason.
    pub(super) missing: Vec<(String, String)>,
}

type QueryFuture<'a> = BoxFuture<'a, Result<String, Failure>>;

struct QueryList<'a> {
    role: ClientRole,
    queries: Vec<(String, QueryFuture<'a>)>,
}

impl<'a> QueryList<'a> {
    /// Adds a query for the file `name`, unless it requires a higher role than the client has.
    fn add(
        &mut self,
        role: ClientRole,
        name: impl Into<String>,
        response: impl Future<Output = Result<String, Failure>> + Send + 'a,
    ) {
        if self.role >= role {
            self.queries.push((name.into(), response.boxed()));
        }
    }
}

/// Collects all support data that the client's role allows from one machine.
pub(super) async fn collect_machine_data(
    session: &Session,
    target: &Target,
    options: &CollectOptions,
) -> CollectedMachineData {
    let deadline = Instant::now() + options.timeout;
    let mut collected = CollectedMachineData {
        report: Err(Failure::failed(
            "the machine was not queried for support data",
        )),
        files: Vec::new(),
        missing: Vec::new(),
    };
    let link = match session.connect_allow_unconfigured(target).await {
        Ok(link) => link,
        Err(failure) => {
            collected.report = Err(failure);
            return collected;
        }
    };
    let timeout_message = format!(
        "no response within this machine's total time limit of {} for collecting support data",
        crate::time::format_duration(options.timeout)
    );
    let report = tokio::time::timeout_at(deadline, health::fetch_report(&link)).await;
    collected.report = report.unwrap_or_else(|_| Err(Failure::unreachable(&timeout_message)));
    if link.awaits_enrolment() {
        return collected;
    }
    let building = build_queries(&link, options, &collected.report);
    let Ok(queries) = tokio::time::timeout_at(deadline, building).await else {
        return collected;
    };
    let mut pending: Vec<String> = queries.iter().map(|(name, _)| name.clone()).collect();
    let responses = queries
        .into_iter()
        .map(|(name, response)| async move { (name, response.await) });
    let mut responses =
        futures_util::stream::iter(responses).buffer_unordered(MAX_CONCURRENT_QUERIES);
    while let Ok(Some((name, response))) = tokio::time::timeout_at(deadline, responses.next()).await
    {
        pending.retain(|other| *other != name);
        match response {
            // Skip empty output, such as the log of a unit that logged nothing.
            Ok(text) if text.is_empty() => {}
            Ok(text) => collected.files.push((name, text)),
            Err(failure) => {
                let prefix = format!("{}: ", target.label());
                let why = failure.message;
                let why = why.strip_prefix(&prefix).unwrap_or(&why).to_owned();
                collected.missing.push((name, why));
            }
        }
    }
    collected.missing.extend(
        pending
            .into_iter()
            .map(|name| (name, timeout_message.clone())),
    );
    collected.missing.sort();
    collected
}

async fn build_queries<'a>(
    link: &'a ApiConnection,
    options: &CollectOptions,
    report: &Result<MachineHealthReport, Failure>,
) -> Vec<(String, QueryFuture<'a>)> {
    use ClientRole::{Admin, Operator, Reader};
    let mut all = QueryList {
        role: options.role,
        queries: Vec::new(),
    };
    let to_yaml = |value: Value| output::to_json_or_yaml(&value, OutputFormat::Yaml);
    all.add(Reader, "status.yaml", async move {
        let mut machine = link.machine_client();
        let response = link.await_response("status", machine.status(StatusRequest {}));
        to_yaml(status_to_json(&response.await?))
    });
    all.add(Reader, "version.yaml", async move {
        let mut machine = link.machine_client();
        let response = link.await_response("version", machine.version(VersionRequest {}));
        to_yaml(version_to_json(&response.await?))
    });
    all.add(Reader, "services.yaml", async move {
        let mut machine = link.machine_client();
        let response =
            link.await_response("services", machine.list_services(ListServicesRequest {}));
        to_yaml(
            response
                .await?
                .services
                .iter()
                .map(service_to_json)
                .collect(),
        )
    });
    all.add(Reader, "events.txt", fetch_events(link));
    for (name, what) in [
        ("plan.yaml", Intermediate::Plan),
        ("plan-desired.yaml", Intermediate::Desired),
        ("plan-observed.yaml", Intermediate::Observed),
    ] {
        all.add(Reader, name, fetch_intermediate(link, what));
    }
    all.add(Reader, "metrics.txt", link.http_get("/metrics"));
    all.add(Reader, "config-history.yaml", async move {
        let stored = list_generations(link).await?;
        to_yaml(stored.iter().map(generation_to_json).collect())
    });
    if !report
        .as_ref()
        .is_ok_and(|report| report.version.role == Role::Worker.as_str())
    {
        all.add(Reader, "etcd.yaml", async move {
            let mut machine = link.machine_client();
            let response =
                link.await_response("etcd status", machine.etcd_status(EtcdStatusRequest {}));
            to_yaml(etcd::status_to_json(&response.await?))
        });
        all.add(Reader, "metrics-etcd.txt", link.http_get("/metrics/etcd"));
    }
    for (role, name, command) in [
        (Reader, "network", HostQuery::Network { all: true }),
        (Reader, "disks", HostQuery::Disks),
        (Reader, "processes", HostQuery::Processes { all: true }),
        (Reader, "containers", HostQuery::Containers),
        (Reader, "images", HostQuery::Images),
        (Operator, "check", HostQuery::Check),
        (Operator, "usage", HostQuery::Usage),
    ] {
        all.add(role, format!("host/{name}.txt"), async move {
            Ok(host::fetch_report(link, &command)
                .await?
                .text_with_warnings())
        });
    }
    for component in STATIC_PODS {
        for (previous, suffix) in [(false, ""), (true, "-previous")] {
            let log = log::fetch_log(
                link,
                LogSelector::StaticPod {
                    component,
                    previous,
                },
                options.since_ms,
            );
            all.add(Operator, format!("logs/pods/{component}{suffix}.txt"), log);
        }
    }
    if options.role >= Admin {
        let stored = list_generations(link).await.unwrap_or_default();
        for generation in stored.iter().rev().take(MAX_CONFIG_GENERATIONS) {
            let number = generation.number;
            all.add(
                Admin,
                format!("configs/generation-{number}.yaml"),
                async move {
                    let stored = fetch_config(link, number).await?;
                    Ok(super::encrypted_fields::hide(stored.document))
                },
            );
        }
    }
    let units = report.as_ref().map(existing_units).unwrap_or_default();
    let units = if units.is_empty() {
        FALLBACK_UNITS.map(str::to_owned).to_vec()
    } else {
        units
    };
    for unit in units {
        let name = format!("logs/{unit}.txt");
        all.add(
            Operator,
            name,
            log::fetch_log(link, LogSelector::Unit(unit), options.since_ms),
        );
    }
    let before = log::fetch_log(link, LogSelector::PreviousBoot, options.since_ms);
    all.add(Operator, "logs/boot-before.txt", before);
    all.add(
        Operator,
        "dmesg.txt",
        log::fetch_log(link, LogSelector::Kernel, 0),
    );
    all.queries
}

/// Returns the names of the services that exist on the machine, without `.service`.
fn existing_units(report: &MachineHealthReport) -> Vec<String> {
    let services = report.services.iter();
    let existing = services.filter(|service| !service.active_state.is_empty());
    let names = existing.map(|service| service.name.trim_end_matches(".service").to_owned());
    names.collect()
}

async fn fetch_events(link: &ApiConnection) -> Result<String, Failure> {
    let request = EventsRequest {
        from: 0,
        follow: false,
    };
    let mut stream = link
        .await_response("events", link.machine_client().events(request))
        .await?;
    let read = async {
        let mut text = String::new();
        while let Some(event) = stream
            .message()
            .await
            .map_err(|status| link.grpc_status_to_failure("events", &status))?
        {
            text.push_str(&format_event(None, &event));
        }
        Ok(text)
    };
    link.with_call_timeout("events", read).await
}

async fn fetch_intermediate(link: &ApiConnection, what: Intermediate) -> Result<String, Failure> {
    let request = InspectRequest { what: what.into() };
    let response = link
        .await_response("plan", link.machine_client().inspect(request))
        .await?;
    let value = serde_json::from_str::<Value>(&response.json);
    let value = value.map_err(|error| {
        Failure::failed(format!(
            "the machine's response to the plan request for the support archive is not valid \
             JSON: {error}"
        ))
    })?;
    output::to_json_or_yaml(&value, OutputFormat::Yaml)
}
