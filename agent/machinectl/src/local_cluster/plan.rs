//! Plans a local cluster: the names, ports and addresses of its machines, and their configs.

use std::net::{Ipv4Addr, TcpListener};

use machine_config::generate::{self, ClusterGenerationInput, NodeHostnameAndRole};
use machine_config::{ClusterSecrets, KubernetesVersion, Role};
use machine_pki::Secret;
use serde_json::{Value, json};

use super::container;
use super::options::CreateClusterArgs;
use super::probe::MeasuredVmSpeed;
use super::state::{ContainerSettings, LocalCluster, LocalMachine};
use crate::client::target::ContextNode;
use crate::failure::Failure;
use crate::files;

/// The address that QEMU's user-mode network assigns to its only guest.
const SINGLE_NODE_ADDRESS: &str = "10.0.2.15";
/// The first three octets of the network between the machines. The range is reserved for
/// documentation, so it hides no real network.
const SHARED_NETWORK_PREFIX: &str = "198.51.100";
/// Longer timeouts, by component, for several emulated control planes on one host. etcd's values
/// are in milliseconds and keep its ratio of ten heartbeats per election timeout; the leader
/// election leases outlast a slow renewal.
const EMULATED_HA_EXTRA_ARGS: [(&str, &[(&str, &str)]); 4] = [
    // The load balancer's health check is a TLS handshake, which takes seconds while another
    // machine boots.
    ("apiServer", &[("shutdown-delay-duration", "15s")]),
    (
        "etcd",
        &[
            ("heartbeat-interval", "1000"),
            ("election-timeout", "10000"),
        ],
    ),
    ("controllerManager", LONG_LEASE_ARGS),
    ("scheduler", LONG_LEASE_ARGS),
];
const LONG_LEASE_ARGS: &[(&str, &str)] = &[
    ("leader-elect-lease-duration", "120s"),
    ("leader-elect-renew-deadline", "90s"),
    ("leader-elect-retry-period", "15s"),
];
/// The VRRP advertisement interval for emulated machines, whose advertisements are sometimes late.
const EMULATED_VRRP_INTERVAL_MS: u32 = 1000;
/// The virtual IP of a local cluster with several control planes.
pub(super) const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
/// The last octet of the first machine's address.
const FIRST_ADDRESS: usize = 11;

/// Returns the machines' hostnames: control planes (`cp1`, …), then workers (`w1`, …).
pub(super) fn machine_names(args: &CreateClusterArgs) -> impl Iterator<Item = String> {
    let control_planes = (1..=args.control_planes).map(|number| format!("cp{number}"));
    control_planes.chain((1..=args.workers).map(|number| format!("w{number}")))
}

/// Builds the state of a new cluster, with an ID, free host ports and an address for each machine.
/// `containers` is `None` for virtual machines.
pub(super) fn new_local_cluster_state(
    args: &CreateClusterArgs,
    containers: Option<ContainerSettings>,
) -> Result<LocalCluster, Failure> {
    let needs_shared_port = match containers {
        Some(_) => args.control_planes > 1,
        None => machine_names(args).count() > 1,
    };
    let mut state = LocalCluster {
        name: args.name.clone(),
        shared_port: None,
        machines: Vec::new(),
        boots: None,
        containers,
    };
    if needs_shared_port {
        let [port] = free_ports(&state)?;
        state.shared_port = Some(port);
    }
    for name in machine_names(args) {
        state.machines.push(new_machine(&state, name)?);
    }
    Ok(state)
}

