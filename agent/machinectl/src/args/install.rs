//! Command-line arguments of `machinectl install` and `machinectl media`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use crate::output::OutputArgs;
use crate::time::{parse_certificate_lifetime, parse_duration};

/// Arguments of `machinectl install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// Machine config file. May be repeated: each config is sent to the machine with that hostname. Without a config, the command only
    /// lists the disks.
    #[arg(short, long = "file", value_name = "FILE", num_args = 1.., value_hint = ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    /// Cluster secrets file, if the machine config does not include the secrets.
    #[arg(long, value_name = "FILE", requires = "files", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// The extension files.
    #[command(flatten)]
    pub extensions: super::ExtensionFileArgs,
    /// Install disk, overriding machine.install.disk: a device path, or a selector such as serial=S64GNX0T,size=480GB. A disk with data is
    /// overwritten only if you select it by serial or wwn.
    #[arg(long, value_name = "DISK", requires = "files")]
    pub disk: Option<String>,
    /// Enrolment code from the machine's console, if the installer image has no enrolment bundle. Use `-` to be prompted.
    #[arg(long, value_name = "CODE")]
    pub code: Option<String>,
    /// Directory with a serial console log, NAME.log, for each machine. Addresses and enrolment codes are read from these logs, so that
    /// many machines can be installed without an enrolment bundle.
    #[arg(long, value_name = "DIR", requires = "files", conflicts_with = "code", value_hint = ValueHint::DirPath)]
    pub consoles: Option<PathBuf>,
    /// Allow a config whose hostname differs from the name given with -n.
    #[arg(long)]
    pub rename: bool,
    /// Show the disk that would be used, without writing to it.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Wait until the machine has booted from its disk and applied its config.
    #[arg(long, requires = "files")]
    pub wait: bool,
    /// Maximum time to wait for the install and, with --wait, for the first boot.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Output format.
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Arguments of `machinectl media`, which creates an installer image.
#[derive(Debug, Args)]
pub struct CreateInstallerImageArgs {
    /// Base installer image: medium.iso for USB sticks and optical drives, or medium.efi for PXE and HTTP boot.
    #[arg(long, value_name = "FILE", env = "MACHINED_MEDIUM", value_hint = ValueHint::FilePath)]
    pub image: PathBuf,
    /// Output file.
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: PathBuf,
    /// Cluster secrets file. Adds an enrolment bundle, so that machines need no console code.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// Validity of the enrolment bundle.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_certificate_lifetime, requires = "secrets")]
    pub ttl: Duration,
    /// Machine config for an unattended install. With several configs, append each machine's serial number, UUID or MAC address, as in
    /// FILE=SERIAL.
    #[arg(long = "machine", value_name = "FILE[=MACHINE]")]
    pub machines: Vec<String>,
    /// Reinstall the OS, without confirmation, on machines that have an earlier version on their disk. Their config and data are kept.
    #[arg(long = "reinstall", alias = "renew")]
    pub renew: bool,
    /// With --reinstall, also replace a later version. Remove the installer afterwards, or it undoes the next upgrade.
    #[arg(long, requires = "renew")]
    pub downgrade: bool,
    /// Allow secrets in a PXE or HTTP boot image. A boot server gives the image to any client, so use this only if every client on that
    /// network is trusted.
    #[arg(long)]
    pub closed_network: bool,
    /// Overwrite an existing file.
    #[arg(long)]
    pub force: bool,
}
