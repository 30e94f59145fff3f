//! Starts the agent. It runs in maintenance mode until the machine has a config, then runs the
//! reconciler and the machine API.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use machine_node::conditions::{Condition, Kind, Source};
use machine_node::host::clock::{last_synchronized_ms, synchronized};
use machine_node::host::journal::Journal;
use machine_node::host::systemd::Systemd;
use machine_node::host::{devices, image};
use machine_node::kube::kubelet::CertificateRequests;
use machine_node::ledger::Ledger;
use machine_node::node::orders::Orders;
use machine_node::paths;
use machine_node::paths::{LEAVING, NOTES};
use machine_node::provision::reset::not_wiped;
use machine_node::upgrade::rollout::Kept;
use machine_node::upgrade::trial;
use machine_node::{Node, Tell, boot, files};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::api::{self, Audit, Ended, Parts};
use crate::clock::{self, Raised};
use crate::fallback::Fallback;
use crate::identity::Identity;
use crate::maintenance;
use crate::minors::Minors;
use crate::network_trial;
use crate::node_control::NodeControl;
use crate::reconcile::Reconciler;
use crate::rollout::Rollouts;
use crate::status::Board;
use crate::triggers;
use crate::wake::Wake;
use crate::watch::Watch;
use crate::watchdog::Watchdog;

/// The delay before retrying a startup step that is blocked from outside, such as by a port in use
/// or an unreadable partition.
const RETRY: Duration = Duration::from_secs(2);

/// How long to wait for udev to load drivers, and for them to bind, before reporting devices
/// without a driver.
const DRIVERS_LOAD: Duration = Duration::from_secs(30);

/// How long to wait for the network, DNS and the first NTP sync before reporting an unsynchronized
/// clock.
const TIME_TOLD: Duration = Duration::from_secs(600);

/// Runs the agent until it receives SIGTERM or SIGINT.
pub async fn run() -> anyhow::Result<()> {
    let board = Arc::new(Board::with_console(boot::console));
    let stop = stop_on_signal()?;
    let watchdog = Watchdog::default();
    tokio::spawn(watchdog.clone().feed());
    let opened = patiently(
        &board,
        &stop,
        Source::Boot,
        Kind::StateUnreadable,
        "ledger",
        async || Ledger::open(Path::new(paths::LEDGER), boot::clock()),
    );
    let Some(ledger) = opened.await else {
        return Ok(());
    };
    let ledger = Arc::new(ledger.on_image(image::own()));
    let mut raised = raise_clock(&ledger, last_synchronized_ms());
    let audit = Audit::new(Path::new(paths::AUDIT_LOG), Arc::clone(&board));

    tokio::spawn(undriven(Arc::clone(&board)));
    tokio::spawn(untimed(Arc::clone(&board), synchronized));
    let mut listener = None;
    if ledger.current().is_none() {
        damaged(&ledger, &board);
        let Some(socket) = listen(&board, &stop).await else {
            return Ok(());
        };
        ready("maintenance mode: waiting for a config");
        let ended = Box::pin(maintenance::run(
            Arc::clone(&socket),
            Arc::clone(&ledger),
            audit.clone(),
            Arc::clone(&board),
            stop.clone(),
        ))
        .await?;
        listener = Some(socket);
        match ended {
            Ended::Stopped => return Ok(()),
            Ended::Enrolled { generation } => {
                raised = raise_clock(&ledger, None).or(raised);
                boot::console(&format!(
                    "machined: config accepted as generation {generation}"
                ));
                board.set_conditions(Source::Boot, Vec::new());
                board.emit(
                    "config",
                    format!("generation {generation}"),
                    "config accepted during enrolment",
                );
            }
        }
    }

    let begun = Begun {
        ledger,
        board,
        audit,
        watchdog,
        raised,
        listener,
    };
    Box::pin(configured(begun, stop)).await
}

/// The state that is set up before the machine has a config, and handed on to the configured agent.
struct Begun {
    ledger: Arc<Ledger>,
    board: Arc<Board>,
    audit: Audit,
    watchdog: Watchdog,
    raised: Option<Raised>,
    /// The API socket that maintenance mode opened, if the agent started in maintenance mode.
    listener: Option<Arc<TcpListener>>,
}

