//! Creates, starts and stops the machines in a cluster of containers. The launchers and the
//! cluster's network process outlive `machinectl`.

use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};

use futures_util::future::join_all;
use machine_config::{Architecture, Endpoint};
use machine_container::{ENROLMENT_FILE, ForwardedPort, MachineSpec, NetworkSpec};
use machine_pki::Secret;

use super::image::NodeImageDirectory;
use super::machine_files::MachineFiles;
use super::plan::VIRTUAL_IP;
use super::process;
use super::state::{self, ContainerSettings, LocalCluster, LocalMachine};
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// Checks that this host can run containers, from `image` if one is given.
pub(super) fn check_host(image: Option<&NodeImageDirectory>, uplink: bool) -> Result<(), Failure> {
    let mut missing = machine_container::missing_requirements(uplink);
    if image.is_some_and(|image| image.emulator.architecture != Architecture::NATIVE) {
        missing.push(format!("a node image for {}", Architecture::NATIVE));
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "cannot run container machines, because these requirements are not met:\n  - {}",
        missing.join("\n  - ")
    )))
}

/// Returns the first ID of a range that neither `cluster` nor another local cluster uses.
pub(super) fn free_host_ids(cluster: &LocalCluster, random_hex: &str) -> Result<u32, Failure> {
    let others = state::load_all_clusters()?;
    let others = others.iter().filter_map(|(_, state)| state.as_ref().ok());
    let machines = others.chain([cluster]).flat_map(|state| &state.machines);
    let taken: Vec<_> = machines.filter_map(|one| one.first_host_id).collect();
    let subordinate = ["/etc/subuid", "/etc/subgid"]
        .map(|path| std::fs::read_to_string(path).unwrap_or_default())
        .join("\n");
    let random = random_hex
        .get(..8)
        .and_then(|hex| u32::from_str_radix(hex, 16).ok());
    machine_container::choose_first_host_id(random.unwrap_or(0), &taken, &subordinate).ok_or_else(
        || {
            Failure::failed("this host has no free range of user IDs for another container machine")
                .with_next_step(
                    "destroy a local cluster, or shorten the ranges in /etc/subuid and /etc/subgid",
                )
        },
    )
}

fn machine_dir(machine_files: &MachineFiles) -> PathBuf {
    machine_files.file("container")
}

fn network_file(folder: &Path, name: &str) -> PathBuf {
    folder.join("network").join(name)
}

/// Whether [`create_directory`] has completed for this machine, so that its volumes must be kept.
pub(super) fn has_directory(machine_files: &MachineFiles) -> bool {
    machine_dir(machine_files).join(ENROLMENT_FILE).is_file()
}

/// Replaces a stopped machine's directory with one that has only the enrolment bundle. The launcher
/// then creates empty volumes.
pub(super) fn create_directory(
    machine_files: &MachineFiles,
    bundle: &Secret,
) -> Result<(), Failure> {
    clean_up(machine_files)?;
    let directory = machine_dir(machine_files);
    let bundle_file = directory.join(ENROLMENT_FILE);
    if directory.exists() {
        // The bundle goes first, so that the next start finishes an interrupted removal.
        let _ = std::fs::remove_file(&bundle_file);
        std::fs::remove_dir_all(&directory).map_err(|error| {
            let reason = files::describe_io_error(&error);
            Failure::failed(format!("cannot remove {}: {reason}", directory.display()))
        })?;
    }
    files::create_dirs(&directory, FilePermissions::Owner)?;
    files::write_atomically(
        &bundle_file,
        bundle.expose().as_bytes(),
        FilePermissions::Owner,
    )
}

/// Powers on `machines` in parallel, and first the cluster's network if necessary.
pub(super) async fn start(
    folder: &Path,
    state: &LocalCluster,
    settings: &ContainerSettings,
    machines: &[&LocalMachine],
) -> Result<(), Failure> {
    let _lock = files::lock(&network_file(folder, "lock"))?;
    let network_pid = ensure_network(folder, state, settings).await?;
    let start = async |machine: &&LocalMachine| {
        let machine_files = MachineFiles::new(folder, machine);
        let spec = machine_spec(&machine_files, machine, settings, network_pid)?;
        let started = machine_container::start_machine(&spec, &machine_files.console_log()).await;
        started.map_err(|error| {
            Failure::failed(format!("cannot start machine {}: {error:#}", machine.name))
        })
    };
    join_all(machines.iter().map(start))
        .await
        .into_iter()
        .collect()
}

