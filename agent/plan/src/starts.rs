//! Models the systemd-boot entries that the agent writes. Each trial boot gets its own entry,
//! whether it tests a new version, the previous version or new kernel arguments. The newest entry
//! boots first, and a rollback boots the previous entry, which is known to be good.
//!
//! Before it boots an entry, systemd-boot updates the counter in the file name, `+LEFT-DONE`. An
//! entry with no tries left sorts last, and an entry without a counter is known to be good. Kernel
//! images that systemd-boot discovers automatically sort after all entries.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::release::Version;

/// How many times the boot loader tries an entry whose boot does not reach the agent.
const TRIES: u32 = 3;

/// The number of boots after which an entry's tries are no longer restored. This keeps the counter
/// at one digit: see [`BootEntry::file_name`].
const STARTS: u32 = 7;

const NAME: &str = "machined-";
const END: &str = ".conf";

/// The kernel argument that separates the kernel image's own arguments from those that the config
/// adds.
pub const MARK: &str = "machined.arguments";

/// Whether a boot entry is known to be good, or how many boot attempts it has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// The entry passed its trial boot.
    Kept,
    /// The entry has not passed a trial boot, and the boot loader counts its attempts.
    Tried {
        /// The number of attempts left. At 0 the entry is no longer booted.
        left: u32,
        /// The number of attempts made, including the current boot.
        done: u32,
    },
}

/// The gateways and peers that responded on the network. After a change, those that responded
/// before must respond again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Heard {
    /// Whether an IPv4 gateway responded.
    pub ipv4: bool,
    /// Whether an IPv6 gateway responded.
    pub ipv6: bool,
    /// Whether another control plane responded.
    pub control_plane: bool,
}

/// The kernel image and arguments that a boot entry boots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct What {
    /// The path of the kernel image, relative to the root of the EFI system partition, such as
    /// `EFI/machined/1.2.0.efi`.
    pub image: String,
    /// The image's OS version, if the entry is the trial boot of a different version.
    pub version: Option<Version>,
    /// The complete kernel command line, if the config adds arguments to the image's own.
    pub arguments: Option<String>,
}

/// A systemd-boot entry that the agent manages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The entry's sequence number. The boot loader prefers higher numbers.
    pub number: u32,
    /// Whether the entry is known to be good, or how many attempts it has left.
    pub proof: Proof,
    /// The kernel image and arguments to boot.
    pub what: What,
    /// The gateways and peers that must respond for the trial boot to pass.
    pub heard: Heard,
}

impl Start {
    /// Creates an entry for a trial boot that the boot loader prefers to all `entries`.
    pub fn next(there: &[Self], what: What, heard: Heard) -> Self {
        let number = there.iter().map(|start| start.number).max();
        Self {
            number: number.map_or(1, |number| number + 1),
            proof: Proof::Tried {
                left: TRIES,
                done: 0,
            },
            what,
            heard,
        }
    }

    /// Returns the entry's file name. The number has six digits so that all counted names have the
    /// same length, which lets FAT reuse the directory slot when the file is renamed.
    pub fn name(&self) -> String {
        let count = match self.proof {
            Proof::Kept => String::new(),
            Proof::Tried { left, done } => format!("+{left}-{done}"),
        };
        format!("{NAME}{:06}{count}{END}", self.number)
    }

    /// Returns the contents of the entry's file.
    pub fn text(&self) -> String {
        let mut text = "# heard:".to_owned();
        for (is, word) in [
            (self.heard.ipv4, "ipv4"),
            (self.heard.ipv6, "ipv6"),
            (self.heard.control_plane, "control-plane"),
        ] {
            if is {
                let _ = write!(text, " {word}");
            }
        }
        if let Some(version) = self.what.version {
            let _ = write!(text, "\n# version: {version}");
        }
        // Sort key `0` precedes the sort keys of kernel images, and `version` makes the highest
        // number sort first.
        let _ = write!(
            text,
            "\ntitle machined, start {0}\nsort-key 0\nversion {0}\nuki /{1}\n",
            self.number, self.what.image
        );
        if let Some(arguments) = &self.what.arguments {
            let _ = writeln!(text, "options {arguments}");
        }
        text
    }

