//! Finds the sysctls and kernel modules of a config that the kernel rejected, from the logs of the
//! units that apply them. This module does no I/O.

use machine_config::MachineConfig;

/// The systemd unit that applies `machine.sysctls`.
pub const SYSCTL_UNIT: &str = "systemd-sysctl.service";
/// The systemd unit that loads `machine.kernelModules`.
pub const MODULES_LOAD_UNIT: &str = "systemd-modules-load.service";

/// A kernel or hardware setting from the config that could not be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedKernelSetting {
    /// The name of the sysctl or module, or of the systemd unit if the failure is not about a
    /// setting in the config.
    pub name: String,
    /// The error that the kernel or the unit reported.
    pub why: String,
}

/// The result and log of a systemd unit that applies kernel or hardware settings.
#[derive(Debug, Default)]
pub struct UnitResultAndLog {
    /// Whether the unit exited with an error. A missing kernel module does not cause one.
    pub failed: bool,
    /// The unit's last journal lines. Empty unless a setting may have failed.
    pub log: Vec<String>,
}

/// Returns the config's sysctls and kernel modules that could not be applied. systemd silently
/// skips a sysctl that the kernel lacks, so `exists` checks for its path below `/proc/sys`.
pub fn rejected_sysctls_and_modules(
    config: &MachineConfig,
    sysctl: &UnitResultAndLog,
    modules: &UnitResultAndLog,
    exists: impl Fn(&str) -> bool,
) -> Vec<RejectedKernelSetting> {
    let mut found = Vec::new();
    let mut note = |name: &str, why: String| {
        let name = name.to_owned();
        found.push(RejectedKernelSetting { name, why });
    };
    let mut explained = [false; 2];
    for (name, value) in config.sysctls() {
        let (path, value) = (sysctl_path(name), value.trim());
        if !exists(&path) {
            note(name, "the running kernel has no such sysctl".to_owned());
        // Match the value too, because an earlier value of this sysctl may have been rejected in
        // the same boot.
        } else if let Some(line) = last_line_quoting(&sysctl.log, &[&path, value]) {
            note(
                name,
                format!("the kernel rejected the value `{value}`: {}", reason(line)),
            );
            explained[0] = true;
        }
    }
    for module in config.kernel_modules() {
        let is_failure = |line: &&String| line.starts_with("Failed");
        if let Some(line) = last_line_quoting(&modules.log, &[module]).filter(is_failure) {
            note(module, line.clone());
            explained[1] = true;
        }
    }
    // If no setting in the config explains a unit's failure, one of the OS image's built-in
    // settings failed.
    let units = [(SYSCTL_UNIT, sysctl), (MODULES_LOAD_UNIT, modules)];
    for ((unit, unit_log), explained) in units.into_iter().zip(explained) {
        if unit_log.failed && !explained {
            let last = unit_log.log.last().map_or(
                "the unit that applies the sysctls or loads the kernel modules failed without \
                 logging a reason",
                |line| line,
            );
            note(unit, last.to_owned());
        }
    }
    found
}

/// Returns the last log line that contains all `words` in single quotes, which is how systemd logs
/// names and values.
fn last_line_quoting<'a>(log: &'a [String], words: &[&str]) -> Option<&'a String> {
    let has = |line: &&String| words.iter().all(|word| line.contains(&format!("'{word}'")));
    log.iter().rev().find(has)
}

fn reason(line: &str) -> &str {
    line.rsplit_once("': ").map_or(line, |(_, reason)| reason)
}

/// Converts a sysctl name to its path below `/proc/sys`. Whichever of `.` and `/` comes first is
/// the separator, and the other stands for a literal dot.
fn sysctl_path(name: &str) -> String {
    let first = name.find(['.', '/']).map(|at| &name[at..=at]);
    match first {
        Some(".") => {
            let swap = |c| match c {
                '.' => '/',
                '/' => '.',
                other => other,
            };
            name.chars().map(swap).collect()
        }
        _ => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  sysctls: {vm.swappiness: \"500\", net.ipv4.conf.eth0/100.rp_filter: \"2\", vm.no_such: \"1\"}
  kernelModules: [no_such_module, nbd]
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: v1.37.3
";

    fn rejected_names_and_reasons(
        sysctl: &UnitResultAndLog,
        modules: &UnitResultAndLog,
    ) -> Vec<(String, String)> {
        let config = machine_config::parse_and_validate(CONFIG.as_bytes())
            .unwrap()
            .config;
        let exists = |path: &str| path != "vm/no_such";
        let found = rejected_sysctls_and_modules(&config, sysctl, modules, exists).into_iter();
        found.map(|refused| (refused.name, refused.why)).collect()
    }

    fn unit_log(failed: bool, lines: &[&str]) -> UnitResultAndLog {
        let log = lines.iter().map(|line| (*line).to_owned()).collect();
        UnitResultAndLog { failed, log }
    }

    #[test]
    fn each_rejected_sysctl_and_module_is_reported_with_its_reason() {
        let sysctl = [
            "Couldn't write '500' to 'vm/swappiness': Invalid argument",
            "Couldn't write '7' to 'net/ipv4/conf/eth0.100/rp_filter': Invalid argument",
        ];
        let modules = [
            "Inserted module 'nbd'",
            "Failed to find module 'no_such_module'",
        ];
        let own = |name: &str, why: &str| (name.to_owned(), why.to_owned());
        assert_eq!(
            rejected_names_and_reasons(&unit_log(true, &sysctl), &unit_log(false, &modules)),
            [
                own("vm.no_such", "the running kernel has no such sysctl"),
                own(
                    "vm.swappiness",
                    "the kernel rejected the value `500`: Invalid argument"
                ),
                own("no_such_module", "Failed to find module 'no_such_module'"),
            ],
            "the value 7 belongs to an earlier config"
        );
    }

    #[test]
    fn load_failure_of_a_module_not_in_the_config_is_reported_under_the_unit_name() {
        let config = CONFIG.replace(", vm.no_such: \"1\"", "");
        let config = machine_config::parse_and_validate(config.as_bytes())
            .unwrap()
            .config;
        let quiet = UnitResultAndLog::default();
        assert_eq!(
            rejected_sysctls_and_modules(&config, &quiet, &quiet, |_| true),
            []
        );
        let modules = unit_log(true, &["Failed to insert module 'overlay': No such device"]);
        let found = rejected_sysctls_and_modules(&config, &quiet, &modules, |_| true);
        assert_eq!(found[0].name, MODULES_LOAD_UNIT);
        assert!(found[0].why.contains("'overlay'"));
    }
}
