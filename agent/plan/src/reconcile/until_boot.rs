//! Finds the config changes that take full effect only after a reboot, such as kernel state left by
//! an earlier config and new kernel arguments.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use machine_config::MachineConfig;

use crate::render;

/// A config setting that takes full effect only after the next reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePendingReboot {
    /// The path of the setting in the config, such as `machine.sysctls`.
    pub field: &'static str,
    /// A description of the machine's state until the reboot.
    pub description: String,
}

impl Display for ChangePendingReboot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.description)
    }
}

/// The facts that were fixed when the machine booted.
#[derive(Debug, Default)]
pub struct BootFacts<'a> {
    /// The kernel arguments of the current boot that came from a config.
    pub arguments: &'a [&'a str],
    /// The names of the merged extensions. With `None`, extensions are not compared.
    pub extensions: Option<&'a [String]>,
    /// The machine's total memory in kB, if known.
    pub memory: Option<u64>,
}

/// Returns the settings of the config `active` that need a reboot. `earlier` lists the configs that
/// were active before it in this boot.
#[must_use]
pub fn changes_pending_reboot(
    earlier: &[&MachineConfig],
    active: &MachineConfig,
    booted: &BootFacts<'_>,
) -> Vec<ChangePendingReboot> {
    let mut all = Vec::new();
    let mut add = |field, description| all.push(ChangePendingReboot { field, description });
    let removed = |names_in: &dyn Fn(&MachineConfig) -> Vec<String>| -> Vec<String> {
        let previous: BTreeSet<_> = earlier.iter().flat_map(|config| names_in(config)).collect();
        let current = names_in(active);
        previous
            .into_iter()
            .filter(|one| !current.contains(one))
            .collect()
    };
    for name in removed(&|config| render::sysctl_names(config, booted.memory)) {
        add(
            "machine.sysctls",
            format!(
                "sysctl {name} was removed from the config, but keeps its current value until the next reboot"
            ),
        );
    }
    for module in removed(&render::kernel_modules_to_load) {
        add(
            "machine.kernelModules",
            format!(
                "kernel module {module} was removed from the config, but stays loaded until the next reboot"
            ),
        );
    }
    for path in removed(&mount_paths) {
        add(
            "machine.volumes",
            format!("volume {path} stays mounted until the next reboot"),
        );
    }
    for rule in removed(&|config| config.hardware().udev_rules.clone()) {
        let description = format!(
            "devices keep the effects of the removed udev rule until the next reboot: {rule}"
        );
        add("machine.udevRules", description);
    }
    for name in removed(&cert_san_names) {
        let description = format!(
            "the API server's certificate still includes the removed name {name} until the next reboot"
        );
        add("cluster.apiServer.certSANs", description);
    }
    if !active.has_node_load_balancer()
        && earlier.iter().any(|config| config.has_node_load_balancer())
    {
        let description =
            "this node's components keep using the local load balancer until the next reboot"
                .to_owned();
        add("cluster.nodeLoadBalancer", description);
    }
    if (booted.extensions).is_some_and(|merged| merged != active.hardware().extensions) {
        let description = "the changed extensions apply only after machinectl reboot";
        add("machine.extensions", description.to_owned());
    }
    let arguments = &active.hardware().kernel_arguments;
    if *arguments != booted.arguments {
        let shown = match booted.arguments {
            [] => "none".to_owned(),
            some => some.join(" "),
        };
        add(
            "machine.kernelArguments",
            format!(
                "the changed kernel arguments apply only after the next reboot; the running \
                 kernel was booted with these extra arguments: {shown}"
            ),
        );
    }
    all
}

fn mount_paths(config: &MachineConfig) -> Vec<String> {
    let volumes = config.data_volumes().iter();
    volumes.map(|volume| volume.mount_path.clone()).collect()
}

fn cert_san_names(config: &MachineConfig) -> Vec<String> {
    let names = config.api_server().cert_sans.iter();
    names.map(ToString::to_string).collect()
}
