//! Tests that the image build can take the Kubernetes binaries from an official release archive
//! instead of building them from source.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

/// Creates an archive with upstream's layout from the binaries that the recipe built.
fn archive(built: &Path, work: &Path) -> anyhow::Result<()> {
    let folder = work.join("kubernetes/server/bin");
    std::fs::create_dir_all(&folder)?;
    let program = built.join("kubelet").canonicalize()?;
    for name in [
        "kubelet",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "kube-proxy",
        "kubectl",
    ] {
        // Hard links, so that the archive stores the file only once.
        let first = folder.join("kubelet");
        match name {
            "kubelet" => std::fs::copy(&program, &first).map(|_| ())?,
            _ => std::fs::hard_link(&first, folder.join(name))?,
        }
    }
    // The build asks kubeadm for the version, and kubeadm is not part of the multi-call binary.
    std::fs::copy(built.join("kubeadm"), folder.join("kubeadm"))?;
    let mut tar = Command::new("tar");
    let tar = tar.arg("-C").arg(work).args(["-I", "gzip -1", "-cf"]);
    let status = tar.arg(work.join("server.tar.gz")).arg("kubernetes");
    ensure!(status.status()?.success(), "tar failed");
    Ok(())
}

#[test]
fn image_build_accepts_a_kubernetes_archive_only_with_the_right_digest() -> anyhow::Result<()> {
    let built = std::env::var_os("KUBERNETES_BINARIES")
        .context("KUBERNETES_BINARIES is not set: run this test with its `just` recipe")?;
    let work = tempfile::tempdir()?;
    archive(Path::new(&built), work.path())?;
    let file = work.path().join("server.tar.gz");
    let sum = Command::new("sha512sum").arg(&file).output()?.stdout;
    let sum = String::from_utf8(sum)?[..128].to_owned();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../image/kubernetes.sh");
    let unpack = |sum: &str| {
        let mut command = Command::new(&script);
        command
            .env("KUBERNETES_SERVER_TARBALL", &file)
            .env("KUBERNETES_SERVER_SHA512", sum)
            .env("XDG_CACHE_HOME", work.path().join("cache"));
        command.output()
    };

    let wrong = unpack(&"0".repeat(128))?;
    let stderr = String::from_utf8_lossy(&wrong.stderr).into_owned();
    ensure!(
        !wrong.status.success() && stderr.contains("digest"),
        "{stderr}"
    );

    for _ in ["made", "found again"] {
        let unpacked = unpack(&sum)?;
        let stderr = String::from_utf8_lossy(&unpacked.stderr).into_owned();
        ensure!(unpacked.status.success(), "{stderr}");
        let folder = String::from_utf8(unpacked.stdout)?;
        let version = |folder: &Path| {
            let output = Command::new(folder.join("kubelet"))
                .arg("--version")
                .output()?;
            anyhow::Ok(output.stdout)
        };
        let unpacked_version = version(Path::new(folder.trim_end()))?;
        ensure!(
            unpacked_version.starts_with(b"Kubernetes v1.")
                && unpacked_version == version(Path::new(&built))?
        );
        let recorded = std::fs::read_to_string(Path::new(folder.trim_end()).join("VERSION"))?;
        ensure!(
            format!("Kubernetes {recorded}").as_bytes() == unpacked_version,
            "the recorded version is {recorded}"
        );
    }
    Ok(())
}
