//! Preflight checks for staging a release on a machine. All failed checks are reported together,
//! before anything is written.

use machine_config::{Architecture, MachineConfig};

use super::ReleaseManifest;
use crate::formats::os_version::OsVersion;
use crate::storage::layout::DiskLayout;
use crate::upgrade::minor_versions::PinnedVersions;

/// The machine state that the preflight checks for a release need.
#[derive(Debug, Clone)]
pub struct PreflightContext<'a> {
    /// The machine's CPU architecture.
    pub architecture: Architecture,
    /// The running OS version.
    pub version: OsVersion,
    /// The minimum allowed OS version.
    pub min_version: OsVersion,
    /// Whether a hypervisor, PXE or an installer image provides the kernel.
    pub external_kernel: bool,
    /// How the machine's disks store the etcd and state volumes.
    pub disk_layout: DiskLayout,
    /// The OS version that is on trial and has not passed its health checks yet, if any.
    pub version_on_trial: Option<OsVersion>,
    /// The Kubernetes and etcd minor versions that the machine has stored.
    pub pins: &'a PinnedVersions,
    /// The minor version of the cluster's API server, if it responds.
    pub api_server: Option<u16>,
    /// The free bytes on the state partition, which holds the release until it is written to the
    /// inactive slot.
    pub free_bytes: u64,
    /// The active config, with the component versions that the machine runs.
    pub config: &'a MachineConfig,
}

/// The space that must stay free after storing a release, because the machine's state is on the
/// same partition.
const RESERVED_BYTES: u64 = 256 << 20;

/// Returns every reason why the release cannot be staged on this machine now, each with a hint. The
/// list is empty if all checks pass.
pub fn preflight_failures(
    manifest: &ReleaseManifest,
    context: &PreflightContext<'_>,
) -> Vec<String> {
    // The other checks say nothing useful about a release for other machines.
    if let Some(why) = context
        .architecture
        .describe_mismatch("release", manifest.architecture)
    {
        return vec![why];
    }
    let mut failures = Vec::new();
    let version = manifest.version;
    if context.external_kernel {
        failures.push(
            "this machine boots its kernel from a hypervisor, PXE or an installer image, so the \
             agent cannot choose the version to boot: configure the new version there"
                .to_owned(),
        );
    }
    if let Some(on_trial) = context.version_on_trial {
        failures.push(format!(
            "version {on_trial} has not passed its health checks on this machine yet: machinectl \
             status shows the progress"
        ));
    }
    if version == context.version {
        failures.push(format!("this machine already runs version {version}"));
    } else if version < context.min_version {
        failures.push(format!(
            "version {version} is older than the minimum allowed version {}, and has defects that \
             are already fixed on this machine",
            context.min_version
        ));
    }
    if context.version < manifest.from {
        failures.push(format!(
            "version {version} requires at least version {}, but this machine runs {}: upgrade to \
             an intermediate release first",
            manifest.from, context.version
        ));
    }
    for layer in context.disk_layout.required_layers() {
        if !manifest.disk_layers.iter().any(|known| known == layer) {
            failures.push(format!(
                "version {version} cannot open this machine's disks, because it does not support \
                 {layer}: use a newer release"
            ));
        }
    }
    let missing = context.pins.describe_unbundled_versions(
        context.config,
        &manifest.bundled_minors(),
        context.api_server,
    );
    failures.extend(missing.iter().map(|why| {
        format!("version {version} {why}: an OS upgrade keeps the Kubernetes and etcd minor versions, so \
         use a release that bundles both the old and the new version, then upgrade them with a \
         rollout")
    }));
    failures.extend(insufficient_space_message(
        manifest.total_bytes(),
        context.free_bytes,
    ));
    failures
}

