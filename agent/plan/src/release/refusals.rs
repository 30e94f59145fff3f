//! Preflight checks for staging a release on a machine. All failed checks are reported together,
//! before anything is written.

use machine_config::MachineConfig;

use super::{Manifest, Version};
use crate::minors::Pins;

/// The machine state that the preflight checks for a release need.
#[derive(Debug, Clone)]
pub struct Here<'a> {
    /// The running OS version.
    pub version: Version,
    /// The minimum allowed OS version.
    pub floor: Version,
    /// Whether a hypervisor, PXE or an installer image provides the kernel.
    pub started_from_outside: bool,
    /// The OS version that is on trial and has not passed its health checks yet, if any.
    pub trying: Option<Version>,
    /// The Kubernetes and etcd minor versions that the machine has stored.
    pub pins: &'a Pins,
    /// The minor version of the cluster's API server, if it responds.
    pub api_server: Option<u16>,
    /// The free bytes on the state partition, which holds the release until it is written to the
    /// inactive slot.
    pub free: u64,
    /// The active config, with the component versions that the machine runs.
    pub config: &'a MachineConfig,
}

/// The space that must stay free after storing a release, because the machine's state is on the
/// same partition.
const SPARE: u64 = 256 << 20;

/// Returns every reason why the release cannot be staged on this machine now, each with a hint. The
/// list is empty if all checks pass.
pub fn refusals(manifest: &Manifest, here: &Here<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let version = manifest.version;
    if here.started_from_outside {
        found.push(
            "this machine boots its kernel from a hypervisor, PXE or an installer image, so the \
             agent cannot choose the version to boot: configure the new version there"
                .to_owned(),
        );
    }
    if let Some(trying) = here.trying {
        found.push(format!(
            "version {trying} has not passed its health checks on this machine yet: machinectl status shows the progress"
        ));
    }
    if version == here.version {
        found.push(format!("this machine already runs version {version}"));
    } else if version < here.floor {
        found.push(format!(
            "version {version} is older than the minimum allowed version {}, and has defects that are already fixed on this machine",
            here.floor
        ));
    }
    if here.version < manifest.from {
        found.push(format!(
            "version {version} requires at least version {}, but this machine runs {}: upgrade to an intermediate release first",
            manifest.from, here.version
        ));
    }
    let lacking = here
        .pins
        .lacking(here.config, &manifest.has(), here.api_server);
    found.extend(lacking.iter().map(|why| {
        format!("version {version} {why}: an OS upgrade keeps the Kubernetes and etcd minor versions, so \
         use a release that bundles both the old and the new version, then upgrade them with a \
         rollout")
    }));
    found.extend(no_room(manifest.bytes(), here.free));
    found
}

/// Returns a message if a release of `bytes` does not fit on a state partition with `free` bytes
/// available.
pub fn no_room(bytes: u64, free: u64) -> Option<String> {
    let needs = bytes.saturating_add(SPARE);
    (free < needs).then(|| {
        format!(
            "the upgrade needs {} MB on the state partition, but only {} MB are free: machinectl health shows what uses the space",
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
            "boots its kernel from a hypervisor, PXE or an installer image",
            "1.1.5 has not passed its health checks",
            "older than the minimum allowed version 2.0.0",
            "intermediate release",
            "bundles Kubernetes v1.37, but this machine runs v1.36",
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
            ["this machine already runs version 1.2.0"]
        );
    }
}
