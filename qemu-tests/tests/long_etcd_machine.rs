//! Tests a booted machine with the role `etcd`, whose member runs as a sandboxed systemd unit. The
//! member must keep its identity after a power cut, wait for its disk if the disk is detached, and
//! be recoverable from a snapshot on an empty disk.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::{
    Deadline, Image, Machine, Spec, TestDir, empty_disk, gen_config, gen_enrolment, machinectl,
    machinectl_fails, put,
};

/// Puts the etcd data on a dedicated disk.
const ETCD_VOLUME: &str =
    "machine: {volumes: [{name: etcd, disk: {serial: data}, mountPath: /var/lib/etcd}]}\n";

#[test]
fn etcd_machine_survives_power_cut_and_disk_loss_and_restores_a_snapshot() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("etcd-machine")?);
    let home = test_dir.path();
    let patch = home.join("disk.yaml");
    put(&patch, ETCD_VOLUME)?;
    let args = format!(
        "--name demo --endpoint 10.0.2.15:6443 --control-planes cp1 --etcd-nodes e1=10.0.2.15 \
         --patch e1={} --cert-sans 127.0.0.1 --node-subnets 10.0.2.0/24",
        patch.display()
    );
    let args: Vec<_> = args.split_whitespace().collect();
    let demo = gen_config(home, "demo", &args)?;
    let config = demo.join("e1.yaml").display().to_string();
    let bundle = gen_enrolment(home, &demo, "e1")?;
    let spec = |disk: &str| {
        let data = home.join(format!("{disk}-data.qcow2"));
        empty_disk(&data)?;
        anyhow::Ok(Spec {
            name: disk.to_owned(),
            credentials: vec![("machined.enrolment".into(), bundle.clone())],
            data_disk: Some(data),
            shell: true,
            ..Spec::default()
        })
    };

    let first = spec("e1")?;
    let machine = Machine::boot(&image, &test_dir, &first)?;
    let node = enrol(home, &machine, &config)?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    settled(home, &node)?;
    let member = member(home, &node)?;
    let services = machinectl(home, &["services", "-n", &node], 60)?;
    let is_running =
        |line: &str| line.contains("etcd.service") && line.contains(" active (running)");
    ensure!(services.lines().any(is_running), "{services}");
    for idle in ["kubelet.service", "containerd.service"] {
        let is_inactive = |line: &str| line.contains(idle) && line.contains(" inactive ");
        ensure!(
            services.lines().any(is_inactive),
            "{idle} is not inactive: {services}"
        );
    }
    let health = machinectl(home, &["etcd", "health", "-n", &node], 60)?;
    ensure!(!health.contains("CAUSE"), "{health}");
    let snapshot = home.join("etcd.db").display().to_string();
    machinectl(home, &["etcd", "snapshot", &snapshot, "-n", &node], 120)?;
    let refused = machinectl_fails(home, &["etcd", "recover", "--from-data", "-n", &node], 60)?;
    ensure!(refused.stderr.contains("quorum"), "{}", refused.stderr);

    machine.cut_power();
    let mut machine = Machine::boot(&image, &test_dir, &first)?;
    machine.console("e1 is serving the machine API", 120)?;
    let node = format!("e1={}", machine.api);
    settled(home, &node)?;
    let after = self::member(home, &node)?;
    ensure!(
        after == member,
        "the member ID changed from {member} to {after}"
    );
    check_detached_etcd_disk(home, &mut machine, &node)?;
    let after = self::member(home, &node)?;
    ensure!(
        after == member,
        "the member ID changed from {member} to {after}"
    );

    // Boot with new disks, so that all of the cluster's data is lost.
    machine.cut_power();
    let machine = Machine::boot(&image, &test_dir, &spec("e1-anew")?)?;
    let node = enrol(home, &machine, &config)?;
    let recover = ["etcd", "recover", "--from", &snapshot, "-n", &node];
    machinectl(home, &recover, 120)?;
    settled(home, &node)?;
    let recovered = self::member(home, &node)?;
    ensure!(
        recovered != member,
        "a cluster restored from a snapshot must have a new member ID"
    );
    test_dir.done();
    Ok(())
}

/// Detaches the etcd disk. The agent must keep running and report the missing volume, and no second
/// member may start on the system disk.
fn check_detached_etcd_disk(home: &Path, machine: &mut Machine, node: &str) -> anyhow::Result<()> {
    let detach = "cd $(realpath /sys/block/$(basename $(realpath /dev/disk/by-id/virtio-data))/device/..) && echo 1 >remove";
    machine.sh(detach, 30)?;
    machine.console("machined: volume-missing etcd: ", 120)?;
    let status = machinectl(home, &["status", "-n", node], 60)?;
    ensure!(status.contains("volume-missing etcd"), "{status}");
    machine.sh("! touch /var/lib/etcd/member", 30)?;
    machine.sh("echo 1 >/sys/bus/pci/rescan && udevadm settle", 60)?;
    let restart_volumes = ["services", "restart", "machined-volumes", "-n", node];
    machinectl(home, &restart_volumes, 120)?;
    machine.console("machined: volume-missing etcd is resolved", 120)?;
    let deadline = Deadline::new(240, "the etcd member to serve again");
    while machinectl(home, &["etcd", "members", "-n", node], 60).is_err() {
        deadline.left()?;
    }
    settled(home, node)
}

fn enrol(home: &Path, machine: &Machine, config: &str) -> anyhow::Result<String> {
    machine.console("machined: maintenance", 120)?;
    let node = format!("e1={}", machine.api);
    machinectl(home, &["apply-config", "-n", &node, "-f", config], 60)?;
    machine.console(
        "e1 is serving the machine API with config generation 1",
        120,
    )?;
    Ok(node)
}

fn settled(home: &Path, node: &str) -> anyhow::Result<()> {
    let settled = ["status", "-n", node, "--wait", "--timeout", "10h"];
    machinectl(home, &settled, 400).map(drop)
}

/// Returns the ID of the only etcd member.
fn member(home: &Path, node: &str) -> anyhow::Result<String> {
    let members = machinectl(home, &["etcd", "members", "-n", node], 60)?;
    let rows: Vec<Vec<_>> = members
        .lines()
        .skip(1)
        .map(|line| line.split_whitespace().collect())
        .collect();
    ensure!(rows.len() == 1, "expected exactly one member: {members}");
    let id = rows[0].get(1).filter(|_| rows[0][0] == "e1");
    Ok((*id.context("the only member is not e1")?).to_owned())
}
