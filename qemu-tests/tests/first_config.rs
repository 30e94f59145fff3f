//! A machine that finds its first config itself: as a systemd credential, or on the small medium that hypervisors give it.

use qemu_tests::{
    Image, Machine, Spec, Workshop, lone_control_plane, put, seed_in_a_drive, seed_on_a_disk,
};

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
    machine.console("cp1 serves the machine API, generation 1", 180)?;
    machine.cut_power();

    // Beside a trust anchor anybody's stick counts for nothing.
    let cdrom = home.join("seed.iso");
    seed_in_a_drive(&cdrom, &config)?;
    let anchored = Spec {
        name: "anchored".to_owned(),
        cdrom: Some(cdrom.clone()),
        shell: false,
        ..spec.clone()
    };
    let machine = Machine::boot(&image, &shop, &anchored)?;
    machine.console("a NoCloud seed counts for nothing", 180)?;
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
    machine.console("cp1 serves the machine API, generation 1", 180)?;
    machine.cut_power();

    // What hypervisors write unasked.
    let cloud = home.join("cloud-config");
    put(&cloud, "#cloud-config\nhostname: cp1\n")?;
    let disk = home.join("seed.img");
    seed_on_a_disk(&disk, &cloud)?;
    let given = Spec {
        name: "third".to_owned(),
        extra_disk: Some(disk),
        shell: false,
        ..spec
    };
    let machine = Machine::boot(&image, &shop, &given)?;
    machine.console("user-data of the NoCloud seed is cloud-init's", 180)?;
    machine.cut_power();
    shop.done();
    Ok(())
}
