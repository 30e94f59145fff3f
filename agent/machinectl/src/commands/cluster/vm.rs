//! Creates, starts and stops one virtual machine of a local cluster. Its QEMU process outlives
//! `machinectl`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use machine_pki::Secret;
use rustix::process::Pid;
use tokio::process::Command;

use super::image::NodeImageDirectory;
use super::probe::MeasuredVmSpeed;
use super::process;
use super::state::VirtualMachine;
use super::tpm::EmulatedTpm;
use crate::args::VmHardware;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// The QEMU binary. The node image is built for x86-64.
pub(super) const QEMU_BINARY: &str = "qemu-system-x86_64";

/// The paths at which distributions install UEFI firmware for QEMU, as pairs of the firmware code
/// and its initial variable store.
const UEFI_FIRMWARE_PATHS: [(&str, &str); 4] = [
    (
        "/usr/share/OVMF/OVMF_CODE_4M.fd",
        "/usr/share/OVMF/OVMF_VARS_4M.fd",
    ),
    (
        "/usr/share/edk2/ovmf/OVMF_CODE.fd",
        "/usr/share/edk2/ovmf/OVMF_VARS.fd",
    ),
    (
        "/usr/share/edk2/x64/OVMF_CODE.4m.fd",
        "/usr/share/edk2/x64/OVMF_VARS.4m.fd",
    ),
    (
        "/opt/homebrew/share/qemu/edk2-x86_64-code.fd",
        "/opt/homebrew/share/qemu/edk2-i386-vars.fd",
    ),
];

/// The paths of one virtual machine's files, such as its disk, PID file and console log.
#[derive(Clone, Debug)]
pub(super) struct VmFiles {
    folder: PathBuf,
    name: String,
}

impl VmFiles {
    /// Returns the file paths of `machine` in its cluster's directory.
    pub(super) fn new(folder: &Path, machine: &VirtualMachine) -> Self {
        Self {
            folder: folder.to_owned(),
            name: machine.name.clone(),
        }
    }

    /// Finds every machine that has been started in the cluster directory `folder`, by its PID
    /// file.
    pub(super) fn from_pid_files(folder: &Path) -> Vec<Self> {
        let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
        let names = files.filter_map(|file| {
            let name = file.file_name();
            Some(name.to_str()?.strip_suffix(".pid")?.to_owned())
        });
        let folder = folder.to_owned();
        let vm_files = |name| Self {
            folder: folder.clone(),
            name,
        };
        names.map(vm_files).collect()
    }

    /// Returns the machine's name.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    fn file(&self, kind: &str) -> PathBuf {
        self.folder.join(format!("{}.{kind}", self.name))
    }

    /// Whether [`create_disk_and_boot_files`] has completed for this machine, so that its disk must
    /// be kept.
    pub(super) fn has_disk_and_boot_files(&self) -> bool {
        self.file("smbios").is_file()
    }

    /// Returns the path of the machine's serial console log.
    pub(super) fn console_log(&self) -> PathBuf {
        self.file("console.log")
    }

    /// Returns the last `count` lines of the console log, indented and without control characters.
    pub(super) fn console_tail(&self, count: usize) -> String {
        let text = std::fs::read(self.console_log()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(count);
        let plain = |line: &&str| line.chars().filter(|c| !c.is_control()).collect::<String>();
        lines[from..]
            .iter()
            .map(plain)
            .collect::<Vec<_>>()
            .join("\n    ")
    }

    /// Returns the PID of the machine's QEMU process, if it is still running.
    pub(super) fn running_pid(&self) -> Option<Pid> {
        process::running_pid_from_file(&self.file("pid"))
    }

    fn tpm(&self) -> EmulatedTpm<'_> {
        EmulatedTpm::new(&self.folder, &self.name)
    }
}

/// Builds the error for a QEMU binary that could not be run, with an install hint if it is missing.
pub(super) fn qemu_spawn_error(program: &str, error: &std::io::Error) -> Failure {
    let failure = Failure::failed(format!(
        "cannot run {program}: {}",
        files::describe_io_error(error)
    ));
    match error.kind() {
        std::io::ErrorKind::NotFound => failure.with_next_step(
            "install QEMU: apt install qemu-system-x86 qemu-utils, or brew install qemu",
        ),
        _ => failure,
    }
}

async fn run_to_success(mut command: Command, program: &str) -> Result<(), Failure> {
    let output = command
        .output()
        .await
        .map_err(|error| qemu_spawn_error(program, &error))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(Failure::failed(format!("{program} failed: {stderr}")))
}

