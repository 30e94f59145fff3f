//! logind over D-Bus: the machine goes down.

use std::time::Duration;

use zbus_systemd::login1::ManagerProxy;

use crate::host::systemd::Systemd;

/// How long logind may take to say that this machine goes down. One that hangs must not keep a machine that
/// has let go of everything from taking it back, nor its turn from the others.
const LOGIND: Duration = Duration::from_secs(30);

/// Restarts the machine.
pub async fn reboot(systemd: &Systemd) -> Result<(), String> {
    let manager = manager(systemd).await?;
    let asked = tokio::time::timeout(LOGIND, manager.reboot(false)).await;
    asked_of_logind("reboot", asked)
}

/// Switches the machine off.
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
            "cannot {what} this machine: logind has not answered within {} s",
            LOGIND.as_secs()
        )),
    }
}
