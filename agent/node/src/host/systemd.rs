//! A D-Bus client for systemd: reads unit states, and runs jobs and waits for their results.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::select;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::ObservedUnit;
use tokio::sync::Mutex;
use zbus::{MatchRule, Message, MessageStream, Variant};
use zbus_systemd::systemd1::{ManagerProxy, ServiceProxy};

use crate::NodeError;

/// One unit as returned by systemd's `ListUnitsByNames`.
struct ListedUnit {
    name: String,
    active: String,
    sub: String,
    path: zbus::OwnedObjectPath,
    has_job: bool,
}

/// How long to wait for a job. This exceeds systemd's default timeout of 90 s, so that systemd
/// normally reports the result itself.
const JOB_TIMEOUT: Duration = Duration::from_secs(180);

/// The D-Bus object path under which systemd publishes units.
const UNIT_PATH_PREFIX: &str = "/org/freedesktop/systemd1/unit";

/// The timeout for connecting to the system bus.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for the systemd manager. It connects on first use and reconnects when needed, because
/// the bus starts in parallel with the agent and may restart.
#[derive(Clone)]
pub struct Systemd {
    connection: Arc<Mutex<Option<zbus::Connection>>>,
    job_timeout: Duration,
}

impl Default for Systemd {
    fn default() -> Self {
        Self {
            connection: Arc::default(),
            job_timeout: JOB_TIMEOUT,
        }
    }
}

impl Systemd {
    /// Uses an existing connection, for tests.
    #[cfg(test)]
    pub async fn with_connection(connection: zbus::Connection) -> zbus::Result<Self> {
        ManagerProxy::new(&connection).await?.subscribe().await?;
        Ok(Self {
            connection: Arc::new(Mutex::new(Some(connection))),
            job_timeout: JOB_TIMEOUT,
        })
    }

