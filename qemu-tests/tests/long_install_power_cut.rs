//! Tests the path from a USB stick to a Ready node, on a server without virtio devices and with a
//! dedicated etcd disk. The power is cut once during the install.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, empty_disk, lone_control_plane, machinectl, put,
    ready_kubeconfig, wait_until_settled,
};

const VOLUME: &str = "machine:
  install: {disk: {serial: disk}}
  volumes:
    - {name: etcd, disk: {serial: data}, mountPath: /var/lib/etcd}
";

#[test]
fn usb_install_interrupted_by_a_power_cut_still_yields_a_ready_node() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("install-power-cut")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let path_string = |path: &Path| path.display().to_string();
    let (installer, stick) = (
        image.folder().join("media/medium.iso"),
        home.join("stick.iso"),
    );
    let (secrets, config) = (demo.join("secrets.yaml"), demo.join("cp1.yaml"));
    let text = std::fs::read_to_string(&config)?;
    put(&config, &text.replacen("machine:\n", VOLUME, 1))?;
    let args = [
        "media",
        "--image",
        &path_string(&installer),
        "-o",
        &path_string(&stick),
    ];
    let config_args = [
        "--secrets",
        &path_string(&secrets),
        "--machine",
        &path_string(&config),
    ];
    machinectl(home, &[&args[..], &config_args[..]].concat(), 60)?;
    empty_disk(&home.join("cp1.qcow2"))?;
    let data = home.join("data.qcow2");
    empty_disk(&data)?;

    let server = Server {
        usb_stick: Some(stick),
        data: Some(data),
        ..Server::default()
    };
    let spec = Spec {
        server: Some(server.clone()),
        credentials: Vec::new(),
        shell: false,
        ..spec
    };
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    // The disk is selected by serial number. Its device name varies, because the kernel numbers the
    // two disks in the order in which they respond.
    machine.console("cp1 is being installed on /dev/nvme", 300)?;
    // On a fast host, part of the image has been written by then.
    std::thread::sleep(Duration::from_secs(5));
    machine.cut_power();

    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    let second_attempt = machine.console("cp1 is being installed on /dev/nvme", 300)?;
    ensure!(
        second_attempt.contains("an unfinished install"),
        "{second_attempt}"
    );
    machine.console("cp1 is installed on /dev/nvme", 300)?;
    machine.wait_for_exit(120)?;

    let spec = Spec {
        server: Some(Server {
            instruction_clock: true,
            ..server
        }),
        ..spec
    };
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        900,
    )?;
    let node = format!("cp1={}", machine.api);
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    wait_until_settled(home, &node)?;
    ready_kubeconfig(home, &machine, &node)?;
    let log = machinectl(home, &["logs", "machined-volumes", "-n", &node], 60)?;
    ensure!(log.contains("/var/lib/etcd completed 99 % of"), "{log}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}
