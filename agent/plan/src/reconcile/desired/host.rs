//! Maps the host's rendered files to the systemd units that read them.

use machine_config::MachineConfig;

use super::DesiredUnit;
use crate::extensions::storage::{STORAGE_PLAN_FILE, STORAGE_UNIT, StoragePlan};
use crate::extensions::{DEFAULT_SET_FILE, EXTENSIONS_UNIT};
use crate::facts::HostFacts;
use crate::network::ethernet::ETHERNET_UNIT;
use crate::render;
use crate::render::files::RenderedFile;

// Each systemd unit with the path prefix of the files that it reads. The network comes first, so
// that the machine stays reachable for a corrected config even if a later unit fails. Extensions
// come next, because they may bring the modules, rules and drivers that the later units need.
const UNIT_CONFIG_PATHS: [(&str, &str); 16] = [
    ("systemd-networkd.service", "/etc/systemd/network/"),
    (EXTENSIONS_UNIT, "/etc/machined-extensions/"),
    ("systemd-modules-load.service", "/etc/modules-load.d/"),
    ("systemd-sysctl.service", "/etc/sysctl.d/"),
    (ETHERNET_UNIT, "/etc/machined-ethernet/"),
    ("systemd-resolved.service", "/etc/systemd/resolved.conf.d/"),
    (
        "systemd-timesyncd.service",
        "/etc/systemd/timesyncd.conf.d/",
    ),
    (STORAGE_UNIT, "/etc/machined-storage/"),
    ("machined-volumes.service", "/etc/machined/"),
    ("machined-devices.service", "/etc/udev/rules.d/"),
    ("machined-watchdog.service", "/etc/systemd/system.conf.d/"),
    ("machined-kernel-arguments.service", "/etc/kernel/"),
    ("machined-swap.service", "/etc/machined-swap/"),
    ("iscsid.service", "/etc/iscsi/"),
    ("machined-syslog.service", "/etc/machined-syslog/"),
    ("systemd-netlogd.service", "/etc/systemd/netlogd"),
];

pub(super) fn host_units_and_files(
    config: &MachineConfig,
    facts: &HostFacts,
) -> (Vec<DesiredUnit>, Vec<RenderedFile>) {
    let network = config
        .network()
        .with_cloud_init_fallback(&facts.seed_network);
    let mut files = render::host_files_with_network(config, &network, facts.memory);
    files.extend(render::kernel_cmdline_file(config, facts.kernel_arguments));
    files.extend(render::fallback_time_servers_file(config, &facts.platform));
    let default_set = facts.extensions.default_set.iter();
    files.extend(
        default_set.map(|set| RenderedFile::world_readable(DEFAULT_SET_FILE, format!("{set}\n"))),
    );
    let active: Vec<_> = facts.extensions.versions.keys().cloned().collect();
    let storage = StoragePlan::new(config, &active).to_json();
    files.extend(storage.map(|text| RenderedFile::world_readable(STORAGE_PLAN_FILE, text)));
    let mut unit = |(name, prefix): (&'static str, &'static str)| {
        let (unit_files, others) = files.drain(..).partition(|f| f.path.starts_with(prefix));
        files = others;
        DesiredUnit::new(name, prefix, unit_files)
    };
    let units = UNIT_CONFIG_PATHS.into_iter().map(&mut unit).collect();
    (units, files)
}