    /// Returns the connection to the system bus, and reconnects if it was closed.
    pub(crate) async fn connection(&self) -> zbus::Result<zbus::Connection> {
        let mut slot = self.connection.lock().await;
        if let Some(open) = slot.as_ref().filter(|c| !c.is_closed()) {
            return Ok(open.clone());
        }
        *slot = None;
        let connect = async {
            let connection = zbus::Connection::system().await?;
            // systemd sends signals only to subscribers.
            ManagerProxy::new(&connection).await?.subscribe().await?;
            Ok(connection)
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
        let connection = connected.unwrap_or_else(|_| {
            let message = format!(
                "the connection to systemd over the D-Bus system bus timed out after {} s",
                CONNECT_TIMEOUT.as_secs()
            );
            Err(zbus::Error::Failure(message))
        })?;
        *slot = Some(connection.clone());
        Ok(connection)
    }

    /// Returns the state of one unit, or `Absent` if systemd does not know the unit.
    pub async fn unit_state(&self, name: &str) -> Probe<ObservedUnit> {
        let state = self.unit_states(&[name]).await.pop();
        state.unwrap_or(Probe::Absent)
    }

    /// Returns the states of the named units, in the same order. They are listed in one call,
    /// because D-Bus round trips take most of the CPU time of a reconcile pass.
    pub async fn unit_states(&self, names: &[&str]) -> Vec<Probe<ObservedUnit>> {
        let listed = match self.list(names).await {
            Ok(listed) => listed,
            Err(e) => return vec![Probe::Unreadable(e.to_string()); names.len()],
        };
        join_all(names.iter().map(|name| async {
            match listed.iter().find(|listed| listed.name == **name) {
                None => Probe::Absent,
                Some(listed) => match self.read(listed).await {
                    Ok(state) => Probe::Seen(state),
                    Err(e) => Probe::Unreadable(e.to_string()),
                },
            }
        }))
        .await
    }

    /// Whether a unit is active. Unlike [`Self::unit_state`], this works for sockets, timers and targets too.
    pub async fn is_active(&self, name: &str) -> bool {
        let listed = self.list(&[name]).await.unwrap_or_default();
        listed.iter().any(|unit| unit.active == "active")
    }

    // Units that systemd does not know are omitted.
    async fn list(&self, names: &[&str]) -> zbus::Result<Vec<ListedUnit>> {
        let names = names.iter().map(|&name| name.to_owned()).collect();
        let units = self.manager().await?.list_units_by_names(names).await?;
        let known = units.into_iter().filter(|unit| unit.2 != "not-found");
        let listed = known.map(|(name, _, _, active, sub, _, path, job, ..)| ListedUnit {
            name,
            active,
            sub,
            path,
            has_job: job != 0,
        });
        Ok(listed.collect())
    }

    async fn read(&self, listed: &ListedUnit) -> zbus::Result<ObservedUnit> {
        let mut unit = ObservedUnit {
            active_state: listed.active.clone(),
            sub_state: listed.sub.clone(),
            result: String::from("success"),
            exit_status: 0,
            restarts: 0,
            inputs: None,
        };
        // systemd unloads a stopped unit, and would parse its files again for every property, only
        // to return these defaults.
        if listed.active == "inactive" && listed.sub == "dead" {
            return Ok(unit);
        }
        let service = ServiceProxy::builder(&self.connection().await?)
            .path(listed.path.clone())
            .cache_properties(zbus::proxy::CacheProperties::No)
            .build()
            .await?;
        // A running unit has no result yet, and only its restart count shows trouble. A oneshot
        // unit that has exited and remains active does have a result.
        if listed.active != "active" || listed.sub == "exited" {
            unit.result = service.result().await?;
            unit.exit_status = service.exec_main_status().await?;
        }
        unit.restarts = service.n_restarts().await?;
        Ok(unit)
    }

    /// Whether systemd is shutting the machine down. No unit can be started then.
    pub async fn is_shutting_down(&self) -> bool {
        let state = async { self.manager().await?.system_state().await };
        state.await.is_ok_and(|state| state == "stopping")
    }

    /// Reloads systemd's unit files, like `systemctl daemon-reload`.
    pub async fn reload_manager(&self) -> Result<(), NodeError> {
        let reload = async { self.manager().await?.reload().await };
        reload
            .await
            .map_err(|e| unit_error("reload", "systemd", e.to_string()))
    }

    /// Clears a unit's failed state, starts the unit and waits for the job to finish.
    pub async fn start(&self, unit: &str) -> Result<(), NodeError> {
        if let Ok(manager) = self.manager().await {
            // This fails if the unit is not in the failed state. The start reports any real error.
            let _ = manager.reset_failed_unit(unit.to_owned()).await;
        }
        self.run_job("start", unit).await
    }

    /// Reboots the machine without logind.
    pub async fn reboot_without_logind(&self) -> Result<(), NodeError> {
        self.start_irreversibly("reboot.target").await
    }

    /// Starts a unit with a job that cannot be replaced. In the default mode, a later start of any
    /// service would cancel a shutdown halfway and leave the machine without its API.
    async fn start_irreversibly(&self, unit: &str) -> Result<(), NodeError> {
        self.run_job_in_mode("start", unit, "replace-irreversibly")
            .await
    }

    /// Starts a long-running unit without waiting for the job to finish.
    pub async fn start_without_waiting(&self, unit: &str) -> Result<(), NodeError> {
        let request = async {
            let manager = self.manager().await?;
            // This fails if the unit is not in the failed state. The start reports any real error.
            let _ = manager.reset_failed_unit(unit.to_owned()).await;
            let (unit, mode) = (unit.to_owned(), "replace".to_owned());
            manager.start_unit(unit, mode).await
        };
        let request = request.await.map(drop);
        request.map_err(|e| unit_error("start", unit, e.to_string()))
    }

    /// Whether a started oneshot unit has finished. This also checks for a queued job, because the
    /// unit is inactive while its job waits. Returns `false` if systemd cannot be queried.
    pub async fn has_oneshot_finished(&self, unit: &str) -> bool {
        let is_busy = |unit: &ListedUnit| unit.has_job || unit.active == "activating";
        let listed = self.list(&[unit]).await;
        listed.is_ok_and(|listed| !listed.iter().any(is_busy))
    }

    /// Starts or restarts a unit.
    pub async fn restart(&self, unit: &str) -> Result<(), NodeError> {
        self.run_job("restart", unit).await
    }

    /// Whether a unit has just exited and systemd is about to restart it.
    pub async fn is_restart_pending(&self, unit: &str) -> bool {
        let state = self.unit_state(unit).await;
        state
            .seen()
            .is_some_and(|unit| unit.sub_state.starts_with("auto-restart"))
    }

    /// Reloads a unit, or starts it if it is not running.
    pub async fn reload_or_start_unit(&self, unit: &str) -> Result<(), NodeError> {
        self.run_job("reload", unit).await
    }

    /// Stops a unit. Succeeds if the unit is not running.
    pub async fn stop(&self, unit: &str) -> Result<(), NodeError> {
        self.run_job("stop", unit).await
    }

    /// Streams the names of units whose job has finished or that have failed, which can happen
    /// without a job. The stream ends when the connection closes.
    pub async fn watch_finished_or_failed_units(
        &self,
    ) -> zbus::Result<impl futures_util::Stream<Item = String> + use<>> {
        let jobs = self.manager().await?.receive_job_removed().await?;
        let ended = jobs.filter_map(|signal| async move { Some(signal.args().ok()?.unit.clone()) });
        let rule = MatchRule::builder()
            .msg_type(zbus::message::Type::Signal)
            .interface("org.freedesktop.DBus.Properties")
            .member("PropertiesChanged")
            .path_namespace(UNIT_PATH_PREFIX)
            .arg(0, "org.freedesktop.systemd1.Unit")
            .build()?;
        let properties =
            MessageStream::for_match_rule(rule, &self.connection().await?, None).await?;
        let failed = properties.filter_map(|message| async move { failed_unit(&message.ok()?) });
        Ok(select(ended.boxed(), failed.boxed()))
    }

    async fn run_job(&self, operation: &'static str, unit: &str) -> Result<(), NodeError> {
        self.run_job_in_mode(operation, unit, "replace").await
    }

    async fn run_job_in_mode(
        &self,
        operation: &'static str,
        unit: &str,
        mode: &str,
    ) -> Result<(), NodeError> {
        let fail = |why: String| unit_error(operation, unit, why);
        let queued = async {
            let manager = self.manager().await?;
            // Subscribe before creating the job, because a quick job may finish before the call
            // returns.
            let finished = manager.receive_job_removed().await?;
            let (name, mode) = (unit.to_owned(), mode.to_owned());
            let job = match operation {
                "restart" => manager.restart_unit(name, mode).await?,
                "stop" => manager.stop_unit(name, mode).await?,
                "reload" => manager.reload_or_restart_unit(name, mode).await?,
                _ => manager.start_unit(name, mode).await?,
            };
            Ok::<_, zbus::Error>((job, finished))
        };
        let (job, mut finished) = queued.await.map_err(|e| fail(e.to_string()))?;
        let result = tokio::time::timeout(self.job_timeout, async {
            while let Some(signal) = finished.next().await {
                if let Ok(args) = signal.args()
                    && args.job == job
                {
                    return Some(args.result.clone());
                }
            }
            None
        })
        .await;
        match result {
            Ok(Some(result)) if result == "done" => Ok(()),
            Ok(Some(result)) => Err(fail(format!(
                "the systemd job finished with result {result}"
            ))),
            Ok(None) => Err(fail(
                "the D-Bus connection closed before the systemd job finished".to_owned(),
            )),
            Err(_) => Err(fail(format!(
                "the systemd job did not finish within {} s",
                self.job_timeout.as_secs()
            ))),
        }
    }

    async fn manager(&self) -> zbus::Result<ManagerProxy<'static>> {
        ManagerProxy::builder(&self.connection().await?)
            .cache_properties(zbus::proxy::CacheProperties::No)
            .build()
            .await
    }
}

