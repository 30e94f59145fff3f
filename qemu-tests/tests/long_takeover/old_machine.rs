//! A kubeadm control plane: the node image with the agent masked, and images from a registry.

use std::path::Path;

use anyhow::{Context, ensure};
use data_encoding::BASE64;
use qemu_tests::{Image, Machine, Spec, TestDir, peer_script, put, run};

use crate::{HOST, MIRROR, OLD, spec};

pub fn boot_and_init(image: &Image, test_dir: &TestDir) -> anyhow::Result<Machine> {
    let disk = test_dir.path().join("kubeadm.erofs");
    let [from, to] = [image.folder(), &disk].map(|path| path.display().to_string());
    let programs = std::env::var("KUBERNETES_BINARIES")?;
    let result = run(
        &peer_script("disk.sh"),
        &[&from, &programs, &to, "noimages"],
        &[],
        120,
    )?;
    ensure!(result.code == 0, "disk.sh failed: {}", result.stderr);
    let mut spec = Spec {
        extra_disk: Some(disk),
        ..spec(OLD)
    };
    spec.append += " systemd.mask=machined.service";
    let mut machine = Machine::boot(image, test_dir, &spec)?;

    let (mac, address) = (spec.mac(), OLD.address);
    let network = format!(
        "[Match]\\nMACAddress={mac}\\n[Network]\\nAddress={address}/24\\nGateway={HOST}\\nDNS={HOST}\\n"
    );
    let config =
        include_str!("kubeadm.yaml").replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    for command in [
        "until systemctl is-active --quiet multi-user.target; do sleep 1; done",
        "mkdir -p /run/systemd/network /run/bench",
        &format!("printf '{network}' >/run/systemd/network/10-lan.network && networkctl reload"),
        // The kubelet reports this name, which distinguishes old Nodes from new Nodes.
        "echo 'PRETTY_NAME=\"Debian GNU/Linux\"' >/run/os-release && mount --bind /run/os-release /etc/os-release",
        "mount -t erofs -o ro /dev/disk/by-id/virtio-extra /run/bench",
        &format!("sh /run/bench/worker.sh {address} registry.k8s.io {MIRROR}"),
        "echo 'override_path = true' >>/etc/containerd/certs.d/registry.k8s.io/hosts.toml",
        &format!(
            "echo {} | base64 -d >/run/kubeadm.yaml",
            BASE64.encode(config.as_bytes())
        ),
    ] {
        machine.sh(command, 180)?;
    }
    let init = "PATH=/run/bench:/usr/lib/kubernetes/bin:$PATH kubeadm init --config /run/kubeadm.yaml --skip-phases=preflight";
    machine.sh(init, 1500)?;
    Ok(machine)
}

/// Copies the files of `/etc/kubernetes` that the import reads.
pub fn copy_files(machine: &mut Machine, to: &Path) -> anyhow::Result<()> {
    for directory in ["pki/etcd", "manifests"] {
        std::fs::create_dir_all(to.join(directory))?;
    }
    let print = "(cd /etc/kubernetes; for file in admin.conf manifests/* pki/*.* pki/etcd/*; do echo $file $(base64 -w0 $file); done)";
    for line in machine.sh(print, 180)?.lines() {
        let (name, content) = line
            .trim()
            .split_once(' ')
            .with_context(|| format!("unexpected line {line:?}"))?;
        put(
            &to.join(name),
            &String::from_utf8(BASE64.decode(content.as_bytes())?)?,
        )?;
    }
    Ok(())
}