fn machine_spec(
    machine_files: &MachineFiles,
    machine: &LocalMachine,
    settings: &ContainerSettings,
    network_pid: i32,
) -> Result<MachineSpec, Failure> {
    let address = machine.address.as_ref().and_then(|text| text.parse().ok());
    let (address, first_host_id) = address.zip(machine.first_host_id).ok_or_else(|| {
        let name = &machine.name;
        Failure::failed(format!(
            "cluster.json lacks the address or the user ID of {name}"
        ))
    })?;
    let forward = |host_port, port| ForwardedPort {
        host_port,
        destination: SocketAddrV4::new(address, port),
    };
    Ok(MachineSpec {
        directory: machine_dir(machine_files),
        pid_file: machine_files.file("pid"),
        image: settings.image.clone(),
        state_bytes: u64::from(settings.disk) << 30,
        uuid: machine.uuid(),
        first_host_id,
        mac_address: machine.mac_address(0),
        address,
        has_uplink: settings.uplink,
        network_pid,
        forwarded_ports: vec![
            forward(machine.api_port, machined_proto::PORT),
            forward(
                machine.kubernetes_port,
                Endpoint::DEFAULT_KUBERNETES_API_PORT,
            ),
        ],
    })
}

/// Starts the cluster's network process unless it is running, and returns its PID.
async fn ensure_network(
    folder: &Path,
    state: &LocalCluster,
    settings: &ContainerSettings,
) -> Result<i32, Failure> {
    let (pid_file, log) = (network_file(folder, "pid"), network_file(folder, "log"));
    let running = || process::running_pid_from_file(&pid_file).map(|pid| pid.as_raw_pid());
    if let Some(pid) = running() {
        return Ok(pid);
    }
    let to_virtual_ip = |host_port| ForwardedPort {
        host_port,
        destination: SocketAddrV4::new(VIRTUAL_IP, Endpoint::DEFAULT_KUBERNETES_API_PORT),
    };
    let spec = NetworkSpec {
        pid_file: pid_file.clone(),
        running_launcher: running_launcher(folder, state),
        has_uplink: settings.uplink,
        forwarded_ports: state.shared_port.map(to_virtual_ip).into_iter().collect(),
    };
    let failed = |reason: String| {
        Failure::failed(format!("cannot start the cluster's network: {reason}"))
            .with_next_step(format!("read {}", log.display()))
    };
    let started = machine_container::start_network(&spec, &log).await;
    started.map_err(|error| failed(format!("{error:#}")))?;
    running().ok_or_else(|| failed("its process has exited".to_owned()))
}

/// Whether this is a cluster of containers whose network process is not running.
pub(super) fn lacks_network(folder: &Path, state: &LocalCluster) -> bool {
    state.containers.is_some()
        && process::running_pid_from_file(&network_file(folder, "pid")).is_none()
}

fn running_launcher(folder: &Path, state: &LocalCluster) -> Option<i32> {
    let mut machines = state.machines.iter();
    let pid = machines.find_map(|machine| MachineFiles::new(folder, machine).running_pid());
    pid.map(|pid| pid.as_raw_pid())
}

/// Removes the cgroups that a killed launcher has left. Does nothing for a virtual machine.
pub(super) fn clean_up(machine_files: &MachineFiles) -> Result<(), Failure> {
    machine_container::clean_up_machine(&machine_dir(machine_files)).map_err(|error| {
        let name = machine_files.name();
        Failure::failed(format!("cannot clean up after machine {name}: {error:#}"))
    })
}

/// Stops the network process if no machine is running.
pub(super) async fn stop_unused_network(
    folder: &Path,
    state: &LocalCluster,
) -> Result<(), Failure> {
    if state.containers.is_none() {
        return Ok(());
    }
    let _lock = files::lock(&network_file(folder, "lock"))?;
    match running_launcher(folder, state) {
        Some(_) => Ok(()),
        None => stop_network(folder).await,
    }
}

/// Stops the network process, if the cluster has one.
pub(super) async fn stop_network(folder: &Path) -> Result<(), Failure> {
    process::stop_by_pid_file(&network_file(folder, "pid"), "the network process").await
}
