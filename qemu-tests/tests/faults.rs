//! Injects faults that occur on real machines. Each fault must be reported on the console and in
//! the status, must lose no accepted config, and must clear when its cause is removed.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, Machine, Spec, TestDir, machinectl, machinectl_fails, put,
    restore_unconfigured, run,
};

// Binds the machine API's port before the agent can. The test stops this unit later.
const PORT_HOLDER_UNIT: &str = "[Unit]
Before=machined.service
[Service]
Type=exec
ExecStart=/usr/bin/socat TCP6-LISTEN:50000,ipv6only=0,reuseaddr,fork -
";

#[test]
fn injected_faults_are_named_in_status_and_clear_without_data_loss() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("faults")?);
    let home = test_dir.path();
    let (bundle, config) = generate_config_and_bundle(home)?;
    let enrolment = ("machined.enrolment".to_owned(), bundle);
    let spec = Spec {
        name: "cp1".to_owned(),
        credentials: vec![enrolment.clone()],
        shell: true,
        ..Spec::default()
    };
    let holder = "systemd.extra-unit.holder.service".to_owned();
    let first = Spec {
        credentials: vec![enrolment, (holder, PORT_HOLDER_UNIT.as_bytes().to_vec())],
        append: "systemd.wants=holder.service".to_owned(),
        ..spec.clone()
    };

    let mut machine = Machine::boot(&image, &test_dir, &first)?;
    let node = format!("cp1={}", machine.api);
    check_port_in_use(&mut machine)?;
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        60,
    )?;
    check_full_disk(home, &mut machine, &node, &config)?;
    check_system_bus_outage(home, &mut machine, &node)?;

    let corrupt = "printf ruin >/var/lib/machined/ledger/0000000003.generation && sync";
    machine.sh(corrupt, 30)?;
    machine.cut_power();
    let behind = Spec {
        clock: Some(time_at_offset("1 year ago")?),
        ..spec.clone()
    };
    let mut machine = Machine::boot(&image, &test_dir, &behind)?;
    let node = format!("cp1={}", machine.api);
    check_clock_behind_and_corrupt_generation(home, &mut machine, &node, &config)?;

    let corrupt = "for f in /var/lib/machined/ledger/*.generation; do printf ruin >$f; done; sync";
    machine.sh(corrupt, 30)?;
    machine.cut_power();
    let ahead = Spec {
        clock: Some(time_at_offset("13 months")?),
        ..spec
    };
    let mut machine = Machine::boot(&image, &test_dir, &ahead)?;
    let node = format!("cp1={}", machine.api);
    machine.console(
        "machined: state-unreadable ledger: this machine was configured",
        180,
    )?;
    machine.console("machined: maintenance", 60)?;
    check_clock_ahead(home, &mut machine, &node, &config)?;
    check_settings_rejected_by_components(home, &mut machine, &node, &config)?;

    test_dir.done();
    Ok(())
}

#[test]
fn unmountable_state_partition_is_reported_and_the_mount_is_retried() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("no-state")?);
    let spec = Spec {
        name: "cp1".to_owned(),
        shell: true,
        ..Spec::default()
    };
    let (mut machine, _) = restore_unconfigured(&image, &test_dir, &spec)?;
    let corrupt = "dd if=/dev/zero of=/dev/disk/by-partlabel/state bs=1M count=8 conv=fsync";
    machine.sh(corrupt, 60)?;
    machine.cut_power();
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console(
        "machined: state-unreadable /var: the state or etcd partition cannot",
        120,
    )?;
    machine.sh("mkfs.ext4 -q -F /dev/disk/by-partlabel/state", 120)?;
    machine.console("machined: state-unreadable /var is resolved", 120)?;
    machine.console("machined: maintenance", 60)?;
    machine.sh("systemctl is-active systemd-networkd.service", 30)?;
    test_dir.done();
    Ok(())
}

fn generate_config_and_bundle(home: &Path) -> anyhow::Result<(Vec<u8>, String)> {
    let at = |name: &str| home.join(name).display().to_string();
    let folder = at("demo");
    let gen_config = [
        "gen",
        "config",
        "--name",
        "demo",
        "--endpoint",
        "10.0.2.15:6443",
        "--control-planes",
        "cp1",
        "--node-subnets",
        "10.0.2.0/24",
        "-o",
        &folder,
    ];
    machinectl(home, &gen_config, 30)?;
    let (secrets, bundle) = (at("demo/secrets.yaml"), at("cp1.enrolment"));
    let gen_enrolment = [
        "gen",
        "enrolment",
        "cp1",
        "--secrets",
        &secrets,
        "-o",
        &bundle,
    ];
    machinectl(home, &gen_enrolment, 30)?;
    Ok((std::fs::read(bundle)?, at("demo/cp1.yaml")))
}

