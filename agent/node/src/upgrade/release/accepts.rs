//! A new version says itself whether it takes this machine's config, before the machine is restarted with it. How it is asked is the same
//! in all releases: `machined accepts`, the documents on its standard input, and its answer as JSON on standard output.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use machine_config::KubernetesVersion;
use machine_plan::minors::{Image, Pins};
use machine_plan::release::Manifest;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde::{Deserialize, Serialize};

use super::slot::Idle;
use super::{Progress, USR, other, tell};
use crate::files;
use crate::host::systemd::Systemd;
use crate::host::{image, programs};
use crate::ledger::{self, Entry, Generation, Ledger, State};
use crate::paths;
use crate::storage::disks::table;
use crate::upgrade::boot_loader::esp;

const ANSWERS: Duration = Duration::from_secs(120);

/// Where the other `/usr` is mounted meanwhile.
const PLACE: &str = "/run/machined/other-usr";

/// In a `/usr`: what loads programs, and their libraries.
const LOADER: &str = "lib/x86_64-linux-gnu/ld-linux-x86-64.so.2";
const LIBRARIES: &str = "lib/x86_64-linux-gnu";

const KUBERNETES_VERSION: &str = "lib/kubernetes/version";

/// The agent cannot mount a partition, so this unit runs [`check_inactive`].
const CHECK_UNIT: &str = "machined-release@check.service";
const CHECK_RESULT: &str = "/run/machined/release-check";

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
    let usr = &idle.first().context("the release has no /usr")?.entry.node;
    let version = manifest.version;
    let problems = problems_of(usr, Some(&manifest.kubernetes)).await;
    let problems = problems
        .with_context(|| format!("version {version} cannot check this machine's config"))?;
    ensure!(
        problems.is_empty(),
        "version {version} does not take this machine's config:\n{}",
        problems.join("\n")
    );
    Ok(())
}

/// Has the version in the inactive slot check the config, and leaves its answer for [`config_problems`].
pub(super) async fn check_inactive() -> anyhow::Result<()> {
    let name = format!(
        "{USR}{}",
        other(image::os_version()).context("the inactive slot is empty")?
    );
    let partitions = table::read(&esp::disk(Path::new(esp::OWN))?).await?;
    let usr = partitions.iter().find(|partition| partition.name == name);
    let usr = usr.with_context(|| format!("there is no partition {name}"))?;
    let refused = problems_of(&usr.node, None).await?;
    Ok(files::set_note(
        Path::new(CHECK_RESULT),
        &serde_json::to_string(&Answer { refused })?,
    )?)
}

/// Returns what the version in the inactive slot refuses in this machine's config.
pub async fn config_problems(systemd: &Systemd) -> anyhow::Result<Vec<String>> {
    files::forget_note(Path::new(CHECK_RESULT))?;
    systemd.start(CHECK_UNIT).await?;
    let answer: Answer = super::read(CHECK_RESULT.into())?;
    Ok(answer.refused)
}

/// Runs `machined accepts` from the `/usr` on a partition. `kubernetes` defaults to the version in that `/usr`.
async fn problems_of(usr: &Path, kubernetes: Option<&str>) -> anyhow::Result<Vec<String>> {
    let configs = configs_to_check(&Ledger::open(
        Path::new(paths::LEDGER),
        crate::boot::clock(),
    )?)?;
    std::fs::create_dir_all(PLACE).with_context(|| format!("make {PLACE}"))?;
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    mount(usr, PLACE, c"erofs", flags, None).with_context(|| format!("mount {}", usr.display()))?;
    let at = |path: &str| format!("{PLACE}/{path}");
    let problems = async {
        let kubernetes = match kubernetes {
            Some(version) => version.to_owned(),
            None => std::fs::read_to_string(at(KUBERNETES_VERSION))
                .context("read its Kubernetes version")?,
        };
        let words = [
            "--library-path",
            &at(LIBRARIES),
            &at("bin/machined"),
            "accepts",
            kubernetes.trim(),
        ];
        let mut problems = Vec::new();
        for config in &configs {
            let output = programs::run(&at(LOADER), &words, config.text.expose(), ANSWERS).await?;
            let answer: Answer = serde_json::from_str(&output).context("read its answer")?;
            let number = config.generation.number;
            problems.extend(
                answer
                    .refused
                    .iter()
                    .map(|problem| format!("generation {number}: {problem}")),
            );
        }
        anyhow::Ok(problems)
    };
    let problems = problems.await;
    unmount(PLACE, UnmountFlags::DETACH).with_context(|| format!("unmount {PLACE}"))?;
    problems
}

