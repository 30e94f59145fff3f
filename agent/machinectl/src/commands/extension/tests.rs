//! Tests which files the commands find, and which of them each machine gets.

use std::collections::BTreeSet;
use std::path::Path;

use machine_config::Architecture::{self, Arm64, X86_64};
use machined_proto::v1::ExtensionStatus;

use super::*;
use crate::operations::extensions::Needs;
use crate::releases::release_file::ReleaseFile;
use crate::releases::release_file::tests::write_release_file_for;

const OLD: &str = "0000000000000001";
const NEW: &str = "0000000000000002";

fn write_extension(path: &Path, name: &str, level: &str, version: &str) -> PathBuf {
    write_extension_for(X86_64, path, name, level, version)
}

fn write_extension_for(
    architecture: Architecture,
    path: &Path,
    name: &str,
    level: &str,
    version: &str,
) -> PathBuf {
    let manifest = json!({
        "format": 1, "product": "machined-extension", "architecture": architecture, "name": name, "version": version, "level": level,
        "image": { "bytes": 2000, "sha256": "a".repeat(64), "hashOffset": 1, "rootHash": "a".repeat(64) },
    });
    let mut archive = tar::Builder::new(std::fs::File::create(path).unwrap());
    for (name, content) in [
        ("manifest.json", manifest.to_string().as_bytes()),
        ("image", &[0; 2000]),
    ] {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append_data(&mut header, name, content).unwrap();
    }
    archive.finish().unwrap();
    path.to_owned()
}

#[test]
fn named_file_wins_and_two_builds_in_one_directory_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().to_owned();
    let first = write_extension(&directory.join("a.extension"), "zfs", OLD, "1");
    write_extension(&directory.join("b.extension"), "zfs", OLD, "2");
    let error = ExtensionFiles::open(std::slice::from_ref(&directory))
        .unwrap_err()
        .message;
    assert!(
        error.contains("different builds of the extension zfs"),
        "{error}"
    );
    let mut files = ExtensionFiles::open(&[directory, first]).unwrap();
    assert_eq!(files.find("zfs", OLD).unwrap().build.version, "1");
    let error = files
        .keep_levels(&[(X86_64, NEW)], "version 2.0.0")
        .unwrap_err()
        .message;
    assert!(
        error.ends_with(&format!(
            "is built for level {OLD}, but version 2.0.0 needs level {NEW}"
        )),
        "{error}"
    );
}

#[test]
fn invalid_extension_file_is_refused_with_its_path_and_the_reason() {
    let directory = tempfile::tempdir().unwrap();
    let error = |path: &Path| {
        ExtensionFiles::open(&[path.to_owned()])
            .unwrap_err()
            .message
    };
    assert!(error(directory.path()).ends_with("has no *.extension file"));
    assert_eq!(
        error(Path::new("/dev/zero")),
        "/dev/zero: not an extension file"
    );
    let path = write_extension(&directory.path().join("zfs.extension"), "zfs", OLD, "1");
    std::fs::File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .set_len(2048)
        .unwrap();
    assert!(error(&path).ends_with(
        "zfs.extension: the file is incomplete: image is missing or has the wrong size"
    ));
}

#[test]
fn machine_gets_only_its_own_extensions_and_a_control_plane_also_those_of_other_machines() {
    let directory = tempfile::tempdir().unwrap();
    for (name, level) in [("lvm", OLD), ("zfs", OLD), ("zfs", NEW), ("unused", OLD)] {
        write_extension(
            &directory.path().join(format!("{name}-{level}.extension")),
            name,
            level,
            "1",
        );
    }
    let files = ExtensionFiles::open(&[directory.path().to_owned()]).unwrap();
    let (wanted, in_cluster) = (
        ["lvm".to_owned()],
        BTreeSet::from(["lvm", "zfs"].map(str::to_owned)),
    );
    let sent = |shared, listed: &ListExtensionsResponse| {
        let transfers = Needs {
            wanted: &wanted,
            shared,
        }
        .transfers(&files, listed, OLD)
        .into_iter();
        transfers
            .map(|one| format!("{} {}", one.file.build.name, one.activate))
            .collect::<Vec<_>>()
    };
    let mut listed = ListExtensionsResponse::default();
    assert_eq!(sent(None, &listed), ["lvm true"]);
    assert_eq!(
        sent(Some(&in_cluster), &listed),
        ["lvm true", "zfs false", "zfs false"]
    );
    listed.files = files.iter().map(|file| file.build.clone()).collect();
    let next = [("lvm".to_owned(), listed.files[0].id.clone())].into();
    listed.status = Some(ExtensionStatus {
        next,
        wanted: vec!["gpu".to_owned()],
        ..ExtensionStatus::default()
    });
    assert_eq!(sent(Some(&in_cluster), &listed), [""; 0]);
    let states: Vec<_> = describe_extensions(&listed)
        .iter()
        .map(|one| one.state)
        .collect();
    assert_eq!(
        states,
        ["needs-reboot", "stored", "stored", "stored", "missing"]
    );
}

#[test]
fn file_for_another_architecture_is_refused_only_if_no_file_replaces_it() {
    let directory = tempfile::tempdir().unwrap();
    let paths = [(X86_64, OLD), (Arm64, NEW)].map(|(architecture, level)| {
        write_extension_for(
            architecture,
            &directory.path().join(level),
            "lvm",
            level,
            "1",
        )
    });
    let mut single = ExtensionFiles::open(&paths[..1]).unwrap();
    let error = single
        .require_architecture(("w1", Arm64), |_| true)
        .unwrap_err()
        .message;
    assert!(
        error.contains("architecture x86-64, but this machine is arm64"),
        "{error}"
    );
    let error = single
        .keep_levels(&[(Arm64, NEW)], "version 2.0.0")
        .unwrap_err()
        .message;
    assert!(
        error.ends_with("architecture x86-64, but version 2.0.0 is for arm64"),
        "{error}"
    );

    let mut both = ExtensionFiles::open(&paths).unwrap();
    both.require_architecture(("w1", Arm64), |_| true).unwrap();
    assert_eq!(both.only_level_for(Arm64).unwrap().as_deref(), Some(NEW));
    both.keep_levels(&[(X86_64, OLD), (Arm64, NEW)], "version 2.0.0")
        .unwrap();
    assert_eq!(both.iter().count(), 2);
    both.keep_levels(&[(Arm64, NEW)], "version 2.0.0").unwrap();
    assert!(both.find("lvm", OLD).is_none() && both.find("lvm", NEW).is_some());
}

#[test]
fn rollout_leaves_out_a_file_for_an_architecture_without_a_release_but_upgrade_refuses_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("gvisor");
    let paths = [write_extension_for(Arm64, &path, "gvisor", NEW, "1")];
    let release = write_release_file_for(directory.path(), ("x86-64", "1.2.0"), b"k", 1);
    let releases = [ReleaseFile::open(&release, None).unwrap()];
    let for_rollout =
        |releases: &[ReleaseFile]| ExtensionFiles::for_rollout(&paths, releases).unwrap();
    assert!(for_rollout(&releases).is_empty());
    assert!(for_rollout(&[]).find("gvisor", NEW).is_some());
    ExtensionFiles::for_releases(&paths, &releases).unwrap_err();
}
