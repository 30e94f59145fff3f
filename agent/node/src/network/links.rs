//! Deletes virtual interfaces that systemd-networkd created. networkd leaves them in place when
//! their config file is removed.

use std::time::Duration;

use futures_util::TryStreamExt;
use rtnetlink::Error;

use crate::NodeError;
use crate::host::systemd::Systemd;
use crate::network::routes::{NetlinkError, connect_netlink};

/// `ENODEV`, which the kernel returns for an interface that does not exist.
const NO_SUCH_DEVICE: i32 = 19;

/// How long to wait for networkd to notice that an interface was deleted.
const NETWORKD_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Deletes an interface and waits until networkd has noticed. Otherwise networkd would treat a new
/// interface of the same name as a change to the old one, and fail. Succeeds if the interface does
/// not exist. The kernel refuses to delete a physical NIC.
pub async fn remove_interface(systemd: &Systemd, name: &str) -> Result<(), NodeError> {
    let fail = |why| NodeError::Link {
        name: name.to_owned(),
        why,
    };
    delete(name).await.map_err(|e| fail(e.to_string()))?;
    let noticed = async {
        while is_known_to_networkd(systemd, name).await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let timeout_message = |_| {
        format!(
            "systemd-networkd still lists the interface after {} s, although the kernel has deleted it",
            NETWORKD_TIMEOUT.as_secs()
        )
    };
    tokio::time::timeout(NETWORKD_TIMEOUT, noticed)
        .await
        .map_err(|elapsed| fail(timeout_message(elapsed)))
}

/// Whether networkd lists the interface. Returns `false` if networkd is unreachable, because it
/// rereads all interfaces when it starts.
async fn is_known_to_networkd(systemd: &Systemd, name: &str) -> bool {
    const NETWORKD: &str = "org.freedesktop.network1";
    let Ok(bus) = systemd.connection().await else {
        return false;
    };
    let (path, manager) = (
        "/org/freedesktop/network1",
        "org.freedesktop.network1.Manager",
    );
    let reply = bus.call_method(Some(NETWORKD), path, Some(manager), "GetLinkByName", &name);
    reply.await.is_ok()
}

async fn delete(name: &str) -> Result<(), NetlinkError> {
    let handle = connect_netlink()?;
    let is_missing =
        |error: &Error| matches!(error, Error::NetlinkError(e) if e.raw_code() == -NO_SUCH_DEVICE);
    let mut found = handle.link().get().match_name(name.to_owned()).execute();
    let link = match found.try_next().await {
        Ok(Some(link)) => link,
        Ok(None) => return Ok(()),
        Err(e) if is_missing(&e) => return Ok(()),
        Err(e) => return Err(e.into()),
    };
    match handle.link().del(link.header.index).execute().await {
        Err(e) if !is_missing(&e) => Err(e.into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::space::NetNamespace;

    #[test]
    fn deleting_a_virtual_interface_is_idempotent() {
        let space = NetNamespace::new();
        space.ip("link add made0 type veth peer name made1");
        let removed = || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            runtime.block_on(super::delete("made0"))
        };
        for _ in ["there", "gone"] {
            space.run(removed).unwrap();
            let left = space.run(|| std::fs::read_to_string("/proc/thread-self/net/dev").unwrap());
            assert!(!left.contains("made"), "{left}");
        }
    }
}
