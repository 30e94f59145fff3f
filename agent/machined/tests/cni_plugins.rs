//! Runs the image's boot-time cleanup of CNI plugins on a temporary root directory.

use std::fs::File;
use std::path::Path;
use std::process::Command;

#[test]
fn boot_keeps_added_cni_plugins_and_restores_those_of_the_image() {
    let root = tempfile::tempdir().unwrap();
    let upper = root.path().join("var/lib/cni-overlay/upper");
    std::fs::create_dir_all(&upper).unwrap();
    let bundled = include_str!("../../../image/components/cni/go.mod")
        .lines()
        .filter(|line| line.contains("/plugins/plugins/"))
        .filter_map(|line| line.rsplit('/').next());
    for name in bundled.chain(["cilium-cni"]) {
        File::create(upper.join(name)).unwrap();
    }
    assert!(upper.join("bridge").exists());

    let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../image/tree");
    let status = Command::new("systemd-tmpfiles")
        .args([
            "--boot",
            "--remove",
            "--prefix=/var/lib/cni-overlay",
            "--root",
        ])
        .arg(root.path())
        .arg(tree.join("usr/lib/tmpfiles.d/machined.conf"))
        .status()
        .unwrap();
    assert!(status.success());
    let remaining: Vec<_> = std::fs::read_dir(&upper)
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(remaining, ["cilium-cni"]);
}
