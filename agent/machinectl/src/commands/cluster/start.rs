//! `machinectl cluster start`: powers on stopped machines of a local cluster, with their existing
//! disk or an empty one.

use std::path::Path;
use std::time::Instant;

use machine_pki::Secret;

use super::create::{ENROLMENT_BUNDLE_LIFETIME, LocalClusterStartContext};
use super::image::NodeImageDirectory;
use super::manage;
use super::probe::MeasuredVmSpeed;
use super::state::{LocalCluster, VirtualMachine};
use super::vm::{self, SharedVmOptions, VmFiles};
use crate::args::GlobalArgs;
use crate::args::StartClusterArgs;
use crate::command;
use crate::documents;
use crate::failure::Failure;
use crate::files;
use crate::identity;
use crate::session::{self, Session};
use crate::target;
use crate::wait::ProgressPrinter;

/// Powers on stopped machines. With `--wipe`, also enrols the machine again and waits until its
/// node is Ready.
pub(super) async fn run(global_args: &GlobalArgs, args: &StartClusterArgs) -> Result<(), Failure> {
    let (folder, state) = manage::load_cluster(&args.name)?;
    let mut machines = manage::select_machines(&state, args.machine.as_deref())?;
    machines.retain(|machine| VmFiles::new(&folder, machine).running_pid().is_none());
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
    let boot_settings = state.boots.clone().ok_or_else(|| {
        Failure::usage(format!(
            "local cluster {} was created by an older machinectl, which did not record how to boot its machines",
            args.name
        ))
    })?;
    let image = NodeImageDirectory::open(&boot_settings.image)?;
    let start = SharedVmOptions {
        image: &image,
        speed: boot_settings.speed,
        size: &boot_settings.size,
        shared_port: state.shared_port,
    };
    for machine in machines {
        let vm_files = VmFiles::new(&folder, machine);
        if args.wipe {
            let secrets = documents::read_secrets(&folder.join("secrets.yaml"))?;
            let bundle = identity::issue_enrolment_bundle(
                &secrets,
                &machine.name,
                &[],
                ENROLMENT_BUNDLE_LIFETIME,
            )?;
            vm::create_disk_and_boot_files(&vm_files, &bundle, &start).await?;
        }
        vm::start(&vm_files, machine, &start).await?;
        let console = vm_files.console_log();
        crate::tell!(
            "{}: virtual machine started; console log: {}",
            machine.name,
            console.display()
        );
        if args.wipe {
            enrol_again(global_args, &folder, &state, machine, boot_settings.speed).await?;
        }
    }
    Ok(())
}

/// Applies a wiped machine's stored config again, and waits until its node is Ready.
async fn enrol_again(
    global_args: &GlobalArgs,
    folder: &Path,
    state: &LocalCluster,
    machine: &VirtualMachine,
    speed: MeasuredVmSpeed,
) -> Result<(), Failure> {
    let path = folder.join(format!("{}.yaml", machine.name));
    let config = Secret::new(files::read_text(&path)?);
    let contexts = session::load_contexts()?;
    let context = contexts.find(&state.name).cloned().ok_or_else(|| {
        Failure::usage(format!("cannot enrol the wiped machine again: context {} does not exist", state.name))
            .with_next_step("the cluster's context was removed: run machinectl cluster destroy, and create the cluster again")
    })?;
    let nodes = target::resolve_targets(&[], &context.nodes)?;
    let target = nodes.iter().find(|node| node.label() == machine.name);
    let target = target.ok_or_else(|| {
        Failure::usage(format!(
            "cannot enrol the wiped machine again: context {} has no node named {}",
            state.name, machine.name
        ))
    })?;
    let started = Instant::now();
    let cluster = LocalClusterStartContext {
        folder,
        state: state.clone(),
        session: Session::from_context(context, session::timeouts_from_args(global_args)),
        speed,
        started,
    };
    // The cluster already exists, so the machine joins it instead of bootstrapping.
    let mut progress = ProgressPrinter::with_start_time(&machine.name, started);
    cluster
        .enrol_and_wait_until_ready(target, &config, false, &mut progress)
        .await
}