/// Returns a further machine for the cluster.
pub(super) fn new_machine(state: &LocalCluster, name: String) -> Result<LocalMachine, Failure> {
    let id = machine_pki::random_id().map_err(|error| {
        Failure::failed(format!("cannot generate an ID for machine {name}: {error}"))
    })?;
    let [api_port, kubernetes_port] = free_ports(state)?;
    let is_container = state.containers.is_some();
    let octet = FIRST_ADDRESS + state.machines.len();
    let first_host_id = is_container.then(|| container::free_host_ids(state, &id));
    Ok(LocalMachine {
        name,
        api_port,
        kubernetes_port,
        address: (is_container || state.shared_port.is_some())
            .then(|| format!("{SHARED_NETWORK_PREFIX}.{octet}")),
        first_host_id: first_host_id.transpose()?,
        id,
    })
}

/// Returns distinct TCP ports that are currently free, and that the cluster does not use yet.
fn free_ports<const COUNT: usize>(state: &LocalCluster) -> Result<[u16; COUNT], Failure> {
    let machines = state.machines.iter();
    let used = machines.flat_map(|machine| [machine.api_port, machine.kubernetes_port]);
    let used: Vec<_> = used.chain(state.shared_port).collect();
    // All ports stay bound until the last is found, so the search ends.
    let mut held = Vec::new();
    let mut next_port = || loop {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        held.push(listener);
        if !used.contains(&port) {
            return Ok(port);
        }
    };
    let mut ports = [0; COUNT];
    for port in &mut ports {
        *port = next_port().map_err(|error| {
            Failure::failed(format!(
                "cannot find a free TCP port on this host for the local cluster: {}",
                files::describe_io_error(&error)
            ))
        })?;
    }
    Ok(ports)
}

/// Returns the value of `cluster.kubernetesVersion`: the minor version, unless the user named a
/// version.
pub(super) fn configured_version(args: &CreateClusterArgs, version: &str) -> String {
    match (&args.kubernetes_version, version.parse()) {
        (None, Ok(version)) => KubernetesVersion::to_minor_string(version),
        _ => version.to_owned(),
    }
}

/// Returns the context entries for the machines, with their forwarded API ports on localhost.
pub(super) fn context_nodes(state: &LocalCluster) -> Vec<ContextNode> {
    let node = |machine: &LocalMachine| ContextNode {
        name: machine.name.clone(),
        address: format!("127.0.0.1:{}", machine.api_port),
    };
    state.machines.iter().map(node).collect()
}

/// Generates each virtual machine's config, including its secrets, in the order of `state.machines`.
pub(super) fn generate_configs(
    state: &LocalCluster,
    secrets: &ClusterSecrets,
    args: &CreateClusterArgs,
    version: &str,
    speed: MeasuredVmSpeed,
) -> Result<Vec<Secret>, Failure> {
    let first = state
        .machines
        .first()
        .and_then(|first| first.address.as_deref());
    let control_planes = state.machines.iter();
    let control_planes = control_planes.take(usize::from(args.control_planes));
    let virtual_ip = (args.control_planes > 1).then(|| VIRTUAL_IP.to_string());
    let node_descriptions =
        state
            .machines
            .iter()
            .enumerate()
            .map(|(index, machine)| NodeHostnameAndRole {
                hostname: machine.name.clone(),
                role: if index < usize::from(args.control_planes) {
                    Role::ControlPlane
                } else {
                    Role::Worker
                },
            });
    let description = ClusterGenerationInput {
        name: state.name.clone(),
        endpoint: format!(
            "{}:6443",
            virtual_ip
                .as_deref()
                .or(first)
                .unwrap_or(SINGLE_NODE_ADDRESS)
        ),
        control_planes: control_planes.filter_map(|m| m.address.clone()).collect(),
        virtual_ip,
        kubernetes_version: configured_version(args, version),
        nodes: node_descriptions.collect(),
        // This host reaches the APIs through forwarded ports on localhost.
        cert_sans: vec!["127.0.0.1".into()],
        node_subnets: first
            .iter()
            .map(|_| format!("{SHARED_NETWORK_PREFIX}.0/24"))
            .collect(),
        encrypt_disks: args.encrypt,
        // Otherwise a cluster without workers could not run any workload.
        allow_scheduling_on_control_planes: args.workers == 0,
        ..ClusterGenerationInput::default()
    };
    let generated =
        generate::generate_node_documents(&description, secrets, std::time::SystemTime::now())
            .map_err(|error| Failure::refused(error.to_string()))?;
    let disabled_flags = flags_to_disable(args, version, speed);
    let streams = generated
        .iter()
        .zip(&state.machines)
        .map(|(documents, machine)| {
            let config = adapt_config(
                &documents.config,
                machine,
                &disabled_flags,
                emulated_start_timeout(state, speed),
            );
            let config = config.map_err(|error| {
                Failure::failed(format!(
                    "cannot generate the config of the local cluster's virtual machine {}: {error}",
                    machine.name
                ))
            })?;
            Ok(Secret::new(format!(
                "{config}---\n{}",
                documents.secrets.expose()
            )))
        });
    streams.collect()
}

