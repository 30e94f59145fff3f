//! Finds the udev rules, watchdog, kernel arguments, swap and NIC settings of a config that could not
//! be applied, from their units' logs. This module does no I/O.

use machine_config::MachineConfig;

use super::kernel::{RejectedKernelSetting, UnitResultAndLog};

/// The systemd units that apply `machine.udevRules`, `machine.watchdog`, `machine.kernelArguments`,
/// `machine.swap` and `machine.network.ethernet`, in that order.
pub const HARDWARE_SETTINGS_UNITS: [&str; 5] = [
    "machined-devices.service",
    "machined-watchdog.service",
    "machined-kernel-arguments.service",
    "machined-swap.service",
    "machined-ethernet.service",
];

/// Returns each invalid udev rule, and each other setting whose unit failed.
pub fn rejected_hardware_settings(
    config: &MachineConfig,
    [rules, watchdog, arguments, swap, ethernet]: &[UnitResultAndLog; 5],
) -> Vec<RejectedKernelSetting> {
    let hardware = config.hardware();
    let mut found = Vec::new();
    // udev logs at least one line per invalid rule, such as `/etc/udev/rules.d/90-machined.rules:2
    // Invalid operator for SUBSYSTEM.`, and a summary line after each run with errors. Only the
    // last run is about the current config.
    let mut runs = rules
        .log
        .rsplit(|line| line.ends_with("rules check failed."));
    let last = runs.find(|run| !run.is_empty()).filter(|_| rules.failed);
    let lines = last.into_iter().flatten();
    let lines = lines.filter_map(|line| line.split_once(".rules:")?.1.split_once(' '));
    for (number, why) in lines {
        let index = number
            .parse::<usize>()
            .ok()
            .and_then(|number| number.checked_sub(1));
        let Some(index) = index.filter(|index| *index < hardware.udev_rules.len()) else {
            continue;
        };
        let rejected = RejectedKernelSetting {
            name: format!("udevRules[{index}]"),
            why: format!("udev rejected the rule: {why}"),
        };
        if !found
            .iter()
            .any(|one: &RejectedKernelSetting| one.name == rejected.name)
        {
            found.push(rejected);
        }
    }
    let others = [
        ("watchdog", hardware.watchdog.is_some(), watchdog),
        (
            "kernelArguments",
            !hardware.kernel_arguments.is_empty(),
            arguments,
        ),
        // These are always checked, because removing a setting can fail too.
        ("swap", true, swap),
        ("network.ethernet", true, ethernet),
    ];
    for (name, wanted, unit) in others {
        if wanted && unit.failed {
            let last = unit.log.last();
            found.push(RejectedKernelSetting {
                name: name.to_owned(),
                why: last
                    .map_or(
                        "the systemd unit that applies this hardware setting failed without \
                         logging a reason",
                        |line| line,
                    )
                    .to_owned(),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_udev_rule_is_reported_by_its_index_in_the_config() {
        let text = include_str!("../../../config/tests/documents/accepted/least.yaml").replacen(
            "machine:\n",
            "machine:\n  udevRules: ['A==\"b\", C=\"d\"', 'SUBSYSTEM=\"block\"']\n  watchdog: \
             {timeout: 1m}\n",
            1,
        );
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let unit_log = |failed, lines: &[&str]| UnitResultAndLog {
            failed,
            log: lines.iter().map(|line| (*line).to_owned()).collect(),
        };
        let lines = [
            "/etc/udev/rules.d/90-machined.rules:1 of an earlier config",
            "/etc/udev/rules.d/90-machined.rules: udev rules check failed.",
            "/etc/udev/rules.d/90-machined.rules:2 Invalid operator for SUBSYSTEM.",
            "/etc/udev/rules.d/90-machined.rules:9 where there is no rule",
            "/etc/udev/rules.d/90-machined.rules: udev rules check failed.",
        ];
        let found = rejected_hardware_settings(
            &config,
            &[
                unit_log(true, &lines),
                unit_log(true, &["none"]),
                unit_log(true, &[]),
                unit_log(false, &[]),
                unit_log(true, &["cannot set rx ring size"]),
            ],
        );
        let names: Vec<_> = found.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(names, ["udevRules[1]", "watchdog", "network.ethernet"]);
        assert_eq!(
            rejected_hardware_settings(&config, &std::array::from_fn(|_| unit_log(false, &lines))),
            []
        );
    }
}
