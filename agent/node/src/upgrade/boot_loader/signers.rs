//! Checks whether Secure Boot would accept a kernel image before the image is written, because a
//! rejected image costs three reboots. Only signer names are compared; the firmware verifies the
//! signature itself.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use machine_pki::certificate_subject;

use super::esp::is_secure_boot_enabled;
use crate::host::firmware::read_variable;

/// The EFI variables that list trusted certificates: the firmware's `db`, and the MOK list of a
/// boot loader that runs before ours.
const TRUSTED_CERT_VARIABLES: [&str; 2] = [
    "db-d719b2cb-3d3a-4596-a3bc-dad00e67656f",
    "MokListRT-605dab50-e046-4300-abb6-3dd810dd8b23",
];

/// The GUID that starts a signature list of X.509 certificates.
const X509_LIST_GUID: [u8; 16] = [
    0xa1, 0x59, 0xc0, 0xa5, 0xe4, 0x94, 0xa7, 0x4a, 0x87, 0xb5, 0xab, 0x15, 0x5c, 0x2b, 0xf0, 0x72,
];

/// The size of the owner GUID that precedes each certificate in a list.
const OWNER_GUID_SIZE: usize = 16;

/// The maximum size of an image's signatures, in bytes.
const MAX_SIGNATURE_BYTES: u32 = 1 << 20;

