//! Reboots or powers off the machine through logind, over D-Bus.

use std::time::Duration;

use zbus_systemd::login1::ManagerProxy;

use crate::host::systemd::Systemd;

/// How long to wait for logind to accept the request. If logind hangs, the machine must be able to
/// return to service and release the maintenance lock.
const LOGIND_TIMEOUT: Duration = Duration::from_secs(30);

/// Asks logind to reboot the machine.
pub async fn reboot(systemd: &Systemd) -> Result<(), String> {
    let manager = manager(systemd).await?;
    let response = tokio::time::timeout(LOGIND_TIMEOUT, manager.reboot(false)).await;
    flatten_logind_result("reboot", response)
}

/// Asks logind to power the machine off.
pub async fn power_off(systemd: &Systemd) -> Result<(), String> {
    let manager = manager(systemd).await?;
    let response = tokio::time::timeout(LOGIND_TIMEOUT, manager.power_off(false)).await;
    flatten_logind_result("power off", response)
}

async fn manager(systemd: &Systemd) -> Result<ManagerProxy<'static>, String> {
    let manager = async { ManagerProxy::new(&systemd.connection().await?).await };
    manager
        .await
        .map_err(|e| format!("cannot reach logind: {e}"))
}

fn flatten_logind_result(
    operation: &str,
    response: Result<Result<(), zbus::Error>, tokio::time::error::Elapsed>,
) -> Result<(), String> {
    match response {
        Ok(result) => result.map_err(|e| format!("cannot {operation} this machine: {e}")),
        Err(_) => Err(format!(
            "cannot {operation} this machine: logind did not respond within {} s",
            LOGIND_TIMEOUT.as_secs()
        )),
    }
}