/// Returns the flags to set to `false` without KVM, as pairs of component and flag. They disable
/// features that an emulated machine is too slow for and a small cluster does not need
/// (docs/decisions/0008).
fn flags_to_disable(
    args: &CreateClusterArgs,
    version: &str,
    speed: MeasuredVmSpeed,
) -> Vec<(&'static str, &'static str)> {
    if speed.accelerated {
        return Vec::new();
    }
    let mut all = Vec::new();
    // With several control planes, leader election must stay on, or each would act as the leader.
    if args.control_planes == 1 {
        all.push(("controllerManager", "leader-elect"));
        all.push(("scheduler", "leader-elect"));
    }
    let version = version.parse::<KubernetesVersion>();
    if version.is_ok_and(|version| !version.is_at_least_minor(25)) {
        all.push(("apiServer", "enable-priority-and-fairness"));
    }
    all
}

/// Returns the control plane's startup timeout in seconds, or `None` with KVM. It is kubeadm's four
/// minutes, scaled by the host's slowness and by the number of machines that share its CPUs.
fn emulated_start_timeout(state: &LocalCluster, speed: MeasuredVmSpeed) -> Option<u64> {
    let machines = u64::try_from(state.machines.len()).unwrap_or(1);
    let seconds = speed.scaled_timeout(240 * machines).as_secs();
    (!speed.accelerated).then(|| seconds.clamp(240, 3600))
}