/// The QEMU settings that all machines of a local cluster share.
pub(super) struct SharedVmOptions<'a> {
    /// The node image that the machines boot.
    pub(super) image: &'a NodeImageDirectory,
    /// The host's speed, and whether KVM is used.
    pub(super) speed: MeasuredVmSpeed,
    /// The virtual hardware of each machine.
    pub(super) size: &'a VmHardware,
    /// The loopback port of the network between the machines, if there are several.
    pub(super) shared_port: Option<u16>,
}

/// Creates a machine's disk, UEFI variables and enrolment credential, replacing any existing ones.
pub(super) async fn create_disk_and_boot_files(
    vm_files: &VmFiles,
    bundle: &Secret,
    options: &SharedVmOptions<'_>,
) -> Result<(), Failure> {
    let disk = vm_files.file("qcow2");
    let mut command = Command::new("qemu-img");
    command.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]);
    command
        .arg(options.image.file_path("disk.raw"))
        .arg(&disk)
        .arg(format!("{}G", options.size.disk));
    run_to_success(command, "qemu-img").await?;
    if options.size.firmware {
        let (_, variables) = find_uefi_firmware()?;
        let template = std::fs::read(variables).map_err(|error| {
            Failure::failed(format!(
                "cannot read the UEFI variable store template {variables}: {}",
                files::describe_io_error(&error)
            ))
        })?;
        files::write_atomically(&vm_files.file("vars"), &template, FilePermissions::Owner)?;
        vm_files.tpm().erase().await?;
    }

    // Pass the credential in a file, because every user can see command lines.
    let encoded = data_encoding::BASE64.encode(bundle.expose().as_bytes());
    let credential = Secret::new(format!(
        "io.systemd.credential.binary:machined.enrolment={encoded}"
    ));
    files::write_atomically(
        &vm_files.file("smbios"),
        credential.expose().as_bytes(),
        FilePermissions::Owner,
    )
}

fn find_uefi_firmware() -> Result<(&'static str, &'static str), Failure> {
    let is_installed = |(code, variables): &(&str, &str)| {
        Path::new(code).is_file() && Path::new(variables).is_file()
    };
    UEFI_FIRMWARE_PATHS.into_iter().find(is_installed).ok_or_else(|| {
        Failure::failed("no UEFI firmware for QEMU is installed on this host")
            .with_next_step("install the firmware with apt install ovmf or dnf install edk2-ovmf, or omit --firmware")
    })
}

/// Starts the machine's QEMU process in the background.
pub(super) async fn start(
    vm_files: &VmFiles,
    machine: &VirtualMachine,
    options: &SharedVmOptions<'_>,
) -> Result<(), Failure> {
    let mut command = Command::new(QEMU_BINARY);
    // A socket path is limited to 107 bytes, so use paths relative to the cluster's directory.
    command
        .current_dir(&vm_files.folder)
        .args(options.speed.qemu_accel_and_cpu_arguments());
    command.args(machine_arguments(vm_files, machine, options));
    command.args(boot_arguments(vm_files, options)?);
    if options.size.firmware {
        command.args(vm_files.tpm().start().await?);
    }
    let started = run_to_success(command, QEMU_BINARY).await;
    if started.is_err() {
        // swtpm exits when QEMU disconnects, but this QEMU may never have connected.
        vm_files.tpm().stop().await?;
    }
    started
}

/// Escapes a path for a QEMU option by doubling its commas, which would otherwise start the next
/// option.
fn escape_path(path: &Path) -> OsString {
    OsString::from(path.to_string_lossy().replace(',', ",,"))
}

fn option_with_path(prefix: &str, path: &Path, suffix: &str) -> OsString {
    let mut text = OsString::from(prefix);
    text.push(escape_path(path));
    text.push(suffix);
    text
}

/// A systemd unit that keeps setting an emulated machine's clock from its RTC, which follows the
/// host's clock. The guest's own time runs slower, so newly issued certificates would otherwise not
/// be valid yet.
const HOST_CLOCK_UNIT: &str = "[Unit]
Description=Set the system clock from the hardware clock
DefaultDependencies=no
[Service]
ExecStart=/bin/sh -c 'while sleep 5; do date -u -s @$$(cat /sys/class/rtc/rtc0/since_epoch) >/dev/null; done'
Restart=always
";

/// Returns the kernel command line. Without KVM, it enables the clock unit and disables CPU
/// mitigations, because an emulated CPU does not speculate.
fn kernel_cmdline(arguments: &str, speed: MeasuredVmSpeed) -> String {
    if speed.kvm {
        return arguments.to_owned();
    }
    format!("{arguments} mitigations=off systemd.wants=host-clock.service")
}

