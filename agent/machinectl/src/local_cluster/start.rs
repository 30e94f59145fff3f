//! `machinectl cluster start`: powers on stopped machines of a local cluster, with their existing
//! disk or an empty one.

use std::path::Path;
use std::time::Instant;

use machine_pki::Secret;

use super::backend::{Backend, ExistingDisk};
use super::create::LocalClusterStartContext;
use super::machine_files::MachineFiles;
use super::options::StartClusterArgs;
use super::state::{LocalCluster, LocalMachine};
use super::{cluster_file, container, manage};
use crate::client::session::{self, GlobalArgs, Session};
use crate::client::target;
use crate::command;
use crate::failure::Failure;
use crate::wait::ProgressPrinter;

/// Powers on stopped machines. With `--wipe`, also enrols the machine again and waits until its
/// node is Ready.
pub(crate) async fn run(global_args: &GlobalArgs, args: &StartClusterArgs) -> Result<(), Failure> {
    let (folder, state) = manage::load_cluster(&args.name)?;
    let mut machines = manage::select_machines(&state, args.machine.as_deref())?;
    machines.retain(|machine| MachineFiles::new(&folder, machine).running_pid().is_none());
    if args.machine.is_none() {
        let removed = cluster_file::removed_machines(&folder);
        machines.retain(|machine| !removed.contains(&machine.name));
    }
    if machines.is_empty() && !args.wipe && container::lacks_network(&folder, &state) {
        Backend::open(&state)?
            .power_on(&folder, &state, &[], ExistingDisk::Keep)
            .await?;
        crate::tell!("restarted the cluster's network process");
        return Ok(());
    }
    if machines.is_empty() {
        let machine_name = args.machine.as_deref();
        let message = machine_name.map_or_else(
            || "all machines of the cluster are already running".to_owned(),
            |name| format!("machine {name} is already running"),
        );
        let stop = command!("machinectl cluster stop {}", args.name);
        let stop = machine_name.map_or_else(|| stop.clone(), |name| command!("{stop} {}", name));
        return Err(Failure::usage(message).with_next_step(stop));
    }
    let backend = Backend::open(&state)?;
    let power_on = async |disk| {
        backend.power_on(&folder, &state, &machines, disk).await?;
        for machine in &machines {
            crate::tell!(
                "{}: {}",
                machine.name,
                backend.started_message(&folder, machine)
            );
        }
        Ok(())
    };
    match machines[..] {
        [machine] if args.wipe => {
            let wipe = power_on(ExistingDisk::Wipe);
            enrol_again(global_args, &folder, &state, machine, &backend, wipe).await
        }
        _ => power_on(ExistingDisk::Keep).await,
    }
}

/// Fails unless a machine with an empty disk could join the cluster with `config`.
fn ensure_can_rejoin(
    folder: &Path,
    state: &LocalCluster,
    machine: &LocalMachine,
    config: &Secret,
    source: &Path,
) -> Result<(), Failure> {
    let is_control_plane = |config: &Secret| {
        let parsed = machine_config::parse_and_validate(config.expose().as_bytes());
        parsed.map(|bundle| bundle.config.role().is_control_plane())
    };
    let needs_another = is_control_plane(config).map_err(|problems| {
        Failure::usage(format!(
            "cannot wipe {}: its config in {} is invalid:\n{problems}",
            machine.name,
            source.display()
        ))
    })?;
    let has_another = || {
        let others = state
            .machines
            .iter()
            .filter(|other| other.name != machine.name);
        others
            .filter_map(|other| cluster_file::read_config(folder, other).ok())
            .any(|(config, _)| is_control_plane(&config).unwrap_or(false))
    };
    if needs_another && !has_another() {
        let message = format!(
            "cannot wipe {}: the only control plane has all of the cluster's data, and no cluster to join again",
            machine.name
        );
        return Err(Failure::usage(message).with_next_step(command!(
            "to start over, run machinectl cluster destroy {}; to rehearse a recovery, start the \
             machine and run machinectl reset",
            state.name
        )));
    }
    Ok(())
}

/// Wipes a machine, applies its config again, and waits until its node is Ready. The machine is not
/// wiped unless its config and the cluster's context can be read.
async fn enrol_again(
    global_args: &GlobalArgs,
    folder: &Path,
    state: &LocalCluster,
    machine: &LocalMachine,
    backend: &Backend,
    wipe_and_power_on: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let (config, source) = cluster_file::read_config(folder, machine)?;
    let contexts = session::load_contexts()?;
    let context = contexts.find(&state.name).cloned().ok_or_else(|| {
        Failure::usage(format!(
            "cannot wipe and enrol the machine: context {} does not exist",
            state.name
        ))
        .with_next_step(
            "the cluster's context was removed: run machinectl cluster destroy, and create the \
             cluster again",
        )
    })?;
    let nodes = target::resolve_targets(&[], &context.nodes)?;
    let target = nodes.iter().find(|node| node.label() == machine.name);
    let target = target.ok_or_else(|| {
        Failure::usage(format!(
            "cannot wipe and enrol the machine: context {} has no node named {}",
            state.name, machine.name
        ))
    })?;
    ensure_can_rejoin(folder, state, machine, &config, &source)?;
    let started = Instant::now();
    let cluster = LocalClusterStartContext {
        folder,
        state: state.clone(),
        session: Session::from_context(context, session::timeouts_from_args(global_args)),
        speed: backend.speed(),
        started,
    };
    wipe_and_power_on.await?;
    crate::tell!("{}: using the config in {}", machine.name, source.display());
    // The cluster already exists, so the machine joins it instead of bootstrapping.
    let mut progress = ProgressPrinter::with_start_time(&machine.name, started);
    cluster
        .enrol_and_wait_until_ready(target, &config, false, &mut progress)
        .await
}
