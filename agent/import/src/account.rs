//! The state of a running import, which records whether each input value was imported, skipped or
//! rejected.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::syntax::{Path, older};
use machine_config::{Fault, KubernetesVersion, Program, Role};
use serde_json::Value;

use super::credentials::Credentials;
use super::draft::{Draft, at};
use super::finding::Finding;
use super::input::{Item, Origin, Section};
use super::validation::Asked;
use super::{Imported, Membership, Refused, suggestions};

/// The state of one import: the config built so far, the skipped values, the notes and the errors.
#[derive(Default)]
pub(super) struct Account {
    pub(super) draft: Draft,
    left: Vec<Finding>,
    notes: Vec<Finding>,
    pub(super) problems: Vec<Finding>,
    /// The message for input fields that the importer does not know.
    pub(super) unknown: &'static str,
    /// Whether the input follows Talos rules: an argument may have a list of values, and duplicate
    /// keys are errors.
    pub(super) many: bool,
    /// The contents of the files given with `--file`, keyed by their path on the original machine.
    pub(super) files: BTreeMap<String, String>,
    /// The paths in `files` that an argument refers to.
    pub(super) used: BTreeSet<String>,
    /// The component config files that are part of the input, as (component, argument name,
    /// document kind).
    pub(super) given: Vec<(Program, &'static str, &'static str)>,
    /// Whether the machine joins an existing cluster.
    pub(super) joins: bool,
    /// The Kubernetes minor version that the input was written for, if the input specifies one.
    pub(super) minor: Option<u16>,
    /// The control plane endpoint and its origin. The first source that specifies an endpoint wins.
    pub(super) endpoint: Option<(String, Origin)>,
    /// The credentials found in the input. They go into the cluster secrets, never into the config.
    pub(super) credentials: Credentials,
}

impl Account {
    /// Records that an input value is not imported, with the reason and an alternative.
    pub(super) fn leave(&mut self, origin: &Origin, why: &str, instead: impl Into<String>) {
        let fault = Fault::new(why).hint(instead);
        self.left.push(origin.finding(fault));
    }

    /// Records that `item` is not imported because of `fault`. Empty values are ignored.
    pub(super) fn leave_for(&mut self, item: &Item, fault: Fault) {
        if !item.is_empty() {
            self.left.push(item.origin.finding(fault));
        }
    }

    /// Records that an input value is imported in a different form.
    pub(super) fn note(&mut self, origin: &Origin, what: &str, hint: impl Into<String>) {
        let fault = Fault::new(what).hint(hint);
        self.notes.push(origin.finding(fault));
    }

    /// Whether 1000 or more values were skipped, which is more than anyone will read.
    pub(super) fn is_long(&self) -> bool {
        self.left.len() >= 1000
    }

    /// Records an error that makes the import fail.
    pub(super) fn refuse(&mut self, origin: &Origin, fault: Fault) {
        self.problems.push(origin.finding(fault));
    }

    pub(super) fn refused(mut self) -> Refused {
        self.problems.sort();
        self.problems.dedup();
        Refused {
            membership: self.membership(),
            pod_subnet: suggestions::pods(&self.draft),
            problems: self.problems,
        }
    }

    fn membership(&self) -> Membership {
        let role = self.draft.text(&["machine", "role"]);
        let cluster = self.draft.text(&["cluster", "name"]);
        let roles = [Role::ControlPlane, Role::Worker];
        Membership {
            cluster: cluster.and_then(suggestions::cluster_name),
            role: roles.into_iter().find(|known| role == Some(known.as_str())),
            joins: self.joins,
            external_etcd: self.draft.has(&at(&["cluster", "etcd", "external"])),
        }
    }

    /// Removes the patch number from `kubernetesVersion`. A machine that runs Kubernetes from its
    /// OS image rejects any other patch version, and OS upgrades change that version.
    fn drop_patch_version(&mut self) {
        let path = ["cluster", "kubernetesVersion"];
        let image = self.draft.text(&["cluster", "image"]);
        let (Some(written), Some(origin), None | Some("embedded")) =
            (self.draft.text(&path), self.draft.origin(&path), image)
        else {
            return;
        };
        let version = written.parse::<KubernetesVersion>().ok();
        let minor = version.map(KubernetesVersion::minor_alone);
        let Some(minor) =
            minor.filter(|minor| minor != written && !matches!(origin, Origin::Flag(_)))
        else {
            return;
        };
        if matches!(origin, Origin::Written { .. }) {
            let what = format!(
                "is imported as {minor}, because the machine's OS image determines the patch version"
            );
            self.note(&origin, &what, "no action is needed");
        }
        self.draft.set(at(&path), minor, origin);
    }