/// Adapts a generated config to this virtual machine: its NICs, disabled flags and longer timeouts.
fn adapt_config(
    config: &str,
    machine: &LocalMachine,
    disabled_flags: &[(&str, &str)],
    start_timeout: Option<u64>,
) -> Result<String, Box<dyn std::error::Error>> {
    let mut value: Value = serde_saphyr::from_str(config)?;
    // Two NICs: one to this host, and one to the other machines.
    if let Some(address) = &machine.address {
        value["machine"]["network"] = json!({
            "interfaces": [
                { "hardwareAddress": machine.mac_address(0), "dhcp": true },
                { "hardwareAddress": machine.mac_address(1), "addresses": [format!("{address}/24")] },
            ],
        });
    }
    if value["machine"]["role"] == "controlplane" {
        for (component, name) in disabled_flags {
            value["cluster"][component]["extraArgs"] = json!([{ "name": name, "value": "false" }]);
        }
        if let Some(seconds) = start_timeout {
            value["cluster"]["apiServer"]["timeoutForControlPlane"] = format!("{seconds}s").into();
        }
        // Several emulated control planes receive each other's messages late.
        if value["cluster"]["virtualIP"].is_object() && start_timeout.is_some() {
            value["cluster"]["virtualIP"]["advertIntervalMilliseconds"] =
                EMULATED_VRRP_INTERVAL_MS.into();
            for (component, arguments) in EMULATED_HA_EXTRA_ARGS {
                let arguments = arguments
                    .iter()
                    .map(|(name, value)| json!({ "name": name, "value": value }));
                value["cluster"][component]["extraArgs"] = [
                    value["cluster"][component]["extraArgs"]
                        .as_array()
                        .cloned()
                        .unwrap_or_default(),
                    arguments.collect(),
                ]
                .concat()
                .into();
            }
        }
    }
    Ok(serde_saphyr::to_string(&value)?)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::local_cluster::options::{BackendChoice, VmHardware};

    pub(crate) fn args(control_planes: u8, workers: u8) -> CreateClusterArgs {
        CreateClusterArgs {
            control_planes,
            name: "local".into(),
            image: "image".into(),
            image_digest: None,
            backend: BackendChoice::Qemu,
            uplink: false,
            dry_run: false,
            workers,
            kubernetes_version: None,
            encrypt: false,
            size: VmHardware {
                memory: 4096,
                cpus: None,
                disk: 12,
                firmware: false,
            },
        }
    }

    #[test]
    fn without_kvm_single_control_plane_leader_election_and_old_api_fairness_are_disabled() {
        let speed = |accelerated| MeasuredVmSpeed {
            accelerated,
            factor: 1.0,
        };
        let (one, three) = (args(1, 0), args(3, 0));
        let fairness = ("apiServer", "enable-priority-and-fairness");
        assert_eq!(flags_to_disable(&one, "v1.20.2", speed(false)).len(), 3);
        assert_eq!(flags_to_disable(&one, "v1.20.2", speed(true)), []);
        assert_eq!(flags_to_disable(&one, "v1.25.0", speed(false)).len(), 2);
        assert_eq!(
            flags_to_disable(&three, "v1.20.2", speed(false)),
            [fairness]
        );
    }

    #[test]
    fn generated_config_of_every_local_machine_is_valid() {
        let text = generate::generate_secrets_yaml(std::time::SystemTime::now()).unwrap();
        let secrets = machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap();
        for (control_planes, workers, accelerated) in [
            (1, 0, true),
            (1, 0, false),
            (1, 2, true),
            (1, 2, false),
            (3, 0, false),
            (3, 2, false),
        ] {
            let args = args(control_planes, workers);
            let count = usize::from(control_planes + workers);
            let state = new_local_cluster_state(&args, None).unwrap();
            let speed = MeasuredVmSpeed {
                accelerated,
                factor: 1.0,
            };
            let newest = KubernetesVersion::NEWEST.to_string();
            let documents = generate_configs(&state, &secrets, &args, &newest, speed).unwrap();
            assert_eq!(documents.len(), count);
            for (document, machine) in documents.iter().zip(&state.machines) {
                let bundle =
                    machine_config::parse_and_validate(document.expose().as_bytes()).unwrap();
                assert_eq!(bundle.config.hostname().to_string(), machine.name);
                let (config, _) = document.expose().split_once("\n---\n").unwrap();
                let config: Value = serde_saphyr::from_str(config).unwrap();
                let control_plane = bundle.config.role().is_control_plane();
                assert_eq!(control_plane, machine.name.starts_with("cp"));
                let emulated = MeasuredVmSpeed {
                    accelerated: false,
                    ..speed
                };
                for (component, name) in flags_to_disable(&args, &newest, emulated) {
                    let no = json!({ "name": name, "value": "false" });
                    let given = config["cluster"][component]["extraArgs"].as_array();
                    let disabled = given.is_some_and(|given| given.contains(&no));
                    assert_eq!(disabled, !accelerated && control_plane, "{component}");
                }
                assert_eq!(
                    bundle.config.network().interfaces.len(),
                    if count == 1 { 0 } else { 2 }
                );
            }
            let mut ports: Vec<u16> = state
                .machines
                .iter()
                .flat_map(|m| [m.api_port, m.kubernetes_port])
                .collect();
            ports.extend(state.shared_port);
            let count = ports.len();
            ports.sort_unstable();
            ports.dedup();
            assert_eq!(ports.len(), count);
        }
    }
}