/// Returns the SMBIOS string that passes the clock unit to an emulated machine as a systemd
/// credential. It contains no secret.
fn clock_unit_credential(speed: MeasuredVmSpeed) -> Option<String> {
    let unit = data_encoding::BASE64.encode(HOST_CLOCK_UNIT.as_bytes());
    (!speed.kvm).then(|| {
        format!("type=11,value=io.systemd.credential.binary:systemd.extra-unit.host-clock.service={unit}")
    })
}

fn machine_arguments(
    vm_files: &VmFiles,
    machine: &VirtualMachine,
    options: &SharedVmOptions<'_>,
) -> Vec<OsString> {
    let size = options.size;
    let forward = format!(
        "user,id=host,restrict=on,hostfwd=tcp:127.0.0.1:{}-:50000,hostfwd=tcp:127.0.0.1:{}-:6443",
        machine.api_port, machine.kubernetes_port
    );
    let mut all: Vec<OsString> = vec![
        "-nodefaults".into(),
        "-no-user-config".into(),
        "-daemonize".into(),
        "-pidfile".into(),
        vm_files.file("pid").into(),
        "-name".into(),
        machine.name.clone().into(),
        "-uuid".into(),
        machine.uuid().into(),
        "-machine".into(),
        // Fewer devices make the boot faster.
        "q35,sata=off,smbus=off,i8042=off,vmport=off".into(),
        "-smp".into(),
        size.cpus
            .unwrap_or(options.speed.default_cpus())
            .to_string()
            .into(),
        "-m".into(),
        size.memory.to_string().into(),
        "-display".into(),
        "none".into(),
        "-serial".into(),
        option_with_path("file:", &vm_files.console_log(), ""),
        "-qmp".into(),
        format!("unix:{}.qmp,server=on,wait=off", machine.name).into(),
        "-drive".into(),
        option_with_path(
            "if=virtio,format=qcow2,discard=unmap,file=",
            &vm_files.file("qcow2"),
            "",
        ),
        "-device".into(),
        "virtio-rng-pci".into(),
        "-smbios".into(),
        option_with_path("type=11,path=", &vm_files.file("smbios"), ""),
        "-netdev".into(),
        forward.into(),
        "-device".into(),
        format!("virtio-net-pci,netdev=host,mac={}", machine.mac_address(0)).into(),
    ];
    if let Some(credential) = clock_unit_credential(options.speed) {
        all.extend(["-smbios".into(), credential.into()]);
    }
    if let Some(port) = options.shared_port {
        // The machines' network is multicast on this host's loopback interface, on a port reserved
        // for this cluster.
        let network = format!("socket,id=lan,mcast=239.255.80.79:{port},localaddr=127.0.0.1");
        all.extend([
            "-netdev".into(),
            network.into(),
            "-device".into(),
            format!("virtio-net-pci,netdev=lan,mac={}", machine.mac_address(1)).into(),
        ]);
    }
    all
}

/// Returns QEMU's boot arguments: either a direct kernel boot, or UEFI firmware that boots from the
/// disk.
fn boot_arguments(
    vm_files: &VmFiles,
    options: &SharedVmOptions<'_>,
) -> Result<Vec<OsString>, Failure> {
    if !options.size.firmware {
        return Ok(vec![
            "-kernel".into(),
            options.image.file_path("vmlinuz").into(),
            "-initrd".into(),
            options.image.file_path("initrd").into(),
            "-append".into(),
            kernel_cmdline(&options.image.kernel_cmdline, options.speed).into(),
        ]);
    }
    let (code, _) = find_uefi_firmware()?;
    let extra_cmdline = kernel_cmdline("", options.speed);
    Ok(vec![
        "-drive".into(),
        format!("if=pflash,format=raw,unit=0,readonly=on,file={code}").into(),
        "-drive".into(),
        option_with_path(
            "if=pflash,format=raw,unit=1,file=",
            &vm_files.file("vars"),
            "",
        ),
        "-smbios".into(),
        format!("type=11,value=io.systemd.stub.kernel-cmdline-extra={extra_cmdline}").into(),
    ])
}

/// Stops a machine's QEMU and swtpm processes, if they are running.
pub(super) async fn stop(vm_files: &VmFiles) -> Result<(), Failure> {
    process::stop_by_pid_file(&vm_files.file("pid"), &vm_files.name).await?;
    vm_files.tpm().stop().await
}
