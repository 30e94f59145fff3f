//! Tests that each downloadable image format boots on the kind of machine it is meant for, and
//! results in a Ready node. Also checks the size of the installer images.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use qemu_tests::{
    Hypervisor, Image, Machine, Server, Spec, TestDir, create_seed_iso, empty_disk, kubectl,
    lone_control_plane, machinectl, put, ready_kubeconfig, run, serve, wait_until_settled,
};

const NAME: &str = concat!("machined-", env!("CARGO_PKG_VERSION"));

/// The size limit of an installer image, in bytes. docs/bench.md has the reason.
const INSTALLER_SIZE_LIMIT: u64 = 450_000_000;

/// Returns the path of a file that `just dist` has built.
fn downloaded(name: &str) -> anyhow::Result<String> {
    let folder = std::env::var("MACHINED_DIST").context("run `just e2e dist`")?;
    Ok(format!("{folder}/{name}"))
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}

fn run_program(name: &str, args: &[&str]) -> anyhow::Result<()> {
    let result = run(Path::new(name), args, &[], 300)?;
    ensure!(result.code == 0, "{name}: {}", result.stderr);
    Ok(())
}

/// A control plane that boots through UEFI firmware, and gets its config only from its disks or
/// installer image.
struct Fixture {
    image: Image,
    test_dir: TestDir,
    config_dir: PathBuf,
    spec: Spec,
}

impl Fixture {
    fn new(format: &str) -> anyhow::Result<Self> {
        let test_dir = TestDir::new(&format!("dist-{format}"))?;
        let (config_dir, spec) = lone_control_plane(test_dir.path())?;
        let spec = Spec {
            credentials: Vec::new(),
            shell: false,
            ..spec
        };
        Ok(Self {
            image: Image::from_env()?,
            test_dir,
            config_dir,
            spec,
        })
    }

    fn file(&self, name: &str) -> String {
        path_string(&self.test_dir.path().join(name))
    }

    /// Creates the machine's disk as an overlay on `disk`, which is not modified.
    fn create_overlay(&self, disk: &str, format: &str) -> anyhow::Result<()> {
        let output = self.file("cp1.qcow2");
        run_program(
            "qemu-img",
            &["create", "-f", "qcow2", "-F", format, "-b", disk, &output],
        )
    }

    /// Boots from an overlay on `disk`, with the config on a seed ISO.
    fn boot_with_seed(
        &mut self,
        disk: &str,
        format: &str,
        virtio: bool,
    ) -> anyhow::Result<Machine> {
        self.create_overlay(disk, format)?;
        let seed = self.test_dir.path().join("seed.iso");
        create_seed_iso(&seed, &self.config_dir.join("cp1.yaml"))?;
        self.spec.cdrom = Some(seed);
        self.boot(virtio)
    }

    /// Installs to an empty disk from an installer image that contains the config, then boots from
    /// that disk.
    fn install_and_boot(&mut self, installer: &str) -> anyhow::Result<Machine> {
        let (output, net) = (self.file(installer), installer.ends_with(".efi"));
        let [secrets, config] =
            ["secrets.yaml", "cp1.yaml"].map(|name| path_string(&self.config_dir.join(name)));
        let installer = downloaded(installer)?;
        let mut args = vec![
            "media",
            "--image",
            &installer,
            "-o",
            &output,
            "--secrets",
            &secrets,
            "--machine",
            &config,
        ];
        args.extend(net.then_some("--closed-network"));
        machinectl(self.test_dir.path(), &args, 60)?;
        empty_disk(&self.test_dir.path().join("cp1.qcow2"))?;
        let spec = Spec {
            registry: net.then(|| serve(Path::new(&output))).transpose()?,
            server: Some(Server {
                usb_stick: (!net).then(|| output.into()),
                network_boot: net,
                ..Server::default()
            }),
            ..self.spec.clone()
        };
        let mut machine = Machine::boot(&self.image, &self.test_dir, &spec)?;
        // iPXE's kernel arguments replace the EFI file's own, which select the serial console.
        // After a network boot, only the next boot shows that the install worked.
        if !net {
            machine.console("cp1 is installed on ", 900)?;
        }
        machine.wait_for_exit(900)?;
        self.boot(false)
    }

    fn boot(&mut self, virtio: bool) -> anyhow::Result<Machine> {
        self.spec.hypervisor = virtio;
        self.spec.server = Some(Server {
            instruction_clock: true,
            virtio,
            ..Server::default()
        });
        let machine = Machine::boot(&self.image, &self.test_dir, &self.spec)?;
        machine.console(
            "cp1 is serving the machine API with config generation 1",
            900,
        )?;
        Ok(machine)
    }

    /// Bootstraps the cluster and waits until the node is Ready. Returns a kubeconfig.
    fn bootstrap(&self, machine: &Machine) -> anyhow::Result<PathBuf> {
        let (home, node) = (self.test_dir.path(), format!("cp1={}", machine.api));
        machinectl(home, &["bootstrap", "-n", &node], 60)?;
        wait_until_settled(home, &node)?;
        ready_kubeconfig(home, machine, &node)
    }

    fn bootstrap_and_finish(self, machine: Machine) -> anyhow::Result<()> {
        self.bootstrap(&machine)?;
        machine.cut_power();
        self.test_dir.done();
        Ok(())
    }
}

