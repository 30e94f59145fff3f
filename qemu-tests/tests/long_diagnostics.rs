//! Tests `machinectl host` with the real sandbox, systemd, kubelet and containerd: on a healthy
//! machine, with 200,000 files, with a full disk, and without containerd.

use std::path::Path;

use anyhow::{Context, ensure};
use qemu_tests::{
    Image, Machine, TestDir, apply, machinectl, machinectl_fails, pods_ready, put,
    restore_ready_cluster, reusable_control_plane,
};
use serde_json::Value;

struct Operator<'a> {
    home: &'a Path,
    node: &'a str,
}

impl Operator<'_> {
    fn words<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        line.split(' ').chain(["-n", self.node]).collect()
    }

    /// Runs a command, and checks that one line of its output contains all of `expected`.
    fn expect(&self, line: &str, expected: &[&str]) -> anyhow::Result<()> {
        let output = machinectl(self.home, &self.words(line), 300)?;
        let found = output
            .lines()
            .any(|row| expected.iter().all(|text| row.contains(text)));
        ensure!(found, "{line}: no line contains {expected:?}: {output}");
        Ok(())
    }

    fn expect_error(&self, line: &str, expected: &str) -> anyhow::Result<()> {
        let error = machinectl_fails(self.home, &self.words(line), 60)?.stderr;
        ensure!(error.contains(expected), "{line}: {error}");
        Ok(())
    }

    fn json(&self, view: &str) -> anyhow::Result<Value> {
        let output = machinectl(self.home, &self.words(&format!("host {view} -o json")), 60)?;
        Ok(serde_json::from_str::<Value>(&output)?[0]["result"].take())
    }
}

#[test]
fn host_views_work_in_the_sandbox_on_a_full_disk_and_without_containerd() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("diagnostics")?);
    let home = test_dir.path();
    let (demo, spec) = reusable_control_plane(home)?;
    let config = demo.join("cp1.yaml");
    let (mut machine, node, kubeconfig) = restore_ready_cluster(&image, &test_dir, &spec, &config)?;
    let operator = Operator { home, node: &node };
    qemu_tests::until_kubectl_prints(&kubeconfig, &["get", "serviceaccounts"], "default", 300)?;
    apply(
        home,
        &kubeconfig,
        "filler",
        include_str!("long_diagnostics/pod.yaml"),
    )?;
    pods_ready(&kubeconfig, &["pod/filler"])?;

    // The tunnel's socket outlives the cgroup that opened it, as after a restart of a network plugin.
    machine.sh(
        "systemd-run --wait ip link add flannel.1 up type vxlan id 1 dstport 8472",
        120,
    )?;
    operator.expect("host network", &["8472/udp"])?;
    check_reader_views(&operator)?;
    operator.expect("host check", &["ok", "endpoint"])?;
    operator.expect("host usage", &["64.", "default/filler"])?;
    operator.expect("host ls /dev/disk/by-partlabel", &["state -> "])?;
    operator.expect("host read /etc/resolv.conf", &["nameserver"])?;
    operator.expect("host read /proc/net/dev", &["lo:"])?;
    check_image_removal(&operator, &mut machine)?;
    check_offload_setting(&operator, &config)?;
    check_large_scan(&operator, &mut machine)?;

    let fill = "cd /var/lib/kubelet/pods/*/volumes/*empty-dir/data && : >rest && : >fill && cd / && \
                until [ $(stat -f -c %a /var) = 0 ] && ! head -c 1M /dev/zero >/var/probe; do sleep 2; done";
    machine.sh(fill, 300)?;
    let usage = operator.json("usage")?;
    let largest = &usage["categories"][0];
    ensure!(
        usage["freeBytes"] == 0
            && largest["name"] == "pod-volumes"
            && largest["largest"][0]["name"] == "default/filler",
        "{usage}"
    );
    check_reader_views(&operator)?;

    // The agent would start containerd again. A masked unit would lose its KillMode, and kill the pods.
    let stop = "mount --bind /usr/bin/false /usr/bin/containerd && pid=$(systemctl show -P MainPID containerd) && \
                kill -KILL $pid && while [ -e /proc/$pid ]; do sleep 1; done";
    machine.sh(stop, 120)?;
    operator.expect_error("host containers", "containerd is not running")?;
    operator.expect("logs etcd --tail 5", &["\"level\""])?;
    operator.expect("logs --pod default/filler --container main", &["started"])?;
    operator.expect("host network", &["4321/tcp", "default/filler"])?;
    machine.sh(
        "echo test >/sys/fs/ext4/$(basename $(realpath /dev/machined/etcd))/trigger_fs_error; \
         sleep 5",
        60,
    )?;
    let warnings = operator.json("disks")?["warnings"].to_string();
    ensure!(
        warnings.contains("/var/lib/etcd has recorded errors"),
        "{warnings}"
    );
    machine.cut_power();
    test_dir.done();
    Ok(())
}