/// Returns a message if a release of `bytes` does not fit on a state partition with `free` bytes
/// available.
pub fn insufficient_space_message(bytes: u64, free: u64) -> Option<String> {
    let needed = bytes.saturating_add(RESERVED_BYTES);
    (free < needed).then(|| {
        format!(
            "the upgrade needs {} MB on the state partition, but only {} MB are free: machinectl \
             health shows what uses the space",
            needed / 1_000_000,
            free / 1_000_000
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::manifest::tests::{read, sample};
    use super::*;

    #[test]
    fn reports_all_failed_preflight_checks_at_once() {
        let text = include_str!("../../../../config/tests/documents/accepted/least.yaml");
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let pins = PinnedVersions::default();
        let on = |has: &str| {
            pins.resolve_versions(
                config.clone(),
                &has.parse::<machine_config::KubernetesVersion>()
                    .unwrap()
                    .into(),
            )
        };
        let (same, older) = (on("v1.37.1"), on("v1.36.1"));
        let manifest = read(&sample()).unwrap();
        let version = |text: &str| text.parse::<OsVersion>().unwrap();
        let passing = PreflightContext {
            architecture: Architecture::X86_64,
            version: version("1.1.0"),
            min_version: version("1.0.0"),
            external_kernel: false,
            disk_layout: DiskLayout::SINGLE,
            version_on_trial: None,
            pins: &pins,
            api_server: None,
            free_bytes: 1 << 30,
            config: &same,
        };
        assert_eq!(
            preflight_failures(&manifest, &passing),
            Vec::<String>::new()
        );
        let failing = PreflightContext {
            version: version("0.9.0"),
            min_version: version("2.0.0"),
            external_kernel: true,
            version_on_trial: Some(version("1.1.5")),
            config: &older,
            free_bytes: 0,
            ..passing.clone()
        };
        let found = preflight_failures(&manifest, &failing).join("\n");
        for expected in [
            "boots its kernel from a hypervisor, PXE or an installer image",
            "1.1.5 has not passed its health checks",
            "older than the minimum allowed version 2.0.0",
            "intermediate release",
            "bundles Kubernetes v1.37, but this machine runs v1.36",
            "MB are free",
        ] {
            assert!(found.contains(expected), "{expected} in {found}");
        }
        let arm64 = PreflightContext {
            architecture: Architecture::Arm64,
            ..passing.clone()
        };
        assert_eq!(
            preflight_failures(&manifest, &arm64),
            [
                "the release is built for CPU architecture x86-64, but this machine is arm64: use the release for arm64"
            ]
        );
        let mut for_arm64 = sample();
        for_arm64["architecture"] = "arm64".into();
        let for_arm64 = read(&for_arm64).unwrap();
        assert!(preflight_failures(&for_arm64, &arm64).is_empty());
        assert_eq!(preflight_failures(&for_arm64, &passing).len(), 1);
        let mirrored = PreflightContext {
            disk_layout: DiskLayout::RAID1,
            ..passing.clone()
        };
        let found = preflight_failures(&manifest, &mirrored).join("\n");
        assert!(found.contains("does not support raid1"), "{found}");
        let encrypted = PreflightContext {
            disk_layout: DiskLayout {
                mirrored: false,
                encrypted: true,
                tang: true,
            },
            ..passing.clone()
        };
        let found = preflight_failures(&manifest, &encrypted).join("\n");
        assert!(found.contains("does not support luks2"), "{found}");
        let with_raid = ReleaseManifest {
            disk_layers: vec!["luks2".to_owned(), "raid1".to_owned()],
            ..manifest.clone()
        };
        assert!(preflight_failures(&with_raid, &mirrored).is_empty());
        let found = preflight_failures(&with_raid, &encrypted).join("\n");
        assert!(found.contains("does not support luks2-tang"), "{found}");
        let same = PreflightContext {
            version: manifest.version,
            ..passing
        };
        assert_eq!(
            preflight_failures(&manifest, &same),
            ["this machine already runs version 1.2.0"]
        );
    }
}
