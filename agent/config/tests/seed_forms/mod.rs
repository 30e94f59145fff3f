//! The forms in which tools write a machine config as a NoCloud seed's `user-data`. The tests of
//! `machinectl validate` and of the agent's seed reader both include this file, so that the two
//! accept and reject the same inputs.

const CONFIG: &str = include_str!("../documents/accepted/least.yaml");

/// The hostname in every accepted form.
pub const HOSTNAME: &str = "w1";

/// Returns the name and content of each form that must be accepted.
pub fn accepted() -> Vec<(&'static str, Vec<u8>)> {
    let crlf = CONFIG.replace('\n', "\r\n");
    let with_header = format!("#cloud-config\n{CONFIG}");
    let quoted_keys = CONFIG
        .replace("apiVersion:", "\"apiVersion\":")
        .replace("hostname:", "\"hostname\":");
    // Some JSON encoders escape every slash.
    let escaped_slash = with_header.replace("machined/v1", r#""machined\/v1""#);
    vec![
        ("plain", CONFIG.as_bytes().to_vec()),
        ("byte-order-mark", format!("\u{feff}{CONFIG}").into_bytes()),
        ("utf16-le", utf16(&crlf, u16::to_le_bytes)),
        ("utf16-be", utf16(&crlf, u16::to_be_bytes)),
        ("utf16-header", utf16(&with_header, u16::to_le_bytes)),
        ("crlf", crlf.into_bytes()),
        ("header", with_header.into_bytes()),
        ("quoted-keys", quoted_keys.into_bytes()),
        ("header-and-escaped-slash", escaped_slash.into_bytes()),
    ]
}

/// Returns the name and content of each cloud-init form, which must be rejected.
pub fn rejected() -> Vec<(&'static str, Vec<u8>)> {
    let mime = |encoding: &str, body: &str| {
        format!(
            "Content-Type: multipart/mixed; boundary=\"B\"\nMIME-Version: 1.0\n\n--B\n\
             Content-Type: text/cloud-config\nContent-Transfer-Encoding: {encoding}\n\n{body}\n--B--\n"
        )
        .into_bytes()
    };
    let base64 = data_encoding::BASE64.encode(CONFIG.as_bytes());
    let proxmox = "#cloud-config\nhostname: cp1\nmanage_etc_hosts: true\nusers:\n  - default\n";
    vec![
        ("mime-base64", mime("base64", &base64)),
        ("mime-7bit", mime("7bit", CONFIG)),
        ("proxmox", proxmox.as_bytes().to_vec()),
        ("script", b"#!/bin/sh\necho hello\n".to_vec()),
    ]
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let units = std::iter::once(0xfeff).chain(text.encode_utf16());
    units.flat_map(to_bytes).collect()
}
