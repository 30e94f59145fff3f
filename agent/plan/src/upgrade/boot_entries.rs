//! Models the systemd-boot entries that the agent writes. Each trial boot gets its own entry,
//! whether it tests a new version, the previous version or new kernel arguments. The newest entry
//! boots first, and a rollback boots the previous entry, which is known to be good.
//!
//! Before it boots an entry, systemd-boot updates the counter in the file name, `+LEFT-DONE`. An
//! entry with no tries left sorts last, and an entry without a counter is known to be good. Kernel
//! images that systemd-boot discovers automatically sort after all entries.

use std::fmt::Write;

use crate::extensions::ExtensionSet;
use crate::formats::os_version::OsVersion;
use crate::health::snapshot::GatewayAndPeerReachability;

/// How many times the boot loader tries an entry whose boot does not reach the agent.
pub const BOOT_TRIES: u32 = 3;

/// The number of boots after which an entry's tries are no longer restored. This keeps the counter
/// at one digit: see [`BootEntry::file_name`].
const MAX_BOOTS_WITH_RESET: u32 = 7;

/// The directory of the boot entries, relative to the root of the EFI system partition.
pub const ENTRIES_DIR: &str = "loader/entries";

/// The EFI variable that identifies the partition from which the boot loader started, as defined by
/// systemd's boot loader interface.
pub const BOOT_PARTITION_EFI_VARIABLE: &str =
    "LoaderDevicePartUUID-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

/// The EFI variable with the path of the boot entry that the boot loader counted,
/// `\loader\entries\NAME`, as defined by systemd's boot loader interface.
pub const BOOT_COUNT_PATH_VARIABLE: &str =
    "LoaderBootCountPath-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";

const ENTRY_PREFIX: &str = "machined-";
const ENTRY_SUFFIX: &str = ".conf";

/// The kernel argument that separates the kernel image's own arguments from those that the config
/// adds.
pub const CONFIG_KERNEL_ARGS_SEPARATOR: &str = "machined.arguments";

/// Whether a boot entry is known to be good, or how many boot attempts it has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootEntryStatus {
    /// The entry passed its trial boot.
    Good,
    /// The entry has not passed a trial boot, and the boot loader counts its attempts.
    Counted {
        /// The number of attempts left. At 0 the entry is no longer booted.
        left: u32,
        /// The number of attempts made, including the current boot.
        done: u32,
    },
}

/// The kernel image, arguments and extensions that a boot entry boots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootTarget {
    /// The path of the kernel image, relative to the root of the EFI system partition, such as
    /// `EFI/machined/1.2.0.efi`.
    pub image: String,
    /// The image's OS version, if the entry is the trial boot of a different version.
    pub version: Option<OsVersion>,
    /// The complete kernel command line, if the config adds arguments to the image's own.
    pub arguments: Option<String>,
    /// The extensions to merge. With `None`, the machine merges the version's last working set.
    pub extensions: Option<ExtensionSet>,
}

/// A systemd-boot entry that the agent manages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootEntry {
    /// The entry's sequence number. The boot loader prefers higher numbers.
    pub number: u32,
    /// Whether the entry is known to be good, or how many attempts it has left.
    pub status: BootEntryStatus,
    /// The kernel image and arguments to boot.
    pub target: BootTarget,
    /// The gateways and peers that must respond for the trial boot to pass.
    pub reachable_peers: GatewayAndPeerReachability,
}

impl BootEntry {
    /// Creates an entry for a trial boot that the boot loader prefers to all `entries`.
    pub fn new_trial_entry(
        entries: &[Self],
        target: BootTarget,
        reachable_peers: GatewayAndPeerReachability,
    ) -> Self {
        let number = entries.iter().map(|entry| entry.number).max();
        Self {
            number: number.map_or(1, |number| number + 1),
            status: BootEntryStatus::Counted {
                left: BOOT_TRIES,
                done: 0,
            },
            target,
            reachable_peers,
        }
    }

