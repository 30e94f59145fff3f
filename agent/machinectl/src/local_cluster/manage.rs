//! Implements `machinectl cluster list`, `cluster stop` and `cluster destroy`.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::machine_files::MachineFiles;
use super::state::{self, LocalCluster, LocalMachine, SECRETS_FILE};
use super::{backend, container};
use crate::client::session;
use crate::failure::Failure;
use crate::output::{self, OutputArgs, format_table};
use crate::{command, files};

/// Prints the machines of all local clusters, including clusters whose creation was interrupted.
pub(crate) fn print_local_cluster_machines(output: OutputArgs) -> Result<(), Failure> {
    let mut found = Vec::new();
    for (folder, state) in state::load_all_clusters()? {
        match state {
            Ok(state) => found.push((folder, state)),
            // The state file is written first, so a directory without one holds no cluster.
            Err(_) if !state::has_state_file(&folder) => {}
            Err(failure) => {
                let name = folder.file_name().unwrap_or_default().to_string_lossy();
                let destroy_command = command!("machinectl cluster destroy {}", name);
                crate::tell!(
                    "{failure}: remove the unreadable local cluster with {destroy_command}"
                );
            }
        }
    }
    found.sort_by(|a, b| a.1.name.cmp(&b.1.name));
    let value = found.iter().map(|(folder, state)| {
        let machines = state.machines.iter().map(|machine| {
            json!({
                "name": machine.name,
                "running": MachineFiles::new(folder, machine).running_pid().is_some(),
                "machineApi": format!("127.0.0.1:{}", machine.api_port),
                "kubernetesApi": format!("127.0.0.1:{}", machine.kubernetes_port),
            })
        });
        json!({
            "name": state.name,
            "backend": if state.containers.is_some() { "container" } else { "qemu" },
            "folder": folder,
            "machines": machines.collect::<Vec<_>>(),
        })
    });
    let value = value.collect();
    output::print_result(output.format, &value, || {
        let rows = found.iter().flat_map(|(folder, state)| {
            state.machines.iter().map(move |machine| {
                let running = MachineFiles::new(folder, machine).running_pid().is_some();
                vec![
                    state.name.clone(),
                    machine.name.clone(),
                    if running {
                        "running".into()
                    } else {
                        "stopped".into()
                    },
                    format!("127.0.0.1:{}", machine.api_port),
                    format!("127.0.0.1:{}", machine.kubernetes_port),
                ]
            })
        });
        format_table(
            &[
                "CLUSTER",
                "MACHINE",
                "STATE",
                "MACHINE API",
                "KUBERNETES API",
            ],
            rows,
        )
    })
}

/// Returns the directory and the stored state of the local cluster `name`.
pub(super) fn load_cluster(name: &str) -> Result<(PathBuf, LocalCluster), Failure> {
    let folder = state::cluster_dir(name)?;
    if folder.symlink_metadata().is_err() {
        return Err(Failure::usage(format!("there is no local cluster {name}"))
            .with_next_step("machinectl cluster list"));
    }
    let state = LocalCluster::load(&folder)?;
    Ok((folder, state))
}

/// Returns the cluster's machine with the given name, or an error that lists the valid names.
fn find_machine<'a>(state: &'a LocalCluster, name: &str) -> Result<&'a LocalMachine, Failure> {
    let found = state.machines.iter().find(|machine| machine.name == name);
    found.ok_or_else(|| {
        let names: Vec<_> = state.machines.iter().map(|m| m.name.as_str()).collect();
        Failure::usage(format!(
            "local cluster {} has no machine {name}",
            state.name
        ))
        .with_next_step(format!(
            "use one of these machine names: {}",
            names.join(", ")
        ))
    })
}

/// Returns the machine named `machine_name`, or all machines of the cluster if it is `None`.
pub(super) fn select_machines<'a>(
    state: &'a LocalCluster,
    machine_name: Option<&str>,
) -> Result<Vec<&'a LocalMachine>, Failure> {
    match machine_name {
        Some(name) => Ok(vec![find_machine(state, name)?]),
        None => Ok(state.machines.iter().collect()),
    }
}

/// Powers off one or all machines of a local cluster, without a clean shutdown.
pub(crate) async fn power_off_machines(
    name: &str,
    machine_name: Option<&str>,
) -> Result<(), Failure> {
    let (folder, state) = load_cluster(name)?;
    for machine in select_machines(&state, machine_name)? {
        let machine_files = MachineFiles::new(&folder, machine);
        let message = match machine_files.running_pid() {
            Some(_) => "powered off",
            None => "already powered off",
        };
        backend::power_off(&machine_files).await?;
        crate::tell!("{}: {message}", machine.name);
    }
    container::stop_unused_network(&folder, &state).await
}

/// Stops a local cluster's machines, and deletes its directory and its context.
pub(crate) async fn destroy_local_cluster(name: &str) -> Result<(), Failure> {
    let folder = state::cluster_dir(name)?;
    if folder.symlink_metadata().is_err() {
        return Err(
            Failure::usage(format!("there is no local cluster {name} to destroy"))
                .with_next_step("machinectl cluster list"),
        );
    }
    // No machine is started before the state file is written. If the file is unreadable, the
    // machines are found by their files in the directory.
    let all_machine_files = match LocalCluster::load(&folder) {
        Ok(state) => {
            let machines = state.machines.iter();
            machines
                .map(|machine| MachineFiles::new(&folder, machine))
                .collect()
        }
        Err(failure) if state::has_state_file(&folder) => {
            crate::tell!("{failure}");
            MachineFiles::from_pid_files(&folder)
        }
        Err(_) => Vec::new(),
    };
    for machine_files in &all_machine_files {
        backend::power_off(machine_files).await?;
        crate::tell!("{}: stopped", machine_files.name());
    }
    container::stop_network(&folder).await?;
    remove_context(name, &folder)?;
    std::fs::remove_dir_all(&folder).map_err(|error| {
        Failure::failed(format!(
            "cannot remove the local cluster's directory {}: {}",
            folder.display(),
            files::describe_io_error(&error)
        ))
    })?;
    crate::tell!("removed {}", folder.display());
    Ok(())
}

/// Removes the context only if it still has this cluster's CA, because another cluster may have
/// taken the name.
fn remove_context(name: &str, folder: &Path) -> Result<(), Failure> {
    let Ok(secrets) = crate::cluster_file::documents::read_secrets(&folder.join(SECRETS_FILE))
    else {
        return Ok(());
    };
    let mut contexts = session::load_contexts_for_update()?;
    let ours = contexts
        .find(name)
        .is_some_and(|context| context.ca.trim() == secrets.machine_ca.issuing_certificate.trim());
    if ours {
        contexts.remove(name)?;
        contexts.save()?;
    }
    Ok(())
}
