//! The `media` command, which copies an installer image and embeds machine configs, enrollment
//! credentials and reinstall options in the copy.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use machine_config::medium::{MARKERS, Medium, MediumDocument, PLACE, is_nobodys};

use crate::args::MediaArgs;
use crate::documents;
use crate::failure::Failure;
use crate::files::{self, NewFile};
use crate::identity;
use crate::time;

/// How many bytes of the image are read or written at a time.
const PIECE: usize = 4 << 20;

/// Writes the customized installer image.
pub(super) fn run(args: &MediaArgs) -> Result<(), Failure> {
    let mut medium = Medium {
        renew: args.renew,
        downgrade: args.downgrade,
        ..Medium::default()
    };
    if let Some(path) = &args.secrets {
        let secrets = documents::read_secrets(path)?;
        medium.enrolment = Some(identity::medium_bundle(&secrets, args.ttl)?);
    }
    let mut anybody = None;
    for text in &args.machines {
        let (document, name) = machine(text)?;
        if document.machine.is_none() {
            anybody = Some(name);
        }
        medium.machines.push(document);
    }
    if medium
        .machines
        .iter()
        .filter(|one| one.machine.is_none())
        .count()
        > 1
    {
        return Err(Failure::usage("more than one config is not assigned to a specific machine")
            .next("specify which machine each config is for: --machine FILE=SERIAL"));
    }
    for name in medium.machines.iter().filter_map(|one| one.machine.clone()) {
        if medium.document(std::slice::from_ref(&name)).is_err() {
            return Err(Failure::usage(format!(
                "more than one config is assigned to machine {name}"
            )));
        }
    }
    let text = medium.to_text().ok_or_else(|| {
        let most = PLACE >> 20;
        Failure::usage(format!("the configs are too large: an installer image holds at most {most} MiB of configs"))
            .next("split the configs across several installer images, for example one per rack")
    })?;
    // The argument may also be an image build directory, which contains the ISO.
    let source = if args.image.is_dir() {
        args.image.join("media/medium.iso")
    } else {
        args.image.clone()
    };
    let mut image = open(&source)?;
    let (at, marker) = place(&mut image, &source)?;
    let secret = args.secrets.is_some() || !args.machines.is_empty();
    if marker == MARKERS[1] && secret && !args.closed_network {
        return Err(Failure::refused(format!(
            "refusing to embed keys in {}: it is a PXE and HTTP boot image, and boot servers serve it to any client, including pods",
            source.display()
        ))
        .next(
            "serve the image unmodified and install using the machines' console logs: machinectl \
             install --consoles DIR; if only machines that may have the keys can reach the boot \
             server, pass --closed-network",
        ));
    }
    let mut written = marker.as_bytes().to_vec();
    written.extend_from_slice(text.expose().as_bytes());
    written.resize(PLACE, 0);
    let mut output = NewFile::open(&args.output, args.force)?;
    each(&mut image, &source, |from, piece| {
        overlay(piece, from, &written, at);
        output.write(piece).map(|()| true)
    })?;
    output.keep()?;
    crate::tell!("wrote {}", args.output.display());
    if let Some(name) = anybody {
        let any = match medium.machines.len() {
            1 => "any",
            _ => "any other",
        };
        crate::tell!(
            "{any} machine that boots from this image becomes {name}; to target specific machines, use --machine FILE=SERIAL"
        );
    }
    if args.renew {
        crate::tell!(
            "this image reinstalls any machine that boots from it and has an older version installed: boot one control plane at a time"
        );
    }
    if args.downgrade {
        crate::tell!("this image also replaces newer versions: remove it from each machine afterwards");
    }
    if secret {
        crate::tell!("this image contains secrets: keep it as safe as secrets.yaml");
    }
    if args.secrets.is_some() {
        let end = Timestamp::now()
            .checked_add(args.ttl)
            .map_or(0, |end| end.as_millisecond());
        let end = time::shown(end);
        crate::tell!("machines that boot from this image can be enrolled without a code until {end}");
    }
    if marker == MARKERS[1] {
        crate::tell!(
            "if the machines use Secure Boot, sign the image now: sbsign --key KEY --cert CERTIFICATE {}",
            args.output.display()
        );
    }
    Ok(())
}

