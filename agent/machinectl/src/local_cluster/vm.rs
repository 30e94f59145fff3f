//! Creates, starts and stops one virtual machine of a local cluster. Its QEMU process outlives
//! `machinectl`.

use std::ffi::OsString;
use std::path::Path;

use machine_config::Architecture;
use machine_pki::Secret;
use tokio::process::Command;

use super::emulator::{Emulator, UefiFirmware};
use super::image::NodeImageDirectory;
use super::machine_files::MachineFiles;
use super::options::VmHardware;
use super::probe::MeasuredVmSpeed;
use super::process;
use super::state::LocalMachine;
use super::tpm::EmulatedTpm;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

fn tpm(machine_files: &MachineFiles) -> EmulatedTpm<'_> {
    EmulatedTpm::new(machine_files.folder(), machine_files.name())
}

/// Whether [`create_disk_and_boot_files`] has completed for this machine, so that its disk must be
/// kept.
pub(super) fn has_disk_and_boot_files(machine_files: &MachineFiles) -> bool {
    machine_files.file("smbios").is_file()
}

async fn run_to_success(
    mut command: Command,
    program: &str,
    emulator: Emulator,
) -> Result<(), Failure> {
    let output = command
        .output()
        .await
        .map_err(|error| emulator.spawn_error(program, &error))?;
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
    /// The host's speed, and whether the machines are accelerated.
    pub(super) speed: MeasuredVmSpeed,
    /// The virtual hardware of each machine.
    pub(super) size: &'a VmHardware,
    /// The loopback port of the network between the machines, if there are several.
    pub(super) shared_port: Option<u16>,
}

/// Creates a machine's disk, UEFI variables and enrolment credential, replacing any existing ones.
pub(super) async fn create_disk_and_boot_files(
    machine_files: &MachineFiles,
    bundle: &Secret,
    options: &SharedVmOptions<'_>,
) -> Result<(), Failure> {
    let disk = machine_files.file("qcow2");
    let mut command = Command::new("qemu-img");
    command.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]);
    command
        .arg(options.image.file_path("disk.raw"))
        .arg(&disk)
        .arg(format!("{}G", options.size.disk));
    run_to_success(command, "qemu-img", options.image.emulator).await?;
    if options.size.firmware {
        let variables = options.image.emulator.find_firmware()?.variables;
        let template = std::fs::read(variables).map_err(|error| {
            Failure::failed(format!(
                "cannot read the UEFI variable store template {variables}: {}",
                files::describe_io_error(&error)
            ))
        })?;
        files::write_atomically(
            &machine_files.file("vars"),
            &template,
            FilePermissions::Owner,
        )?;
        tpm(machine_files).erase().await?;
    }

    // Pass the credential in a file, because every user can see command lines.
    let encoded = data_encoding::BASE64.encode(bundle.expose().as_bytes());
    let credential = Secret::new(format!(
        "io.systemd.credential.binary:machined.enrolment={encoded}"
    ));
    files::write_atomically(
        &machine_files.file("smbios"),
        credential.expose().as_bytes(),
        FilePermissions::Owner,
    )
}

