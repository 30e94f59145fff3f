//! Tests a reinstall that keeps data, on a control plane that was installed before releases
//! existed. The installer image also contains the machine's config, so it could do a fresh install
//! instead. The power is cut during the reinstall, and the cluster must survive.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, Workshop, kubectl, machinectl, ready_kubeconfig, run, settled,
};

#[test]
fn an_earlier_disk_is_renewed_and_its_cluster_goes_on() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("renewal")?);
    let (home, here) = (shop.path(), Path::new(env!("CARGO_MANIFEST_DIR")));
    let word = |path: &Path| path.display().to_string();
    let stored = here.join("../agent/node/tests/stored/9005063");
    let made = run(
        &here.join("earlier-disk.sh"),
        &[&word(&stored), &word(&home.join("cp1.qcow2"))],
        &[],
        120,
    )?;
    ensure!(made.code == 0, "{}", made.stderr);
    let (medium, stick) = (
        word(&image.folder().join("media/medium.iso")),
        home.join("stick.iso"),
    );
    let config = word(&stored.join("cp1.yaml"));
    machinectl(
        home,
        &[
            "media",
            "--image",
            &medium,
            "-o",
            &word(&stick),
            "--renew",
            "--machine",
            &config,
        ],
        60,
    )?;
    machinectl(
        home,
        &[
            "context",
            "add",
            "demo",
            "--secrets",
            &word(&stored.join("secrets.yaml")),
        ],
        60,
    )?;
    let mut spec = Spec {
        name: "cp1".to_owned(),
        server: Some(Server {
            stick: Some(stick),
            ..Server::default()
        }),
        ..Spec::default()
    };

    let machine = Machine::boot(&image, &shop, &spec)?;
    machine.console("is being reinstalled: copying", 300)?;
    machine.cut_power();
    let mut machine = Machine::boot(&image, &shop, &spec)?;
    machine.console("has been reinstalled; the machine will reboot", 400)?;
    machine.ended(120)?;

    spec.server = Some(Server {
        own_time: true,
        ..Server::default()
    });
    let machine = Machine::boot(&image, &shop, &spec)?;
    machine.console("cp1 is serving the machine API with config generation 2", 300)?;
    let node = format!("cp1={}", machine.api);
    settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    let kept = [
        "get",
        "-n",
        "keep",
        "configmap/kept",
        "secret/kept",
        "-o",
        "jsonpath={.items[*].data.*}",
    ];
    let kept = kubectl(&kubeconfig, &kept, 120)?;
    ensure!(kept.trim() == "42 c3RvcmVk", "{kept}");
    machine.cut_power();
    shop.done();
    Ok(())
}
