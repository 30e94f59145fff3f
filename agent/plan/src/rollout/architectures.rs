//! The release and the extensions that a rollout has for each CPU architecture.
//!
//! The files for x86-64 stay in the fields that record formats 1 to 4 have, so that older agents can
//! lead every rollout that has no other files.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::Architecture;
use serde::{Deserialize, Serialize};

use super::record::summarize_names;
use super::{
    ListedMachine, MachineAndNodeList, PreflightReply, Rollout, RolloutExtensions, RolloutRequest,
};
use crate::extensions::ExtensionSet;
use crate::formats::api_states::RolloutPhase;

/// The feature that an agent reports if it reads record format 5 and stores files for machines of
/// another CPU architecture.
pub const MIXED_ROLLOUTS_FEATURE: &str = "mixed-rollouts";

/// The key of the gRPC metadata that lists CPU architectures, separated by commas. On a `StartRollout`
/// request, it announces one order for each. On the result of `Install`, it has the machine's own.
pub const ARCHITECTURES_METADATA_KEY: &str = "machined-architectures";

/// The record format that added files for other architectures than x86-64.
pub(super) const MIXED_FORMAT: u32 = 5;

static NO_EXTENSIONS: RolloutExtensions = RolloutExtensions {
    level: String::new(),
    builds: ExtensionSet(BTreeMap::new()),
};

/// The files that a rollout has for the machines of one CPU architecture.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchitectureFiles {
    /// The digest of the release manifest. Empty if there is no release.
    pub digest: String,
    #[serde(default, skip_serializing_if = "RolloutExtensions::is_empty")]
    pub extensions: RolloutExtensions,
}

/// Returns the digest of each release, by architecture.
fn releases<'a>(
    x86_64: &'a str,
    others: &'a BTreeMap<Architecture, ArchitectureFiles>,
) -> BTreeMap<Architecture, &'a str> {
    let others = others
        .iter()
        .map(|(architecture, files)| (*architecture, files.digest.as_str()));
    let all = others.chain([(Architecture::X86_64, x86_64)]);
    all.filter(|(_, digest)| !digest.is_empty()).collect()
}

/// Returns a machine's architecture. If the machine has not replied, its Node may still have it.
pub(super) fn architecture_of(
    machine: &ListedMachine,
    replies: &BTreeMap<String, PreflightReply>,
) -> Option<Architecture> {
    match replies.get(&machine.name) {
        Some(Ok((report, _))) => Some(report.architecture),
        _ => machine.architecture,
    }
}

impl RolloutRequest {
    /// Sets the release and the extensions for the machines of one architecture.
    pub fn set_files(&mut self, architecture: Architecture, files: ArchitectureFiles) {
        if architecture == Architecture::X86_64 {
            (self.digest, self.extensions) = (files.digest, files.extensions);
        } else if files.digest.is_empty() && files.extensions.is_empty() {
            self.other_architectures.remove(&architecture);
        } else {
            self.other_architectures.insert(architecture, files);
        }
    }

    fn take_files(&mut self, architecture: Architecture) -> ArchitectureFiles {
        if architecture == Architecture::X86_64 {
            return ArchitectureFiles {
                digest: std::mem::take(&mut self.digest),
                extensions: std::mem::take(&mut self.extensions),
            };
        }
        self.other_architectures
            .remove(&architecture)
            .unwrap_or_default()
    }

    pub(super) fn releases(&self) -> BTreeMap<Architecture, &str> {
        releases(&self.digest, &self.other_architectures)
    }

    pub(super) fn has_extensions(&self) -> bool {
        let mut others = self.other_architectures.values();
        !self.extensions.is_empty() || others.any(|files| !files.extensions.is_empty())
    }

    /// Removes the releases for architectures that no machine of the rollout has, so that an x86-64
    /// cluster never gets record format 5. Returns a refusal if no release fits any machine.
    pub(super) fn remove_unused_releases(
        &mut self,
        listing: &MachineAndNodeList,
        replies: &BTreeMap<String, PreflightReply>,
    ) -> Option<String> {
        let machines = listing.machines.iter();
        let machines = machines.filter(|machine| !self.except.contains(&machine.name));
        // A machine of unknown architecture may need any of the releases.
        let in_use: BTreeSet<_> = machines
            .map(|machine| architecture_of(machine, replies))
            .collect::<Option<_>>()?;
        let (used, unused): (Vec<_>, Vec<_>) = self
            .releases()
            .into_keys()
            .partition(|architecture| in_use.contains(architecture));
        if used.is_empty() && !unused.is_empty() {
            return Some(format!(
                "the release is built for CPU architecture {}, but the rollout's machines are {}",
                Architecture::join(unused),
                Architecture::join(in_use)
            ));
        }
        for architecture in unused {
            self.take_files(architecture);
        }
        None
    }