    /// Returns the entry's file name. The number has six digits so that all counted names have the
    /// same length, which lets FAT reuse the directory slot when the file is renamed.
    pub fn file_name(&self) -> String {
        let count = match self.status {
            BootEntryStatus::Good => String::new(),
            BootEntryStatus::Counted { left, done } => format!("+{left}-{done}"),
        };
        format!("{ENTRY_PREFIX}{:06}{count}{ENTRY_SUFFIX}", self.number)
    }

    /// Returns the contents of the entry's file.
    pub fn file_contents(&self) -> String {
        let mut text = "# heard:".to_owned();
        for (reachable, word) in [
            (self.reachable_peers.ipv4, "ipv4"),
            (self.reachable_peers.ipv6, "ipv6"),
            (self.reachable_peers.control_plane, "control-plane"),
        ] {
            if reachable {
                let _ = write!(text, " {word}");
            }
        }
        if let Some(version) = self.target.version {
            let _ = write!(text, "\n# version: {version}");
        }
        if let Some(extensions) = &self.target.extensions {
            let _ = write!(text, "\n# extensions: {extensions}");
        }
        // Sort key `0` precedes the sort keys of kernel images, and `version` makes the highest
        // number sort first.
        let _ = write!(
            text,
            "\ntitle machined, start {0}\nsort-key 0\nversion {0}\nuki /{1}\n",
            self.number, self.target.image
        );
        if let Some(arguments) = &self.target.arguments {
            let _ = writeln!(text, "options {arguments}");
        }
        text
    }

    /// Parses a boot entry from its file name and contents. Returns `None` if the entry is corrupt
    /// or was not written by the agent.
    pub fn parse(name: &str, text: &str) -> Option<Self> {
        let (number, status) = parse_file_name(name)?;
        let line = |key: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(key))
                .map(str::trim)
        };
        let reachable_peers = line("# heard:")?;
        let reachable_peers = |word| reachable_peers.split(' ').any(|listed| listed == word);
        Some(Self {
            number,
            status,
            target: BootTarget {
                image: line("uki /")?.to_owned(),
                version: line("# version:").and_then(|version| version.parse().ok()),
                arguments: line("options ").map(str::to_owned),
                extensions: line("# extensions:").map(ExtensionSet::parse),
            },
            reachable_peers: GatewayAndPeerReachability {
                ipv4: reachable_peers("ipv4"),
                ipv6: reachable_peers("ipv6"),
                control_plane: reachable_peers("control-plane"),
            },
        })
    }

    /// Whether the entry is still on trial and has boot attempts left.
    pub fn is_on_trial(&self) -> bool {
        matches!(self.status, BootEntryStatus::Counted { left: 1.., .. })
    }

    /// Whether the entry has no boot attempts left, so that the boot loader skips it.
    pub fn has_failed(&self) -> bool {
        matches!(self.status, BootEntryStatus::Counted { left: 0, .. })
    }

    /// Returns a copy of the entry that is marked as known to be good.
    #[must_use]
    pub fn marked_good(&self) -> Self {
        Self {
            status: BootEntryStatus::Good,
            ..self.clone()
        }
    }

    /// Returns a copy of the entry with its boot attempts restored. This is done when a boot
    /// reaches the agent, so that repeated power failures do not cause a rollback. It stops after
    /// `MAX_BOOTS_WITH_RESET` boots, because the new version may itself crash the machine.
    #[must_use]
    pub fn with_tries_restored(&self) -> Self {
        let status = match self.status {
            BootEntryStatus::Counted { done, .. } if done < MAX_BOOTS_WITH_RESET => {
                BootEntryStatus::Counted {
                    left: BOOT_TRIES,
                    done,
                }
            }
            status => status,
        };
        Self {
            status,
            ..self.clone()
        }
    }

    /// Returns the entry as the boot loader leaves it when it boots the entry.
    #[must_use]
    pub fn after_boot_attempt(&self) -> Self {
        let status = match self.status {
            BootEntryStatus::Good => BootEntryStatus::Good,
            BootEntryStatus::Counted { left, done } => BootEntryStatus::Counted {
                left: left.saturating_sub(1),
                done: done.saturating_add(1),
            },
        };
        Self {
            status,
            ..self.clone()
        }
    }

    /// Returns how many times the boot loader has tried the entry. A good entry has no counter and
    /// returns 0.
    pub fn boot_attempts(&self) -> u32 {
        match self.status {
            BootEntryStatus::Good => 0,
            BootEntryStatus::Counted { done, .. } => done,
        }
    }

    /// Returns a copy of the entry with no attempts left, so that it is never booted again.
    #[must_use]
    pub fn marked_failed(&self) -> Self {
        let status = BootEntryStatus::Counted {
            left: 0,
            done: BOOT_TRIES,
        };
        Self {
            status,
            ..self.clone()
        }
    }
}