/// Parses a `--machine` value (`FILE` or `FILE=MACHINE`) and reads the config. Also returns the
/// config's hostname.
fn machine(text: &str) -> Result<(MediumDocument, String), Failure> {
    let (file, machine) = match text.rsplit_once('=') {
        Some((_, "")) => return Err(Failure::usage(format!("--machine {text} has no machine identifier after the ="))),
        Some((_, machine)) if is_nobodys(machine) => {
            return Err(Failure::usage(format!(
                "--machine {text}: {:?} is a placeholder that many mainboards report instead of a real serial number or UUID",
                machine.trim()
            ))
            .next("identify the machine by the MAC address of one of its NICs"));
        }
        Some((_, machine)) if machine_config::medium::is_malformed_mac(machine) => {
            return Err(Failure::usage(format!(
                "--machine {text}: {machine} is not a valid MAC address"
            ))
            .next("write six pairs of hexadecimal digits, such as 52:54:00:ab:cd:01"));
        }
        Some((file, machine)) => (file, Some(machine.to_owned())),
        None => (text, None),
    };
    let mut read = documents::read(&[PathBuf::from(file)], None)?;
    let document = read.pop().ok_or_else(|| Failure::failed("the --machine file contains no config"))?;
    if document.bundle.secrets.is_none() {
        return Err(
            Failure::refused(format!("{file} contains no ClusterSecrets document"))
                .next("use a config file generated by `gen config`"),
        );
    }
    let name = document.bundle.config.hostname().to_string();
    let document = document.stream;
    Ok((MediumDocument { machine, document }, name))
}

fn open(path: &Path) -> Result<File, Failure> {
    File::open(path).map_err(|error| unread(path, &error))
}

fn unread(path: &Path, error: &std::io::Error) -> Failure {
    Failure::usage(format!("cannot read {}: {}", path.display(), files::plain(error)))
}

/// Returns the offset and marker of the image's area for embedded settings. A disk image has two
/// such areas; the first marker is preferred, because the area inside the kernel image may be
/// signed.
fn place(image: &mut File, path: &Path) -> Result<(u64, &'static str), Failure> {
    let mut found = [None; 2];
    let mut before = Vec::new();
    each(image, path, |from, piece| {
        // A marker may span two chunks.
        let start = from - before.len() as u64;
        let window = [before.as_slice(), piece].concat();
        for (marker, found) in MARKERS.iter().zip(&mut found) {
            let at = find(&window, marker.as_bytes());
            *found = found.or(at.map(|at| start + at as u64));
        }
        before = window[window.len().saturating_sub(MARKERS[0].len())..].to_vec();
        Ok(found[0].is_none())
    })?;
    let mut found = found.into_iter().zip(MARKERS);
    let found = found.find_map(|(at, marker)| Some((at?, marker)));
    found.ok_or_else(|| {
        Failure::usage(format!("{} is not an installer image that this version supports", path.display()))
            .next("use the medium.iso or medium.efi built by .ci/just media")
    })
}

/// Finds a marker in `window`. A plain search is enough, because the marker occurs in no kernel or
/// binary.
fn find(window: &[u8], marker: &[u8]) -> Option<usize> {
    memchr::memmem::find(window, marker)
}

/// Calls `work` with the offset and content of each chunk of the file, until `work` returns
/// `false`.
fn each(
    image: &mut File,
    path: &Path,
    mut work: impl FnMut(u64, &mut [u8]) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let told = |error: std::io::Error| unread(path, &error);
    image.seek(SeekFrom::Start(0)).map_err(told)?;
    let mut piece = vec![0; PIECE];
    let mut from = 0;
    loop {
        let read = image.read(&mut piece).map_err(told)?;
        if read == 0 || !work(from, &mut piece[..read])? {
            return Ok(());
        }
        from += read as u64;
    }
}

/// Overwrites the part of `chunk` (at file offset `from`) that overlaps `patch` (at file offset
/// `at`).
fn overlay(piece: &mut [u8], from: u64, over: &[u8], at: u64) {
    let end = from + piece.len() as u64;
    let (first, last) = (from.max(at), end.min(at + over.len() as u64));
    if first >= last {
        return;
    }
    let index = |place: u64, base: u64| usize::try_from(place - base).unwrap_or(usize::MAX);
    let target = &mut piece[index(first, from)..index(last, from)];
    target.copy_from_slice(&over[index(first, at)..index(last, at)]);
}

#[cfg(test)]
mod tests {
    use super::overlay;

    #[test]
    fn pieces_get_their_part_of_what_is_written() {
        let over = b"abcdef";
        for size in 1..12 {
            let mut all = vec![b'.'; 12];
            for (index, piece) in all.chunks_mut(size).enumerate() {
                overlay(piece, (index * size) as u64, over, 3);
            }
            assert_eq!(all, b"...abcdef...", "{size}");
        }
    }
}
