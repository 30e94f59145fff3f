//! Tests a network install with Secure Boot. The firmware downloads the installer image, and boots
//! only images signed by a key that it trusts. The server installs itself and boots from its disk
//! with Secure Boot, also after an upgrade.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::{
    Image, Machine, Server, Spec, UPGRADED, Workshop, empty_disk, lone_control_plane, machinectl,
    machinectl_fails, release, run, serve, upgrade,
};

#[test]
fn firmware_that_wants_signatures_installs_a_server_from_the_network() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("net-boot")?);
    let home = shop.path();
    let (demo, spec) = lone_control_plane(home)?;
    let word = |path: &Path| path.display().to_string();
    let from_recipe = |name: &str| {
        std::env::var(name)
            .with_context(|| format!("{name} is not set: run `just e2e secure-boot`"))
    };
    let key = from_recipe("SECUREBOOT_KEY")?;
    let known = from_recipe("SECUREBOOT_CERTIFICATE")?;

    let (medium, own) = (
        image.folder().join("media/medium.efi"),
        home.join("own.efi"),
    );
    let (secrets, config) = (
        word(&demo.join("secrets.yaml")),
        word(&demo.join("cp1.yaml")),
    );
    let words = ["media", "--image", &word(&medium), "-o", &word(&own)];
    let more = [
        "--secrets",
        &secrets,
        "--machine",
        &config,
        "--closed-network",
    ];
    machinectl(home, &[&words[..], &more].concat(), 60)?;
    let with = |from: Option<&Path>| {
        let server = Server {
            known: Some(known.clone().into()),
            net: from.is_some(),
            ..Server::default()
        };
        Ok::<_, anyhow::Error>(Spec {
            server: Some(server),
            registry: from.map(serve).transpose()?,
            credentials: Vec::new(),
            restarts: from.is_none(),
            ..spec.clone()
        })
    };
    empty_disk(&home.join("cp1.qcow2"))?;

    // Adding the config has invalidated the image's signature.
    let machine = Machine::boot(&image, &shop, &with(Some(&own))?)?;
    machine.console("Could not boot image", 300)?;
    machine.cut_power();
    let sign = [
        "--key",
        &key,
        "--cert",
        &known,
        "--output",
        &word(&own),
        &word(&own),
    ];
    ensure!(
        run(Path::new("sbsign"), &sign, &[], 60)?.code == 0,
        "sbsign failed"
    );
    let mut machine = Machine::boot(&image, &shop, &with(Some(&own))?)?;
    machine.console(
        "cp1 is installed on /dev/nvme0n1 and will reboot from that disk",
        900,
    )?;
    machine.ended(120)?;

    let mut machine = Machine::boot(&image, &shop, &with(None)?)?;
    machine.console("cp1 is serving the machine API with config generation 1", 300)?;
    let node = format!("cp1={}", machine.api);
    let mut refuses = || {
        let kernel = machine.sh("journalctl --no-pager -k --grep 'secure boot'", 60)?;
        ensure!(kernel.contains("Secure boot enabled"), "{kernel}");
        Ok(())
    };
    refuses()?;

    for (signer, why) in [
        ("stranger", "Secure Boot on this machine trusts only owner"),
        // The signer has the right name but the wrong key. Only the firmware detects that, and the
        // boot loader falls back to the previous version.
        ("owner", "rolled back to version 0.0.0: the new version failed to boot"),
    ] {
        let bad = release(&format!("by-{signer}"))?;
        let refused = machinectl_fails(home, &["upgrade", &bad, "-n", &node], UPGRADED)?;
        ensure!(refused.stderr.contains(why), "{signer}: {}", refused.stderr);
    }
    upgrade(home, &node, "0.0.1")?;
    refuses()?;
    machine.cut_power();
    shop.done();
    Ok(())
}
