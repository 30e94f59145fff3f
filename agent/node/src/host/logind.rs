//! Reboots or powers off the machine through logind, over D-Bus.

use std::time::Duration;

use zbus_systemd::login1::ManagerProxy;

use crate::host::systemd::Systemd;

/// How long to wait for logind to accept the request. If logind hangs, the machine must be able to
/// return to service and release the maintenance lock.
const LOGIND: Duration = Duration::from_secs(30);

/// Asks logind to reboot the machine.
pub async fn reboot(systemd: &Systemd) -> Result<(), String> {
    let manager = manager(systemd).await?;
    let asked = tokio::time::timeout(LOGIND, manager.reboot(false)).await;
    asked_of_logind("reboot", asked)
}

/// Asks logind to power the machine off.
pub async fn power_off(systemd: &Systemd) -> Result<(), String> {
    let manager = manager(systemd).await?;
    let asked = tokio::time::timeout(LOGIND, manager.power_off(false)).await;
    asked_of_logind("power off", asked)
}

async fn manager(systemd: &Systemd) -> Result<ManagerProxy<'static>, String> {
    let manager = async { ManagerProxy::new(&systemd.connection().await?).await };
    manager
        .await
        .map_err(|e| format!("cannot reach logind: {e}"))
}

fn asked_of_logind(
    what: &str,
    asked: Result<Result<(), zbus::Error>, tokio::time::error::Elapsed>,
) -> Result<(), String> {
    match asked {
        Ok(said) => said.map_err(|e| format!("cannot {what} this machine: {e}")),
        Err(_) => Err(format!(
            "cannot {what} this machine: logind did not respond within {} s",
            LOGIND.as_secs()
        )),
    }
}
