//! Checks that the short forms of settings, as known from other tools, are equivalent to the long
//! forms.

#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

use machine_config::parse_and_validate;

const MACHINE: &str = "apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
  install: {disk: DISK}
  kubelet:
    extraArgs: ARGS
cluster:
  name: lab
  id: 0123456789abcdef
  controlPlaneEndpoint: 10.1.2.10:6443
  kubernetesVersion: v1.37.3
  virtualIP: ADDRESS
";

fn config([disk, args, address]: [&str; 3]) -> Result<machine_config::MachineConfig, String> {
    let text = MACHINE
        .replace("DISK", disk)
        .replace("ARGS", args)
        .replace("ADDRESS", address);
    let read = parse_and_validate(text.as_bytes());
    read.map(|bundle| bundle.config).map_err(|e| e.to_string())
}

#[test]
fn short_forms_of_disk_extra_args_and_virtual_ip_equal_the_long_forms() {
    let long = config([
        "{path: /dev/sda}",
        "[{name: v, value: '2'}, {name: log-flush-frequency, value: 10s}]",
        "{address: 10.1.2.10}",
    ]);
    let short = config(["/dev/sda", "{v: 2, log-flush-frequency: 10s}", "10.1.2.10"]);
    assert_eq!(short.unwrap(), long.unwrap());
}

#[test]
fn errors_in_short_form_extra_args_have_the_right_line_and_column() {
    for (args, problem) in [
        (
            "{v: 2, no-such-flag: x}",
            "8:23 machine.kubelet.extraArgs[1].name: ",
        ),
        (
            "{v: [2]}",
            "8:20 machine.kubelet.extraArgs[0].value: must be text, but is a list",
        ),
        (
            "{v: 1, v: 2}",
            "8:23 machine.kubelet.extraArgs.v: duplicate YAML key",
        ),
        (
            "{v: }",
            "8:18 machine.kubelet.extraArgs[0].value: must be text, but is nothing",
        ),
        (
            "v=2",
            "8:16 machine.kubelet.extraArgs: must be a list, but is text",
        ),
    ] {
        let found = config(["/dev/sda", args, "10.1.2.10"]).unwrap_err();
        assert!(found.contains(problem), "{args}: {found}");
    }
}

const WORKER: &str = "apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  network: {firewall: FIREWALL, interfaces: [{name: eth0, addresses: [10.1.2.21/24, 'fd00::21/64'], routes: ROUTES}]}
  watchdog: WATCHDOG
  swap: SWAP
  syslog: SYSLOG
  iscsi: ISCSI
  sysctls: SYSCTLS
  kubelet: {taints: TAINTS, nodeLabels: LABELS}
cluster:
  name: lab
  id: 0123456789abcdef
  controlPlaneEndpoint: 10.1.2.10:6443
  kubernetesVersion: v1.37.3
  dns: DNS
  networkAddon: ADDON
";

fn worker(fields: &[(&str, &str)]) -> Result<machine_config::MachineConfig, String> {
    let long = [
        ("FIREWALL", "{enabled: false}"),
        (
            "ROUTES",
            "[{to: 0.0.0.0/0, via: 10.1.2.1}, {to: '::/0', via: 'fd00::1'}]",
        ),
        ("WATCHDOG", "{timeout: 30s}"),
        ("SWAP", "{size: 8GiB}"),
        ("SYSLOG", "{server: 'tcp://10.1.2.9'}"),
        ("ISCSI", "{enabled: true}"),
        (
            "SYSCTLS",
            "{vm.max_map_count: 262144, kernel.core_pattern: a=b}",
        ),
        (
            "TAINTS",
            "[{key: example.com/db, value: 'yes', effect: NoSchedule}, {key: slow, effect: NoExecute}]",
        ),
        ("LABELS", "{disk: ssd, empty: ''}"),
        ("DNS", "{enabled: false}"),
        ("ADDON", "{type: none}"),
    ];
    let mut text = WORKER.to_owned();
    for (field, value) in fields.iter().chain(&long) {
        text = text.replacen(field, value, 1);
    }
    let read = parse_and_validate(text.as_bytes());
    read.map(|bundle| bundle.config).map_err(|e| e.to_string())
}

