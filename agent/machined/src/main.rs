//! `machined`: makes this machine what its document says, and keeps it so.

mod api;
mod clock;
mod daemon;
mod fallback;
mod identity;
mod maintenance;
mod metrics;
mod minors;
mod network_trial;
mod no_state;
mod node_control;
mod readyz;
mod reconcile;
mod rollout;
mod status;
mod triggers;
mod wake;
mod watch;
mod watchdog;

use std::process::ExitCode;

use machine_node::{
    backup, boot, hardware_watchdog, kernel_arguments, kubelet_state, release, reset, swap, trial,
    volumes,
};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == "--version") {
        println!("machined {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }
    log();
    if rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .is_err()
    {
        tracing::error!("another TLS provider is installed");
        return ExitCode::FAILURE;
    }
    // One thread: the work is waiting, and every further thread costs memory.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let done =
        runtime
            .map_err(Into::into)
            .and_then(|runtime| match std::env::args().nth(1).as_deref() {
                // What systemd starts in the agent's place when there is no state to work on,
                Some("no-state") => runtime.block_on(no_state::run()),
                // beside keepalived,
                Some("readyz") => runtime.block_on(readyz::run()),
                // before each start of kubelet,
                Some("kubelet-state") => kubelet_state::run(),
                // for further disks,
                Some("volumes") => runtime.block_on(volumes::run()),
                // for pods' memory on disk,
                Some("swap") => runtime.block_on(swap::run()),
                // for what the boot loader is told,
                Some("kernel-arguments") => runtime.block_on(kernel_arguments::run()),
                // in a boot that has to prove itself, and for another version of this system,
                Some("trial") => runtime.block_on(trial::run()),
                Some("release") => {
                    runtime.block_on(release::run(&std::env::args().nth(2).unwrap_or_default()))
                }
                Some("accepts") => release::accepts(),
                // for a reset,
                Some("reset") => {
                    runtime.block_on(reset::run(&std::env::args().nth(2).unwrap_or_default()))
                }
                // for copies of etcd's data, and their way to storage,
                Some("etcd-backup") => runtime.block_on(backup::take()),
                Some("etcd-send") => runtime.block_on(backup::send()),
                // and before the hardware watches the machine.
                Some("watchdog") => runtime.block_on(hardware_watchdog::run()),
                _ => runtime.block_on(daemon::run()),
            });
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            tracing::error!("{e:#}");
            boot::console(&format!("machined: {e:#}"));
            ExitCode::FAILURE
        }
    }
}

fn log() {
    let level = tracing_subscriber::filter::LevelFilter::INFO;
    match tracing_journald::layer() {
        Ok(journal) => tracing_subscriber::registry()
            .with(level)
            .with(journal)
            .init(),
        Err(_) => tracing_subscriber::registry()
            .with(level)
            .with(tracing_subscriber::fmt::layer().with_writer(std::io::stderr))
            .init(),
    }
}
