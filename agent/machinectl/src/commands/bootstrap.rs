//! The `bootstrap` command, which starts a new cluster on one machine.

use std::time::Duration;

use machined_proto::v1::{BootstrapRequest, InspectRequest, Intermediate, VersionRequest};
use serde_json::Value;

use crate::args::{Common, Wait};
use crate::client::Link;
use crate::command;
use crate::failure::Failure;
use crate::files;
use crate::session::Session;
use crate::target::{self, Target};
use crate::wait::{self, Goal};

/// How long to wait for each of the context's other machines to report whether it is bootstrapped.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Bootstraps a new cluster on one machine. Only one target is allowed, because each machine would
/// start a separate cluster.
pub(super) async fn run(common: &Common, wait: Wait) -> Result<(), Failure> {
    let session = Session::open(common)?;
    let target = session.target("bootstrap")?;
    let link = session.connect(&target).await?;
    if let Some(begun) = begun_elsewhere(&session, &target, &link).await {
        return Err(Failure::refused(format!(
            "{begun} has already bootstrapped this cluster, or is about to: {} will join it automatically",
            target.label()
        ))
        .next(command!(
            "to see what the machine is waiting for: machinectl status -n {}; to recover a lost cluster: machinectl etcd recover --dry-run -n {}",
            session.said(&target),
            begun
        )));
    }
    let order = link
        .call("bootstrap", link.machine().bootstrap(BootstrapRequest {}))
        .await?
        .order;
    drop(link);
    files::print(&format!(
        "{}: bootstrap requested ({order})\n",
        target.label()
    ))?;
    if wait.wait {
        wait::until(&session, &target, Goal::Ready, wait.timeout).await?;
        files::print(&format!("{}: Ready\n", target.label()))?;
    }
    Ok(())
}

/// Returns the name of another machine in the context that already has etcd state or a bootstrap
/// request.
///
/// The target makes a similar check, but only of the machines that its config and network lead to,
/// and that check misses two requests made within seconds. A machine that is unreachable or does
/// not report its state does not block the bootstrap.
async fn begun_elsewhere(session: &Session, target: &Target, link: &Link) -> Option<String> {
    let (role, own) = look(link).await?;
    // The request repeats an earlier bootstrap of the same machine.
    if own {
        return None;
    }
    let others = session.context.nodes.iter();
    let others = others.filter(|node| node.name != target.label());
    let asked = others.map(|node| async {
        let other =
            target::choose_one(std::slice::from_ref(&node.name), &session.context.nodes, "")
                .ok()?;
        let heard = async { look(&session.connect(&other).await.ok()?).await };
        let (as_what, begun) = tokio::time::timeout(PEER_TIMEOUT, heard).await.ok()??;
        // Only machines of the same role conflict: with dedicated etcd machines, etcd is
        // bootstrapped on one of them and Kubernetes on a control plane.
        (begun && as_what == role).then(|| node.name.clone())
    });
    let asked = futures_util::future::join_all(asked).await;
    asked.into_iter().flatten().next()
}

/// Whether the machine is bootstrapped or has a bootstrap request. Returns `false` if the machine
/// does not report its state.
pub(crate) async fn has_begun(link: &Link) -> bool {
    look(link).await.is_some_and(|(_, begun)| begun)
}

/// Returns the machine's role, and whether the machine has etcd state or a bootstrap request.
async fn look(link: &Link) -> Option<(String, bool)> {
    let mut machine = link.machine();
    let version = machine.version(VersionRequest {}).await.ok()?.into_inner();
    let what = Intermediate::Observed.into();
    let seen = machine.inspect(InspectRequest { what }).await.ok()?;
    let seen: Value = serde_json::from_str(&seen.into_inner().json).ok()?;
    let there = |name: &str| seen[name]["probe"] == "seen";
    let begun = seen["bootstrap_ordered"] == true || there("etcd_data") || there("membership");
    Some((version.role, begun))
}