#[test]
fn each_short_form_parses_to_the_same_config_as_its_long_form() {
    let long = worker(&[]).unwrap();
    for short in [
        ("FIREWALL", "false"),
        (
            "ROUTES",
            "[{to: default, via: 10.1.2.1}, {to: default, via: 'fd00::1'}]",
        ),
        ("WATCHDOG", "30s"),
        ("SWAP", "8GiB"),
        ("SYSLOG", "'tcp://10.1.2.9'"),
        ("ISCSI", "True"),
        (
            "SYSCTLS",
            "[vm.max_map_count = 262144, 'kernel.core_pattern=a=b']",
        ),
        (
            "TAINTS",
            "['example.com/db=yes:NoSchedule', 'slow:NoExecute']",
        ),
        ("LABELS", "[disk=ssd, empty=]"),
        ("DNS", "false"),
        ("ADDON", "none"),
    ] {
        assert_eq!(worker(&[short]).as_ref(), Ok(&long), "{short:?}");
    }
}

#[test]
fn invalid_short_forms_are_rejected_with_the_field_path() {
    for (field, value, problem) in [
        (
            "TAINTS",
            "['slow']",
            "12:22 machine.kubelet.taints[0]: must be a mapping, but is text (write the fields \
             indented on the following lines: key, value, effect)",
        ),
        (
            "TAINTS",
            "['slow:NoShedule']",
            "taints[0].effect: invalid value \"NoShedule\"; expected one of NoSchedule, \
             PreferNoSchedule, NoExecute (did you mean NoSchedule?)",
        ),
        (
            "TAINTS",
            "['slow:NoSchedule-']",
            "(did you mean NoSchedule?)",
        ),
        (
            "LABELS",
            "[disk]",
            "machine.kubelet.nodeLabels: must be a mapping, but is a list",
        ),
        ("LABELS", "[a=b, a=c]", "nodeLabels.a: duplicate YAML key"),
        (
            "DNS",
            "'false'",
            "cluster.dns: must be a mapping, but is text",
        ),
        ("ADDON", "cilium", "manifests (did you mean none?)"),
        (
            "SWAP",
            "true",
            "machine.swap.size: is not a valid disk size",
        ),
        (
            "ROUTES",
            "[{to: default}]",
            "a default route needs a gateway",
        ),
    ] {
        let found = worker(&[(field, value)]).unwrap_err();
        assert!(found.contains(problem), "{value}: {found}");
    }
}

#[test]
fn kubernetes_version_without_patch_matches_any_patch_but_fails_with_a_custom_registry() {
    let with = |version: &str, more: &str| {
        let text = MACHINE
            .replace("DISK", "/dev/sda")
            .replace("ARGS", "{}")
            .replace("ADDRESS", "10.1.2.10")
            .replace("v1.37.3", &format!("{version}{more}"));
        let read = parse_and_validate(text.as_bytes());
        read.map(|bundle| bundle.config).map_err(|e| e.to_string())
    };
    let wants = |config: &str, image: &str| {
        let config = with(config, "").unwrap();
        config.matches_kubernetes_version(image.parse().unwrap())
    };
    assert!(wants("v1.37", "v1.37.3") && wants("v1.37", "v1.37.9"));
    assert!(wants("v1.36", "v1.36.7") && !wants("v1.36", "v1.37.3"));
    assert!(wants("v1.37.3", "v1.37.3") && !wants("v1.37.3", "v1.37.4"));
    let error = with("v1.37", "\n  image: registry.example/k8s").unwrap_err();
    let newest = machine_config::KubernetesVersion::NEWEST.to_string();
    assert!(
        error.contains("must include the patch version") && error.contains(&newest),
        "{error}"
    );
    for wrong in ["v1.", "v1.19", "1.37", "v1.x", "v1.037"] {
        assert!(with(wrong, "").is_err(), "{wrong}");
    }
}
