//! Tests a reinstall that keeps data, on a control plane that was installed before releases
//! existed. The installer image also contains the machine's config, so it could do a fresh install
//! instead. The power is cut during the reinstall, and the cluster must survive.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, kubectl, machinectl, ready_kubeconfig, run,
    wait_until_settled,
};

#[test]
fn reinstall_over_an_old_version_keeps_cluster_data_despite_a_power_cut() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("renewal")?);
    let (home, manifest_dir) = (test_dir.path(), Path::new(env!("CARGO_MANIFEST_DIR")));
    let path_string = |path: &Path| path.display().to_string();
    let stored = manifest_dir.join("../agent/node/tests/stored/9005063");
    let result = run(
        &manifest_dir.join("earlier-disk.sh"),
        &[&path_string(&stored), &path_string(&home.join("cp1.qcow2"))],
        &[],
        120,
    )?;
    ensure!(result.code == 0, "{}", result.stderr);
    let (installer, stick) = (
        path_string(&image.folder().join("media/medium.iso")),
        home.join("stick.iso"),
    );
    let config = path_string(&stored.join("cp1.yaml"));
    machinectl(
        home,
        &[
            "media",
            "--image",
            &installer,
            "-o",
            &path_string(&stick),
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
            &path_string(&stored.join("secrets.yaml")),
        ],
        60,
    )?;
    let mut spec = Spec {
        name: "cp1".to_owned(),
        server: Some(Server {
            usb_stick: Some(stick),
            ..Server::default()
        }),
        ..Spec::default()
    };

    let machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("is being reinstalled: copying", 300)?;
    machine.cut_power();
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("has been reinstalled; the machine will reboot", 400)?;
    machine.wait_for_exit(120)?;

    spec.server = Some(Server {
        instruction_clock: true,
        ..Server::default()
    });
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console(
        "cp1 is serving the machine API with config generation 2",
        300,
    )?;
    let node = format!("cp1={}", machine.api);
    wait_until_settled(home, &node)?;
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
    test_dir.done();
    Ok(())
}
