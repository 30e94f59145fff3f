//! A new version says itself whether it takes this machine's config, before the machine is restarted with it. How it is asked is the same
//! in all releases: `machined accepts`, the documents on its standard input, and its answer as JSON on standard output.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use machine_config::KubernetesVersion;
use machine_plan::minors::{Image, Pins};
use machine_plan::release::Manifest;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde::{Deserialize, Serialize};

use super::slot::Idle;
use super::{Progress, tell};
use crate::ledger::{self, Ledger};
use crate::{image, programs};

const ANSWERS: Duration = Duration::from_secs(120);

const LEDGER: &str = "/var/lib/machined/ledger";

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
    let ledger = Ledger::open(Path::new(LEDGER), crate::boot::clock())?;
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
    // It runs from its own `/usr`, wherever that is mounted, on a machine that runs another.
    let mut words = std::env::args();
    let usr = words
        .next()
        .and_then(|program| image::of(Path::new(&program).ancestors().nth(2)?));
    let named = words
        .nth(1)
        .and_then(|version| version.parse::<KubernetesVersion>().ok());
    let mut own = usr.or(named.map(Image::from)).or_else(image::own);
    if let Some((own, named)) = own.as_mut().zip(named) {
        own.kubernetes = named;
    }
    let refused = refused(
        &text,
        own.as_ref(),
        (ledger::pins(Path::new(LEDGER)), image::own()),
    );
    println!("{}", serde_json::to_string(&Answer { refused })?);
    Ok(())
}

/// `pins`, `runs`: what the machine keeps to, and the image that it runs now.
fn refused(text: &[u8], own: Option<&Image>, (pins, runs): (Pins, Option<Image>)) -> Vec<String> {
    let config = match machine_config::read_stored(text) {
        Err(problems) => return problems.iter().map(ToString::to_string).collect(),
        Ok(bundle) => bundle.config,
    };
    // An earlier agent has kept none.
    let pins = match runs.filter(|_| !pins.hold_kubernetes()) {
        Some(runs) => pins
            .clone()
            .holding(&pins.run(config.clone(), &runs), (true, false)),
        None => pins,
    };
    let misfit = own.and_then(|own| pins.misfit(&config, own));
    misfit
        .map(|misfit| format!("{}; write {}", misfit.why, misfit.instead))
        .into_iter()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_names_what_it_does_not_take() {
        let good = &crate::testing::cluster::cluster().control_plane;
        assert_eq!(
            refused(good.as_bytes(), None, Default::default()),
            Vec::<String>::new()
        );
        let bad = good.replacen("machine:\n", "machine:\n  colour: green\n", 1);
        let told = refused(bad.as_bytes(), None, Default::default());
        assert!(told.iter().any(|why| why.contains("colour")), "{told:?}");
        let other = refused(
            good.as_bytes(),
            Some(&"v1.36.1".parse::<KubernetesVersion>().unwrap().into()),
            Default::default(),
        );
        assert!(other.iter().any(|why| why.contains("v1.36.1")), "{other:?}");
    }
}
