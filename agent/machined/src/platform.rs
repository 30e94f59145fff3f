//! Connects the cloud platform's metadata to the daemon: its console, ledger and reconciler.

use std::sync::Arc;
use std::time::Duration;

use machine_node::ledger::Ledger;
use machine_node::provision::platform::{PlatformEnvironment, PlatformService, PlatformStorage};
use machine_node::{EventSink, boot, facts};

use crate::status::StatusBoard;
use crate::wake::WakeSignal;

/// The longest delay of the first reconcile pass. The wait must end, because the metadata service may
/// be reachable only through the network that the pass configures.
const PROVIDER_ID_TIMEOUT: Duration = Duration::from_secs(30);

/// Detects the platform, and reads any missing metadata in the background.
pub fn start(
    environment: &PlatformEnvironment,
    ledger: Arc<Ledger>,
    board: Arc<StatusBoard>,
) -> Arc<PlatformService> {
    let sink: EventSink = Arc::new(move |object, message| {
        boot::write_to_consoles(&format!("machined: {message}"));
        board.emit_event("hardware", object, message);
    });
    let is_new_machine = ledger.newest_generation() == 0;
    let storage = PlatformStorage::of_this_machine();
    let service = Arc::new(PlatformService::open(
        environment,
        storage,
        is_new_machine,
        sink,
    ));
    let reporter = Arc::clone(&service);
    tokio::spawn(async move { reporter.report_ready().await });
    tokio::spawn(read_instance(Arc::clone(&service), ledger));
    service
}

async fn read_instance(service: Arc<PlatformService>, ledger: Arc<Ledger>) {
    service
        .read_instance(|| ledger.active_config().is_none() || needs_provider_id(&ledger))
        .await;
    if ledger.active_config().is_none()
        && let Some(name) = service.hostname()
        && let Err(error) = facts::set_hostname(&name)
    {
        tracing::warn!("{error}");
    }
}

/// Waits briefly for a provider ID that the config needs, because kubelet sets the ID only when it
/// creates the Node. Metadata that arrives later wakes the reconciler.
pub async fn wait_for_provider_id(
    service: Arc<PlatformService>,
    ledger: Arc<Ledger>,
    wake: WakeSignal,
) {
    let timeout = if needs_provider_id(&ledger) {
        PROVIDER_ID_TIMEOUT
    } else {
        Duration::ZERO
    };
    if tokio::time::timeout(timeout, service.wait_for_instance())
        .await
        .is_err()
    {
        tokio::spawn(async move {
            service.wait_for_instance().await;
            wake.wake();
        });
    }
}

fn needs_provider_id(ledger: &Ledger) -> bool {
    ledger.active_config().is_some_and(|entry| {
        let config = &entry.bundle.config;
        config.role().is_kubernetes_node() && config.kubelet().needs_provider_id()
    })
}