/// Fails if Secure Boot is on and the image has no signer that the firmware trusts. If no trusted
/// signer is found in the running image either, the check is inconclusive and passes.
pub fn check_secure_boot_signer(image: &Path, running: &Path) -> anyhow::Result<()> {
    if !is_secure_boot_enabled() {
        return Ok(());
    }
    let trusted = trusted_certificates();
    let read = |path: &Path| {
        read_signatures(path).with_context(|| {
            format!(
                "cannot read the Secure Boot signatures of kernel image {}",
                path.display()
            )
        })
    };
    let (new, running) = (read(image)?, read(running)?);
    let names: Vec<_> = trusted
        .iter()
        .filter_map(|der| certificate_subject(der))
        .collect();
    ensure!(
        is_signer_acceptable(&names, &new, &running),
        "Secure Boot on this machine trusts only {}, and none of them signed the release's kernel \
         image: build the release with a trusted key",
        names
            .iter()
            .map(|(name, _)| name.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    );
    Ok(())
}

/// Returns the SHA-256 of each certificate that may sign kernel modules, or `None` if Secure Boot is off.
pub fn secure_boot_certificate_digests() -> Option<Vec<String>> {
    let digest = |der: &Vec<u8>| machine_plan::formats::digest::digest(der);
    is_secure_boot_enabled().then(|| trusted_certificates().iter().map(digest).collect())
}

fn trusted_certificates() -> Vec<Vec<u8>> {
    let lists = TRUSTED_CERT_VARIABLES
        .iter()
        .filter_map(|name| read_variable(name));
    lists
        .flat_map(|list| parse_signature_lists(&list))
        .collect()
}

/// Whether the new image has a trusted signer, or the running image has none. Each item of
/// `trusted` is a display name and its encoding in signatures.
fn is_signer_acceptable(trusted: &[(String, Vec<u8>)], new: &[u8], running: &[u8]) -> bool {
    let has_trusted_signer = |signatures: &[u8]| {
        let has = |name: &[u8]| signatures.windows(name.len()).any(|part| part == name);
        trusted
            .iter()
            .any(|(_, name)| !name.is_empty() && has(name))
    };
    has_trusted_signer(new) || !has_trusted_signer(running)
}

/// Extracts the certificates from an EFI variable (UEFI 32.4.1). The variable is a sequence of
/// signature lists, each with entries of one fixed size.
fn parse_signature_lists(mut lists: &[u8]) -> Vec<Vec<u8>> {
    let read_u32 = |at: usize, bytes: &[u8]| {
        let bytes = bytes.get(at..at + 4)?.try_into().ok()?;
        usize::try_from(u32::from_le_bytes(bytes)).ok()
    };
    let mut found = Vec::new();
    while let (Some(length), Some(header), Some(entry)) = (
        read_u32(16, lists),
        read_u32(20, lists),
        read_u32(24, lists),
    ) {
        let Some((list, rest)) = lists.split_at_checked(length).filter(|_| length >= 28) else {
            break;
        };
        if list.starts_with(&X509_LIST_GUID) && entry > OWNER_GUID_SIZE {
            let entries = list.get(28 + header..).unwrap_or_default();
            let entries = entries.chunks_exact(entry);
            found.extend(entries.map(|entry| entry[OWNER_GUID_SIZE..].to_vec()));
        }
        lists = rest;
    }
    found
}

/// Reads the signatures of a PE executable. The result is empty if it is unsigned.
fn read_signatures(image: &Path) -> anyhow::Result<Vec<u8>> {
    let file = File::open(image)?;
    let read_u32 = |at: u64| -> anyhow::Result<u32> {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at)?;
        Ok(u32::from_le_bytes(bytes))
    };
    // Skip the 4-byte PE signature and the 20-byte COFF header. The certificate table is the fifth
    // data directory; in 64-bit executables the directories start at byte 112.
    let directory_entry = u64::from(read_u32(0x3c)?) + 24 + 112 + 4 * 8;
    let (at, length) = (read_u32(directory_entry)?, read_u32(directory_entry + 4)?);
    ensure!(
        length <= MAX_SIGNATURE_BYTES,
        "the kernel image's Secure Boot signatures are too large ({length} bytes)"
    );
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, at.into())?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use machine_pki::{CaKind, CertificateAuthority};
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    use super::*;

    fn list(kind: &[u8; 16], entries: &[&[u8]]) -> Vec<u8> {
        let entry = OWNER_GUID_SIZE + entries[0].len();
        let mut bytes = kind.to_vec();
        for number in [28 + entry * entries.len(), 0, entry] {
            bytes.extend(u32::try_from(number).unwrap().to_le_bytes());
        }
        for content in entries {
            bytes.extend([9; OWNER_GUID_SIZE]);
            bytes.extend(*content);
        }
        bytes
    }

    #[test]
    fn new_kernel_needs_a_secure_boot_trusted_signer_if_the_running_kernel_has_one() {
        let der = |kind| {
            let authority = CertificateAuthority::generate(kind, SystemTime::now()).unwrap();
            CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes())
                .unwrap()
                .to_vec()
        };
        let (owner, untrusted) = (der(CaKind::Kubernetes), der(CaKind::Etcd));
        let variable = [
            list(&[1; 16], &[&[0; 32], &[1; 32]]),
            list(&X509_LIST_GUID, &[&owner]),
        ]
        .concat();
        let found = parse_signature_lists(&variable);
        assert_eq!(found, std::slice::from_ref(&owner));
        assert_eq!(
            parse_signature_lists(&variable[..variable.len() - 1]).len(),
            0
        );
        let names: Vec<_> = found
            .iter()
            .filter_map(|der| certificate_subject(der))
            .collect();
        assert_eq!(names[0].0, "kubernetes");
        let signed_by = |der: &[u8]| [b"any", der, b"thing"].concat();
        assert!(is_signer_acceptable(
            &names,
            &signed_by(&owner),
            &signed_by(&owner)
        ));
        assert!(!is_signer_acceptable(
            &names,
            &signed_by(&untrusted),
            &signed_by(&owner)
        ));
        assert!(!is_signer_acceptable(&names, b"", &signed_by(&owner)));
        // The running image has no recognized signer either. The firmware may trust it by digest,
        // or the signer's name may be encoded differently, so the new image is not rejected.
        assert!(is_signer_acceptable(
            &names,
            &signed_by(&untrusted),
            &signed_by(&untrusted)
        ));
        assert!(is_signer_acceptable(&[], b"", b""));
    }

    #[test]
    fn reads_signatures_at_the_offset_in_the_pe_header() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("image");
        let mut bytes = vec![0; 512];
        bytes[0x3c] = 0x40;
        bytes[0x40 + 168..][..4].copy_from_slice(&500_u32.to_le_bytes());
        bytes[0x40 + 172] = 12;
        bytes[500..].fill(7);
        crate::durable::write_atomically(&path, &bytes, 0o600).unwrap();
        assert_eq!(read_signatures(&path).unwrap(), [7; 12]);
        crate::durable::write_atomically(&path, &bytes[..505], 0o600).unwrap();
        assert!(
            read_signatures(&path).is_err(),
            "a truncated image must be rejected"
        );
    }
}