#[test]
fn qcow2_image_boots_and_its_hypervisor_backup_can_be_restored() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("qcow2")?;
    let mut machine =
        fixture.boot_with_seed(&downloaded(&format!("{NAME}.qcow2"))?, "qcow2", true)?;
    let kubeconfig = fixture.bootstrap(&machine)?;
    let mut hypervisor = Hypervisor::connect(&fixture.test_dir, &fixture.spec)?;
    let backup = fixture.test_dir.path().join("copy.qcow2");
    kubectl(&kubeconfig, &["create", "configmap", "before"], 60)?;
    ensure!(
        hypervisor.back_up(&backup)? == (2, 2),
        "the backup must freeze and thaw the state and etcd file systems"
    );
    kubectl(&kubeconfig, &["create", "configmap", "after"], 60)?;
    hypervisor.press_button()?;
    machine.console("reboot: Power down", 600)?;
    machine.wait_for_exit(30)?;

    std::fs::rename(backup, fixture.file("cp1.qcow2"))?;
    std::fs::remove_file(kubeconfig)?;
    fixture.spec.cdrom = None;
    let machine = fixture.boot(true)?;
    let (home, node) = (fixture.test_dir.path(), format!("cp1={}", machine.api));
    wait_until_settled(home, &node)?;
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    let configmaps = kubectl(&kubeconfig, &["get", "configmaps", "-o", "name"], 60)?;
    ensure!(
        configmaps.contains("/before") && !configmaps.contains("/after"),
        "{configmaps}"
    );
    machine.cut_power();
    fixture.test_dir.done();
    Ok(())
}

/// The steps from docs/operations/servers.md, applied to a file. $1 is the released disk image, $2
/// the server's disk and $3 the seed.
const RESCUE_SYSTEM_SCRIPT: &str = r#"
truncate -s 20G "$2"
zstd -dc "$1" | dd of="$2" bs=4M iflag=fullblock conv=notrunc,sparse
sfdisk --relocate gpt-bak-std "$2"
echo 'size=4MiB, name=seed, type=EBD0A0A2-B9E5-4433-87C0-68B6B72699C7' | sfdisk --append "$2"
dd if="$3" of="$2" seek="$(sfdisk --json "$2" | jq '.partitiontable.partitions[5].start')" conv=notrunc
"#;

const SINGLE_ADDRESS_NETWORK: &str = r#"machine:
  network:
    interfaces:
      - hardwareAddress: "52:54:00:12:34:56"
        addresses: [10.0.2.15/32]
        routes: [{to: default, via: 10.0.2.2, onLink: true}]
"#;

#[test]
fn raw_image_written_from_a_rescue_system_boots_to_a_ready_node() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("raw")?;
    let config = fixture.config_dir.join("cp1.yaml");
    let text = std::fs::read_to_string(&config)?;
    put(
        &config,
        &text.replacen("machine:\n", SINGLE_ADDRESS_NETWORK, 1),
    )?;
    let (disk, seed) = (fixture.file("disk.raw"), fixture.file("seed.iso"));
    create_seed_iso(Path::new(&seed), &config)?;
    let packed = downloaded(&format!("{NAME}.raw.zst"))?;
    run_program(
        "bash",
        &[
            "-eo",
            "pipefail",
            "-c",
            RESCUE_SYSTEM_SCRIPT,
            "rescue",
            &packed,
            &disk,
            &seed,
        ],
    )?;
    fixture.create_overlay(&disk, "raw")?;
    let machine = fixture.boot(false)?;
    fixture.bootstrap_and_finish(machine)
}

#[test]
fn vhdx_image_boots_to_a_ready_node() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("vhdx")?;
    let machine = fixture.boot_with_seed(&downloaded(&format!("{NAME}.vhdx"))?, "vhdx", false)?;
    fixture.bootstrap_and_finish(machine)
}

#[test]
fn vmdk_image_matches_the_ova_and_boots_to_a_ready_node() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("vmdk")?;
    let (name, archive) = (format!("{NAME}.vmdk"), downloaded(&format!("{NAME}.ova"))?);
    run_program(
        "tar",
        &["-C", &path_string(fixture.test_dir.path()), "-xf", &archive],
    )?;
    let disk = fixture.file(&name);
    run_program("cmp", &[&disk, &downloaded(&name)?])?;
    let machine = fixture.boot_with_seed(&disk, "vmdk", false)?;
    fixture.bootstrap_and_finish(machine)
}

#[test]
fn azure_vhd_boots_to_a_ready_node() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("vhd")?;
    let packed = downloaded(&format!("{NAME}.vhd.zst"))?;
    let disk = fixture.file("disk.vhd");
    run_program("zstd", &["-d", "--sparse", &packed, "-o", &disk])?;
    let machine = fixture.boot_with_seed(&disk, "vpc", false)?;
    fixture.bootstrap_and_finish(machine)
}

#[test]
fn google_cloud_archive_boots_to_a_ready_node() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("gcp")?;
    let archive = downloaded(&format!("{NAME}-gcp.tar.gz"))?;
    let folder = path_string(fixture.test_dir.path());
    run_program("tar", &["-C", &folder, "-xzf", &archive])?;
    let disk = fixture.file("disk.raw");
    let machine = fixture.boot_with_seed(&disk, "raw", true)?;
    fixture.bootstrap_and_finish(machine)
}

#[test]
fn installer_images_are_within_the_size_limit() -> anyhow::Result<()> {
    for name in ["medium.iso", "medium.efi"] {
        let size = std::fs::metadata(downloaded(name)?).context(name)?.len();
        ensure!(
            size <= INSTALLER_SIZE_LIMIT,
            "{name} has {size} bytes, and the limit is {INSTALLER_SIZE_LIMIT}"
        );
    }
    Ok(())
}

#[test]
fn iso_image_installs_from_a_usb_stick() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("iso")?;
    let machine = fixture.install_and_boot("medium.iso")?;
    fixture.bootstrap_and_finish(machine)
}

#[test]
fn efi_image_installs_by_network_boot() -> anyhow::Result<()> {
    let mut fixture = Fixture::new("efi")?;
    let machine = fixture.install_and_boot("medium.efi")?;
    fixture.bootstrap_and_finish(machine)
}
