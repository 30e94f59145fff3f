//! Deletes virtual interfaces that systemd-networkd created. networkd leaves them in place when
//! their config file is removed.

use std::time::Duration;

use futures_util::TryStreamExt;
use rtnetlink::Error;

use crate::NodeError;
use crate::host::systemd::Systemd;
use crate::network::routes::{connect, why};

/// `ENODEV`, which the kernel returns for an interface that does not exist.
const NO_SUCH_DEVICE: i32 = 19;

/// How long to wait for networkd to notice that an interface was deleted.
const HEARD: Duration = Duration::from_secs(10);

const ASKED_EVERY: Duration = Duration::from_millis(50);

/// Deletes an interface and waits until networkd has noticed. Otherwise networkd would treat a new
/// interface of the same name as a change to the old one, and fail. Succeeds if the interface does
/// not exist. The kernel refuses to delete a physical NIC.
pub async fn remove(systemd: &Systemd, name: &str) -> Result<(), NodeError> {
    let fail = |why| NodeError::Link {
        name: name.to_owned(),
        why,
    };
    delete(name).await.map_err(fail)?;
    let heard = async {
        while is_known(systemd, name).await {
            tokio::time::sleep(ASKED_EVERY).await;
        }
    };
    let late = |_| {
        format!(
            "systemd-networkd still lists the interface after {} s",
            HEARD.as_secs()
        )
    };
    tokio::time::timeout(HEARD, heard)
        .await
        .map_err(|elapsed| fail(late(elapsed)))
}

/// Whether networkd lists the interface. Returns `false` if networkd is unreachable, because it
/// rereads all interfaces when it starts.
async fn is_known(systemd: &Systemd, name: &str) -> bool {
    const NETWORKD: &str = "org.freedesktop.network1";
    let Ok(bus) = systemd.connection().await else {
        return false;
    };
    let (path, manager) = (
        "/org/freedesktop/network1",
        "org.freedesktop.network1.Manager",
    );
    let asked = bus.call_method(Some(NETWORKD), path, Some(manager), "GetLinkByName", &name);
    asked.await.is_ok()
}

async fn delete(name: &str) -> Result<(), String> {
    let handle = connect()?;
    let gone =
        |error: &Error| matches!(error, Error::NetlinkError(e) if e.raw_code() == -NO_SUCH_DEVICE);
    let mut found = handle.link().get().match_name(name.to_owned()).execute();
    let link = match found.try_next().await {
        Ok(Some(link)) => link,
        Ok(None) => return Ok(()),
        Err(e) if gone(&e) => return Ok(()),
        Err(e) => return Err(why(&e)),
    };
    match handle.link().del(link.header.index).execute().await {
        Err(e) if !gone(&e) => Err(why(&e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::space::Space;

    #[test]
    fn an_interface_that_was_made_goes_and_may_be_gone_already() {
        let space = Space::new();
        space.ip("link add made0 type veth peer name made1");
        let removed = || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            runtime.block_on(super::delete("made0"))
        };
        for _ in ["there", "gone"] {
            assert_eq!(space.run(removed), Ok(()));
            let left = space.run(|| std::fs::read_to_string("/proc/thread-self/net/dev").unwrap());
            assert!(!left.contains("made"), "{left}");
        }
    }
}