    /// Removes the builds that no machine of their architecture names in its config. Returns the
    /// refusal for a request that has nothing else to do, if any build was removed.
    pub(super) fn remove_unwanted_extensions(
        &mut self,
        replies: &BTreeMap<String, PreflightReply>,
    ) -> Option<String> {
        let reports = || {
            replies
                .values()
                .filter_map(|reply| Some(&reply.as_ref().ok()?.0))
        };
        let mut unwanted = BTreeMap::new();
        for architecture in Architecture::ALL {
            let mut files = self.take_files(architecture);
            let own = reports().filter(|report| report.architecture == architecture);
            let names = files
                .extensions
                .remove_unwanted(own.map(|report| &report.extensions));
            unwanted.extend(names.into_iter().map(|name| (name, architecture)));
            self.set_files(architecture, files);
        }
        let for_other_machines = unwanted.iter().find_map(|(name, built_for)| {
            let needed = reports()
                .find(|report| report.extensions.wanted.contains(name))?
                .architecture;
            Some(format!(
                "the extension {name} is built for CPU architecture {built_for}, but the machines \
                 whose configs name it are {needed}: use the extension for {needed}"
            ))
        });
        for_other_machines.or_else(|| {
            (!unwanted.is_empty()).then(|| {
                format!(
                    "no machine's config names the extension {}: add the name to \
                     machine.extensions first",
                    summarize_names(unwanted.keys().map(String::as_str))
                )
            })
        })
    }
}

impl Rollout {
    /// Returns the digest of each release's manifest, by architecture.
    pub fn releases(&self) -> BTreeMap<Architecture, &str> {
        releases(&self.digest, &self.other_architectures)
    }

    /// Returns the extension builds for the machines of one architecture.
    pub fn extensions_for(&self, architecture: Architecture) -> &RolloutExtensions {
        match self.other_architectures.get(&architecture) {
            Some(files) => &files.extensions,
            None if architecture == Architecture::X86_64 => &self.extensions,
            None => &NO_EXTENSIONS,
        }
    }

    /// Returns the architecture, the name and the ID of every extension build.
    pub fn extension_builds(&self) -> impl Iterator<Item = (Architecture, &String, &String)> {
        Architecture::ALL.into_iter().flat_map(move |architecture| {
            let builds = self.extensions_for(architecture).builds.0.iter();
            builds.map(move |(name, id)| (architecture, name, id))
        })
    }

    /// Whether `request` repeats the request that started this rollout, which has not ended.
    ///
    /// The request may have releases that the rollout has dropped. If the rollout only waits for
    /// workers, such a request replaces it instead, because a machine that has joined may need them.
    pub fn is_repeated_by(&self, request: &RolloutRequest) -> bool {
        let (own, requested) = (self.releases(), request.releases());
        let is_requested = |(architecture, digest)| requested.get(architecture) == Some(digest);
        !own.is_empty()
            && !self.phase.has_ended()
            && own.iter().all(is_requested)
            && (own.len() == requested.len() || self.phase != RolloutPhase::Waiting)
    }

    /// Returns a message if the rollout has releases, but none for this architecture.
    pub(super) fn describe_missing_release(&self, architecture: Architecture) -> Option<String> {
        let releases = self.releases();
        (!releases.is_empty() && !releases.contains_key(&architecture)).then(|| {
            format!(
                "the machine is {architecture}, but the rollout has a release only for {}",
                Architecture::join(releases.into_keys())
            )
        })
    }

    /// Returns why a machine's architecture, or its agent's support for others, forbids the rollout.
    pub(super) fn architecture_refusals(
        &self,
        machine: &ListedMachine,
        replies: &BTreeMap<String, PreflightReply>,
    ) -> Vec<String> {
        let report = replies
            .get(&machine.name)
            .and_then(|reply| Some(&reply.as_ref().ok()?.0));
        let mut reasons = Vec::new();
        if let Some(architecture) = architecture_of(machine, replies)
            && report.is_none_or(|report| report.running != self.version)
            && let Some(why) = self.describe_missing_release(architecture)
        {
            reasons.push(format!("{why}: add the release for {architecture}"));
        }
        // Any control plane may have to lead the rollout.
        if self.format >= MIXED_FORMAT
            && machine.role.is_control_plane()
            && report.is_some_and(|report| !report.supports_mixed_rollouts)
        {
            reasons.push(
                "the machine's agent can lead only x86-64 rollouts: upgrade the control planes \
                 first, and leave the arm64 workers out with --except"
                    .to_owned(),
            );
        }
        if let Some(report) = report.filter(|_| !self.installs_os_release()) {
            let extensions = self.extensions_for(report.architecture);
            reasons.extend(extensions.describe_wrong_level(&report.extensions));
        }
        reasons
    }
}