    /// Validates the draft and returns the finished config, or all problems that were found.
    pub(super) fn settle(mut self, asked: &Asked) -> Result<Imported, Refused> {
        let mut more = Vec::new();
        self.drop_patch_version();
        self.credentials.behind_mirrors(&self.draft);
        let membership = self.membership();
        let config = self.draft.settle(asked, &mut self.left, &mut more);
        self.problems.extend(more);
        match config {
            Some(config) if self.problems.is_empty() => {
                for findings in [&mut self.left, &mut self.notes] {
                    findings.sort();
                    findings.dedup();
                }
                Ok(Imported {
                    config,
                    left: self.left,
                    notes: self.notes,
                    membership,
                    credentials: self.credentials,
                })
            }
            _ => Err(self.refused()),
        }
    }

    fn wrong(&mut self, item: &Item, wanted: &str) {
        let message = format!("must be {wanted}, but is {}", item.node.describe());
        self.refuse(&item.origin, Fault::new(message));
    }

    /// Runs `work` on the fields of a mapping, then reports the fields that `work` did not take as
    /// skipped.
    pub(super) fn section(
        &mut self,
        item: Option<Item>,
        work: impl FnOnce(&mut Self, &mut Section),
    ) {
        let Some(item) = item else { return };
        let mut section = Section::new(self.fields(item));
        work(self, &mut section);
        section.close(self);
    }

    /// Returns the entries of a mapping with arbitrary keys. Records an error if `item` is not a
    /// mapping.
    pub(super) fn fields(&mut self, item: Item) -> Vec<(String, Item)> {
        item.into_fields().unwrap_or_else(|item| {
            self.wrong(&item, "a mapping");
            Vec::new()
        })
    }

    /// Returns the entries of a list. Records an error if `item` is not a list.
    pub(super) fn entries(&mut self, item: Option<Item>) -> Vec<Item> {
        let entries = item.map(Item::into_entries);
        match entries {
            None => Vec::new(),
            Some(Ok(entries)) => entries,
            Some(Err(item)) => {
                self.wrong(&item, "a list");
                Vec::new()
            }
        }
    }

    /// Returns the text of a scalar. Records an error if `item` is not a scalar.
    pub(super) fn text(&mut self, item: &Item) -> Option<String> {
        let text = item.text().map(str::to_owned);
        if text.is_none() {
            self.wrong(item, "a single value");
        }
        text
    }

    /// Returns the value of a boolean. Records an error if `item` is not a boolean.
    pub(super) fn flag(&mut self, item: &Item) -> Option<bool> {
        let flag = item.text().and_then(older);
        let flag = flag.and_then(|value| value.as_bool());
        if flag.is_none() {
            self.wrong(item, "true or false");
        }
        flag
    }

    /// Copies a string to the config field `to`. An empty string counts as unset, as it does in
    /// kubeadm.
    pub(super) fn carry(&mut self, item: Option<Item>, to: Path) {
        let Some(item) = item else { return };
        if let Some(text) = self.text(&item)
            && !text.is_empty()
        {
            self.draft.set(to, text, item.origin);
        }
    }

    /// Copies a string to the config field `to`, unless the command line option `flag` overrides
    /// it.
    pub(super) fn carry_unless(
        &mut self,
        item: Option<Item>,
        to: Path,
        word: Option<&str>,
        flag: &'static str,
    ) {
        let Some(word) = word else {
            return self.carry(item, to);
        };
        self.draft.set(to, word, Origin::Flag(flag));
        if let Some(item) = item
            && item.text() != Some(word)
        {
            self.give_way(&item.origin, flag);
        }
    }

    /// Records that an input value is skipped because a command line option overrides it.
    pub(super) fn give_way(&mut self, origin: &Origin, flag: &str) {
        let why = format!("is overridden by {flag}");
        self.leave(origin, &why, "omit the option to use the value from the file");
    }

    /// Appends each string of an input list to the config list `to`.
    pub(super) fn carry_list(&mut self, item: Option<Item>, to: &Path) {
        for entry in self.entries(item) {
            if let Some(text) = self.text(&entry) {
                self.draft.add(to.clone(), Value::from(text), entry.origin);
            }
        }
    }

    /// Records `item` as skipped, unless it is empty or equals one of the values that machines use
    /// anyway.
    pub(super) fn leave_unless(
        &mut self,
        item: Option<Item>,
        same: &[&str],
        why: &str,
        instead: &str,
    ) {
        let Some(item) = item.filter(|item| !item.is_empty()) else {
            return;
        };
        let same = item
            .text()
            .is_some_and(|text| text.is_empty() || same.contains(&text));
        if !same {
            self.leave(&item.origin, why, instead);
        }
    }
}
