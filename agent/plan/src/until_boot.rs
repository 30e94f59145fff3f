//! Finds the config changes that take full effect only after a reboot, such as kernel state left by
//! an earlier config and new kernel arguments.

use std::collections::BTreeSet;
use std::fmt::{self, Display};

use machine_config::MachineConfig;

use crate::render;

/// A config setting that takes full effect only after the next reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UntilBoot {
    /// The path of the setting in the config, such as `machine.sysctls`.
    pub field: &'static str,
    /// A description of the machine's state until the reboot.
    pub what: String,
}

impl Display for UntilBoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.what)
    }
}

/// The facts that were fixed when the machine booted.
#[derive(Debug, Default)]
pub struct Booted<'a> {
    /// The kernel arguments of the current boot that came from a config.
    pub arguments: &'a [&'a str],
    /// The machine's total memory in kB, if known.
    pub memory: Option<u64>,
}

/// Returns the settings of the config `active` that need a reboot. `earlier` lists the configs that
/// were active before it in this boot.
#[must_use]
pub fn until_boot(
    earlier: &[&MachineConfig],
    now: &MachineConfig,
    booted: &Booted<'_>,
) -> Vec<UntilBoot> {
    let mut all = Vec::new();
    let mut say = |field, what| all.push(UntilBoot { field, what });
    let left = |of: &dyn Fn(&MachineConfig) -> Vec<String>| -> Vec<String> {
        let were: BTreeSet<_> = earlier.iter().flat_map(|config| of(config)).collect();
        let are = of(now);
        were.into_iter().filter(|one| !are.contains(one)).collect()
    };
    for name in left(&|config| render::sysctl_names(config, booted.memory)) {
        say("machine.sysctls", format!("sysctl {name} keeps its current value until the next reboot"));
    }
    for module in left(&render::module_names) {
        say("machine.kernelModules", format!("kernel module {module} stays loaded until the next reboot"));
    }
    for place in left(&mounted) {
        say("machine.volumes", format!("volume {place} stays mounted until the next reboot"));
    }
    for rule in left(&|config| config.hardware().udev_rules.clone()) {
        let what = format!("devices keep the effects of the removed udev rule until the next reboot: {rule}");
        say("machine.udevRules", what);
    }
    for name in left(&certified) {
        let what = format!("the API server's certificate still includes {name} until the next reboot");
        say("cluster.apiServer.certSANs", what);
    }
    if !now.node_load_balancer() && earlier.iter().any(|config| config.node_load_balancer()) {
        let what = "this node's components keep using the local load balancer until the next reboot".to_owned();
        say("cluster.nodeLoadBalancer", what);
    }
    let arguments = &now.hardware().kernel_arguments;
    if *arguments != booted.arguments {
        let shown = match booted.arguments {
            [] => "none".to_owned(),
            some => some.join(" "),
        };
        say(
            "machine.kernelArguments",
            format!("the running kernel was booted with these extra arguments: {shown}"),
        );
    }
    all
}

fn mounted(config: &MachineConfig) -> Vec<String> {
    let volumes = config.volumes().iter();
    volumes.map(|volume| volume.mount_path.clone()).collect()
}

fn certified(config: &MachineConfig) -> Vec<String> {
    let names = config.api_server().cert_sans.iter();
    names.map(ToString::to_string).collect()
}
