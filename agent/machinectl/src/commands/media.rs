//! The `media` command, which copies an installer image and embeds machine configs, enrolment
//! credentials and reinstall options in the copy.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use machine_config::installer_data::{
    DATA_AREA_MARKERS, DATA_AREA_SIZE_BYTES, EmbeddedConfig, InstallerData, is_placeholder_id,
};

use crate::args::CreateInstallerImageArgs;
use crate::client::identity;
use crate::cluster_file::documents;
use crate::failure::Failure;
use crate::files::{self, AtomicFile};
use crate::time;

/// How many bytes of the image are read or written at a time.
const CHUNK_SIZE: usize = 4 << 20;

/// Writes the customized installer image.
pub(super) fn write_custom_installer_image(args: &CreateInstallerImageArgs) -> Result<(), Failure> {
    let mut installer_data = InstallerData {
        renew: args.renew,
        downgrade: args.downgrade,
        ..InstallerData::default()
    };
    if let Some(path) = &args.secrets {
        let secrets = documents::read_secrets(path)?;
        installer_data.enrolment = Some(identity::issue_installer_enrolment_bundle(
            &secrets, args.ttl,
        )?);
    }
    let mut fallback_hostname = None;
    for text in &args.machines {
        let (document, name) = read_machine_arg(text)?;
        if document.machine.is_none() {
            fallback_hostname = Some(name);
        }
        installer_data.machines.push(document);
    }
    if installer_data
        .machines
        .iter()
        .filter(|config| config.machine.is_none())
        .count()
        > 1
    {
        return Err(
            Failure::usage("more than one config is not assigned to a specific machine")
                .with_next_step("specify which machine each config is for: --machine FILE=SERIAL"),
        );
    }
    for name in installer_data
        .machines
        .iter()
        .filter_map(|config| config.machine.clone())
    {
        if installer_data
            .config_for_machine_ids(std::slice::from_ref(&name))
            .is_err()
        {
            return Err(Failure::usage(format!(
                "more than one config is assigned to machine {name}"
            )));
        }
    }
    let text = installer_data.to_json_if_it_fits().ok_or_else(|| {
        let max_mib = DATA_AREA_SIZE_BYTES >> 20;
        Failure::usage(format!(
            "the configs are too large: an installer image holds at most {max_mib} MiB of configs"
        ))
        .with_next_step(
            "split the configs across several installer images, for example one per rack",
        )
    })?;
    // The argument may also be an image build directory, which contains the ISO.
    let source = if args.image.is_dir() {
        args.image.join("media/medium.iso")
    } else {
        args.image.clone()
    };
    let mut image = open(&source)?;
    let (at, marker) = find_settings_area(&mut image, &source)?;
    let has_secrets = args.secrets.is_some() || !args.machines.is_empty();
    if marker == DATA_AREA_MARKERS[1] && has_secrets && !args.closed_network {
        return Err(Failure::refused(format!(
            "refusing to embed keys in {}: it is a PXE and HTTP boot image, and boot servers serve it to any client, including pods",
            source.display()
        ))
        .with_next_step(
            "serve the image unmodified and install using the machines' console logs: machinectl \
             install --consoles DIR; if only machines that may have the keys can reach the boot \
             server, pass --closed-network",
        ));
    }
    let mut written = marker.as_bytes().to_vec();
    written.extend_from_slice(text.expose().as_bytes());
    written.resize(DATA_AREA_SIZE_BYTES, 0);
    let mut output = AtomicFile::create_owner_only(&args.output, args.force)?;
    for_each_chunk(&mut image, &source, |from, chunk| {
        overlay(chunk, from, &written, at);
        output.write(chunk).map(|()| true)
    })?;
    output.commit()?;
    crate::tell!("wrote {}", args.output.display());
    if let Some(name) = fallback_hostname {
        let any = match installer_data.machines.len() {
            1 => "any",
            _ => "any other",
        };
        crate::tell!(
            "{any} machine that boots from this image becomes {name}; to target specific machines, use --machine FILE=SERIAL"
        );
    }
    if args.renew {
        crate::tell!(
            "this installer image reinstalls any machine that boots from it and has an older \
             version installed: boot one control plane at a time"
        );
    }
    if args.downgrade {
        crate::tell!(
            "this installer image also replaces newer versions of the OS (--downgrade): remove it from each machine afterwards"
        );
    }
    if has_secrets {
        crate::tell!("this installer image contains secrets: keep it as safe as secrets.yaml");
    }
    if args.secrets.is_some() {
        let end = Timestamp::now()
            .checked_add(args.ttl)
            .map_or(0, |end| end.as_millisecond());
        let end = time::format_timestamp(end);
        crate::tell!(
            "machines that boot from this image can be enrolled without a code until {end}"
        );
    }
    if marker == DATA_AREA_MARKERS[1] {
        crate::tell!(
            "if the machines use Secure Boot, sign the image now: sbsign --key KEY --cert CERTIFICATE --output {0} {0}",
            args.output.display()
        );
    }
    Ok(())
}

