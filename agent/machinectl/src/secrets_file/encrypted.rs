//! Decrypts etcd backups that a machine encrypted in the `age` format before uploading them.

use std::fs::File;
use std::io::{BufReader, Read, Seek};
use std::path::Path;

use age::{Decryptor, IdentityFile};

use crate::failure::Failure;

/// The first bytes of every `age` file.
pub(crate) const AGE_MAGIC: &[u8] = b"age-encryption.org/";

/// Returns the file unchanged if it is not encrypted, or else an unnamed temporary file with the
/// decrypted content.
pub fn decrypt_if_needed(
    mut file: File,
    path: &Path,
    identity: Option<&Path>,
) -> Result<File, Failure> {
    let failed = |e: std::io::Error| Failure::usage(format!("cannot read {}: {e}", path.display()));
    let mut magic = Vec::new();
    let head = file.by_ref().take(AGE_MAGIC.len() as u64);
    BufReader::new(head)
        .read_to_end(&mut magic)
        .map_err(failed)?;
    file.rewind().map_err(failed)?;
    if magic != AGE_MAGIC {
        return Ok(file);
    }
    let Some(identity) = identity else {
        return Err(Failure::usage(format!(
            "etcd backup {} is encrypted with age, and no key was given to decrypt it",
            path.display()
        ))
        .with_next_step(
            "pass --identity FILE with the age private key of one of the etcd backup's recipients",
        ));
    };
    let identity_failure = |why: String| {
        Failure::usage(format!(
            "cannot read the age identity file {} to decrypt the etcd backup: {why}",
            identity.display()
        ))
    };
    let keys = File::open(identity).map_err(|e| identity_failure(e.to_string()))?;
    let keys = IdentityFile::from_buffer(BufReader::new(keys))
        .map_err(|e| identity_failure(e.to_string()))?;
    let keys = keys
        .into_identities()
        .map_err(|e| identity_failure(e.to_string()))?;
    let decrypt_failure = |why: String| {
        let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
        Failure::usage(format!("cannot decrypt {}: {why}", path.display())).with_next_step(format!(
            "{} must contain the age private key of one of the etcd backup's recipients",
            identity.display()
        ))
    };
    let encrypted = Decryptor::new_buffered(BufReader::new(file));
    let encrypted = encrypted.map_err(|e| decrypt_failure(e.to_string()))?;
    let keys = keys.iter().map(|key| &**key as &dyn age::Identity);
    let mut data = encrypted
        .decrypt(keys)
        .map_err(|e| decrypt_failure(e.to_string()))?;
    // The temporary file is unnamed, so no plain text is left behind even if this process is
    // killed.
    let output_failure =
        |e: std::io::Error| Failure::failed(format!("cannot decrypt {}: {e}", path.display()));
    let mut out = tempfile::tempfile().map_err(output_failure)?;
    std::io::copy(&mut data, &mut out).map_err(output_failure)?;
    out.rewind().map_err(output_failure)?;
    Ok(out)
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    reason = "test files need no atomic writes"
)]
mod tests {
    use std::io::Write;

    use super::*;

    fn text(mut file: File) -> String {
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn age_file_needs_the_matching_identity_and_a_plain_file_is_read_unchanged() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let key = age::pq::Identity::generate();
        let other = age::pq::Identity::generate();
        for (name, key) in [("key", &key), ("other", &other)] {
            use age::secrecy::ExposeSecret;
            let line = format!("# made by hand\n{}\n", key.to_string().expose_secret());
            std::fs::write(path(name), line).unwrap();
        }
        let whom = key.to_public();
        let encryptor = age::Encryptor::with_recipients([&whom as _].into_iter()).unwrap();
        let mut writer = encryptor
            .wrap_output(File::create(path("a.age")).unwrap())
            .unwrap();
        writer.write_all(b"data").unwrap();
        writer.finish().unwrap();
        std::fs::write(path("a"), b"as it is").unwrap();
        std::fs::write(path("short"), b"age").unwrap();

        let read = |name: &str, key: Option<&str>| {
            let key = key.map(path);
            decrypt_if_needed(File::open(path(name)).unwrap(), &path(name), key.as_deref())
        };
        assert_eq!(text(read("a", None).unwrap()), "as it is");
        assert_eq!(text(read("short", Some("none")).unwrap()), "age");
        assert_eq!(text(read("a.age", Some("key")).unwrap()), "data");
        let missing = read("a.age", None).unwrap_err();
        assert!(missing.next.unwrap().contains("--identity"));
        let wrong = read("a.age", Some("other")).unwrap_err().message;
        assert!(
            wrong.starts_with("cannot decrypt ") && !wrong.contains('\n'),
            "{wrong}"
        );
        assert!(read("a.age", Some("a")).is_err() && read("a.age", Some("no")).is_err());
    }
}