/// Runs the reconciler, the machine API and the background watchers until `stop` is cancelled.
async fn configured(begun: Begun, stop: CancellationToken) -> anyhow::Result<()> {
    let Begun {
        ledger,
        board,
        audit,
        watchdog,
        raised,
        listener,
    } = begun;
    let entry = ledger
        .current()
        .context("the ledger has no active config, although a config was just accepted")?;
    let asked = Arc::<CertificateRequests>::default();
    let identity = Identity::new(
        &entry,
        Path::new(paths::IDENTITY),
        Arc::clone(&asked),
        Arc::clone(&board),
    )?;
    let front = Arc::clone(&identity.front);
    let of_this_boot = trial::failed().into_iter().chain(not_wiped::condition());
    board.set_conditions(Source::Boot, of_this_boot.collect());
    if let Some(version) = trial::kept_unchecked() {
        let message = "the new OS version was kept without health checks, because the boot loader could not count the boot attempt; check that the boot partition is writable";
        board.emit("upgrade", format!("version {version}"), message);
    }
    let wake = Wake::default();
    let systemd = Systemd::default();
    let orders = orders(Path::new(paths::LEDGER), Arc::clone(&board), wake.clone());
    let node = Arc::new(Node::new(
        systemd.clone(),
        Arc::clone(&ledger),
        asked,
        Arc::clone(&orders),
    ));
    let control = NodeControl {
        node: Arc::clone(&node),
        systemd: systemd.clone(),
        ledger: Arc::clone(&ledger),
        board: Arc::clone(&board),
        wake: wake.clone(),
    };
    let journal = Journal::default();
    let rollouts = Rollouts::new(
        Arc::clone(&ledger),
        Arc::clone(&board),
        Kept::new(Path::new(paths::ROLLOUT_RELEASE)),
    );
    let parts = Parts {
        ledger: Arc::clone(&ledger),
        board: Arc::clone(&board),
        wake: wake.clone(),
        control: Arc::new(control),
        orders,
        rollouts: rollouts.clone(),
        audit,
        journal: journal.clone(),
    };
    let reconciler = Reconciler {
        node: Arc::clone(&node),
        ledger: Arc::clone(&ledger),
        board: Arc::clone(&board),
        wake: wake.clone(),
        watchdog,
        watch: Watch::new(journal, raised),
        fallback: Fallback::new(
            Arc::clone(&ledger),
            ledger.image().map(|image| image.kubernetes),
        ),
        minors: Minors::default(),
    };
    ready("configured");
    let serve = async {
        // The reconciler keeps running while the API port is unavailable.
        let socket = match listener {
            Some(socket) => Some(socket),
            None => listen(&board, &stop).await,
        };
        let Some(socket) = socket else { return Ok(()) };
        boot::console(&format!(
            "machined: {} is serving the machine API with config generation {}",
            entry.bundle.config.hostname(),
            entry.generation.number
        ));
        api::serve(socket, front, parts, stop.clone()).await
    };
    // Only the API server returns on `stop`. Any task that returns earlier has failed.
    tokio::select! {
        served = serve => served?,
        () = reconciler.run() => {}
        () = triggers::watch_serving(Arc::clone(&node), Arc::clone(&ledger), wake.clone()) => {}
        () = triggers::watch_nodes(node, Arc::clone(&ledger), wake.clone()) => {}
        () = identity.keep(Arc::clone(&ledger), Arc::clone(&board), wake.clone()) => {}
        () = rollouts.follow() => {}
        () = triggers::poll(wake.clone()) => {}
        () = network_trial::watch(Arc::clone(&ledger), Arc::clone(&board), wake.clone()) => {}
        () = triggers::watch_units(systemd, wake) => {}
    }
    Ok(())
}

fn orders(ledger: &Path, board: Arc<Board>, wake: Wake) -> Arc<Orders> {
    let tell: Tell = Arc::new(move |object, what| {
        board.emit("order", object, what);
        wake.wake();
    });
    let orders = Orders::new(Path::new(NOTES), ledger, tell);
    if !orders.in_progress() {
        // Remove a marker left by an operation that could not be stored. If this fails, the watcher
        // that acts on the marker reports it.
        let _ = files::forget_note(Path::new(LEAVING));
    }
    orders
}

async fn listen(board: &Board, stop: &CancellationToken) -> Option<Arc<TcpListener>> {
    let object = format!("port {}", machined_proto::PORT);
    let bind = async || api::bind(machined_proto::PORT).await;
    patiently(
        board,
        stop,
        Source::Listener,
        Kind::PortInUse,
        &object,
        bind,
    )
    .await
}

