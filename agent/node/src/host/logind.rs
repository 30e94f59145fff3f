//! Reboots or powers off the machine through logind, over D-Bus.

use std::time::Duration;

use zbus_systemd::login1::ManagerProxy;

use crate::host::systemd::Systemd;

/// How long to wait for logind to accept the request. If logind hangs, the machine must be able to
/// return to service and release the maintenance lock.
const LOGIND_TIMEOUT: Duration = Duration::from_secs(30);

/// logind did not accept a request to reboot or power off.
#[derive(Debug, thiserror::Error)]
pub enum LogindError {
    #[error("cannot reach logind: {error}")]
    Unreachable { error: zbus::Error },
    #[error("cannot {operation} this machine: {error}")]
    Refused {
        operation: &'static str,
        error: zbus::Error,
    },
    #[error("cannot {operation} this machine: logind did not respond within {} s", LOGIND_TIMEOUT.as_secs())]
    Timeout { operation: &'static str },
}

/// Asks logind to reboot the machine.
pub async fn reboot(systemd: &Systemd) -> Result<(), LogindError> {
    let manager = manager(systemd).await?;
    let response = tokio::time::timeout(LOGIND_TIMEOUT, manager.reboot(false)).await;
    flatten_logind_result("reboot", response)
}

/// Asks logind to power the machine off.
pub async fn power_off(systemd: &Systemd) -> Result<(), LogindError> {
    let manager = manager(systemd).await?;
    let response = tokio::time::timeout(LOGIND_TIMEOUT, manager.power_off(false)).await;
    flatten_logind_result("power off", response)
}

async fn manager(systemd: &Systemd) -> Result<ManagerProxy<'static>, LogindError> {
    let manager = async { ManagerProxy::new(&systemd.connection().await?).await };
    manager
        .await
        .map_err(|error| LogindError::Unreachable { error })
}

fn flatten_logind_result(
    operation: &'static str,
    response: Result<Result<(), zbus::Error>, tokio::time::error::Elapsed>,
) -> Result<(), LogindError> {
    match response {
        Ok(result) => result.map_err(|error| LogindError::Refused { operation, error }),
        Err(_) => Err(LogindError::Timeout { operation }),
    }
}