// The machine is in maintenance mode, and its clock is so far ahead that every client certificate
// has expired. When the clock is only a month ahead, the certificate is valid, and only a
// comparison with the client's clock reveals the error.
fn check_clock_ahead(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    let apply = ["apply-config", "-n", node, "-f", config];
    let refused = machinectl_fails(home, &apply, 60)?;
    ensure!(refused.stderr.contains("clock"), "{}", refused.stderr);
    machine.console(
        "machined: clock-wrong client certificate: the system clock reads ",
        30,
    )?;
    machine.sh(&format!("date -u -s {}", time_at_offset("1 month")?), 30)?;
    machinectl(home, &apply, 60)?;
    machine.console("machined: clock-wrong client certificate is resolved", 30)?;
    machine.console("config accepted as generation 5", 30)?;
    machine.console("machined: clock-wrong clock: the system clock reads ", 120)?;
    machine.sh(&format!("date -u -s {}", time_at_offset("now")?), 30)?;
    machine.console("machined: clock-wrong clock is resolved", 60)?;
    // The machine's own certificate is now not yet valid, so the agent issues a new one.
    let deadline = Deadline::new(90, "the machine to have a currently valid certificate");
    while machinectl(home, &["status", "-n", node], 60).is_err() {
        deadline.left()?;
    }
    Ok(())
}

/// Returns the time at an offset from now. The offset has the syntax of `date -d`.
fn time_at_offset(offset: &str) -> anyhow::Result<String> {
    let args = ["-u", "-d", offset, "+%Y-%m-%dT%H:%M:%S"];
    Ok(run(Path::new("date"), &args, &[], 10)?
        .stdout
        .trim()
        .to_owned())
}

/// Writes a copy of the config with `text` inserted after the line `machine:`, and returns its
/// path.
fn write_patched_config(
    home: &Path,
    name: &str,
    config: &str,
    text: &str,
) -> anyhow::Result<String> {
    let before = std::fs::read_to_string(config)?;
    let after = before.replacen("machine:\n", &format!("machine:\n{text}"), 1);
    ensure!(
        after != before,
        "the generated config has no `machine:` line"
    );
    let path = home.join(name);
    put(&path, &after)?;
    Ok(path.display().to_string())
}

/// Polls `machinectl status` until its output contains all of the expected strings.
fn wait_for_status(home: &Path, node: &str, expected: &[&str]) -> anyhow::Result<String> {
    let deadline = Deadline::new(120, format!("status with {expected:?}"));
    loop {
        let status = machinectl(home, &["status", "-n", node], 60)?;
        if expected.iter().all(|word| status.contains(word)) {
            return Ok(status);
        }
        deadline.left()?;
    }
}

fn check_port_in_use(machine: &mut Machine) -> anyhow::Result<()> {
    machine.console("machined: port-in-use port 50000: ", 180)?;
    machine.sh("systemctl stop holder.service", 30)?;
    machine.console("machined: port-in-use port 50000 is resolved", 30)?;
    machine.console("machined: maintenance", 30)?;
    // The agent must have waited for the port without restarting.
    machine.sh(
        "[ $(systemctl show -P NRestarts machined.service) = 0 ]",
        30,
    )?;
    Ok(())
}

/// An invalid duration, which makes containerd exit.
const INVALID_CONTAINERD_SETTINGS: &str = "  containerd:
    extraConfig: {plugins: {io.containerd.cri.v1.runtime: {drain_exec_sync_io_timeout: soon}}}
";

/// Unreachable servers, a NIC that does not exist, and a value that only the kubelet itself rejects
/// when it starts.
const BROKEN_SETTINGS: &str = "  network:
    interfaces: [{driver: virtio_net, dhcp: true}, {name: nosuch0, addresses: [198.51.100.9/24]}]
    nameservers: [198.51.100.53]
    timeServers: [198.51.100.123]
  syslog: {server: 'tcp://127.0.0.1:5514'}
  kubelet:
    extraArgs: {lock-file: /proc/kubelet.lock}
";

