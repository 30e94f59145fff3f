//! What speaks against a release on a machine: all of it at once, before anything is written.

use machine_config::{ComponentSource, KubernetesVersion, MachineConfig};

use super::{Manifest, Version};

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
    /// The Kubernetes of this system's image.
    pub kubernetes: Option<KubernetesVersion>,
    /// The minor of this system's etcd, such as `3.7`.
    pub etcd: &'a str,
    /// Bytes that are free where the release is kept until it is written.
    pub free: u64,
    /// The config in force.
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
    found.extend(of_kubernetes(manifest, here));
    if let Some(new) = minor(&manifest.etcd)
        && here.config.has_etcd_member()
        && here.etcd != new
    {
        found.push(format!(
            "version {version} has etcd {new}, and this machine's data is etcd {}'s: another minor of etcd cannot go back",
            here.etcd
        ));
    }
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

fn of_kubernetes(manifest: &Manifest, here: &Here<'_>) -> Option<String> {
    if !here.config.role().has_node() {
        return None;
    }
    let version = manifest.version;
    let new = match manifest.kubernetes.parse::<KubernetesVersion>() {
        Ok(new) => new,
        // A newer one than this agent has heard of.
        Err(_) => return Some(another_minor(version, &manifest.kubernetes)),
    };
    match here.kubernetes {
        Some(own) if own.minor() != new.minor() => {
            return Some(another_minor(version, &new.to_string()));
        }
        _ => {}
    }
    // From a registry come control planes of the config's own version: kubelet must not be newer.
    let wanted = here.config.configured_version();
    let registry = matches!(here.config.component_source(), ComponentSource::Registry(_));
    (registry && new.minor() > wanted.minor()).then(|| {
        format!("version {version} has kubelet {new}, newer than the cluster's {wanted}: raise cluster.kubernetesVersion first")
    })
}

fn another_minor(version: Version, kubernetes: &str) -> String {
    format!(
        "version {version} has Kubernetes {kubernetes}, another minor than this machine's: this order keeps the minor"
    )
}

/// `3.7` of `v3.7.4`.
fn minor(version: &str) -> Option<&str> {
    let version = version.strip_prefix('v').unwrap_or(version);
    let (rest, _) = version.rsplit_once('.')?;
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::super::manifest::tests::{read, sample};
    use super::*;

    #[test]
    fn all_that_speaks_against_a_release_is_said_at_once() {
        let text = include_str!("../../../config/tests/documents/accepted/least.yaml");
        let config = machine_config::read(text.as_bytes()).unwrap().config;
        let manifest = read(&sample()).unwrap();
        let version = |text: &str| text.parse::<Version>().unwrap();
        let fits = Here {
            version: version("1.1.0"),
            floor: version("1.0.0"),
            started_from_outside: false,
            trying: None,
            kubernetes: Some("v1.37.1".parse().unwrap()),
            etcd: "3.7",
            free: 1 << 30,
            config: &config,
        };
        assert_eq!(refusals(&manifest, &fits), Vec::<String>::new());
        let none_of_it = Here {
            version: version("0.9.0"),
            floor: version("2.0.0"),
            started_from_outside: true,
            trying: Some(version("1.1.5")),
            kubernetes: Some("v1.36.1".parse().unwrap()),
            etcd: "3.6",
            free: 0,
            ..fits.clone()
        };
        let found = refusals(&manifest, &none_of_it).join("\n");
        for told in [
            "from outside",
            "1.1.5 has yet",
            "older than 2.0.0",
            "in between",
            "another minor",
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
        assert_eq!(minor("v3.7.4"), Some("3.7"));
    }
}
