//! Tests that each downloadable image format boots on the kind of machine it is meant for, and
//! results in a Ready node.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use qemu_tests::{
    Hypervisor, Image, Machine, Server, Spec, Workshop, empty_disk, kubectl, lone_control_plane,
    machinectl, put, ready_kubeconfig, run, seed_in_a_drive, serve, settled,
};

const NAME: &str = concat!("machined-", env!("CARGO_PKG_VERSION"));

/// Returns the path of a file that `just dist` has built.
fn downloaded(name: &str) -> anyhow::Result<String> {
    let folder = std::env::var("MACHINED_DIST").context("run `just e2e dist`")?;
    Ok(format!("{folder}/{name}"))
}

fn word(path: &Path) -> String {
    path.display().to_string()
}

fn program(name: &str, words: &[&str]) -> anyhow::Result<()> {
    let ran = run(Path::new(name), words, &[], 300)?;
    ensure!(ran.code == 0, "{name}: {}", ran.stderr);
    Ok(())
}

/// A control plane that boots through UEFI firmware, and gets its config only from its disks or
/// installer image.
struct Story {
    image: Image,
    shop: Workshop,
    documents: PathBuf,
    spec: Spec,
}

impl Story {
    fn new(format: &str) -> anyhow::Result<Self> {
        let shop = Workshop::new(&format!("dist-{format}"))?;
        let (documents, spec) = lone_control_plane(shop.path())?;
        let spec = Spec {
            credentials: Vec::new(),
            shell: false,
            ..spec
        };
        Ok(Self {
            image: Image::from_env()?,
            shop,
            documents,
            spec,
        })
    }

    fn file(&self, name: &str) -> String {
        word(&self.shop.path().join(name))
    }

    /// Creates the machine's disk as an overlay on `disk`, which is not modified.
    fn over(&self, disk: &str, format: &str) -> anyhow::Result<()> {
        let own = self.file("cp1.qcow2");
        program(
            "qemu-img",
            &["create", "-f", "qcow2", "-F", format, "-b", disk, &own],
        )
    }

    /// Boots from an overlay on `disk`, with the config on a seed ISO.
    fn seeded(&mut self, disk: &str, format: &str, virtio: bool) -> anyhow::Result<Machine> {
        self.over(disk, format)?;
        let seed = self.shop.path().join("seed.iso");
        seed_in_a_drive(&seed, &self.documents.join("cp1.yaml"))?;
        self.spec.cdrom = Some(seed);
        self.boot(virtio)
    }

    /// Installs to an empty disk from an installer image that contains the config, then boots from
    /// that disk.
    fn installed(&mut self, medium: &str) -> anyhow::Result<Machine> {
        let (own, net) = (self.file(medium), medium.ends_with(".efi"));
        let [secrets, config] =
            ["secrets.yaml", "cp1.yaml"].map(|name| word(&self.documents.join(name)));
        let medium = downloaded(medium)?;
        let mut words = vec![
            "media",
            "--image",
            &medium,
            "-o",
            &own,
            "--secrets",
            &secrets,
            "--machine",
            &config,
        ];
        words.extend(net.then_some("--closed-network"));
        machinectl(self.shop.path(), &words, 60)?;
        empty_disk(&self.shop.path().join("cp1.qcow2"))?;
        let spec = Spec {
            registry: net.then(|| serve(Path::new(&own))).transpose()?,
            server: Some(Server {
                stick: (!net).then(|| own.into()),
                net,
                ..Server::default()
            }),
            ..self.spec.clone()
        };
        let mut machine = Machine::boot(&self.image, &self.shop, &spec)?;
        // iPXE's kernel arguments replace the EFI file's own, which select the serial console.
        // After a network boot, only the next boot shows that the install worked.
        if !net {
            machine.console("cp1 is installed on ", 900)?;
        }
        machine.ended(900)?;
        self.boot(false)
    }

    fn boot(&mut self, virtio: bool) -> anyhow::Result<Machine> {
        self.spec.hypervisor = virtio;
        self.spec.server = Some(Server {
            own_time: true,
            virtio,
            ..Server::default()
        });
        let machine = Machine::boot(&self.image, &self.shop, &self.spec)?;
        machine.console("cp1 is serving the machine API with config generation 1", 900)?;
        Ok(machine)
    }

    /// Bootstraps the cluster and waits until the node is Ready. Returns a kubeconfig.
    fn ready(&self, machine: &Machine) -> anyhow::Result<PathBuf> {
        let (home, node) = (self.shop.path(), format!("cp1={}", machine.api));
        machinectl(home, &["bootstrap", "-n", &node], 60)?;
        settled(home, &node)?;
        ready_kubeconfig(home, machine, &node)
    }

