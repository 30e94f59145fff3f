//! Benchmarks that run directly on the host: generating secrets and configs, and the sizes of the
//! binaries and the image.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use qemu_tests::{TestDir, run};

use crate::settings::Settings;
use crate::table::Table;

/// The number of runs. It is odd so that the median is a measured value.
const RUNS: usize = 5;

/// Compares generating a cluster's secrets and 100 node configs with kubeadm generating one node's
/// certificates.
pub fn secrets(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let shop = TestDir::new("bench-secrets")?;
    let workers: Vec<_> = (1..=97).map(|n| format!("w{n}")).collect();
    let workers = workers.join(",");
    let (mut ours, mut peer) = (Vec::new(), Vec::new());
    for time in 1..=RUNS {
        let at = |name: &str| {
            shop.path()
                .join(format!("{name}-{time}"))
                .display()
                .to_string()
        };
        let (secrets, configs, pki) = (at("secrets"), at("configs"), at("pki"));
        let make_secrets = ["gen", "secrets", "-o", &secrets];
        let mut make_configs = vec!["gen", "config", "--name", "bench", "--no-context"];
        make_configs.extend(["--secrets", &secrets, "-o", &configs]);
        make_configs.extend([
            "--endpoint",
            "10.0.0.1:6443",
            "--control-planes",
            "c1,c2,c3",
        ]);
        make_configs.extend(["--workers", &workers]);
        let both = timed(&settings.machinectl, &make_secrets)?
            + timed(&settings.machinectl, &make_configs)?;
        ours.push(both);
        let written = std::fs::read_dir(&configs)?.count();
        ensure!(
            written >= 100,
            "expected configs for 100 nodes in {configs}, but found {written} files"
        );

        let kubeadm = settings.kubernetes.join("kubeadm");
        let mut certs = vec!["init", "phase", "certs", "all", "--cert-dir", &pki];
        // Without an explicit version, kubeadm would look up the latest one online.
        let version = std::env::var("KUBERNETES_VERSION")?;
        certs.extend(["--kubernetes-version", &version]);
        certs.extend(["--apiserver-advertise-address", "10.0.0.1"]);
        peer.push(timed(&kubeadm, &certs)?);
    }
    let figure = "gen secrets and configs for 100 nodes | kubeadm init phase certs all";
    table.compare(figure, "s", &ours, &peer, 1.0);
    shop.done();
    Ok(())
}

fn timed(program: &Path, args: &[&str]) -> anyhow::Result<f64> {
    let start = Instant::now();
    let output = run(program, args, &[], 60)?;
    let took = start.elapsed().as_secs_f64();
    ensure!(
        output.code == 0,
        "{} {} failed: {}",
        program.display(),
        args.join(" "),
        output.stderr
    );
    Ok(took)
}

/// Records the sizes of the release binaries.
pub fn binaries(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    for (name, path) in [
        ("machined", &settings.machined),
        ("machinectl", &settings.machinectl),
    ] {
        let size = std::fs::metadata(path)
            .with_context(|| format!("read the size of {}", path.display()))?;
        table.record(
            &format!("{name}: size, stripped"),
            format!("{:.1} MB", megabytes(size.len())),
        );
    }
    Ok(())
}

/// Records the compressed size of the image.
pub fn image(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let script = settings.scripts.join("size.sh");
    let folder = settings.image_folder()?.display().to_string();
    eprintln!("bench: compressing the image with zstd -19, which takes several minutes");
    let output = run(&script, &[&folder], &[], 900)?;
    ensure!(
        output.code == 0,
        "measuring the image's size failed: {}",
        output.stderr
    );
    let mut lines = output.stdout.lines();
    let bytes = lines.next().and_then(|line| line.trim().parse().ok());
    let bytes: u64 = bytes.with_context(|| format!("no size in {:?}", output.stdout))?;
    table.check_limit(
        "image with all components, zstd -19 --long",
        "MB",
        megabytes(bytes),
        155.0,
    );
    let parts: Vec<_> = lines.collect();
    table.note(format!(
        "largest parts of /usr, uncompressed, in MB: {}",
        parts.join(", ")
    ));
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^52")]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