/// Retries `attempt` until it succeeds or `stop` is cancelled, and reports each failure as a
/// condition. Exiting instead would only cause a restart loop that hides the cause.
async fn patiently<T, E: std::error::Error>(
    board: &Board,
    stop: &CancellationToken,
    source: Source,
    kind: Kind,
    object: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Option<T> {
    let mut failed = false;
    loop {
        match attempt().await {
            Ok(done) => {
                if failed {
                    board.set_conditions(source, Vec::new());
                }
                return Some(done);
            }
            Err(error) => {
                let why = machine_node::error::chain(&error);
                board.set_conditions(source, vec![Condition::new(kind, object, why)]);
                if !failed {
                    ready(kind.word());
                }
                failed = true;
            }
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY) => {}
            () = stop.cancelled() => return None,
        }
    }
}

// Must run before any certificate is signed or verified, because both depend on the date.
fn raise_clock(ledger: &Ledger, synchronized_ms: Option<i64>) -> Option<Raised> {
    match clock::raise(ledger.get(0).ok().as_deref(), synchronized_ms) {
        Ok(raised) => {
            if let Some(Raised { from_ms, to_ms }) = raised {
                let (from, to) = (clock::day(from_ms), clock::day(to_ms));
                tracing::warn!("the system clock read {from}; advanced it to {to}, the latest time recorded on this machine");
            }
            raised
        }
        // The next reconcile pass reports the wrong clock as a condition.
        Err(error) => {
            tracing::warn!("{error}");
            None
        }
    }
}

// Sets a condition if the ledger has config generations but none is readable, so that the operator
// does not mistake the machine for a new one (docs/decisions/0004).
fn damaged(ledger: &Ledger, board: &Board) {
    let unreadable = ledger.unreadable();
    let Some(first) = unreadable.first() else {
        return;
    };
    let message = format!(
        "this machine was configured, but none of its {} stored config generations is usable: {first}",
        unreadable.len()
    );
    let condition = Condition::new(Kind::StateUnreadable, "ledger", message).next(
        "boot the OS version that stored the configs, or enrol this machine again with the same config; the damaged files are kept",
    );
    board.set_conditions(Source::Boot, vec![condition]);
}

/// Reports, once after startup, the NICs and storage adapters that have no driver.
async fn undriven(board: Arc<Board>) {
    tokio::time::sleep(DRIVERS_LOAD).await;
    for (place, what) in devices::without_driver(Path::new(devices::PCI)) {
        let why = format!("no driver is bound to {what}: the OS image lacks its driver or its firmware");
        boot::console(&format!("machined: {place}: {why}"));
        board.emit("hardware", place, why);
    }
}

/// Reports once if the clock has not been synchronized. There is no default NTP server, so this
/// happens if neither DHCP nor the config specifies one.
async fn untimed(board: Arc<Board>, told: fn() -> bool) {
    tokio::time::sleep(TIME_TOLD).await;
    if !told() {
        let why = "the clock has not been synchronized with an NTP server since boot: set machine.network.timeServers";
        board.emit("hardware", "clock", why);
    }
}

fn stop_on_signal() -> anyhow::Result<CancellationToken> {
    let stop = CancellationToken::new();
    let (mut term, mut int) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let cancel = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        cancel.cancel();
    });
    Ok(stop)
}

// The error is ignored, because there is no notification socket outside systemd.
fn ready(status: &str) {
    let states = [
        sd_notify::NotifyState::Ready,
        sd_notify::NotifyState::Status(status),
    ];
    let _ = sd_notify::notify(&states);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_nobody_sets_is_named_once() {
        for (told, events) in [(false, 1), (true, 0)] {
            let board = Arc::new(Board::default());
            untimed(Arc::clone(&board), if told { || true } else { || false }).await;
            assert_eq!(board.events_from(0).0.len(), events, "{told}");
        }
    }

    #[tokio::test]
    async fn a_port_in_use_is_named_and_taken_when_it_is_free() {
        let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = holder.local_addr().unwrap();
        let (board, stop) = (Board::default(), CancellationToken::new());
        let mut holder = Some(holder);
        let bind = async || {
            let bound = TcpListener::bind(address).await;
            // The port is free on the second attempt.
            if holder.take().is_none() {
                assert_eq!(board.conditions()[0].kind, Kind::PortInUse);
            }
            bound
        };
        let (source, kind) = (Source::Listener, Kind::PortInUse);
        let bound = patiently(&board, &stop, source, kind, "port 1", bind).await;
        assert!(bound.is_some());
        assert_eq!(board.conditions(), []);
        let (events, _) = board.events_from(0);
        assert!(events[0].message.starts_with("port-in-use: "), "{events:?}");

        stop.cancel();
        let never = async || Err::<(), _>(std::io::Error::from(std::io::ErrorKind::AddrInUse));
        let ended = patiently(&board, &stop, source, kind, "port 1", never).await;
        assert!(ended.is_none(), "cancellation must end the retries");
    }
}