    fn ends_ready(self, machine: Machine) -> anyhow::Result<()> {
        self.ready(&machine)?;
        machine.cut_power();
        self.shop.done();
        Ok(())
    }
}

#[test]
fn qcow2_starts_and_its_backup_does_after_the_button_was_pressed() -> anyhow::Result<()> {
    let mut story = Story::new("qcow2")?;
    let mut machine = story.seeded(&downloaded(&format!("{NAME}.qcow2"))?, "qcow2", true)?;
    let kubeconfig = story.ready(&machine)?;
    let mut hypervisor = Hypervisor::of(&story.shop, &story.spec)?;
    let copy = story.shop.path().join("copy.qcow2");
    kubectl(&kubeconfig, &["create", "configmap", "before"], 60)?;
    ensure!(
        hypervisor.back_up(&copy)? == (2, 2),
        "the backup must freeze and thaw the state and etcd file systems"
    );
    kubectl(&kubeconfig, &["create", "configmap", "after"], 60)?;
    hypervisor.press_button()?;
    machine.console("reboot: Power down", 600)?;
    machine.ended(30)?;

    std::fs::rename(copy, story.file("cp1.qcow2"))?;
    std::fs::remove_file(kubeconfig)?;
    story.spec.cdrom = None;
    let machine = story.boot(true)?;
    let (home, node) = (story.shop.path(), format!("cp1={}", machine.api));
    settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    let there = kubectl(&kubeconfig, &["get", "configmaps", "-o", "name"], 60)?;
    ensure!(
        there.contains("/before") && !there.contains("/after"),
        "{there}"
    );
    machine.cut_power();
    story.shop.done();
    Ok(())
}

/// The steps from docs/operations/servers.md, applied to a file. $1 is the released disk image, $2
/// the server's disk and $3 the seed.
const RESCUE: &str = r#"
truncate -s 20G "$2"
zstd -dc "$1" | dd of="$2" bs=4M iflag=fullblock conv=notrunc,sparse
sfdisk --relocate gpt-bak-std "$2"
echo 'size=4MiB, name=seed, type=EBD0A0A2-B9E5-4433-87C0-68B6B72699C7' | sfdisk --append "$2"
dd if="$3" of="$2" seek="$(sfdisk --json "$2" | jq '.partitiontable.partitions[5].start')" conv=notrunc
"#;

const ONE_ADDRESS: &str = r#"machine:
  network:
    interfaces:
      - hardwareAddress: "52:54:00:12:34:56"
        addresses: [10.0.2.15/32]
        routes: [{to: default, via: 10.0.2.2, onLink: true}]
"#;

#[test]
fn raw_starts_on_a_rented_server() -> anyhow::Result<()> {
    let mut story = Story::new("raw")?;
    let config = story.documents.join("cp1.yaml");
    let text = std::fs::read_to_string(&config)?;
    put(&config, &text.replacen("machine:\n", ONE_ADDRESS, 1))?;
    let (disk, seed) = (story.file("disk.raw"), story.file("seed.iso"));
    seed_in_a_drive(Path::new(&seed), &config)?;
    let packed = downloaded(&format!("{NAME}.raw.zst"))?;
    program(
        "bash",
        &[
            "-eo", "pipefail", "-c", RESCUE, "rescue", &packed, &disk, &seed,
        ],
    )?;
    story.over(&disk, "raw")?;
    let machine = story.boot(false)?;
    story.ends_ready(machine)
}

#[test]
fn vhdx_starts() -> anyhow::Result<()> {
    let mut story = Story::new("vhdx")?;
    let machine = story.seeded(&downloaded(&format!("{NAME}.vhdx"))?, "vhdx", false)?;
    story.ends_ready(machine)
}

#[test]
fn vmdk_starts_and_is_what_the_ova_has() -> anyhow::Result<()> {
    let mut story = Story::new("vmdk")?;
    let (name, archive) = (format!("{NAME}.vmdk"), downloaded(&format!("{NAME}.ova"))?);
    program("tar", &["-C", &word(story.shop.path()), "-xf", &archive])?;
    let disk = story.file(&name);
    program("cmp", &[&disk, &downloaded(&name)?])?;
    let machine = story.seeded(&disk, "vmdk", false)?;
    story.ends_ready(machine)
}

#[test]
fn iso_installs_from_a_stick() -> anyhow::Result<()> {
    let mut story = Story::new("iso")?;
    let machine = story.installed("medium.iso")?;
    story.ends_ready(machine)
}

#[test]
fn efi_installs_from_the_network() -> anyhow::Result<()> {
    let mut story = Story::new("efi")?;
    let machine = story.installed("medium.efi")?;
    story.ends_ready(machine)
}