/// Starts the machine's QEMU process in the background.
pub(super) async fn start(
    machine_files: &MachineFiles,
    machine: &LocalMachine,
    options: &SharedVmOptions<'_>,
) -> Result<(), Failure> {
    let emulator = options.image.emulator;
    let binary = emulator.binary();
    let mut command = Command::new(&binary);
    // A socket path is limited to 107 bytes, so use paths relative to the cluster's directory.
    command.current_dir(machine_files.folder());
    // On macOS, the Objective-C runtime can abort QEMU after the fork of `-daemonize`.
    command.env("OBJC_DISABLE_INITIALIZE_FORK_SAFETY", "YES");
    command.args(machine_arguments(machine_files, machine, options));
    command.args(boot_arguments(machine_files, options, || {
        emulator.find_firmware()
    })?);
    if options.size.firmware && emulator.supports_tpm() {
        command.args(tpm(machine_files).start().await?);
    }
    let started = run_to_success(command, &binary, emulator).await;
    if started.is_err() {
        // swtpm exits when QEMU disconnects, but this QEMU may never have connected.
        tpm(machine_files).stop().await?;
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

/// Returns the kernel command line. For an emulated machine, it enables the clock unit and disables CPU
/// mitigations, because an emulated CPU does not speculate.
fn kernel_cmdline(arguments: &str, speed: MeasuredVmSpeed) -> String {
    if speed.accelerated {
        return arguments.to_owned();
    }
    format!("{arguments} mitigations=off systemd.wants=host-clock.service")
}

/// Returns the SMBIOS string that passes the clock unit to an emulated machine as a systemd
/// credential. It contains no secret.
fn clock_unit_credential(speed: MeasuredVmSpeed) -> Option<String> {
    let unit = data_encoding::BASE64.encode(HOST_CLOCK_UNIT.as_bytes());
    (!speed.accelerated).then(|| {
        format!("type=11,value=io.systemd.credential.binary:systemd.extra-unit.host-clock.service={unit}")
    })
}

fn machine_arguments(
    machine_files: &MachineFiles,
    machine: &LocalMachine,
    options: &SharedVmOptions<'_>,
) -> Vec<OsString> {
    let (size, emulator) = (options.size, options.image.emulator);
    let forward = format!(
        "user,id=host,restrict=on,hostfwd=tcp:127.0.0.1:{}-:50000,hostfwd=tcp:127.0.0.1:{}-:6443",
        machine.api_port, machine.kubernetes_port
    );
    let accelerator = emulator.accel_and_cpu_arguments(options.speed.accelerated);
    let mut all: Vec<OsString> = accelerator.into_iter().map(OsString::from).collect();
    all.extend([
        "-nodefaults".into(),
        "-no-user-config".into(),
        "-daemonize".into(),
        "-pidfile".into(),
        machine_files.file("pid").into(),
        "-name".into(),
        machine.name.clone().into(),
        "-uuid".into(),
        machine.uuid().into(),
        "-machine".into(),
        emulator.machine_type().into(),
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
        option_with_path("file:", &machine_files.console_log(), ""),
        "-qmp".into(),
        format!("unix:{}.qmp,server=on,wait=off", machine.name).into(),
        "-drive".into(),
        option_with_path(
            "if=virtio,format=qcow2,discard=unmap,file=",
            &machine_files.file("qcow2"),
            "",
        ),
        "-device".into(),
        "virtio-rng-pci".into(),
        "-smbios".into(),
        option_with_path("type=11,path=", &machine_files.file("smbios"), ""),
        "-netdev".into(),
        forward.into(),
        "-device".into(),
        format!("virtio-net-pci,netdev=host,mac={}", machine.mac_address(0)).into(),
    ]);
    if emulator.architecture == Architecture::Arm64 {
        // The NIC's boot ROM contains x86 code, and may not be installed.
        all.extend(["-global".into(), "virtio-net-pci.romfile=".into()]);
    }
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
    machine_files: &MachineFiles,
    options: &SharedVmOptions<'_>,
    find_firmware: impl FnOnce() -> Result<UefiFirmware, Failure>,
) -> Result<Vec<OsString>, Failure> {
    let is_arm64 = options.image.emulator.architecture == Architecture::Arm64;
    let mut all: Vec<OsString> = Vec::new();
    // An arm64 kernel finds the SMBIOS tables, which hold the machine's ID and its credentials, only
    // through UEFI. The firmware therefore also runs before a direct kernel boot.
    if options.size.firmware || is_arm64 {
        let code = find_firmware()?.code;
        let drive = format!("if=pflash,format=raw,unit=0,readonly=on,file={code}");
        all.extend(["-drive".into(), drive.into()]);
    }
    if is_arm64 {
        // By default, the arm64 firmware waits five seconds for a key press.
        all.extend(["-boot".into(), "menu=on,splash-time=0".into()]);
    }
    if options.size.firmware {
        let extra_cmdline = kernel_cmdline("", options.speed);
        all.extend([
            "-drive".into(),
            option_with_path(
                "if=pflash,format=raw,unit=1,file=",
                &machine_files.file("vars"),
                "",
            ),
            "-smbios".into(),
            format!("type=11,value=io.systemd.stub.kernel-cmdline-extra={extra_cmdline}").into(),
        ]);
    } else {
        all.extend([
            "-kernel".into(),
            options.image.file_path("vmlinuz").into(),
            "-initrd".into(),
            options.image.file_path("initrd").into(),
            "-append".into(),
            kernel_cmdline(&options.image.kernel_cmdline, options.speed).into(),
        ]);
    }
    Ok(all)
}

/// Stops a machine's QEMU and swtpm processes, if they are running.
pub(super) async fn stop(machine_files: &MachineFiles) -> Result<(), Failure> {
    process::stop_by_pid_file(&machine_files.file("pid"), machine_files.name()).await?;
    tpm(machine_files).stop().await
}

#[cfg(test)]
mod tests {
    use Architecture::{Arm64, X86_64};

    use super::*;

    /// Returns the QEMU command line of a machine that boots its kernel directly or from its disk.
    fn command_line(emulator: Emulator, accelerated: bool, firmware: bool) -> String {
        let folder = tempfile::tempdir().unwrap();
        for part in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            std::fs::File::create(folder.path().join(part)).unwrap();
        }
        let mut image = NodeImageDirectory::open(folder.path()).unwrap();
        image.emulator = emulator;
        let options = SharedVmOptions {
            image: &image,
            speed: MeasuredVmSpeed {
                accelerated,
                factor: 1.0,
            },
            size: &VmHardware {
                memory: 4096,
                cpus: None,
                disk: 12,
                firmware,
            },
            shared_port: None,
        };
        let machine = LocalMachine {
            name: "cp1".into(),
            api_port: 1,
            kubernetes_port: 2,
            id: "00".into(),
            address: None,
            first_host_id: None,
        };
        let machine_files = MachineFiles::new(Path::new("/cluster"), &machine);
        let installed = UefiFirmware {
            code: "/code.fd",
            variables: "/vars.fd",
        };
        let mut words = vec![OsString::from(emulator.binary())];
        words.extend(machine_arguments(&machine_files, &machine, &options));
        words.extend(boot_arguments(&machine_files, &options, || Ok(installed)).unwrap());
        words.join(" ".as_ref()).into_string().unwrap()
    }

    #[test]
    fn host_accelerator_is_used_only_for_an_image_of_the_host_architecture() {
        const TCG: &str = "tcg,thread=single -icount shift=0,sleep=on,align=off -cpu";
        let (emulated_arm64, emulated_x86) =
            (format!("{TCG} cortex-a72 "), format!("{TCG} qemu64,"));
        for (image, host, host_os, accelerator) in [
            (Arm64, Arm64, "macos", "hvf -cpu host "),
            (X86_64, X86_64, "macos", "hvf -cpu host "),
            (Arm64, Arm64, "linux", "kvm -cpu host "),
            (X86_64, X86_64, "linux", "kvm -cpu host "),
            (Arm64, X86_64, "linux", emulated_arm64.as_str()),
            (X86_64, Arm64, "macos", emulated_x86.as_str()),
        ] {
            let line = command_line(Emulator::new(image, host, host_os), true, false);
            let expected = format!("qemu-system-{} -accel {accelerator}", image.uname());
            assert!(line.starts_with(&expected), "{host} {host_os}: {line}");
        }
    }

    #[test]
    fn machine_is_emulated_if_the_accelerator_does_not_work() {
        let line = command_line(Emulator::new(Arm64, Arm64, "macos"), false, false);
        assert!(line.contains(" -accel tcg,"), "{line}");
    }

    #[test]
    fn direct_kernel_boot_needs_firmware_only_on_arm64() {
        for (architecture, machine_type) in [(X86_64, "q35"), (Arm64, "virt")] {
            let emulator = Emulator::new(architecture, Arm64, "macos");
            let direct = command_line(emulator, true, false);
            assert!(
                direct.contains(&format!(" -machine {machine_type},")),
                "{direct}"
            );
            assert!(
                direct.contains(" -kernel ") && !direct.contains("cp1.vars"),
                "{direct}"
            );
            assert_eq!(direct.contains("file=/code.fd"), architecture == Arm64);

            let from_disk = command_line(emulator, true, true);
            assert!(
                from_disk.contains("unit=0,readonly=on,file=/code.fd"),
                "{from_disk}"
            );
            assert!(
                from_disk.contains("unit=1,file=/cluster/cp1.vars"),
                "{from_disk}"
            );
            assert!(!from_disk.contains(" -kernel "), "{from_disk}");
        }
    }
}
