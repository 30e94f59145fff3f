//! Tests the settings that a container machine gets, and the settings that it refuses.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use machine_config::MachineConfig;
use machine_plan::facts::HostFacts;
use machine_plan::provision::reset::{StorageInventory, WipeScope, preview_reset};
use machine_plan::reconcile::config_change::check_works_in_container;
use machine_plan::reconcile::desired::DesiredState;

/// Returns a control plane's config with these lines in its `machine` section.
fn config(lines: &str) -> MachineConfig {
    support::config(&format!(
        "apiVersion: machined/v1\nkind: MachineConfig\n\
         machine:\n  role: controlplane\n  hostname: cp1\n  {lines}\n\
         cluster:\n  name: demo\n  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0\n  \
         controlPlaneEndpoint: 192.0.2.10\n  kubernetesVersion: v1.37\n"
    ))
}

/// Returns the text of all rendered files and objects.
fn rendered(config: &MachineConfig, container: bool) -> String {
    let facts = HostFacts {
        container,
        ..support::facts(config)
    };
    let desired = DesiredState::new(config, &support::secrets(), &facts, None, None);
    let files = desired.files().map(|file| file.content.expose().to_owned());
    let objects = desired.objects.wanted.iter().map(ToString::to_string);
    files.chain(objects).collect()
}

#[test]
fn only_a_container_machine_gets_the_settings_for_a_user_namespace() {
    let [real, container] = [false, true].map(|container| rendered(&config(""), container));
    for setting in [
        "KubeletInUserNamespace: true",
        "failCgroupV1: false",
        "failSwapOn: false",
        "oom_score = 0",
        "restrict_oom_score_adj = true",
        "maxPerCore: 0",
    ] {
        assert!(container.contains(setting), "{setting}");
        assert!(!real.contains(setting), "{setting}");
    }
}

#[test]
fn users_settings_are_merged_with_the_container_settings_and_take_precedence() {
    let lines = "kubelet: {extraConfig: {failCgroupV1: true, featureGates: {MemoryQoS: false}}}";
    let text = rendered(&config(lines), true);
    assert!(text.contains("MemoryQoS: false") && text.contains("KubeletInUserNamespace: true"));
    assert!(!text.contains("failCgroupV1: false"));
}

#[test]
fn settings_that_need_hardware_or_the_kernel_are_refused_by_name() {
    for (line, field) in [
        ("encryption: {unlock: tpm}", "encryption"),
        (
            "install: {disk: {serial: a}, mirror: {serial: b}}",
            "install.mirror",
        ),
        (
            "volumes: [{name: data, disk: {serial: a}, mountPath: /var/mnt/a}]",
            "volumes",
        ),
        ("iscsi: {enabled: true}", "iscsi"),
        ("swap: {size: 1GiB}", "swap"),
        ("kernelModules: [dummy]", "kernelModules"),
        ("kernelArguments: [nosmt]", "kernelArguments"),
        ("extensions: [gvisor]", "extensions"),
        (
            "udevRules: ['SUBSYSTEM==\"block\", MODE=\"0600\"']",
            "udevRules",
        ),
        ("watchdog: {timeout: 1m}", "watchdog"),
        ("network: {timeServers: [192.0.2.1]}", "network.timeServers"),
        ("sysctls: {vm.max_map_count: '262144'}", "sysctls"),
        ("sysctls: {net.core.rmem_max: '262144'}", "sysctls"),
    ] {
        let refusal = check_works_in_container(&config(line)).unwrap_err();
        assert_eq!(refusal.field, format!("machine.{field}"));
    }
    let several = config("kernelModules: [dummy]\n  swap: {size: 1GiB}");
    let message = check_works_in_container(&several).unwrap_err().message;
    assert!(
        message.ends_with("the same applies to machine.kernelModules"),
        "{message}"
    );
}

#[test]
fn sysctls_of_the_machines_own_namespaces_are_accepted() {
    let config = config("sysctls: {net.core.somaxconn: '1024', kernel.shmmax: '1000000'}");
    assert_eq!(check_works_in_container(&config), Ok(()));
}

#[test]
fn full_reset_of_a_container_machine_needs_no_disks_and_wipes_none() {
    let storage = StorageInventory {
        in_container: true,
        ..StorageInventory::default()
    };
    let preview = preview_reset(&storage, WipeScope::Everything, &[]);
    assert!(preview.refused.is_empty() && preview.wipe.disks.is_empty() && preview.wipe.etcd);
    let named = preview_reset(&storage, WipeScope::State, &["S1".to_owned()]);
    assert_eq!(named.refused.len(), 1);
}
