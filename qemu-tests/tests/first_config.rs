//! Tests that a machine finds its first config automatically, in a systemd credential or on a
//! NoCloud seed from the hypervisor.

use qemu_tests::{
    Image, Machine, Spec, Workshop, add_static_address, lone_control_plane, machinectl, put,
    seed_in_a_drive, seed_on_a_disk,
};

/// QEMU's DHCP server offers the same address, but as a dynamic one, and without a gateway or a search domain.
const HAS_SEED_NETWORK: &str = "until ip -o address | grep ' 10.0.2.15/24 ' | grep -v dynamic && ip route | grep '^default via 10.0.2.2 ' && \
                                grep -x 'search example' /run/systemd/resolve/resolv.conf; do sleep 1; done";

#[test]
fn a_machine_takes_the_config_that_its_hypervisor_has() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("first-config")?);
    let home = shop.path();
    let (demo, spec) = lone_control_plane(home)?;
    let config = demo.join("cp1.yaml");
    let credential = Spec {
        credentials: vec![("machined.config".to_owned(), std::fs::read(&config)?)],
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &shop, &credential)?;
    machine.console("cp1 is serving the machine API with config generation 1", 180)?;
    machine.cut_power();

    // A machine with an enrollment bundle ignores the config on a seed.
    let cdrom = home.join("seed.iso");
    seed_in_a_drive(&cdrom, &config)?;
    let anchored = Spec {
        name: "anchored".to_owned(),
        cdrom: Some(cdrom.clone()),
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &shop, &anchored)?;
    machine.console("the NoCloud seed's user-data is ignored", 180)?;
    machine.cut_power();

    let mut spec = spec;
    spec.credentials
        .retain(|(name, _)| name != "machined.enrolment");
    let given = Spec {
        name: "other".to_owned(),
        cdrom: Some(cdrom),
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &shop, &given)?;
    machine.console("cp1 is serving the machine API with config generation 1", 180)?;
    machine.cut_power();

    // Hypervisors write user-data like this by default.
    let cloud = home.join("cloud-config");
    put(&cloud, "#cloud-config\nhostname: cp1\n")?;
    let disk = home.join("seed.img");
    seed_on_a_disk(&disk, &cloud)?;
    add_static_address(&disk, "10.0.2.15")?;
    let given = Spec {
        name: "third".to_owned(),
        extra_disk: Some(disk),
        ..spec
    };
    let mut machine = Machine::boot(&image, &shop, &given)?;
    machine.console("the NoCloud seed's user-data is in cloud-init format", 180)?;
    machine.sh(HAS_SEED_NETWORK, 60)?;
    machine.cut_power();

    // The address stays when the seed is gone, and a config that names no interface keeps it.
    let without_seed = Spec {
        extra_disk: None,
        credentials: anchored.credentials,
        ..given
    };
    let mut machine = Machine::boot(&image, &shop, &without_seed)?;
    machine.console("applied the seed's network-config", 180)?;
    machine.sh(HAS_SEED_NETWORK, 60)?;
    let (node, config) = (format!("cp1={}", machine.api), config.display().to_string());
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machine.sh(
        "until test -e /etc/containerd/config.toml; do sleep 1; done",
        120,
    )?;
    machine.sh(HAS_SEED_NETWORK, 60)?;
    machine.cut_power();
    shop.done();
    Ok(())
}
