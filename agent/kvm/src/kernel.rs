//! Reads a kernel's CPU architecture from its header, to select the QEMU binary that boots it.

use std::io::Read;
use std::path::Path;

/// The position of the field that holds the PE header's offset.
const PE_OFFSET_FIELD: usize = 0x3c;
/// The start of a PE header for arm64: the signature, and the machine type 0xAA64.
const ARM64_PE_HEADER: &[u8] = b"PE\0\0\x64\xaa";
/// A kernel's PE header is within this many bytes of the file's start.
const HEADER_BYTES: u64 = 4096;

/// Returns whether the file is an arm64 kernel. Linux kernels that UEFI can start are PE files.
///
/// # Errors
///
/// Fails if the file cannot be read.
pub fn is_arm64_kernel(path: &Path) -> std::io::Result<bool> {
    let mut start = Vec::new();
    let file = std::fs::File::open(path)?;
    file.take(HEADER_BYTES).read_to_end(&mut start)?;
    Ok(is_arm64_pe_file(&start))
}

fn is_arm64_pe_file(start: &[u8]) -> bool {
    let header = || {
        let offset = start.get(PE_OFFSET_FIELD..)?.first_chunk()?;
        start.get(usize::try_from(u32::from_le_bytes(*offset)).ok()?..)
    };
    start.starts_with(b"MZ") && header().is_some_and(|header| header.starts_with(ARM64_PE_HEADER))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pe_file(offset: u32, machine: u16) -> Vec<u8> {
        let mut file = b"MZ".to_vec();
        file.resize(PE_OFFSET_FIELD, 0);
        file.extend(offset.to_le_bytes());
        file.extend(b"PE\0\0");
        file.extend(machine.to_le_bytes());
        file
    }

    #[test]
    fn only_a_complete_pe_header_with_the_arm64_machine_type_is_an_arm64_kernel() {
        let arm64 = pe_file(0x40, 0xaa64);
        assert!(is_arm64_pe_file(&arm64));
        assert!(!is_arm64_pe_file(&pe_file(0x40, 0x8664)));
        assert!(!is_arm64_pe_file(&pe_file(u32::MAX, 0xaa64)));
        for length in 0..arm64.len() {
            assert!(!is_arm64_pe_file(&arm64[..length]), "{length} bytes");
        }
    }
}