/// Returns the config in force, and the one that the next boot uses if that is another: a staged config, or the one before a try.
fn configs_to_check(ledger: &Ledger) -> anyhow::Result<Vec<Arc<Entry>>> {
    let current = ledger.current().context("there is no config")?;
    let lasting =
        |(_, state): &(Generation, State)| matches!(state, State::Confirmed | State::Staged);
    let generations = ledger.list().into_iter().filter(lasting);
    let next_boot = generations.map(|(generation, _)| generation.number).max();
    let other = next_boot.filter(|number| *number != current.generation.number);
    let other = other.map(|number| ledger.get(number)).transpose()?;
    Ok([current].into_iter().chain(other).collect())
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
        ledger::pins(Path::new(paths::LEDGER)),
        image::own(),
    );
    println!("{}", serde_json::to_string(&Answer { refused })?);
    Ok(())
}

/// `pins`, `runs`: what the machine keeps to, and the image that it runs now.
fn refused(text: &[u8], own: Option<&Image>, pins: Pins, runs: Option<Image>) -> Vec<String> {
    let config = match machine_config::read_stored(text) {
        Err(problems) => return problems.iter().map(ToString::to_string).collect(),
        Ok(bundle) => bundle.config,
    };
    // An earlier agent has kept none.
    let pins = match runs.filter(|_| !pins.hold_kubernetes()) {
        Some(runs) => pins
            .clone()
            .holding(&pins.run(config.clone(), &runs), true, false),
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
    fn the_config_of_the_next_boot_is_checked_too() {
        use crate::ledger::{Acceptance, Mode};
        let text = &crate::testing::cluster::cluster().control_plane;
        let trying = Mode::Try {
            timeout_ms: 600_000,
        };
        for (mode, expected) in [
            (Mode::Auto, &[2][..]),
            (Mode::Staged, &[1, 2]),
            (trying, &[2, 1]),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let ledger = Ledger::open(folder.path(), crate::boot::clock()).unwrap();
            for mode in [Mode::Auto, mode] {
                let bundle = machine_config::read_stored(text.as_bytes()).unwrap();
                let acceptance = Acceptance::new(text.clone(), bundle, "admin".to_owned());
                ledger.accept(Acceptance { mode, ..acceptance }).unwrap();
            }
            let configs = configs_to_check(&ledger).unwrap();
            let numbers: Vec<_> = configs
                .iter()
                .map(|config| config.generation.number)
                .collect();
            assert_eq!(numbers, expected);
        }
    }

    #[test]
    fn a_version_names_what_it_does_not_take() {
        let good = &crate::testing::cluster::cluster().control_plane;
        assert_eq!(
            refused(good.as_bytes(), None, Pins::default(), None),
            Vec::<String>::new()
        );
        let bad = good.replacen("machine:\n", "machine:\n  colour: green\n", 1);
        let told = refused(bad.as_bytes(), None, Pins::default(), None);
        assert!(told.iter().any(|why| why.contains("colour")), "{told:?}");
        let other = refused(
            good.as_bytes(),
            Some(&"v1.36.1".parse::<KubernetesVersion>().unwrap().into()),
            Pins::default(),
            None,
        );
        assert!(other.iter().any(|why| why.contains("v1.36.1")), "{other:?}");
    }
}
