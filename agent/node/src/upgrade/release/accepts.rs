//! Asks a new OS version whether it accepts this machine's config, before the machine reboots into
//! it.
//!
//! The interface is the same in all releases: `machined accepts` reads the config on standard input
//! and prints its result as JSON.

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

/// The temporary mount point of the other version's `/usr`.
const PLACE: &str = "/run/machined/other-usr";

/// The path of the dynamic loader, relative to `/usr`.
const LOADER: &str = "lib/x86_64-linux-gnu/ld-linux-x86-64.so.2";
const LIBRARIES: &str = "lib/x86_64-linux-gnu";

const KUBERNETES_VERSION: &str = "lib/kubernetes/version";

/// The agent cannot mount a partition, so this unit runs [`check_inactive_slot`].
const CHECK_UNIT: &str = "machined-release@check.service";
const CHECK_RESULT: &str = "/run/machined/release-check";

/// The JSON output of `machined accepts`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Answer {
    /// The config problems, each with its location. Empty if the version accepts the config.
    refused: Vec<String>,
}

/// Checks that the newly written version accepts this machine's config. Its `/usr` is on the first
/// of the partitions.
pub async fn ask(idle: &[Idle], manifest: &Manifest) -> anyhow::Result<()> {
    tell(&Progress {
        step: "checking the config against the new version".to_owned(),
        percent: 96,
        ..Progress::default()
    });
    let usr = &idle.first().context("the release has no /usr partition")?.entry.node;
    let version = manifest.version;
    let problems = problems_of(usr, Some(&manifest.kubernetes)).await;
    let problems = problems
        .with_context(|| format!("version {version} cannot check this machine's config"))?;
    ensure!(
        problems.is_empty(),
        "version {version} does not accept this machine's config:\n{}",
        problems.join("\n")
    );
    Ok(())
}

/// Has the version in the inactive slot check the config, and saves the result for
/// [`config_problems`].
pub(super) async fn check_inactive() -> anyhow::Result<()> {
    let name = format!(
        "{USR}{}",
        other(image::os_version()).context("the inactive slot is empty")?
    );
    let partitions = table::read(&esp::disk(Path::new(esp::OWN))?).await?;
    let usr = partitions.iter().find(|partition| partition.name == name);
    let usr = usr.with_context(|| format!("the system disk has no partition {name}"))?;
    let refused = problems_of(&usr.node, None).await?;
    Ok(files::set_note(
        Path::new(CHECK_RESULT),
        &serde_json::to_string(&Answer { refused })?,
    )?)
}

/// Returns the problems that the version in the inactive slot finds in this machine's config.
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
    std::fs::create_dir_all(PLACE).with_context(|| format!("cannot create directory {PLACE}"))?;
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    mount(usr, PLACE, c"erofs", flags, None).with_context(|| format!("cannot mount {}", usr.display()))?;
    let at = |path: &str| format!("{PLACE}/{path}");
    let problems = async {
        let kubernetes = match kubernetes {
            Some(version) => version.to_owned(),
            None => std::fs::read_to_string(at(KUBERNETES_VERSION))
                .context("cannot read the Kubernetes version of the other slot")?,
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
            let answer: Answer = serde_json::from_str(&output).context("cannot parse the output of machined accepts")?;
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
    unmount(PLACE, UnmountFlags::DETACH).with_context(|| format!("cannot unmount {PLACE}"))?;
    problems
}

/// Returns the active config and, if it differs, the config of the next boot: a staged config, or
/// the last confirmed config during a try.
fn configs_to_check(ledger: &Ledger) -> anyhow::Result<Vec<Arc<Entry>>> {
    let current = ledger.current().context("this machine has no config")?;
    let lasting =
        |(_, state): &(Generation, State)| matches!(state, State::Confirmed | State::Staged);
    let generations = ledger.list().into_iter().filter(lasting);
    let next_boot = generations.map(|(generation, _)| generation.number).max();
    let other = next_boot.filter(|number| *number != current.generation.number);
    let other = other.map(|number| ledger.get(number)).transpose()?;
    Ok([current].into_iter().chain(other).collect())
}

/// Implements `machined accepts`: reads a config from standard input and prints the problems that
/// this version finds in it.
pub fn accepts() -> anyhow::Result<()> {
    let mut text = Vec::new();
    std::io::stdin()
        .lock()
        .take(2 * machined_proto::DOCUMENT_LIMIT as u64)
        .read_to_end(&mut text)
        .context("cannot read the config from standard input")?;
    // This binary runs from its own `/usr`, mounted at an arbitrary path on a machine that runs
    // another version.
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

/// Returns the config's problems for the image `own`. `pins` holds the machine's stored minor
/// versions, and `running_image` is the image that it runs now.
fn refused(text: &[u8], own: Option<&Image>, pins: Pins, runs: Option<Image>) -> Vec<String> {
    let config = match machine_config::read_stored(text) {
        Err(problems) => return problems.iter().map(ToString::to_string).collect(),
        Ok(bundle) => bundle.config,
    };
    // An older agent stored no minor versions, so derive them from the running image.
    let pins = match runs.filter(|_| !pins.hold_kubernetes()) {
        Some(runs) => pins
            .clone()
            .holding(&pins.run(config.clone(), &runs), true, false),
        None => pins,
    };
    let misfit = own.and_then(|own| pins.misfit(&config, own));
    misfit
        .map(|misfit| format!("{}; specify Kubernetes {} in the config", misfit.why, misfit.instead))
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
