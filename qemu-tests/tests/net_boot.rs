//! Tests a network install with Secure Boot. The firmware downloads the installer image, and boots
//! only images signed by a key that it trusts. The server installs itself and boots from its disk
//! with Secure Boot, also after an upgrade.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, UPGRADE_TIMEOUT, empty_disk, lone_control_plane,
    machinectl, machinectl_fails, release, run, serve, upgrade,
};

#[test]
fn secure_boot_network_install_and_upgrade_accept_only_signed_images() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("net-boot")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let path_string = |path: &Path| path.display().to_string();
    let from_recipe = |name: &str| {
        std::env::var(name)
            .with_context(|| format!("{name} is not set: run `just e2e secure-boot`"))
    };
    let key = from_recipe("SECUREBOOT_KEY")?;
    let certificate = from_recipe("SECUREBOOT_CERTIFICATE")?;

    let (installer, customized) = (
        image.folder().join("media/medium.efi"),
        home.join("own.efi"),
    );
    let (secrets, config) = (
        path_string(&demo.join("secrets.yaml")),
        path_string(&demo.join("cp1.yaml")),
    );
    let args = [
        "media",
        "--image",
        &path_string(&installer),
        "-o",
        &path_string(&customized),
    ];
    let config_args = [
        "--secrets",
        &secrets,
        "--machine",
        &config,
        "--closed-network",
    ];
    machinectl(home, &[&args[..], &config_args].concat(), 60)?;
    let spec_with = |boot_file: Option<&Path>| {
        let server = Server {
            secure_boot_certificate: Some(certificate.clone().into()),
            network_boot: boot_file.is_some(),
            ..Server::default()
        };
        Ok::<_, anyhow::Error>(Spec {
            server: Some(server),
            registry: boot_file.map(serve).transpose()?,
            credentials: Vec::new(),
            restarts: boot_file.is_none(),
            ..spec.clone()
        })
    };
    empty_disk(&home.join("cp1.qcow2"))?;

    // Adding the config has invalidated the image's signature.
    let machine = Machine::boot(&image, &test_dir, &spec_with(Some(&customized))?)?;
    machine.console("Could not boot image", 300)?;
    machine.cut_power();
    let sign = [
        "--key",
        &key,
        "--cert",
        &certificate,
        "--output",
        &path_string(&customized),
        &path_string(&customized),
    ];
    ensure!(
        run(Path::new("sbsign"), &sign, &[], 60)?.code == 0,
        "sbsign failed"
    );
    let mut machine = Machine::boot(&image, &test_dir, &spec_with(Some(&customized))?)?;
    machine.console(
        "cp1 is installed on /dev/nvme0n1 and will reboot from that disk",
        900,
    )?;
    machine.wait_for_exit(120)?;

    let mut machine = Machine::boot(&image, &test_dir, &spec_with(None)?)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        300,
    )?;
    let node = format!("cp1={}", machine.api);
    let mut check_secure_boot = || {
        let kernel = machine.sh("journalctl --no-pager -k --grep 'secure boot'", 60)?;
        ensure!(kernel.contains("Secure boot enabled"), "{kernel}");
        Ok(())
    };
    check_secure_boot()?;

    for (signer, reason) in [
        ("stranger", "Secure Boot on this machine trusts only owner"),
        // The signer has the right name but the wrong key. Only the firmware detects that, and the
        // boot loader falls back to the previous version.
        (
            "owner",
            "rolled back to version 0.0.0: the new version failed to boot",
        ),
    ] {
        let bad = release(&format!("by-{signer}"))?;
        let refused = machinectl_fails(home, &["upgrade", &bad, "-n", &node], UPGRADE_TIMEOUT)?;
        ensure!(
            refused.stderr.contains(reason),
            "{signer}: {}",
            refused.stderr
        );
    }
    upgrade(home, &node, "0.0.1")?;
    check_secure_boot()?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}
