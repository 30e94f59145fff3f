//! Tests that a server that loses power while a reset wipes it still ends up like a new machine,
//! and can be used for another cluster.

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, empty_disk, gen_config, gen_enrolment, machinectl,
    machinectl_fails, put,
};

/// A dedicated etcd disk and a kernel argument. The reset must remove both.
const SETTINGS: &str = "machine:
  kernelArguments: [hugepages=4]
  volumes: [{name: etcd, disk: {serial: data}, mountPath: /var/lib/etcd}]
";

const LEFTOVER_EFI_VARIABLE: &str =
    "/sys/firmware/efi/efivars/LoaderConfigTimeout-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// Starts a reset and cancels it after its last write.
const START_AND_CANCEL_RESET: &str = "named() { blkid --probe /dev/machined/state | grep -q \"PART_ENTRY_NAME=.$1. \"; } \
    && echo {} >/run/machined/reset-order && systemctl start machined-reset@start && named state-reset \
    && systemctl start machined-reset@stay && named state";

#[test]
fn reset_wipes_the_machine_despite_a_power_cut_so_it_can_be_reused() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("reset")?);
    let home = test_dir.path();
    let (patch, data) = (home.join("settings.yaml"), home.join("data.qcow2"));
    put(&patch, SETTINGS)?;
    empty_disk(&data)?;
    let cluster = |name: &str, extra_args: &str| {
        let args = format!(
            "--name {name} --endpoint 10.0.2.15:6443 --control-planes cp1 --etcd-nodes e1=10.0.2.15 --cert-sans 127.0.0.1 \
             --node-subnets 10.0.2.0/24 {extra_args}"
        );
        gen_config(home, name, &args.split_whitespace().collect::<Vec<_>>())
    };
    let old = cluster("old", &format!("--patch e1={}", patch.display()))?;
    let mut spec = Spec {
        name: "e1".to_owned(),
        credentials: vec![(
            "machined.enrolment".into(),
            gen_enrolment(home, &old, "e1")?,
        )],
        server: Some(Server {
            data: Some(data),
            ..Server::default()
        }),
        shell: true,
        ..Spec::default()
    };
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("machined: maintenance", 300)?;
    let node = format!("e1={}", machine.api);
    machinectl(
        home,
        &[
            "apply-config",
            "-n",
            &node,
            "-f",
            &old.join("e1.yaml").display().to_string(),
            "--wait",
        ],
        400,
    )?;
    machinectl(
        home,
        &["bootstrap", "-n", &node, "--wait", "--timeout", "10h"],
        400,
    )?;
    machine.sh(
        &format!(
            "printf '\\007\\0\\0\\0000\\0\\0\\0' >{LEFTOVER_EFI_VARIABLE} && echo left >/var/left \
             && sync"
        ),
        30,
    )?;

    machine.sh("blockdev --setro /dev/machined/esp", 30)?;
    let refused = machinectl_fails(
        home,
        &["reset", "-n", &node, "--disk", "other", "--yes"],
        60,
    )?;
    for reason in [
        "last etcd member",
        "no disk has the serial",
        "boot partition",
    ] {
        ensure!(refused.stderr.contains(reason), "{}", refused.stderr);
    }
    machine.sh("blockdev --setrw /dev/machined/esp", 30)?;
    machine.sh(START_AND_CANCEL_RESET, 120)?;
    let output = machinectl(home, &["reset", "-n", &node, "--force", "--yes"], 300)?;
    ensure!(
        output
            .lines()
            .any(|line| line.contains("loses all data on") && line.contains("serial data")),
        "{output}"
    );
    machine.wait_for_exit(120)?;

    spec.credentials.clear();
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("reset: wiping /dev/nvme", 300)?;
    machine.cut_power();
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console("reset: done", 300)?;
    let line = machine.console("enrolment code ", 120)?;
    let code = line.rsplit(' ').next().unwrap_or_default().trim();
    let clean = [
        "! test -e /var/left",
        &format!("! test -e {LEFTOVER_EFI_VARIABLE}"),
        "! grep -q hugepages /proc/cmdline",
        "test -z \"$(wipefs /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_data)\"",
        "mkdir /run/esp && mount -o ro /dev/machined/esp /run/esp",
        "! grep -rq options /run/esp/loader/entries && ! test -e /run/esp/reset.json",
        "umount /run/esp",
    ];
    machine.sh(&clean.join(" && "), 60)?;

    let (new, node) = (cluster("new", "")?, format!("e1={}", machine.api));
    let config = new.join("e1.yaml").display().to_string();
    machinectl(
        home,
        &[
            "-c",
            "new",
            "apply-config",
            "-n",
            &node,
            "-f",
            &config,
            "--code",
            code,
            "--wait",
        ],
        400,
    )?;
    machinectl(
        home,
        &[
            "-c",
            "new",
            "bootstrap",
            "-n",
            &node,
            "--wait",
            "--timeout",
            "10h",
        ],
        400,
    )?;
    machinectl_fails(home, &["-c", "old", "status", "-n", &node], 60)?;
    machine.cut_power();
    test_dir.done();
    Ok(())
}
