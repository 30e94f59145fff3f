//! A new version says itself whether it takes this machine's config, before the machine is restarted with it. How it is asked is the same
//! in all releases: `machined accepts`, the documents on its standard input, and its answer as JSON on standard output.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use machine_config::KubernetesVersion;
use machine_plan::release::Manifest;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde::{Deserialize, Serialize};

use super::slot::Idle;
use super::{Progress, tell};
use crate::image::{self, misfit};
use crate::ledger::Ledger;
use crate::programs;

const ANSWERS: Duration = Duration::from_secs(120);

/// Where the other `/usr` is mounted meanwhile.
const PLACE: &str = "/run/machined/other-usr";

/// In a `/usr`: what loads programs, and their libraries.
const LOADER: &str = "lib/x86_64-linux-gnu/ld-linux-x86-64.so.2";
const LIBRARIES: &str = "lib/x86_64-linux-gnu";

/// What a version says.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Answer {
    /// Each with its place; none where it takes all.
    refused: Vec<String>,
}

/// Asks the version that was just written, whose `/usr` is on the first of these partitions.
pub async fn ask(idle: &[Idle], manifest: &Manifest) -> anyhow::Result<()> {
    tell(&Progress {
        step: "asking it about the config".to_owned(),
        percent: 96,
        ..Progress::default()
    });
    let ledger = Ledger::open(Path::new("/var/lib/machined/ledger"), crate::boot::clock())?;
    let entry = ledger.current().context("there is no config")?;
    let usr = &idle.first().context("the release has no /usr")?.entry.node;
    std::fs::create_dir_all(PLACE).with_context(|| format!("make {PLACE}"))?;
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    mount(usr, PLACE, c"erofs", flags, None).with_context(|| format!("mount {}", usr.display()))?;
    let at = |path: &str| format!("{PLACE}/{path}");
    let words = [
        "--library-path",
        &at(LIBRARIES),
        &at("bin/machined"),
        "accepts",
        &manifest.kubernetes,
    ];
    let said = programs::run(&at(LOADER), &words, entry.text.expose(), ANSWERS).await;
    let unmounted = unmount(PLACE, UnmountFlags::DETACH);
    let said = said.with_context(|| {
        format!(
            "version {} cannot be asked about this machine's config",
            manifest.version
        )
    })?;
    unmounted.with_context(|| format!("unmount {PLACE}"))?;
    judge(manifest, &said)
}

fn judge(manifest: &Manifest, said: &str) -> anyhow::Result<()> {
    let answer: Answer = serde_json::from_str(said).context("read what the new version says")?;
    if answer.refused.is_empty() {
        return Ok(());
    }
    bail!(
        "version {} does not take this machine's config:\n{}",
        manifest.version,
        answer.refused.join("\n")
    )
}

/// The other side of it: reads documents, and says what this version has against them.
pub fn accepts() -> anyhow::Result<()> {
    let mut text = Vec::new();
    std::io::stdin()
        .lock()
        .take(2 * machined_proto::DOCUMENT_LIMIT as u64)
        .read_to_end(&mut text)
        .context("read the config")?;
    let kubernetes = std::env::args()
        .nth(2)
        .and_then(|version| version.parse().ok());
    println!(
        "{}",
        serde_json::to_string(&Answer {
            refused: refused(&text, kubernetes.or_else(image::kubernetes))
        })?
    );
    Ok(())
}

fn refused(text: &[u8], kubernetes: Option<KubernetesVersion>) -> Vec<String> {
    match machine_config::read_stored(text) {
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
        Ok(bundle) => {
            let misfit = kubernetes.and_then(|has| misfit(&bundle.config, has));
            misfit
                .map(|misfit| format!("{}; write {}", misfit.why, misfit.instead))
                .into_iter()
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_names_what_it_does_not_take() {
        let good = &crate::testing::cluster::cluster().control_plane;
        assert_eq!(refused(good.as_bytes(), None), Vec::<String>::new());
        let bad = good.replacen("machine:\n", "machine:\n  colour: green\n", 1);
        let told = refused(bad.as_bytes(), None);
        assert!(told.iter().any(|why| why.contains("colour")), "{told:?}");
        let other = refused(good.as_bytes(), Some("v1.36.1".parse().unwrap()));
        assert!(other.iter().any(|why| why.contains("v1.36.1")), "{other:?}");
    }
}
