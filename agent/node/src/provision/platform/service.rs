//! Decides when metadata is read, retries failed requests, and reports each problem once.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use machine_pki::Secret;
use machine_plan::facts::PlatformFacts;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::azure;
use super::detect::PlatformEnvironment;
use super::error::MetadataError;
use super::instance::InstanceMetadata;
use super::record::{PlatformRecord, PlatformStorage, read_or_default, write_if_changed};
use super::source::MetadataSource;
use crate::EventSink;

const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// An unreachable service is not reported at first, because the agent starts before DHCP finishes.
const NETWORK_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// A configured machine requests optional metadata only for this long after the agent starts, so that
/// its network and labels do not change at an arbitrary time.
const OPTIONAL_READ_PERIOD: Duration = Duration::from_secs(300);
/// The interval between checks whether the config has started to require metadata.
const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The daemon's access to the cloud platform. On no known platform, no method sends a request.
pub struct PlatformService {
    source: Option<MetadataSource>,
    metadata_endpoints: Vec<SocketAddr>,
    storage: PlatformStorage,
    record: watch::Sender<PlatformRecord>,
    /// Whether the platform has described the instance, validly or not.
    has_responded: watch::Sender<bool>,
    sink: EventSink,
    reported: Mutex<BTreeSet<String>>,
}

impl PlatformService {
    /// Detects the platform and publishes the stored facts, without using the network.
    /// `is_new_machine` means that the machine has had no config since its installation or reset.
    pub fn open(
        environment: &PlatformEnvironment,
        storage: PlatformStorage,
        is_new_machine: bool,
        sink: EventSink,
    ) -> Self {
        let source = environment.detect().unwrap_or_else(|error| {
            sink("platform", format!("cloud metadata is disabled: {error:#}"));
            None
        });
        let mut record: PlatformRecord = read_or_default(&storage.record_file);
        let machine_uuid = environment.machine_uuid();
        if is_new_machine || record.machine_uuid != machine_uuid {
            record.machine_uuid = machine_uuid;
            record.instance = None;
            record.reported_ready = false;
        }
        if is_new_machine {
            record.enrolled_on_platform = source.is_some();
        }
        let service = Self {
            source,
            metadata_endpoints: environment.metadata_endpoints(),
            storage,
            has_responded: watch::Sender::new(record.instance.is_some()),
            record: watch::Sender::new(PlatformRecord::default()),
            sink,
            reported: Mutex::default(),
        };
        service.save(record);
        service
    }

    /// Reads and stores the instance's metadata, unless it is already stored. `is_required` returns
    /// whether the machine is waiting for a config or needs a provider ID.
    pub async fn read_instance(&self, is_required: impl Fn() -> bool) {
        let Some(source) = &self.source else { return };
        let mut backoff = Backoff::start();
        while self.current_record().instance.is_none() {
            let is_useful = self.current_record().enrolled_on_platform
                && backoff.started.elapsed() < OPTIONAL_READ_PERIOD;
            if !is_useful && !is_required() {
                sleep(CONFIG_POLL_INTERVAL).await;
                continue;
            }
            match Box::pin(source.read_instance()).await {
                Ok(metadata) => self.store_instance(metadata),
                Err(error) => {
                    if matches!(
                        error,
                        MetadataError::Invalid(_) | MetadataError::ResponseTooLarge
                    ) {
                        self.has_responded.send_replace(true);
                    }
                    self.report_failure("", &error, &backoff);
                    backoff.wait().await;
                }
            }
        }
    }

    /// Sends the readiness report, if the platform expects a report and has not received it.
    pub async fn report_ready(&self) {
        let Some(wire_server) = self
            .source
            .as_ref()
            .and_then(|source| source.wire_server.as_ref())
        else {
            return;
        };
        let record = self.current_record();
        if !record.enrolled_on_platform || record.reported_ready {
            return;
        }
        let mut backoff = Backoff::start();
        while let Err(error) = Box::pin(azure::report_ready(wire_server)).await {
            self.report_failure("cannot report the VM as ready: ", &error, &backoff);
            backoff.wait().await;
        }
        self.save(PlatformRecord {
            reported_ready: true,
            ..self.current_record()
        });
        self.report("reported the VM as ready");
    }

