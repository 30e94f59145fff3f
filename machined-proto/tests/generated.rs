//! Checks that the committed code and the API reference match the protobuf files. `UPDATE=1` regenerates them.

#![allow(
    clippy::disallowed_methods,
    reason = "the next run regenerates a partially written file"
)]

#[path = "generated/extensible.rs"]
mod extensible;
#[path = "generated/reference.rs"]
mod reference;

use std::path::Path;

#[test]
fn committed_code_matches_the_protobuf_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let descriptors = protox::compile(["machine/v1/machine.proto"], [root.join("proto")])
        .expect("compile the protobuf files");
    let out = tempfile::tempdir().expect("make a temporary folder");
    // `machinectl host -o json` prints the messages of the host service as they are.
    let messages = descriptors.file[0]
        .message_type
        .iter()
        .map(|message| message.name());
    let printed = messages.filter(|name| name.contains("Host") && !name.ends_with("Request"));
    let builder = printed.fold(tonic_prost_build::configure(), |builder, name| {
        let serialize = r#"#[derive(serde::Serialize)] #[serde(rename_all = "camelCase")]"#;
        builder.message_attribute(format!(".machine.v1.{name}"), serialize)
    });
    let code = extensible::generate(builder, &descriptors, include_str!("generated/frozen.txt"));
    let code = code.unwrap_or_else(|error| panic!("{error}"));
    std::fs::write(out.path().join("machine.v1.rs"), code).expect("write code");
    let bytes = prost::Message::encode_to_vec(&descriptors);
    std::fs::write(out.path().join("descriptors.bin"), bytes).expect("write descriptors");
    for name in ["machine.v1.rs", "descriptors.bin"] {
        let fresh = std::fs::read(out.path().join(name)).expect("read generated file");
        let committed = root.join("src/gen").join(name);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&committed, &fresh).expect("write committed file");
        }
        let committed_bytes = std::fs::read(&committed).unwrap_or_default();
        assert!(
            committed_bytes == fresh,
            "{} differs from the protobuf files; run `UPDATE=1 cargo test -p machined-proto`",
            committed.display()
        );
    }
}

#[test]
fn api_reference_matches_the_protobuf_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let descriptors = protox::compile(["machine/v1/machine.proto"], [root.join("proto")])
        .expect("compile the protobuf files");
    let page = reference::page(&descriptors.file[0]);
    let path = root.join("../docs/api-reference.md");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &page).expect("write the reference");
    }
    assert!(
        std::fs::read_to_string(&path).unwrap_or_default() == page,
        "docs/api-reference.md is out of date; run this test with UPDATE=1"
    );
}
