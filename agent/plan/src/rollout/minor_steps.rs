//! Plans the minor version upgrades that follow a rollout's OS upgrade: first etcd, then the API
//! servers and controllers for each Kubernetes minor version, then the kubelets.
//!
//! A step starts only after every available machine has completed the previous step, so the
//! Kubernetes version skew policy always holds.

use std::collections::BTreeMap;

use super::record::summarize_names;
use crate::upgrade::minor_versions::{
    BundledMinorVersions, MinorUpgrade, MinorVersionStatus, VersionedComponent,
};

/// The etcd and Kubernetes minor versions that the operator asks a rollout to upgrade to.
#[derive(Debug, Clone, Default)]
pub struct TargetMinorVersions {
    /// The target Kubernetes minor version, such as 37 for 1.37.
    pub kubernetes: Option<u16>,
    /// The target etcd minor version, such as 6 for 3.6.
    pub etcd: Option<u16>,
    /// The minor versions bundled in the rollout's release, if the rollout has a release.
    pub release: Option<BundledMinorVersions>,
}

/// The minor versions that each machine reported, by machine name.
pub(super) type ReportedMinors<'a> = BTreeMap<&'a str, &'a MinorVersionStatus>;

/// Returns the lowest and highest minor version of these components across all machines.
fn minor_range(
    reported: &ReportedMinors<'_>,
    components: &[VersionedComponent],
) -> Option<(u16, u16)> {
    let all = reported.values().flat_map(|minors| {
        components
            .iter()
            .filter_map(|part| minors.components.get(part))
    });
    let all = all.map(|component| component.desired);
    all.clone().min().zip(all.max())
}

impl TargetMinorVersions {
    /// Returns the final upgrade of each component. Machines run their preflight checks against
    /// these upgrades before the rollout starts.
    pub fn last_upgrade_per_component(&self) -> impl Iterator<Item = MinorUpgrade> {
        let ends = [
            (VersionedComponent::Etcd, self.etcd),
            (VersionedComponent::ApiServer, self.kubernetes),
            (VersionedComponent::Kubelet, self.kubernetes),
        ];
        ends.into_iter().filter_map(|(part, minor)| {
            Some(MinorUpgrade {
                part,
                minor: minor?,
            })
        })
    }

    /// Returns the upgrade steps that reach the target versions, and all reasons to refuse them.
    pub(super) fn plan_steps(
        &self,
        reported: &ReportedMinors<'_>,
    ) -> (Vec<MinorUpgrade>, Vec<String>) {
        let (mut steps, mut refused) = (Vec::new(), Vec::new());
        for (flag, target, parts) in [
            ("--etcd", self.etcd, &[VersionedComponent::Etcd][..]),
            (
                "--kubernetes",
                self.kubernetes,
                &[
                    VersionedComponent::ApiServer,
                    VersionedComponent::Controllers,
                ],
            ),
        ] {
            let Some(target) = target else { continue };
            let version_name = |minor| parts[0].format_version(minor);
            match minor_range(reported, parts) {
                None => refused.push(format!(
                    "{flag}: no machine runs the {} that is bundled with the OS; a component \
                     pulled from a registry follows cluster.kubernetesVersion instead",
                    parts[0].project_name()
                )),
                Some((_, highest)) if highest > target => {
                    refused.push(format!(
                        "{flag} {}: the cluster already runs {}, and minor versions cannot be \
                         downgraded",
                        version_name(target),
                        version_name(highest)
                    ));
                }
                Some((lowest, _)) => {
                    steps.extend((lowest + 1..=target).flat_map(|minor| {
                        parts
                            .iter()
                            .map(move |part| MinorUpgrade { part: *part, minor })
                    }));
                    steps.extend((parts[0] == VersionedComponent::ApiServer).then_some(
                        MinorUpgrade {
                            part: VersionedComponent::Kubelet,
                            minor: target,
                        },
                    ));
                }
            }
        }
        for components in [
            &[VersionedComponent::Etcd][..],
            &VersionedComponent::ALL[1..],
        ] {
            refused.extend(
                steps
                    .iter()
                    .filter(|step| components.contains(&step.part))
                    .find_map(|step| self.missing_version_error(*step, reported)),
            );
        }
        (steps, refused)
    }

    fn missing_version_error(
        &self,
        step: MinorUpgrade,
        reported: &ReportedMinors<'_>,
    ) -> Option<String> {
        let wanted = step.part.format_version(step.minor);
        if let Some(release) = &self.release {
            return Some(format!(
                "the release includes {}, but not {wanted}, which the requested upgrade needs",
                release.describe_alternatives_if_not_bundled(step)?
            ));
        }
        let affected = reported.iter().filter(|(_, minors)| {
            minors
                .components
                .get(&step.part)
                .is_some_and(|component| component.desired < step.minor)
        });
        let missing: Vec<_> = affected
            .filter_map(|(name, minors)| {
                Some((
                    *name,
                    minors.bundled.describe_alternatives_if_not_bundled(step)?,
                ))
            })
            .collect();
        let (_, bundled) = missing.first()?;
        Some(format!(
            "{}: the installed OS includes {bundled}, but not {wanted}: specify a release that includes it",
            summarize_names(missing.iter().map(|(name, _)| *name))
        ))
    }

    /// Returns the command-line flags for a later rollout to the release's newest minor versions.
    /// Empty if this rollout already reaches them.
    pub(super) fn cli_flags_for_newest_minors(&self, reported: &ReportedMinors<'_>) -> String {
        let offer = |(flag, part, target): (&str, VersionedComponent, Option<u16>)| {
            let newest = *self.release.as_ref()?.for_component(part).iter().max()?;
            (target.unwrap_or(minor_range(reported, &[part])?.0) < newest)
                .then(|| format!("{flag} {}", part.format_version(newest)))
        };
        let all = [
            ("--etcd", VersionedComponent::Etcd, self.etcd),
            (
                "--kubernetes",
                VersionedComponent::ApiServer,
                self.kubernetes,
            ),
        ];
        all.into_iter()
            .filter_map(offer)
            .collect::<Vec<_>>()
            .join(" ")
    }
}
