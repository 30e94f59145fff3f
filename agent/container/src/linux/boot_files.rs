//! Computes the files and arguments with which a machine's systemd starts. On a real machine, they
//! come from the kernel, the firmware and the initrd. This module does no I/O.

use data_encoding::BASE64;
use machine_plan::upgrade::boot_entries::{
    BOOT_COUNT_PATH_VARIABLE, BOOT_PARTITION_EFI_VARIABLE, ENTRIES_DIR,
};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::network::UPLINK_DNS_SERVER;
use crate::MachineSpec;

/// The directory from which systemd takes its credentials.
pub const CREDENTIALS_DIR: &str = "run/host/credentials";
/// The file that is mounted over `/proc/cmdline`.
pub const CMDLINE_FILE: &str = "run/host/cmdline";

const UNITS_DIR: &str = "run/systemd/system";
const EFI_VARIABLES_DIR: &str = "sys/firmware/efi/efivars";

/// The drop-ins of a trial boot, as in `image/initrd/init`. The first also marks the trial as in
/// progress.
const TRIAL_FILES: [(&str, &str); 3] = [
    ("run/systemd/system.conf.d/20-trial.conf", "[Manager]\n"),
    (
        "run/systemd/system/multi-user.target.d/trial.conf",
        "[Unit]\nJobTimeoutSec=20min\nJobTimeoutAction=reboot-force\n",
    ),
    (
        "run/systemd/system/emergency.service.d/trial.conf",
        "[Service]\nExecStart=\nExecStart=systemctl --force reboot\n",
    ),
];

/// A file in the machine's root. The content may be a secret.
#[derive(Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct BootFile {
    pub path: String,
    pub content: Vec<u8>,
}

fn file(path: impl Into<String>, content: impl Into<Vec<u8>>) -> BootFile {
    BootFile {
        path: path.into(),
        content: content.into(),
    }
}

/// The facts about one boot.
pub struct BootFacts<'a> {
    pub cmdline: &'a str,
    /// The file name of the boot entry on trial.
    pub counted_entry: Option<&'a str>,
    pub was_wiped: bool,
    /// Empty for a machine that shows an enrolment code.
    pub enrolment_bundle: &'a [u8],
}

/// Returns the files to create in the machine's root.
pub fn boot_files(machine: &MachineSpec, boot: &BootFacts<'_>) -> Vec<BootFile> {
    let enrolment = format!("{CREDENTIALS_DIR}/machined.enrolment");
    let mut files = vec![
        file(CMDLINE_FILE, format!("{}\n", boot.cmdline)),
        file(
            "run/systemd/network/85-container.network",
            network_unit(machine),
        ),
        efi_variable(BOOT_PARTITION_EFI_VARIABLE, &machine.uuid),
    ];
    if !boot.enrolment_bundle.is_empty() {
        files.push(file(enrolment, boot.enrolment_bundle));
    }
    files.extend(boot.cmdline.split_whitespace().filter_map(credential_file));
    if let Some(name) = boot.counted_entry {
        let path = format!("/{ENTRIES_DIR}/{name}").replace('/', "\\");
        files.push(efi_variable(BOOT_COUNT_PATH_VARIABLE, &path));
        files.extend(TRIAL_FILES.map(|(path, content)| file(path, content)));
    }
    if boot.was_wiped {
        files.push(file(
            format!("{UNITS_DIR}/sysinit.target.d/reset.conf"),
            "[Unit]\nRequires=machined-wipe.service\nAfter=machined-wipe.service\n",
        ));
    }
    files
}

/// Returns systemd's own words of the kernel command line, which systemd in a container reads from
/// its arguments.
pub fn systemd_arguments(cmdline: &str) -> Vec<String> {
    // The environment supplies the machine ID, and files supply the credentials.
    let is_replaced = |word: &str| {
        word.starts_with("systemd.machine_id=") || word.starts_with("systemd.set_credential")
    };
    let words = cmdline.split_whitespace();
    words
        .filter(|word| word.starts_with("systemd.") && !is_replaced(word))
        .map(str::to_owned)
        .collect()
}

/// Returns the file for a word of the kernel command line that sets a credential.
fn credential_file(word: &str) -> Option<BootFile> {
    let (key, assignment) = word.split_once('=')?;
    let (name, value) = assignment.split_once(':')?;
    let content = match key {
        "systemd.set_credential" => value.as_bytes().to_vec(),
        "systemd.set_credential_binary" => BASE64.decode(value.as_bytes()).ok()?,
        _ => return None,
    };
    let is_file_name = !name.contains('/') && !matches!(name, "" | "." | "..");
    is_file_name.then(|| file(format!("{CREDENTIALS_DIR}/{name}"), content))
}

/// The unit's name sorts after the names of the agent's units, so a config can replace the unit.
fn network_unit(machine: &MachineSpec) -> String {
    let [a, b, c, _] = machine.address.octets();
    let mut unit = format!(
        "[Match]\nName=eth0\n[Network]\nAddress={}/24\nGateway={a}.{b}.{c}.1\n\
         KeepConfiguration=static\nIPv6AcceptRA=no\n",
        machine.address
    );
    if machine.has_uplink {
        unit += &format!("DNS={UPLINK_DNS_SERVER}\n");
    }
    unit
}

/// Returns a variable as efivarfs shows it: four bytes of attributes, and then UTF-16.
fn efi_variable(name: &str, value: &str) -> BootFile {
    let text = value.encode_utf16().chain([0]).flat_map(u16::to_le_bytes);
    let content: Vec<u8> = [6, 0, 0, 0].into_iter().chain(text).collect();
    file(format!("{EFI_VARIABLES_DIR}/{name}"), content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_become_files_and_other_systemd_words_become_arguments() {
        let cmdline = "usrhash=0 systemd.machine_id=firmware quiet systemd.mask=a.service \
            systemd.set_credential=one:a:b systemd.set_credential_binary=two:aGk= \
            systemd.set_credential=../three:c";
        assert_eq!(systemd_arguments(cmdline), ["systemd.mask=a.service"]);
        let files = cmdline.split_whitespace().filter_map(credential_file);
        let files: Vec<_> = files
            .map(|file| format!("{}={}", file.path, file.content.escape_ascii()))
            .collect();
        assert_eq!(
            files,
            [
                "run/host/credentials/one=a:b",
                "run/host/credentials/two=hi"
            ]
        );
    }

    #[test]
    fn trial_boot_has_the_same_drop_ins_as_in_the_initrd() {
        let initrd = include_str!("../../../../image/initrd/init");
        for (path, content) in TRIAL_FILES {
            let line = initrd
                .lines()
                .find(|line| line.ends_with(&format!(">{path}")));
            assert!(
                line.unwrap().contains(&content.replace('\n', "\\n")),
                "{path}"
            );
        }
    }
}