fn check_reader_views(operator: &Operator<'_>) -> anyhow::Result<()> {
    operator.expect(
        "host network",
        &["6443/tcp", "kube-system/kube-apiserver-cp1"],
    )?;
    operator.expect("host network", &["virtio_net", "256 of 256"])?;
    operator.expect("host disks", &["ext4", "/var/lib/etcd"])?;
    operator.expect("host disks", &["/dev/vda ", "GiB"])?;
    operator.expect("host processes", &["socat", "default/filler"])?;
    operator.expect(
        "host containers",
        &["default/filler", "exited 0 (Completed)"],
    )?;
    operator.expect("host images", &["pinned", "machined/embedded"])
}

fn check_image_removal(operator: &Operator<'_>, machine: &mut Machine) -> anyhow::Result<()> {
    // Another name and creation time turn the embedded image into a second image.
    let import = "sed 's/embedded:1/leftover:1/; s/1970-/1971-/' /usr/share/machined/embedded.tar | \
                  ctr -n k8s.io images import --local -";
    machine.sh(import, 120)?;
    operator.expect_error(
        "host images remove localhost/machined/embedded:1",
        "needs this image",
    )?;
    let deadline = qemu_tests::Deadline::new(60, "containerd to list the imported image");
    while let Err(error) = operator.expect("host images", &["unused", "leftover:1"]) {
        deadline.left().context(error)?;
    }
    operator.expect(
        "host images remove localhost/machined/leftover:1",
        &["removed image"],
    )?;
    operator.expect_error(
        "host images remove localhost/machined/leftover:1",
        "has no image",
    )
}

fn check_offload_setting(operator: &Operator<'_>, config: &Path) -> anyhow::Result<()> {
    let changed = config.with_file_name("offload.yaml");
    let refused = "\nmachine:\n  network: {ethernet: [{driver: virtio_net, rings: {rx: 8192}}]}\n";
    put(
        &changed,
        &std::fs::read_to_string(config)?.replacen("\nmachine:\n", refused, 1),
    )?;
    operator.expect_error(
        &format!("apply-config --wait -f {}", changed.display()),
        "maximum is 256",
    )?;
    let setting =
        "\nmachine:\n  network: {ethernet: [{driver: virtio_net, offloads: {gro: false}}]}\n";
    put(
        &changed,
        &std::fs::read_to_string(config)?.replacen("\nmachine:\n", setting, 1),
    )?;
    for (file, list) in [(changed.as_path(), "offloadsOff"), (config, "offloadsOn")] {
        operator.expect(&format!("apply-config --wait -f {}", file.display()), &[])?;
        let network = operator.json("network")?;
        let mut links = network["links"].as_array().into_iter().flatten();
        let nic = links
            .find(|link| link["driver"] == "virtio_net")
            .context("the machine has no NIC")?;
        ensure!(
            nic[list].to_string().contains("generic-receive-offload"),
            "{nic}"
        );
    }
    Ok(())
}

fn check_large_scan(operator: &Operator<'_>, machine: &mut Machine) -> anyhow::Result<()> {
    // Hard links are much faster to create than files, and the scan visits each of them.
    let create = "mkdir -p /opt/many/0 && (cd /opt/many/0 && seq 2000 | xargs touch && for n in $(seq 99); do cp -al . ../$n; done)";
    machine.sh(create, 600)?;
    let usage = std::thread::scope(|scope| {
        let scan = scope.spawn(|| operator.json("usage"));
        while !scan.is_finished() {
            operator.expect("status --request-timeout 10s", &["cp1"])?;
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
        scan.join().expect("the scan panicked")
    })?;
    let mut categories = usage["categories"].as_array().into_iter().flatten();
    let files = categories
        .find(|category| category["name"] == "host-paths")
        .and_then(|category| category["files"].as_u64());
    // An emulated machine may be too slow to finish, and must then report that.
    let is_partial = usage["warnings"]
        .to_string()
        .contains("larger than shown: host-paths");
    ensure!(
        files > Some(200_000) || qemu_tests::emulated() && is_partial,
        "{usage}"
    );
    Ok(())
}