fn unit_error(operation: &'static str, unit: &str, why: String) -> NodeError {
    NodeError::Unit {
        operation,
        unit: unit.to_owned(),
        why,
    }
}

// Unit properties change constantly. Only a failure matters here, because the end of a job
// announces every other relevant change.
fn failed_unit(message: &Message) -> Option<String> {
    let body = message.body();
    let (_, changed, _): (
        &str,
        std::collections::HashMap<&str, Variant<'_>>,
        Vec<&str>,
    ) = body.deserialize().ok()?;
    let state: &str = changed.get("ActiveState")?.downcast_ref().ok()?;
    let header = message.header();
    let label = header
        .path()?
        .as_str()
        .strip_prefix(UNIT_PATH_PREFIX)?
        .strip_prefix('/')?;
    (state == "failed")
        .then(|| unescape_unit_name(label))
        .flatten()
}

// In a D-Bus object path, every byte except letters and digits is escaped as `_` and two
// hexadecimal digits.
fn unescape_unit_name(label: &str) -> Option<String> {
    let mut name = Vec::with_capacity(label.len());
    let mut rest = label.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        if *first != b'_' {
            name.push(*first);
            continue;
        }
        let (code, after) = rest.split_at_checked(2)?;
        name.push(u8::from_str_radix(std::str::from_utf8(code).ok()?, 16).ok()?);
        rest = after;
    }
    String::from_utf8(name).ok()
}

#[cfg(test)]
pub(crate) mod tests;