    /// Parses a boot entry from its file name and contents. Returns `None` if the entry is corrupt
    /// or was not written by the agent.
    pub fn read(name: &str, text: &str) -> Option<Self> {
        let (number, proof) = named(name)?;
        let line = |key: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(key))
                .map(str::trim)
        };
        let heard = line("# heard:")?;
        let heard = |word| heard.split(' ').any(|one| one == word);
        Some(Self {
            number,
            proof,
            what: What {
                image: line("uki /")?.to_owned(),
                version: line("# version:").and_then(|version| version.parse().ok()),
                arguments: line("options ").map(str::to_owned),
            },
            heard: Heard {
                ipv4: heard("ipv4"),
                ipv6: heard("ipv6"),
                control_plane: heard("control-plane"),
            },
        })
    }

    /// Whether the entry is still on trial and has boot attempts left.
    pub fn is_try(&self) -> bool {
        matches!(self.proof, Proof::Tried { left: 1.., .. })
    }

    /// Whether the entry has no boot attempts left, so that the boot loader skips it.
    pub fn is_refused(&self) -> bool {
        matches!(self.proof, Proof::Tried { left: 0, .. })
    }

    /// Returns a copy of the entry that is marked as known to be good.
    #[must_use]
    pub fn kept(&self) -> Self {
        Self {
            proof: Proof::Kept,
            ..self.clone()
        }
    }

    /// Returns a copy of the entry with its boot attempts restored. This is done when a boot
    /// reaches the agent, so that repeated power failures do not cause a rollback. It stops after
    /// `MAX_BOOTS_WITH_RESET` boots, because the new version may itself crash the machine.
    #[must_use]
    pub fn given_back(&self) -> Self {
        let proof = match self.proof {
            Proof::Tried { done, .. } if done < STARTS => Proof::Tried { left: TRIES, done },
            proof => proof,
        };
        Self {
            proof,
            ..self.clone()
        }
    }

    /// Returns how many times the boot loader has tried the entry. A good entry has no counter and
    /// returns 0.
    pub fn begun(&self) -> u32 {
        match self.proof {
            Proof::Kept => 0,
            Proof::Tried { done, .. } => done,
        }
    }

    /// Returns a copy of the entry with no attempts left, so that it is never booted again.
    #[must_use]
    pub fn refused(&self) -> Self {
        let proof = Proof::Tried {
            left: 0,
            done: TRIES,
        };
        Self {
            proof,
            ..self.clone()
        }
    }
}

/// Returns the entry number in a boot entry's file name, ignoring its try counter. Returns `None`
/// if the name is not one of the agent's.
pub fn number(name: &str) -> Option<u32> {
    named(&name.to_ascii_lowercase()).map(|(number, _)| number)
}

/// Parses a boot entry's file name into its number and its try counter.
fn named(name: &str) -> Option<(u32, Proof)> {
    let rest = name.strip_prefix(NAME)?.strip_suffix(END)?;
    let (number, count) = match rest.split_once('+') {
        Some((number, count)) => (number, Some(count)),
        None => (rest, None),
    };
    let proof = match count {
        None => Proof::Kept,
        Some(count) => {
            let (left, done) = count.split_once('-').unwrap_or((count, "0"));
            Proof::Tried {
                left: left.parse().ok()?,
                done: done.parse().ok()?,
            }
        }
    };
    Some((number.parse().ok()?, proof))
}

/// Returns the entry that the boot loader will boot next. With `None`, the boot loader falls back
/// to a kernel image that it discovers automatically.
pub fn first(there: &[Start]) -> Option<&Start> {
    let good = there.iter().filter(|start| !start.is_refused());
    good.max_by_key(|start| start.number)
}

/// Returns the kernel arguments that the config added in the newest good entry for `image`. An
/// upgrade carries them over to the new version.
pub fn added<'a>(there: &'a [Start], image: &str) -> &'a str {
    let kept = |start: &&Start| start.proof == Proof::Kept && start.what.image == image;
    let newest = there.iter().filter(kept).max_by_key(|start| start.number);
    let arguments = newest.and_then(|start| start.what.arguments.as_deref());
    let added = arguments.and_then(|arguments| arguments.split_once(MARK));
    added.map_or("", |(_, added)| added.trim())
}

