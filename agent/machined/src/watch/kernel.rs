//! What the kernel did not take of a config: pure, from what the units that hand it over have logged.

use machine_config::MachineConfig;

/// Who makes the settings of `machine.sysctls`.
pub const SYSCTL: &str = "systemd-sysctl.service";
/// Who loads `machine.kernelModules`.
pub const MODULES: &str = "systemd-modules-load.service";

/// A setting that is not in effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelRefusal {
    /// The parameter or module; the unit, where it is none of the config's.
    pub name: String,
    /// What the kernel, or the unit, says.
    pub why: String,
}

/// What one of those units has to say.
#[derive(Debug, Default)]
pub struct UnitLog {
    /// Whether it has ended with an error. For a module that is not there it does not.
    pub failed: bool,
    /// Its last lines, where anything may be missing.
    pub log: Vec<String>,
}

/// Each setting of the config that was refused. A parameter that this kernel lacks is passed over by
/// systemd in silence, so whether it is there is asked by its path below `/proc/sys`.
pub fn refused(
    config: &MachineConfig,
    sysctl: &UnitLog,
    modules: &UnitLog,
    exists: impl Fn(&str) -> bool,
) -> Vec<KernelRefusal> {
    let mut found = Vec::new();
    let mut note = |name: &str, why: String| {
        let name = name.to_owned();
        found.push(KernelRefusal { name, why });
    };
    let mut explained = [false; 2];
    for (name, value) in config.sysctls() {
        let (path, value) = (path(name), value.trim());
        if !exists(&path) {
            note(name, "this kernel has no such parameter".to_owned());
        // An earlier value of the same parameter may have been refused in this boot, too.
        } else if let Some(line) = last(&sysctl.log, &[&path, value]) {
            note(name, format!("`{value}` is refused: {}", reason(line)));
            explained[0] = true;
        }
    }
    for module in config.kernel_modules() {
        let complains = |line: &&String| line.starts_with("Failed");
        if let Some(line) = last(&modules.log, &[module]).filter(complains) {
            note(module, line.clone());
            explained[1] = true;
        }
    }
    // One of the machine's own.
    let units = [(SYSCTL, sysctl), (MODULES, modules)];
    for ((unit, said), explained) in units.into_iter().zip(explained) {
        if said.failed && !explained {
            let last = said
                .log
                .last()
                .map_or("it ended with an error", |line| line);
            note(unit, last.to_owned());
        }
    }
    found
}

/// The last line with all of these in quotation marks, as systemd writes names and values.
fn last<'a>(log: &'a [String], words: &[&str]) -> Option<&'a String> {
    let has = |line: &&String| words.iter().all(|word| line.contains(&format!("'{word}'")));
    log.iter().rev().find(has)
}

fn reason(line: &str) -> &str {
    line.rsplit_once("': ").map_or(line, |(_, reason)| reason)
}

/// Below `/proc/sys`. Whichever of `.` and `/` comes first separates, and the other stands for a dot.
fn path(name: &str) -> String {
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

    fn found(sysctl: &UnitLog, modules: &UnitLog) -> Vec<(String, String)> {
        let config = machine_config::read(CONFIG.as_bytes()).unwrap().config;
        let exists = |path: &str| path != "vm/no_such";
        let found = refused(&config, sysctl, modules, exists).into_iter();
        found.map(|refused| (refused.name, refused.why)).collect()
    }

    fn said(failed: bool, lines: &[&str]) -> UnitLog {
        let log = lines.iter().map(|line| (*line).to_owned()).collect();
        UnitLog { failed, log }
    }

    #[test]
    fn each_line_that_is_refused_has_its_reason() {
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
            found(&said(true, &sysctl), &said(false, &modules)),
            [
                own("vm.no_such", "this kernel has no such parameter"),
                own("vm.swappiness", "`500` is refused: Invalid argument"),
                own("no_such_module", "Failed to find module 'no_such_module'"),
            ],
            "the value 7 was an earlier config's"
        );
    }

    #[test]
    fn what_is_none_of_the_configs_is_said_by_its_unit() {
        let config = CONFIG.replace(", vm.no_such: \"1\"", "");
        let config = machine_config::read(config.as_bytes()).unwrap().config;
        let quiet = UnitLog::default();
        assert_eq!(refused(&config, &quiet, &quiet, |_| true), []);
        let modules = said(true, &["Failed to insert module 'overlay': No such device"]);
        let found = refused(&config, &quiet, &modules, |_| true);
        assert_eq!(found[0].name, MODULES);
        assert!(found[0].why.contains("'overlay'"));
    }
}
