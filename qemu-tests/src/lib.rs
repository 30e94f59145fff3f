//! Support library for the end-to-end tests. It provides QEMU VMs and container machines that run
//! real images. It uses only the binaries of the code under test.

mod architecture;
mod bays;
mod cloud;
mod command;
pub mod conformance;
mod containers;
mod deadline;
pub mod disk_rig;
mod emulation;
mod hypervisor;
mod local;
mod lone;
pub mod netns;
mod pods;
mod pool_machines;
mod qmp;
mod random;
mod recipes;
mod registry;
mod releases;
mod repository;
mod requests;
mod routed;
mod seed;
mod serial;
mod server;
mod shell;
mod snapshot;
mod storage;
mod tofu;
mod tpm;
mod two_nodes;
mod vm;
mod web;

pub use bays::{DiskBays, NvmeDisk};
pub use cloud::CloudHardware;
pub use command::{
    Background, CleanupCommand, CommandOutput, apply, binary, gen_config, gen_config_to_boot,
    gen_enrolment, kubectl, machinectl, machinectl_command, machinectl_fails, other_machinectl,
    run, run_quietly,
};
pub use containers::ContainerCluster;
pub use deadline::{Deadline, slowdown_factor, until};
pub use emulation::emulated;
pub use hypervisor::Hypervisor;
pub use local::LocalCluster;
pub use lone::{
    boot_until, bootstrap_cluster, lone_control_plane, ready_kubeconfig, restore_ready_cluster,
    restore_unconfigured, reusable_control_plane, wait_until_settled,
};
pub use pods::{ensure_pod_resolves_names, pods_ready, until_kubectl_prints};
pub use pool_machines::{Credentials, SimulatedMachines};
pub use random::Random;
pub use recipes::{chart_recipe, manual_example};
pub use registry::{PushedImage, Registry, peer_script};
pub use releases::{UPGRADE_TIMEOUT, boot_upgradable, built_file, release, upgrade};
pub use repository::{Repository, SecretsFormat, private_lines};
pub use requests::ApiRequests;
pub use routed::{
    OUTSIDE_ADDRESS, RoutedCluster, RoutedNode, Topology, enter_routed_network, tunnel,
};
pub use seed::{add_network_config, add_static_address, create_seed_disk, create_seed_iso};
pub use server::{Server, empty_disk};
pub use snapshot::{RoutedStage, Stage, cached_files};
pub use storage::Storage;
pub use tofu::Tofu;
pub use two_nodes::TwoNodes;
pub use vm::{Image, Lan, Machine, REGISTRY, Spec, TestDir};
pub use web::serve;

/// Writes a test file, without syncing it to disk.
pub fn put(path: &std::path::Path, text: &str) -> anyhow::Result<()> {
    use std::io::Write;
    let mut file = std::fs::File::create(path)?;
    Ok(file.write_all(text.as_bytes())?)
}
