//! What speaks against a release on a machine: all of it at once, before anything is written.

use machine_config::MachineConfig;

use super::{Manifest, Version};
use crate::minors::Pins;

/// What a machine is, as far as releases care.
#[derive(Debug, Clone)]
pub struct Here<'a> {
    /// The version that runs.
    pub version: Version,
    /// Below which nobody goes back.
    pub floor: Version,
    /// Whether a hypervisor, PXE or a medium decides what this machine starts.
    pub started_from_outside: bool,
    /// A version that has not proved itself yet.
    pub trying: Option<Version>,
    /// The minors that it keeps to.
    pub pins: &'a Pins,
    /// The minor of the cluster's API server, where one answers.
    pub api_server: Option<u16>,
    /// Bytes that are free where the release is kept until it is written.
    pub free: u64,
    /// The config in force, as it is run.
    pub config: &'a MachineConfig,
}

/// Bytes that stay free beside a release: the machine's state is on the same partition.
const SPARE: u64 = 256 << 20;

/// Why this release is not for this machine now, each with what helps; none where it is.
pub fn refusals(manifest: &Manifest, here: &Here<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let version = manifest.version;
    if here.started_from_outside {
        found.push(
            "this machine's kernel comes from outside its disk (a hypervisor, PXE or a medium), which decides what starts: \
             start the new version there"
                .to_owned(),
        );
    }
    if let Some(trying) = here.trying {
        found.push(format!(
            "version {trying} has yet to prove itself here: machinectl status says how far it is"
        ));
    }
    if version == here.version {
        found.push(format!("version {version} runs here already"));
    } else if version < here.floor {
        found.push(format!(
            "version {version} is older than {}, and has faults that this machine was mended of: nobody goes back below that",
            here.floor
        ));
    }
    if here.version < manifest.from {
        found.push(format!(
            "version {version} takes machines from {} on, and this one has {}: go over to a release in between first",
            manifest.from, here.version
        ));
    }
    let lacking = here
        .pins
        .lacking(here.config, &manifest.has(), here.api_server);
    found.extend(lacking.iter().map(|why| {
        format!("version {version} {why}: an update keeps the minors, so take a release that has both, and raise them by a rollout")
    }));
    found.extend(no_room(manifest.bytes(), here.free));
    found
}

/// Why so many bytes do not go onto a state partition that has so many free.
pub fn no_room(bytes: u64, free: u64) -> Option<String> {
    let needs = bytes.saturating_add(SPARE);
    (free < needs).then(|| {
        format!(
            "it needs {} MB on the state partition, and {} MB are free: machinectl health says what fills it",
            needs / 1_000_000,
            free / 1_000_000
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::manifest::tests::{read, sample};
    use super::*;

    #[test]
    fn all_that_speaks_against_a_release_is_said_at_once() {
        let text = include_str!("../../../config/tests/documents/accepted/least.yaml");
        let config = machine_config::read(text.as_bytes()).unwrap().config;
        let pins = Pins::default();
        let on = |has: &str| {
            pins.run(
                config.clone(),
                &has.parse::<machine_config::KubernetesVersion>()
                    .unwrap()
                    .into(),
            )
        };
        let (same, older) = (on("v1.37.1"), on("v1.36.1"));
        let manifest = read(&sample()).unwrap();
        let version = |text: &str| text.parse::<Version>().unwrap();
        let fits = Here {
            version: version("1.1.0"),
            floor: version("1.0.0"),
            started_from_outside: false,
            trying: None,
            pins: &pins,
            api_server: None,
            free: 1 << 30,
            config: &same,
        };
        assert_eq!(refusals(&manifest, &fits), Vec::<String>::new());
        let none_of_it = Here {
            version: version("0.9.0"),
            floor: version("2.0.0"),
            started_from_outside: true,
            trying: Some(version("1.1.5")),
            config: &older,
            free: 0,
            ..fits.clone()
        };
        let found = refusals(&manifest, &none_of_it).join("\n");
        for told in [
            "from outside",
            "1.1.5 has yet",
            "older than 2.0.0",
            "in between",
            "has Kubernetes v1.37, and this machine runs v1.36",
            "MB are free",
        ] {
            assert!(found.contains(told), "{told} in {found}");
        }
        let same = Here {
            version: manifest.version,
            ..fits
        };
        assert_eq!(
            refusals(&manifest, &same),
            ["version 1.2.0 runs here already"]
        );
    }
}