    /// Polls the user data until `accept` accepts its enrolment bundle. Never returns on an unknown
    /// platform. An error of `accept` is printed, so it must not quote the bundle.
    pub async fn wait_for_bundle<T>(&self, accept: impl Fn(&Secret) -> Result<T, String>) -> T {
        let Some(source) = &self.source else {
            return std::future::pending().await;
        };
        // The instance comes first, so that it is stored before a config can arrive.
        drop(
            self.has_responded
                .subscribe()
                .wait_for(|responded| *responded)
                .await,
        );
        let mut backoff = Backoff::start();
        loop {
            match Box::pin(source.read_bundle())
                .await
                .map(|bundle| accept(&bundle))
            {
                Ok(Ok(accepted)) => {
                    self.report("using the enrolment bundle from the user data");
                    return accepted;
                }
                Ok(Err(reason)) => self.report(&reason),
                Err(error) => self.report_failure("", &error, &backoff),
            }
            backoff.wait().await;
        }
    }

    /// Waits until the instance's facts are published. Returns at once on an unknown platform.
    pub async fn wait_for_instance(&self) {
        if self.source.is_some() {
            drop(
                self.record
                    .subscribe()
                    .wait_for(|record| record.instance.is_some())
                    .await,
            );
        }
    }

    /// Returns the platform's name for this machine, without a domain.
    pub fn hostname(&self) -> Option<String> {
        self.current_record().instance?.hostname
    }

    fn current_record(&self) -> PlatformRecord {
        self.record.borrow().clone()
    }

    fn store_instance(&self, metadata: InstanceMetadata) {
        let mut record = self.current_record();
        if record.enrolled_on_platform {
            for error in &metadata.ignored {
                self.report(&error.to_string());
            }
            if let Err(error) = self
                .storage
                .store_network(&mut record, metadata.network_config.as_deref())
            {
                self.report(&format!("cannot store the instance's network: {error:#}"));
            }
        }
        let summary = metadata.instance.summary();
        record.instance = Some(metadata.instance);
        self.save(record);
        self.has_responded.send_replace(true);
        self.report(&summary);
    }

    /// Stores the record and publishes its facts. If the state partition is not writable, the facts
    /// still apply to this boot.
    fn save(&self, record: PlatformRecord) {
        let PlatformStorage {
            record_file,
            facts_file,
            ..
        } = &self.storage;
        let mut result = write_if_changed(facts_file, &self.facts(&record));
        if record.enrolled_on_platform || record.instance.is_some() || record_file.exists() {
            result = result.and(write_if_changed(record_file, &record));
        }
        if let Err(error) = result {
            self.report(&format!("cannot store the metadata: {error:#}"));
        }
        self.record.send_replace(record);
    }

    fn facts(&self, record: &PlatformRecord) -> PlatformFacts {
        let mut facts = PlatformFacts {
            provider_id: record
                .instance
                .as_ref()
                .map(|instance| instance.provider_id.clone()),
            awaits_provider_id: self.source.is_some() && record.instance.is_none(),
            metadata_endpoints: self.metadata_endpoints.clone(),
            ..PlatformFacts::default()
        };
        if record.enrolled_on_platform
            && let Some(instance) = &record.instance
        {
            facts.zone.clone_from(&instance.zone);
            facts.region.clone_from(&instance.region);
            facts.public_address = instance.public_address;
            if let Some(source) = &self.source {
                facts.name = Some(source.platform.name().to_owned());
                facts.time_servers = source
                    .time_servers
                    .iter()
                    .map(|server| (*server).to_owned())
                    .collect();
            }
        }
        facts
    }

    fn report_failure(&self, prefix: &str, error: &MetadataError, backoff: &Backoff) {
        if !matches!(error, MetadataError::Unreachable(_))
            || backoff.started.elapsed() >= NETWORK_GRACE_PERIOD
        {
            self.report(&format!("{prefix}{error}"));
        }
    }

    /// Reports each message only once, so that the enrolment code stays on the screen.
    fn report(&self, message: &str) {
        let name = self
            .source
            .as_ref()
            .map_or("platform", |source| source.platform.name());
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.insert(message.to_owned()) {
            (self.sink)("platform", format!("{name}: {message}"));
        }
    }
}

struct Backoff {
    started: Instant,
    delay: Duration,
}

impl Backoff {
    fn start() -> Self {
        Self {
            started: Instant::now(),
            delay: FIRST_RETRY_DELAY,
        }
    }

    async fn wait(&mut self) {
        sleep(self.delay).await;
        self.delay = (self.delay * 2).min(MAX_RETRY_DELAY);
    }
}
