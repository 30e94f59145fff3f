//! Tests that a machine finds its first config automatically, in a systemd credential or on a
//! NoCloud seed from the hypervisor.

use qemu_tests::{
    Image, Machine, Spec, TestDir, add_static_address, create_seed_disk, create_seed_iso,
    lone_control_plane, machinectl, put,
};

/// QEMU's DHCP server offers the same address, but as a dynamic one, and without a gateway or a search domain.
const HAS_SEED_NETWORK: &str = "until ip -o address | grep ' 10.0.2.15/24 ' | grep -v dynamic && ip route | grep '^default via 10.0.2.2 ' && \
                                grep -x 'search example' /run/systemd/resolve/resolv.conf; do sleep 1; done";

const UNMATCHED_NIC: &str = "8:3 no NIC matches the name eth7 (this machine has ";

#[test]
fn first_config_is_read_from_a_systemd_credential_or_nocloud_seed() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("first-config")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let config = demo.join("cp1.yaml");
    let credential = Spec {
        credentials: vec![("machined.config".to_owned(), std::fs::read(&config)?)],
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &test_dir, &credential)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        180,
    )?;
    machine.cut_power();

    // A machine with an enrolment bundle ignores the config on a seed.
    let cdrom = home.join("seed.iso");
    create_seed_iso(&cdrom, &config)?;
    let with_bundle = Spec {
        name: "anchored".to_owned(),
        cdrom: Some(cdrom.clone()),
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &test_dir, &with_bundle)?;
    machine.console("the NoCloud seed's user-data is ignored", 180)?;
    machine.cut_power();

    let mut spec = spec;
    spec.credentials
        .retain(|(name, _)| name != "machined.enrolment");
    let with_seed = Spec {
        name: "other".to_owned(),
        cdrom: Some(cdrom),
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &test_dir, &with_seed)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        180,
    )?;
    machine.cut_power();

    // Hypervisors write user-data like this by default.
    let cloud = home.join("cloud-config");
    put(&cloud, "#cloud-config\nhostname: cp1\n")?;
    let disk = home.join("seed.img");
    create_seed_disk(&disk, &cloud)?;
    add_static_address(&disk, "10.0.2.15")?;
    let with_seed = Spec {
        name: "third".to_owned(),
        extra_disk: Some(disk),
        ..spec
    };
    let mut machine = Machine::boot(&image, &test_dir, &with_seed)?;
    machine.console("the NoCloud seed's user-data is in cloud-init format", 180)?;
    machine.sh(HAS_SEED_NETWORK, 60)?;
    machine.cut_power();

    // The address stays when the seed is gone, and a config that names no interface keeps it.
    let without_seed = Spec {
        extra_disk: None,
        credentials: with_bundle.credentials,
        ..with_seed
    };
    let mut machine = Machine::boot(&image, &test_dir, &without_seed)?;
    machine.console(UNMATCHED_NIC, 180)?;
    machine.sh(HAS_SEED_NETWORK, 60)?;
    let (node, config) = (format!("cp1={}", machine.api), config.display().to_string());
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machine.sh(
        "until test -e /etc/containerd/config.toml; do sleep 1; done",
        120,
    )?;
    machine.sh(HAS_SEED_NETWORK, 60)?;
    machine.console(
        &format!("seed-network-ignored network-config: {UNMATCHED_NIC}"),
        180,
    )?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}