/// Returns the entries that are obsolete once `kept` is marked good: older entries for the same
/// image, which differ only in their kernel arguments.
pub fn outdated<'a>(there: &'a [Start], kept: &Start) -> Vec<&'a Start> {
    let older = |start: &&Start| start.number < kept.number && start.what.image == kept.what.image;
    there.iter().filter(older).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn what(image: &str) -> What {
        What {
            image: image.to_owned(),
            version: None,
            arguments: None,
        }
    }

    #[test]
    fn an_entry_is_read_as_it_was_written_and_named_as_the_boot_loader_counts() {
        let heard = Heard {
            ipv4: true,
            ipv6: false,
            control_plane: true,
        };
        let version = Some("1.2.0".parse().unwrap());
        let arguments = Some(format!("quiet {MARK} a=1"));
        let one = Start::next(
            &[],
            What {
                version,
                arguments,
                ..what("EFI/machined/1.2.0.efi")
            },
            heard,
        );
        assert_eq!(one.name(), "machined-000001+3-0.conf");
        assert!(
            one.text()
                .contains("\nuki /EFI/machined/1.2.0.efi\noptions quiet machined.arguments a=1\n")
        );
        for start in [one.clone(), one.kept(), one.refused()] {
            assert_eq!(Start::read(&start.name(), &start.text()), Some(start));
        }
        // The boot loader renames the file to count boot attempts.
        let tried = Start::read("machined-000001+1-2.conf", &one.text()).unwrap();
        assert!(tried.is_try() && !tried.is_refused());
        assert_eq!(tried.given_back().name(), "machined-000001+3-2.conf");
        let mut often = one.clone();
        for begun in 1.. {
            let Proof::Tried { left, done } = often.proof else {
                panic!("the entry was never marked good, so it must still be on trial")
            };
            often.proof = Proof::Tried {
                left: left - 1,
                done: done + 1,
            };
            often = often.given_back();
            assert_eq!(
                (often.begun(), often.name().len()),
                (begun, one.name().len())
            );
            if often.is_refused() {
                assert_eq!(begun, 9, "the number of boot attempts must be limited");
                break;
            }
        }
        assert_eq!(number("MACHINED-000001+2-1.CONF"), Some(1));
        assert_eq!(one.name().len(), one.refused().name().len());
        let second = Start::next(
            std::slice::from_ref(&one),
            what("EFI/Linux/machined-1.1.0.efi"),
            Heard::default(),
        );
        assert_eq!(second.number, 2);
        for (name, text) in [
            ("machined-arguments+2.conf", one.text()),
            ("other.conf", one.text()),
            ("machined-000001+x-0.conf", one.text()),
            ("machined-000001.conf", "\0\0".to_owned()),
        ] {
            assert_eq!(Start::read(name, &text), None, "{name}");
        }
    }

    #[test]
    fn only_arguments_that_were_kept_go_along() {
        let with = |there: &[Start], added: &str| {
            let arguments = (!added.is_empty()).then(|| format!("quiet {MARK} {added}"));
            let what = What {
                arguments,
                ..what("a")
            };
            Start::next(there, what, Heard::default())
        };
        let good = with(&[], "a=1 b").kept();
        let bad = with(std::slice::from_ref(&good), "c").refused();
        let there = [good, bad];
        assert_eq!(added(&there, "a"), "a=1 b");
        assert_eq!(added(&there, "b"), "");
        assert_eq!(added(&there[1..], "a"), "");
        let none = with(&there, "").kept();
        assert_eq!(added(&[there[0].clone(), none], "a"), "");
    }

    #[test]
    fn the_newest_that_was_not_refused_starts() {
        let old = Start::next(&[], what("a"), Heard::default()).kept();
        let new = Start::next(std::slice::from_ref(&old), what("b"), Heard::default());
        assert_eq!(first(&[old.clone(), new.clone()]), Some(&new));
        assert_eq!(first(&[old.clone(), new.refused()]), Some(&old));
        assert_eq!(first(&[new.refused()]), None);
        let other = Start::next(&[old.clone(), new.clone()], what("b"), Heard::default()).kept();
        assert_eq!(outdated(&[old, new.clone(), other.clone()], &other), [&new]);
    }
}
