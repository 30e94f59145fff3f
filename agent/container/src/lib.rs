//! Runs the node image as containers, for `machinectl cluster create --backend container`.
//!
//! Each machine has a *launcher* process, which replaces the firmware, the boot loader and the
//! initrd. Each cluster has a *network* process, which holds the bridge between the machines. Both
//! are the calling program, started with [`HELPER_ARGUMENT`], and both outlive their caller. SIGTERM
//! to a launcher cuts the machine's power.
//!
//! Invariants:
//!
//! - The image's programs run only in a user namespace whose IDs are unprivileged on the host.
//! - Mounts, loop devices and links belong to the processes' own namespaces, so the kernel removes
//!   them when the processes end. Only cgroups outlast a killed launcher; [`clean_up_machine`]
//!   removes them.

#[cfg(target_os = "linux")]
mod linux;
mod spec;
#[cfg(not(target_os = "linux"))]
mod unsupported;

#[cfg(target_os = "linux")]
pub use linux::{clean_up_machine, missing_requirements, run_helper, start_machine, start_network};
pub use spec::{
    ENROLMENT_FILE, ForwardedPort, GATEWAY, MachineSpec, NetworkSpec, choose_first_host_id,
};
#[cfg(not(target_os = "linux"))]
pub use unsupported::{
    clean_up_machine, missing_requirements, run_helper, start_machine, start_network,
};

/// The first argument with which the program must call [`run_helper`], before it starts a thread.
pub const HELPER_ARGUMENT: &str = "--container-helper";
