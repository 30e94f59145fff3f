//! Downloads and unpacks node images that are given as a .tar.gz file or URL. Each archive is
//! unpacked once, into a cache directory named after its digest.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::client::context::xdg_dir;
use crate::failure::Failure;
use crate::releases::fetch::{download, file_sha256, parse_digest, run_external_command};

/// Returns the directory of a node image that was given as a directory, an archive or a URL.
/// Downloads and unpacks it if necessary.
pub(crate) fn fetch_and_unpack_if_needed(
    image: &Path,
    digest: Option<&str>,
) -> Result<PathBuf, Failure> {
    let images = xdg_dir("XDG_CACHE_HOME", ".cache")?.join("machinectl/images");
    ensure_unpacked_in(&images, image, digest)
}

fn ensure_unpacked_in(
    images: &Path,
    image: &Path,
    digest: Option<&str>,
) -> Result<PathBuf, Failure> {
    let digest = digest.map(parse_digest).transpose()?;
    let url = image
        .to_str()
        .filter(|text| text.starts_with("http://") || text.starts_with("https://"));
    if let (None, Some(digest)) = (&url, &digest)
        && image.is_dir()
    {
        let message = format!(
            "{} is a directory, but the digest {digest} can only be checked against an archive file",
            image.display()
        );
        return Err(Failure::usage(message).with_next_step("omit --image-digest"));
    }
    if url.is_none() && !image.is_file() {
        return Ok(image.to_owned());
    }
    if url.is_some() && digest.is_none() {
        return Err(
            Failure::usage("a node image that is given as a URL requires a digest")
                .with_next_step("add the image's digest: --image-digest sha256:…"),
        );
    }
    if let Some(cached) = digest.as_ref().map(|digest| images.join(digest))
        && cached.is_dir()
    {
        return Ok(cached);
    }
    let cache_error = |error: std::io::Error| {
        Failure::failed(format!(
            "cannot write to the node image cache {}: {error}",
            images.display()
        ))
    };
    std::fs::create_dir_all(images).map_err(cache_error)?;
    // The temporary directory is removed however this function returns.
    let work = tempfile::Builder::new()
        .prefix(".new.")
        .tempdir_in(images)
        .map_err(cache_error)?;
    let file = match url {
        Some(url) => download(url, work.path())?,
        None => image.to_owned(),
    };
    let actual = file_sha256(&file)?;
    let web_page = crate::releases::wrong_download::describe_web_page(&file);
    if let Some(digest) = digest.filter(|digest| *digest != actual) {
        let cause = web_page.map(|why| format!(": {why}")).unwrap_or_default();
        let message = format!(
            "digest mismatch: node image archive {} has the digest {actual}, but {digest} was expected{cause}",
            image.display()
        );
        return Err(Failure::refused(message).with_next_step(
            "check the --image-digest value with whoever provided it, and do not use a node image \
             that does not match",
        ));
    }
    if let Some(why) = web_page {
        return Err(Failure::failed(format!(
            "{} is not a node image archive: {why}",
            image.display()
        )));
    }
    let cached = images.join(&actual);
    if cached.is_dir() {
        return Ok(cached);
    }
    crate::tell!(
        "unpacking node image {} into {}",
        image.display(),
        cached.display()
    );
    let folder = work.path().join("image");
    std::fs::create_dir(&folder).map_err(cache_error)?;
    // Most of the disk image is empty, so extract it as a sparse file.
    let mut tar = Command::new("tar");
    tar.args([
        "--extract",
        "--gzip",
        "--sparse",
        "--no-same-owner",
        "--file",
    ])
    .arg(&file);
    run_external_command(tar.arg("--directory").arg(&folder), "tar")?;
    // Flush before the rename, so that a directory with the final name is complete even after a
    // power cut.
    sync_tree(&folder).map_err(cache_error)?;
    std::fs::rename(&folder, &cached).map_err(cache_error)?;
    Ok(cached)
}

/// Flushes a directory and everything in it to disk. `syncfs` would do that in one call, but only
/// Linux has it.
fn sync_tree(folder: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_type()? {
            kind if kind.is_dir() => sync_tree(&entry.path())?,
            kind if kind.is_file() => File::open(entry.path())?.sync_all()?,
            _ => {}
        }
    }
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::files;

    /// Starts a local HTTP server that answers every request with `file`, and returns its URL.
    fn serve_file(file: &Path) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let bytes = std::fs::read(file).unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let lines = BufReader::new(stream.try_clone().unwrap()).lines();
                let _ = lines
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .count();
                let head = format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                    bytes.len()
                );
                let _ = stream
                    .write_all(head.as_bytes())
                    .and_then(|()| stream.write_all(&bytes));
            }
        });
        format!("http://{at}/image.tar.gz")
    }

    #[test]
    fn image_archive_is_verified_by_digest_and_unpacked_once() {
        let folder = tempfile::tempdir().unwrap();
        let (images, source) = (folder.path().join("images"), folder.path().join("source"));
        std::fs::create_dir(&source).unwrap();
        files::write_atomically(
            &source.join("vmlinuz"),
            b"kernel",
            files::FilePermissions::Everyone,
        )
        .unwrap();
        let file = folder.path().join("image.tar.gz");
        let packed = Command::new("tar")
            .arg("-czf")
            .arg(&file)
            .arg("-C")
            .arg(&source)
            .arg(".")
            .status();
        assert!(packed.unwrap().success());
        let url = serve_file(&file);
        let url = Path::new(&url);
        let get = |image: &Path, digest: Option<&str>| ensure_unpacked_in(&images, image, digest);

        assert_eq!(
            get(&source, None).unwrap(),
            source,
            "a directory is used as it is"
        );
        assert!(
            get(url, None)
                .unwrap_err()
                .message
                .contains("requires a digest")
        );
        assert!(get(&source, Some(&"0".repeat(64))).is_err());
        assert!(get(url, Some("sha256:12")).is_err());
        let other = get(url, Some(&"0".repeat(64))).unwrap_err();
        assert!(
            other.message.contains("digest mismatch"),
            "{}",
            other.message
        );
        let digest = format!("sha256:{}", file_sha256(&file).unwrap());
        let place = get(url, Some(&digest)).unwrap();
        assert_eq!(std::fs::read(place.join("vmlinuz")).unwrap(), b"kernel");
        assert_eq!(get(&file, None).unwrap(), place);
        let left = std::fs::read_dir(&images).unwrap().count();
        assert_eq!(left, 1, "partial downloads must be removed");
    }
}