/// Returns the entry number in a boot entry's file name, ignoring its try counter. Returns `None`
/// if the name is not one of the agent's.
pub fn parse_entry_number(name: &str) -> Option<u32> {
    parse_file_name(&name.to_ascii_lowercase()).map(|(number, _)| number)
}

/// Parses a boot entry's file name into its number and its try counter.
fn parse_file_name(name: &str) -> Option<(u32, BootEntryStatus)> {
    let rest = name
        .strip_prefix(ENTRY_PREFIX)?
        .strip_suffix(ENTRY_SUFFIX)?;
    let (number, count) = match rest.split_once('+') {
        Some((number, count)) => (number, Some(count)),
        None => (rest, None),
    };
    let status = match count {
        None => BootEntryStatus::Good,
        Some(count) => {
            let (left, done) = count.split_once('-').unwrap_or((count, "0"));
            BootEntryStatus::Counted {
                left: left.parse().ok()?,
                done: done.parse().ok()?,
            }
        }
    };
    Some((number.parse().ok()?, status))
}

/// Returns the entry that the boot loader will boot next. With `None`, the boot loader falls back
/// to a kernel image that it discovers automatically.
pub fn next_entry_to_boot(entries: &[BootEntry]) -> Option<&BootEntry> {
    let bootable = entries.iter().filter(|entry| !entry.has_failed());
    bootable.max_by_key(|entry| entry.number)
}

/// Returns the newest entry for `image` that is known to be good.
pub fn last_good_entry<'a>(entries: &'a [BootEntry], image: &str) -> Option<&'a BootEntry> {
    let kept =
        |entry: &&BootEntry| entry.status == BootEntryStatus::Good && entry.target.image == image;
    entries.iter().filter(kept).max_by_key(|entry| entry.number)
}

/// Returns the kernel arguments that the config added in the newest good entry for `image`. An
/// upgrade carries them over to the new version.
pub fn last_good_config_kernel_args<'a>(entries: &'a [BootEntry], image: &str) -> &'a str {
    let newest = last_good_entry(entries, image);
    let arguments = newest.and_then(|entry| entry.target.arguments.as_deref());
    let added = arguments.and_then(|arguments| arguments.split_once(CONFIG_KERNEL_ARGS_SEPARATOR));
    added.map_or("", |(_, added)| added.trim())
}

