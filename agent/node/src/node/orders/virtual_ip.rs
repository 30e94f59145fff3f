//! The virtual IP is given up before anything stops that serves behind it.

use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use machine_config::MachineConfig;
use machine_plan::render::leaving_set;
use tokio::process::Command;

use crate::files;
use crate::network::interfaces;
use crate::paths::LEAVING;

/// The longest that keepalived may take to let the virtual IP go, and how often that is looked at.
const RELEASE: Duration = Duration::from_secs(10);
const LOOKS: Duration = Duration::from_millis(50);

/// For how long nobody new is let in before the address goes: what came on a connection of its own is
/// answered by then. Connections that are kept break when the address moves, whatever is done.
/// Who comes meanwhile is not refused, and asks again a second after its first try (TCP's first
/// retransmission): by then another machine holds the address.
const HOLD: Duration = Duration::from_millis(500);

/// When whoever is new is let in again, should the address stay after all.
const HELD: &str = "3s";

/// The longest that nftables may take.
const NFT: Duration = Duration::from_secs(2);

/// It is another's then, with this API server still there for those who came by it.
pub(super) async fn release(config: &MachineConfig) -> Result<(), String> {
    let Some(wish) = config.virtual_ip() else {
        return Ok(());
    };
    let held = || interfaces::holds_virtual_ip(config);
    // A connection does not follow the address: a request in the middle would be lost with it. Where
    // nobody can be held off, a machine without the rules, it goes as it is.
    let mut kept_off = held();
    for address in config.virtual_ips().filter(|_| held()) {
        kept_off &= hold(address).await.is_ok();
    }
    if kept_off {
        tokio::time::sleep(HOLD).await;
    }
    files::set_note(Path::new(LEAVING), "").map_err(|e| e.to_string())?;
    let gone = async {
        while held() {
            tokio::time::sleep(LOOKS).await;
        }
    };
    let gone = tokio::time::timeout(RELEASE, gone).await;
    gone.map_err(|_| format!("this machine holds {} still", wish.address))
}

/// Has the firewall let nobody new in at this address, for a while that ends by itself.
async fn hold(address: IpAddr) -> Result<(), ()> {
    let element = format!("{{ {address} timeout {HELD} }}");
    let set = leaving_set(address.is_ipv4());
    let words = ["add", "element", "inet", "machined", set, &element];
    let mut nft = Command::new("/usr/sbin/nft");
    nft.args(words).env_clear().kill_on_drop(true);
    nft.stdin(Stdio::null()).stdout(Stdio::null());
    let ended = nft.stderr(Stdio::null()).status();
    match tokio::time::timeout(NFT, ended).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        _ => Err(()),
    }
}
