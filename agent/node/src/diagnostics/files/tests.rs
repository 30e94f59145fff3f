//! Tests the allow list on a temporary root directory.

use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;
use crate::diagnostics::put;

fn read(root: &Path, path: &str) -> Result<String, String> {
    let response = read_file(root, path, &SecretScrubber::default());
    response
        .map(|file| file.content)
        .map_err(|error| error.to_string())
}

#[test]
fn keys_state_process_directories_and_pod_volumes_are_refused() {
    let root = tempfile::tempdir().unwrap();
    for path in [
        "/etc/kubernetes/pki/ca.key",
        "/etc/kubernetes/admin.conf",
        "/etc/containerd/proxy.env",
        "/etc/machined-encryption/recovery-key",
        "/var/lib/machined/ledger/1.generation",
        crate::paths::TUNNEL_KEY_FILE,
        "/var/lib/kubelet/pods/1/token",
        "/var/lib/kubelet/machined/config.json",
        "/proc/1/environ",
        "/proc/self/cmdline",
        "/proc/mounts",
        "/proc/kcore",
        "/sys/firmware/dmi/entries/11-0/raw",
        "/dev/shm/secret",
    ] {
        put(root.path().join(&path[1..]), "secret");
        assert!(
            read(root.path(), path)
                .unwrap_err()
                .contains("not on the allow list"),
            "{path}"
        );
        assert!(list_directory(root.path(), path).is_err(), "{path}");
    }
    put(root.path().join("proc/meminfo"), "free");
    assert_eq!(read(root.path(), "//proc/./meminfo").unwrap(), "free");
    let listing = list_directory(root.path(), "/proc/").unwrap();
    assert_eq!(
        listing
            .files
            .iter()
            .map(|file| &file.name)
            .collect::<Vec<_>>(),
        ["meminfo"]
    );
    assert!(listing.warnings[0].ends_with("4 of 5"), "{listing:?}");
}

#[test]
fn parent_references_links_out_fifos_and_kernel_secrets_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let at = |path: &str| root.path().join(path);
    put(at("etc/keys/haproxy.cfg"), "secret");
    put(at("etc/cni/net.d/calico-kubeconfig"), "secret");
    put(at("proc/sys/net/key"), "secret");
    std::fs::set_permissions(
        at("proc/sys/net/key"),
        std::fs::Permissions::from_mode(0o600),
    )
    .unwrap();
    symlink("keys/haproxy.cfg", at("etc/hosts")).unwrap();
    symlink("keys", at("etc/haproxy")).unwrap();
    symlink("../proc/sys/net/key", at("etc/os-release")).unwrap();
    nix::unistd::mkfifo(&at("etc/hostname"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    for (path, why) in [
        ("/proc/sys/../../etc/keys/haproxy.cfg", "contain no"),
        ("etc/hosts", "must be absolute"),
        ("/etc/hosts", "is a link"),
        ("/etc/haproxy/haproxy.cfg", "is a link"),
        ("/etc/hostname", "not a regular file"),
        ("/proc/sys/net/key", "but not read"),
        ("/etc/os-release", "but not read"),
        ("/etc/cni/net.d/calico-kubeconfig", "but not read"),
    ] {
        let error = read(root.path(), path).unwrap_err();
        assert!(error.contains(why), "{path}: {error}");
    }
    assert!(list_directory(root.path(), "/etc/haproxy").is_err());
}

#[test]
fn links_of_procfs_and_sysfs_are_followed() {
    let root = Path::new("/");
    assert!(read(root, "/proc/net/dev").unwrap().contains("lo:"));
    assert_eq!(
        read(root, "/sys/class/net/lo/address").unwrap(),
        "00:00:00:00:00:00\n"
    );
    assert!(
        list_directory(root, "/sys/class/net/lo")
            .unwrap()
            .files
            .iter()
            .any(|file| file.name == "mtu")
    );
    assert_eq!(
        list_directory(root, "/dev/null").unwrap().files[0].kind,
        "device"
    );
}

#[test]
fn long_file_is_truncated_with_a_warning() {
    let root = tempfile::tempdir().unwrap();
    put(root.path().join("etc/hosts"), "123456789\n".repeat(200_000));
    let file = read_file(root.path(), "/etc/hosts", &SecretScrubber::default()).unwrap();
    assert_eq!(
        (file.content.len(), file.warnings.len()),
        (MAX_FILE_BYTES / 10 * 10, 1)
    );
}

#[test]
fn credentials_and_urls_in_kernel_arguments_are_redacted() {
    let root = tempfile::tempdir().unwrap();
    let cmdline =
        "ro systemd.set_credential=\"a:b c\" machined.config=https://a.example/?token=1 panic=5\n";
    put(root.path().join("proc/cmdline"), cmdline);
    assert_eq!(
        read(root.path(), "/proc/cmdline").unwrap(),
        "ro systemd.set_credential=<redacted> machined.config=<redacted> panic=5\n"
    );
}

#[test]
fn manual_shows_the_allow_list() {
    let mut text = "| Directory | Readable files |\n|---|---|\n".to_owned();
    for (directory, names) in allow_list::READABLE {
        text += &format!("| `{directory}` | `{}` |\n", names.replace(' ', "`, `"));
    }
    text += &format!(
        "\n`host ls` also lists `/dev`, `{}`.\n",
        allow_list::LISTABLE.join("`, `")
    );
    crate::testing::assert_docs_section("operations/host.md", "allow-list", &text);
}
