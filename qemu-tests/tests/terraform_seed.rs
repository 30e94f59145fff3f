//! Tests that a VM enrols from a seed that the Terraform provider has written.

use qemu_tests::{Image, Machine, Spec, TestDir, Tofu, gen_config, machinectl};

/// The static address is the one that QEMU's DHCP server would offer, so that ports are forwarded.
const MODULE: &str = r#"provider "machined" {
  secrets_file = "secrets.yaml"
}

resource "machined_enrolment" "cp1" {
  name      = "cp1"
  seed_path = "cp1.iso"
  network_config = yamlencode({
    version = 1
    config = [{
      type        = "physical"
      name        = "eth0"
      mac_address = "52:54:00:12:34:56"
      subnets     = [{ type = "static", address = "10.0.2.15/24", gateway = "10.0.2.2" }]
    }]
  })
}
"#;

#[test]
fn vm_enrols_from_a_seed_that_the_provider_wrote() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("tofu-seed")?);
    let home = test_dir.path();
    let args = [
        "--name=demo",
        "--endpoint=10.0.2.15",
        "--control-planes=cp1",
    ];
    let module = gen_config(home, "demo", &args)?;
    let mut tofu = Tofu::init(home, &module, &[], MODULE)?;
    tofu.succeed("apply -auto-approve", 60)?;
    tofu.succeed("plan -detailed-exitcode", 60)?;

    let spec = Spec {
        name: "cp1".to_owned(),
        cdrom: Some(module.join("cp1.iso")),
        ..Spec::default()
    };
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("applied the seed's network-config", 180)?;
    // Without a console code, only the seed's bundle can authenticate the machine.
    let node = format!("cp1={}", machine.api);
    let config = module.join("cp1.yaml").display().to_string();
    qemu_tests::until(120, "the machine to accept its config", || {
        machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60).map(|_| true)
    })?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        60,
    )?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}