/// Returns the entries that are obsolete once `kept` is marked good: older entries for the same
/// image, which differ only in their kernel arguments or extensions.
pub fn superseded_entries<'a>(entries: &'a [BootEntry], kept: &BootEntry) -> Vec<&'a BootEntry> {
    let older =
        |entry: &&BootEntry| entry.number < kept.number && entry.target.image == kept.target.image;
    entries.iter().filter(older).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot_target(image: &str) -> BootTarget {
        BootTarget {
            extensions: None,
            image: image.to_owned(),
            version: None,
            arguments: None,
        }
    }

    #[test]
    fn boot_entry_round_trips_and_its_file_name_counts_boot_attempts() {
        let peers = GatewayAndPeerReachability {
            ipv4: true,
            ipv6: false,
            control_plane: true,
        };
        let version = Some("1.2.0".parse().unwrap());
        let arguments = Some(format!("quiet {CONFIG_KERNEL_ARGS_SEPARATOR} a=1"));
        let entry = BootEntry::new_trial_entry(
            &[],
            BootTarget {
                version,
                arguments,
                ..boot_target("EFI/machined/1.2.0.efi")
            },
            peers,
        );
        assert_eq!(entry.file_name(), "machined-000001+3-0.conf");
        assert!(
            entry
                .file_contents()
                .contains("\nuki /EFI/machined/1.2.0.efi\noptions quiet machined.arguments a=1\n")
        );
        for start in [entry.clone(), entry.marked_good(), entry.marked_failed()] {
            assert_eq!(
                BootEntry::parse(&start.file_name(), &start.file_contents()),
                Some(start)
            );
        }
        // The boot loader renames the file to count boot attempts.
        let tried = BootEntry::parse("machined-000001+1-2.conf", &entry.file_contents()).unwrap();
        assert!(tried.is_on_trial() && !tried.has_failed());
        assert_eq!(
            tried.with_tries_restored().file_name(),
            "machined-000001+3-2.conf"
        );
        let mut retried = entry.clone();
        for attempts in 1.. {
            let BootEntryStatus::Counted { left, done } = retried.status else {
                panic!("the entry was never marked good, so it must still be on trial")
            };
            retried.status = BootEntryStatus::Counted {
                left: left - 1,
                done: done + 1,
            };
            retried = retried.with_tries_restored();
            assert_eq!(
                (retried.boot_attempts(), retried.file_name().len()),
                (attempts, entry.file_name().len())
            );
            if retried.has_failed() {
                assert_eq!(attempts, 9, "the number of boot attempts must be limited");
                break;
            }
        }
        assert_eq!(parse_entry_number("MACHINED-000001+2-1.CONF"), Some(1));
        assert_eq!(
            entry.file_name().len(),
            entry.marked_failed().file_name().len()
        );
        let second = BootEntry::new_trial_entry(
            std::slice::from_ref(&entry),
            boot_target("EFI/Linux/machined-1.1.0.efi"),
            GatewayAndPeerReachability::default(),
        );
        assert_eq!(second.number, 2);
        for (name, text) in [
            ("machined-arguments+2.conf", entry.file_contents()),
            ("other.conf", entry.file_contents()),
            ("machined-000001+x-0.conf", entry.file_contents()),
            ("machined-000001.conf", "\0\0".to_owned()),
        ] {
            assert_eq!(BootEntry::parse(name, &text), None, "{name}");
        }
    }

    #[test]
    fn last_good_kernel_args_come_from_the_newest_good_entry_of_the_same_image() {
        let with = |entries: &[BootEntry], added: &str| {
            let arguments = (!added.is_empty())
                .then(|| format!("quiet {CONFIG_KERNEL_ARGS_SEPARATOR} {added}"));
            let what = BootTarget {
                arguments,
                ..boot_target("a")
            };
            BootEntry::new_trial_entry(entries, what, GatewayAndPeerReachability::default())
        };
        let good = with(&[], "a=1 b").marked_good();
        let bad = with(std::slice::from_ref(&good), "c").marked_failed();
        let entries = [good, bad];
        assert_eq!(last_good_config_kernel_args(&entries, "a"), "a=1 b");
        assert_eq!(last_good_config_kernel_args(&entries, "b"), "");
        assert_eq!(last_good_config_kernel_args(&entries[1..], "a"), "");
        let none = with(&entries, "").marked_good();
        assert_eq!(
            last_good_config_kernel_args(&[entries[0].clone(), none], "a"),
            ""
        );
    }

    #[test]
    fn newest_boot_entry_that_has_not_failed_is_booted() {
        let old = BootEntry::new_trial_entry(
            &[],
            boot_target("a"),
            GatewayAndPeerReachability::default(),
        )
        .marked_good();
        let new = BootEntry::new_trial_entry(
            std::slice::from_ref(&old),
            boot_target("b"),
            GatewayAndPeerReachability::default(),
        );
        assert_eq!(next_entry_to_boot(&[old.clone(), new.clone()]), Some(&new));
        assert_eq!(
            next_entry_to_boot(&[old.clone(), new.marked_failed()]),
            Some(&old)
        );
        assert_eq!(next_entry_to_boot(&[new.marked_failed()]), None);
        let other = BootEntry::new_trial_entry(
            &[old.clone(), new.clone()],
            boot_target("b"),
            GatewayAndPeerReachability::default(),
        )
        .marked_good();
        assert_eq!(
            superseded_entries(&[old, new.clone(), other.clone()], &other),
            [&new]
        );
    }
}
