//! `install` and `media`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use super::Output;
use crate::time::{duration, lifetime};

/// `install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// The machine's config. May be repeated: each goes to the machine of its hostname. Without any, disks are listed and
    /// nothing is written.
    #[arg(short, long = "file", value_name = "FILE", num_args = 1.., value_hint = ValueHint::FilePath)]
    pub files: Vec<PathBuf>,
    /// A file with the secrets, where the configs do not hold them.
    #[arg(long, value_name = "FILE", requires = "files", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// The disk, in place of the config's machine.install.disk: a device, or what is to fit, as in
    /// serial=S64GNX0T,size=480GB. One that has data is overwritten only where its serial or wwn is said.
    #[arg(long, value_name = "DISK", requires = "files")]
    pub disk: Option<String>,
    /// The code on the console of a machine whose medium has no enrolment bundle. It is asked for where the value is `-`.
    #[arg(long, value_name = "CODE")]
    pub code: Option<String>,
    /// A folder with what the machines' serial ports have said: NAME.log for each. Where a machine is and its code are read there, so that
    /// many without an enrolment bundle go at once.
    #[arg(long, value_name = "DIR", requires = "files", conflicts_with = "code", value_hint = ValueHint::DirPath)]
    pub consoles: Option<PathBuf>,
    /// Allow a hostname other than the machine's name.
    #[arg(long)]
    pub rename: bool,
    /// Show which disk it would be, and write nothing.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Wait until the machine has started from its disk and its config is in effect.
    #[arg(long, requires = "files")]
    pub wait: bool,
    /// How long to wait at most, for the install and with --wait for what follows.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration)]
    pub timeout: Duration,
    /// How to print.
    #[command(flatten)]
    pub output: Output,
}

/// `media`.
#[derive(Debug, Args)]
pub struct MediaArgs {
    /// The medium as it was built or downloaded: medium.iso for sticks and drives, medium.efi for PXE and HTTP boot.
    #[arg(long, value_name = "FILE", env = "MACHINED_MEDIUM", value_hint = ValueHint::FilePath)]
    pub image: PathBuf,
    /// The file to write.
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: PathBuf,
    /// The cluster's secrets: machines that start from the medium are then enrolled without a code.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secrets: Option<PathBuf>,
    /// How long they are.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = lifetime, requires = "secrets")]
    pub ttl: Duration,
    /// A machine's config, by which it installs itself without being asked. Of several, each with the machine that it is
    /// for: FILE=SERIAL, its UUID or the hardware address of a card.
    #[arg(long = "machine", value_name = "FILE[=MACHINE]")]
    pub machines: Vec<String>,
    /// Machines that start from it and have an earlier version on their disk get this one, unasked. Their config and data stay.
    #[arg(long)]
    pub renew: bool,
    /// With --renew, also replace a later version. Remove the medium afterwards, or it undoes the next upgrade.
    #[arg(long, requires = "renew")]
    pub downgrade: bool,
    /// Put secrets onto an image for PXE and HTTP boot although boot servers give it to everybody who asks: only machines that may have
    /// them reach yours.
    #[arg(long)]
    pub closed_network: bool,
    /// Replace the file if it is there.
    #[arg(long)]
    pub force: bool,
}
