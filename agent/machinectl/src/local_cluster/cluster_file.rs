//! Writes a local cluster's `cluster.yaml`, and finds the config with which a machine is enrolled.
//!
//! A cluster of containers has only the cluster file. A cluster of virtual machines also has one
//! config file for each machine.

use std::path::{Path, PathBuf};

use machine_cluster::file::{ClusterOutline, MachineState, OutlineMachine};
use machine_config::Role;
use machine_pki::Secret;

use super::options::CreateClusterArgs;
use super::plan::VIRTUAL_IP;
use super::state::{LocalCluster, LocalMachine, SECRETS_FILE};
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::files;
use crate::secrets_file::SecretsKeyArgs;

/// Returns the path of the cluster file in a cluster's directory.
pub(super) fn path(folder: &Path) -> PathBuf {
    folder.join("cluster.yaml")
}

/// Returns the path of a virtual machine's own config file.
pub(super) fn machine_config_path(folder: &Path, machine: &LocalMachine) -> PathBuf {
    folder.join(format!("{}.yaml", machine.name))
}

fn machines_with_roles<'a>(
    state: &'a LocalCluster,
    args: &CreateClusterArgs,
) -> impl Iterator<Item = (&'a LocalMachine, Role)> + use<'a> {
    let control_planes = std::iter::repeat_n(Role::ControlPlane, args.control_planes.into());
    let roles = control_planes.chain(std::iter::repeat(Role::Worker));
    state.machines.iter().zip(roles)
}

/// Returns the cluster file of a new cluster of containers.
pub(super) fn for_containers(
    state: &LocalCluster,
    args: &CreateClusterArgs,
    version: &str,
) -> String {
    let first = state
        .machines
        .first()
        .and_then(|one| one.address.as_deref());
    let endpoint = if args.control_planes > 1 {
        format!("virtualIP: {{address: {VIRTUAL_IP}}}")
    } else {
        format!("controlPlaneEndpoint: {}", first.unwrap_or_default())
    };
    let (name, has_no_workers) = (&state.name, args.workers == 0);
    let mut text = format!(
        "apiVersion: machined/v1
kind: Cluster
name: {name:?}
secrets: {SECRETS_FILE}
config:
  machine:
    # The host reaches the machines through forwarded ports.
    certSANs: [127.0.0.1]
  cluster:
    {endpoint}
    kubernetesVersion: {version}
    allowSchedulingOnControlPlanes: {has_no_workers}
    apiServer:
      certSANs: [127.0.0.1]
    # In a user namespace, iptables cannot load the rules for more than about 50 Services.
    proxy: {{mode: nftables}}
machines:
"
    );
    for (machine, role) in machines_with_roles(state, args) {
        text += &machine_entry(machine, role.as_str());
    }
    text
}

/// Returns the line of `machines` for a container machine.
pub(super) fn machine_entry(machine: &LocalMachine, role: &str) -> String {
    let (name, port) = (&machine.name, machine.api_port);
    let ip = machine.address.as_deref().unwrap_or_default();
    format!("  {name}: {{role: {role}, address: \"127.0.0.1:{port}\", nodeIP: {ip}}}\n")
}

/// Returns the cluster file that renders the `configs` of a new cluster of virtual machines.
pub(super) fn for_virtual_machines(
    state: &LocalCluster,
    args: &CreateClusterArgs,
    configs: &[Secret],
) -> String {
    let machines = machines_with_roles(state, args).zip(configs);
    let machines = machines.map(|((machine, role), config)| OutlineMachine {
        name: machine.name.clone(),
        role,
        address: format!("127.0.0.1:{}", machine.api_port),
        config: Some(config.clone()),
    });
    let outline = ClusterOutline {
        name: state.name.clone(),
        secrets: SECRETS_FILE.to_owned(),
        cluster_fields: Vec::new(),
        machines: machines.collect(),
    };
    outline.to_yaml()
}

/// Returns a machine's config with its secrets, and the file that the config comes from: a
/// virtual machine's own config file, unless the cluster file was changed later.
pub(super) fn read_config(
    folder: &Path,
    machine: &LocalMachine,
) -> Result<(Secret, PathBuf), Failure> {
    let (own_file, cluster_file) = (machine_config_path(folder, machine), path(folder));
    let modified = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let is_virtual_machine = machine.first_host_id.is_none();
    if is_virtual_machine && modified(&own_file) >= modified(&cluster_file) && own_file.exists() {
        return Ok((Secret::new(files::read_text(&own_file)?), own_file));
    }
    let cluster = ClusterFile::read(&cluster_file, None, &SecretsKeyArgs::default())?;
    let (_, config) = cluster.present_machine(&machine.name)?;
    Ok((cluster.with_secrets(config)?, cluster_file))
}

/// Returns the names of the machines that the cluster file marks as removed or gone.
pub(super) fn removed_machines(folder: &Path) -> Vec<String> {
    let file = ClusterFile::read(&path(folder), None, &SecretsKeyArgs::default());
    let entries = file.iter().flat_map(|file| &file.definition.machines);
    entries
        .filter(|entry| entry.state != MachineState::Present)
        .map(|entry| entry.name.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use machine_config::{ClusterSecrets, generate};

    use super::super::plan::{self, tests::args};
    use super::super::probe::MeasuredVmSpeed;
    use super::super::state::ContainerSettings;
    use super::*;

    const SIZES: [(u8, u8); 4] = [(1, 0), (1, 2), (3, 0), (3, 1)];

    fn secrets() -> ClusterSecrets {
        let text = generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap()
    }

    fn parse(text: &str, secrets: &ClusterSecrets) -> ClusterFile {
        let (path, keys) = (Path::new("cluster.yaml"), SecretsKeyArgs::default());
        let parsed = ClusterFile::from_bytes(path, text.as_bytes(), Some(secrets.clone()), &keys);
        parsed.unwrap_or_else(|invalid| panic!("{}\n{text}", invalid.failure))
    }

    #[test]
    fn cluster_file_of_virtual_machines_renders_their_configs() {
        let secrets = secrets();
        for ((control_planes, workers), accelerated) in SIZES
            .into_iter()
            .flat_map(|size| [(size, true), (size, false)])
        {
            let args = args(control_planes, workers);
            let state = plan::new_local_cluster_state(&args, None).unwrap();
            let speed = MeasuredVmSpeed {
                accelerated,
                factor: 5.0,
            };
            let configs =
                plan::generate_configs(&state, &secrets, &args, "v1.37.3", speed).unwrap();
            let file = parse(&for_virtual_machines(&state, &args, &configs), &secrets);
            for (machine, config) in state.machines.iter().zip(configs) {
                let own = machine_config::parse_and_validate(config.expose().as_bytes()).unwrap();
                assert_eq!(file.configs.get(&machine.name).unwrap().config, own.config);
            }
        }
    }

    #[test]
    fn cluster_file_of_containers_is_valid_without_warnings() {
        let secrets = secrets();
        for (control_planes, workers) in SIZES {
            let args = args(control_planes, workers);
            let settings = ContainerSettings {
                image: "image".into(),
                disk: 12,
                uplink: false,
            };
            let state = plan::new_local_cluster_state(&args, Some(settings)).unwrap();
            let file = parse(&for_containers(&state, &args, "v1.37"), &secrets);
            assert_eq!(file.warnings(), [""; 0]);
            assert_eq!(file.context_nodes(), plan::context_nodes(&state));
            for (_, rendered) in file.present_configs() {
                assert_eq!(
                    rendered.config.virtual_ip().is_some(),
                    state.shared_port.is_some()
                );
            }
        }
    }
}