/// Each bad setting must affect only itself: the kubelet and its pods still run.
fn check_settings_rejected_by_components(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    // timesyncd starts from the latest time it has recorded, which is the wrong time from the
    // previous step.
    let forget = "find /var/lib/systemd/timesync -name clock -exec touch {} +";
    machine.sh(forget, 30)?;
    let bad = write_patched_config(home, "bad-settings.yaml", config, BROKEN_SETTINGS)?;
    machinectl(home, &["apply-config", "-n", node, "-f", &bad], 60)?;
    // The kubelet is not started until there is a pod to run.
    machinectl(home, &["bootstrap", "-n", node], 60)?;
    machine.console("machined: unit-crash-loop kubelet.service: ", 240)?;
    machine.console("machined: settings-refused kubelet: ", 60)?;
    let expected = [
        "settings-refused kubelet",
        "configures the component without extra settings",
        "unable to acquire file lock",
    ];
    wait_for_status(home, node, &expected)?;
    // No syslog server was listening until now. The earlier messages must still be delivered.
    for (command, seconds) in [
        (
            "(setsid socat -u TCP-LISTEN:5514,reuseaddr,fork OPEN:/run/collected,creat,append &)",
            30,
        ),
        (
            "until grep -q ' machined .*settings-refused' /run/collected; do sleep 1; done",
            90,
        ),
    ] {
        machine.sh(command, seconds)?;
    }
    machine.console("machined: unit-crash-loop kubelet.service is resolved", 240)?;
    machinectl(home, &["apply-config", "-n", node, "-f", config], 60)?;
    machine.console("machined: settings-refused kubelet is resolved", 60)?;
    let bad = write_patched_config(
        home,
        "bad-runtime.yaml",
        config,
        INVALID_CONTAINERD_SETTINGS,
    )?;
    machinectl(home, &["apply-config", "-n", node, "-f", &bad], 60)?;
    machine.console("machined: settings-refused containerd: ", 240)?;
    machine.console(
        "machined: unit-crash-loop containerd.service is resolved",
        240,
    )?;
    machinectl(home, &["apply-config", "-n", node, "-f", config], 60)?;
    machine.console("machined: settings-refused containerd is resolved", 60)?;
    Ok(())
}

// Allocates ever smaller files, until the blocks reserved for root are used up too.
const FILL_DISK: &str = "mkdir /var/filler; n=0; for s in 1G 64M 4M 256K 4K; do \
    while fallocate -l $s /var/filler/$n 2>/dev/null; do n=$((n+1)); done; done; df /var";

fn check_full_disk(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    machine.sh(FILL_DISK, 120)?;
    machine.console("machined: disk-full /var: ", 60)?;
    let text = "  sysctls:\n    vm.swappiness: \"7\"\n";
    let new = write_patched_config(home, "new.yaml", config, text)?;
    let refused = machinectl_fails(home, &["apply-config", "-n", node, "-f", &new], 60)?;
    for expected in [
        "/var/lib/machined/ledger",
        "the change was not saved",
        "free up space",
    ] {
        ensure!(
            refused.stderr.contains(expected),
            "the error does not contain {expected:?}: {}",
            refused.stderr
        );
    }
    let status = wait_for_status(home, node, &["disk-full /var"])?;
    ensure!(
        status.contains("free up disk space"),
        "the status has no next step: {status}"
    );
    machine.sh("rm -r /var/filler", 60)?;
    machine.console("machined: disk-full /var is resolved", 60)?;
    // The earlier config is intact, and the rejected config is accepted now.
    machinectl(home, &["apply-config", "-n", node, "-f", &new], 60)?;
    let history = machinectl(home, &["config", "history", "-n", node], 60)?;
    ensure!(
        history.lines().count() == 3,
        "expected two generations: {history}"
    );
    machinectl(home, &["apply-config", "-n", node, "-f", config], 60).map(drop)
}

fn check_system_bus_outage(home: &Path, machine: &mut Machine, node: &str) -> anyhow::Result<()> {
    machine.sh("systemctl stop dbus.socket dbus-broker.service", 60)?;
    machine.console("machined: bus-away system bus: ", 60)?;
    wait_for_status(home, node, &["bus-away system bus", "next:"])?;
    machine.sh("systemctl start dbus.socket dbus-broker.service", 60)?;
    machine.console("machined: bus-away system bus is resolved", 60)?;
    Ok(())
}

fn check_clock_behind_and_corrupt_generation(
    home: &Path,
    machine: &mut Machine,
    node: &str,
    config: &str,
) -> anyhow::Result<()> {
    machine.console(
        "cp1 is serving the machine API with config generation 2",
        180,
    )?;
    machine.console("machined: state-unreadable ledger: ", 60)?;
    machine.console("machined: clock-wrong clock: ", 60)?;
    // This request works only if the agent has advanced the clock far enough for both certificates
    // to be valid.
    let expected = ["clock-wrong", "state-unreadable", "0000000003.generation"];
    wait_for_status(home, node, &expected)?;
    machinectl(home, &["apply-config", "-n", node, "-f", config], 60)?;
    machine.console("machined: state-unreadable ledger is resolved", 60)?;
    // timesyncd creates this file when it has synchronized with an NTP server.
    machine.sh(
        "mkdir -p /run/systemd/timesync && touch /run/systemd/timesync/synchronized",
        30,
    )?;
    machine.console("machined: clock-wrong clock is resolved", 60)?;
    Ok(())
}
