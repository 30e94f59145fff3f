//! Recognizes the files that people download by mistake: web pages and compressed copies.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Each format's first bytes, its name, and the program that unpacks it.
const COMPRESSED_FORMATS: [(&[u8], &str, &str); 5] = [
    (b"\x1f\x8b", "gzip", "gunzip"),
    (b"\xfd7zXZ", "xz", "unxz"),
    (b"\x28\xb5\x2f\xfd", "zstd", "unzstd"),
    (b"BZh", "bzip2", "bunzip2"),
    (b"PK\x03\x04", "zip", "unzip"),
];

/// If the file is compressed or is a web page, returns that fact and the remedy.
pub fn describe(path: &Path) -> Option<String> {
    let start = read_start(path)?;
    let format = COMPRESSED_FORMATS
        .into_iter()
        .find(|(magic, ..)| start.starts_with(magic));
    match format {
        Some((_, name, program)) => Some(format!(
            "the file is compressed with {name}; unpack it with {program} first"
        )),
        None => describe_web_page(path),
    }
}

/// Like [`describe`], for a file that is expected to be compressed.
pub fn describe_web_page(path: &Path) -> Option<String> {
    let start = String::from_utf8_lossy(&read_start(path)?).to_ascii_lowercase();
    let start = start.trim_start_matches('\u{feff}').trim_start();
    let has_tag = ["<!doctype html", "<html", "<head", "<body"]
        .into_iter()
        .any(|tag| start.contains(tag));
    (start.starts_with('<') && has_tag).then(|| {
        "the file is a web page (HTML); use the direct download link, and check whether it needs a \
         login"
            .to_owned()
    })
}

fn read_start(path: &Path) -> Option<Vec<u8>> {
    // Opening a named pipe would wait for a writer.
    if !path.is_file() {
        return None;
    }
    let mut start = Vec::new();
    File::open(path)
        .ok()?
        .take(1024)
        .read_to_end(&mut start)
        .ok()?;
    Some(start)
}
