//! Reads the kernel command line of a unified kernel image, which is a PE executable.

use std::io::{self, Read, Seek, SeekFrom};

/// The directory of the installed kernel image on the EFI system partition. The boot loader finds the
/// images there without a boot entry.
pub const INSTALLED_IMAGE_DIR: &str = "EFI/Linux";

/// The maximum length of a kernel image's command line, in bytes.
const MAX_CMDLINE_BYTES: u32 = 8192;

/// The offset of the field that has the offset of the PE signature.
const SIGNATURE_POINTER: usize = 0x3c;
const SECTION_NAME: [u8; 8] = *b".cmdline";

/// Returns the dm-verity root hash of `/usr` from a kernel command line.
pub fn usr_hash(arguments: &str) -> Option<&str> {
    arguments
        .split_whitespace()
        .find_map(|word| word.strip_prefix("usrhash="))
}

/// Reads the `.cmdline` section of a kernel image.
pub fn read_cmdline(mut image: impl Read + Seek) -> io::Result<String> {
    let mut read = |at: u64, length: u32| {
        let mut bytes = vec![0; length as usize];
        image.seek(SeekFrom::Start(at))?;
        image.read_exact(&mut bytes).map(|()| bytes)
    };
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .rev()
            .fold(0, |sum, byte| sum << 8 | u32::from(*byte))
    };
    // The COFF header follows the 4-byte PE signature. It holds the number of sections and the size
    // of the optional header, which precedes the section table.
    let header_offset = u64::from(number(&read(SIGNATURE_POINTER as u64, 4)?)) + 4;
    let header = read(header_offset, 20)?;
    let first = header_offset + 20 + u64::from(number(&header[16..18]));
    for index in 0..u64::from(number(&header[2..4])) {
        let section = read(first + index * 40, 40)?;
        if section[..8] == SECTION_NAME {
            let length = number(&section[8..12]).min(MAX_CMDLINE_BYTES);
            let text = read(u64::from(number(&section[20..24])), length)?;
            let text = String::from_utf8(text).map_err(io::Error::other)?;
            return Ok(text.trim_end_matches('\0').trim().to_owned());
        }
    }
    Err(io::Error::other("the kernel image has no .cmdline section"))
}

/// Returns a kernel image that has a command line and no kernel, for a container machine.
pub fn with_only_cmdline(cmdline: &str) -> Vec<u8> {
    const SIGNATURE: u8 = 64;
    const SECTION: usize = 88;
    const CONTENT: u8 = 128;
    let length = u32::try_from(cmdline.len()).unwrap_or(u32::MAX);
    let mut image = vec![0; CONTENT.into()];
    for (offset, bytes) in [
        (0, b"MZ".as_slice()),
        (SIGNATURE_POINTER, &[SIGNATURE]),
        // The signature, no machine type, and one section.
        (SIGNATURE.into(), b"PE\0\0\0\0\x01"),
        (SECTION, &SECTION_NAME),
        (SECTION + 8, &length.to_le_bytes()),
        (SECTION + 20, &[CONTENT]),
    ] {
        image[offset..offset + bytes.len()].copy_from_slice(bytes);
    }
    image.extend(cmdline.as_bytes());
    image
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn command_line_is_read_back_and_a_truncated_image_is_an_error() {
        let image = with_only_cmdline("quiet usrhash=ab\n");
        let cmdline = read_cmdline(Cursor::new(&image)).unwrap();
        assert_eq!(cmdline, "quiet usrhash=ab");
        assert_eq!(usr_hash(&cmdline), Some("ab"));
        for length in 0..image.len() {
            assert!(
                read_cmdline(Cursor::new(&image[..length])).is_err(),
                "{length}"
            );
        }
    }
}