/// Parses a `--machine` value (`FILE` or `FILE=MACHINE`) and reads the config. Also returns the
/// config's hostname.
fn read_machine_arg(text: &str) -> Result<(EmbeddedConfig, String), Failure> {
    let (file, machine) = match text.rsplit_once('=') {
        Some((_, "")) => {
            return Err(Failure::usage(format!(
                "--machine {text} has no machine identifier after the ="
            )));
        }
        Some((_, machine)) if is_placeholder_id(machine) => {
            return Err(Failure::usage(format!(
                "--machine {text}: {:?} is a placeholder that many mainboards report instead of a \
                 real serial number or UUID",
                machine.trim()
            ))
            .with_next_step("identify the machine by the MAC address of one of its NICs"));
        }
        Some((_, machine)) if machine_config::installer_data::is_malformed_mac(machine) => {
            return Err(Failure::usage(format!(
                "--machine {text}: {machine} is not a valid MAC address"
            ))
            .with_next_step(
                "write the MAC address as six pairs of hexadecimal digits, such as \
                 52:54:00:ab:cd:01",
            ));
        }
        Some((file, machine)) => (file, Some(machine.to_owned())),
        None => (text, None),
    };
    let mut read = documents::read_configs(&[PathBuf::from(file)], None)?;
    let document = read.pop().ok_or_else(|| {
        Failure::failed(
            "the file given with --machine contains no machine config to embed in the installer \
             image",
        )
    })?;
    if document.bundle.secrets.is_none() {
        return Err(
            Failure::refused(format!("{file} contains no ClusterSecrets document"))
                .with_next_step("use a config file generated by `gen config`"),
        );
    }
    let name = document.bundle.config.hostname().to_string();
    let document = document.stream;
    Ok((EmbeddedConfig { machine, document }, name))
}

fn open(path: &Path) -> Result<File, Failure> {
    File::open(path).map_err(|error| read_failure(path, &error))
}

fn read_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::usage(format!(
        "cannot read the installer image {}: {}",
        path.display(),
        files::describe_io_error(error)
    ))
}

/// Returns the offset and marker of the image's area for embedded settings. A disk image has two
/// such areas; the first marker is preferred, because the area inside the kernel image may be
/// signed.
fn find_settings_area(image: &mut File, path: &Path) -> Result<(u64, &'static str), Failure> {
    let mut found = [None; 2];
    let mut before = Vec::new();
    for_each_chunk(image, path, |from, chunk| {
        // A marker may span two chunks.
        let start = from - before.len() as u64;
        let window = [before.as_slice(), chunk].concat();
        for (marker, found) in DATA_AREA_MARKERS.iter().zip(&mut found) {
            let at = find_marker(&window, marker.as_bytes());
            *found = found.or(at.map(|at| start + at as u64));
        }
        before = window[window.len().saturating_sub(DATA_AREA_MARKERS[0].len())..].to_vec();
        Ok(found[0].is_none())
    })?;
    let mut found = found.into_iter().zip(DATA_AREA_MARKERS);
    let found = found.find_map(|(at, marker)| Some((at?, marker)));
    found.ok_or_else(|| {
        Failure::usage(format!(
            "{} is not an installer image that this version supports",
            path.display()
        ))
        .with_next_step("use an installer image built by .ci/just media: medium.iso or medium.efi")
    })
}

/// Finds a marker in `window`. A plain search is enough, because the marker occurs in no kernel or
/// binary.
fn find_marker(window: &[u8], marker: &[u8]) -> Option<usize> {
    memchr::memmem::find(window, marker)
}

/// Calls `work` with the offset and content of each chunk of the file, until `work` returns
/// `false`.
fn for_each_chunk(
    image: &mut File,
    path: &Path,
    mut work: impl FnMut(u64, &mut [u8]) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let to_failure = |error: std::io::Error| read_failure(path, &error);
    image.seek(SeekFrom::Start(0)).map_err(to_failure)?;
    let mut chunk = vec![0; CHUNK_SIZE];
    let mut from = 0;
    loop {
        let read = image.read(&mut chunk).map_err(to_failure)?;
        if read == 0 || !work(from, &mut chunk[..read])? {
            return Ok(());
        }
        from += read as u64;
    }
}

/// Overwrites the part of `chunk` (at file offset `from`) that overlaps `patch` (at file offset
/// `at`).
fn overlay(chunk: &mut [u8], from: u64, patch: &[u8], at: u64) {
    let end = from + chunk.len() as u64;
    let (first, last) = (from.max(at), end.min(at + patch.len() as u64));
    if first >= last {
        return;
    }
    let index = |place: u64, base: u64| usize::try_from(place - base).unwrap_or(usize::MAX);
    let target = &mut chunk[index(first, from)..index(last, from)];
    target.copy_from_slice(&patch[index(first, at)..index(last, at)]);
}

#[cfg(test)]
mod tests {
    use super::overlay;

    #[test]
    fn overlay_writes_the_bytes_at_their_file_offset_across_chunk_boundaries() {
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
