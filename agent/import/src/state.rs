//! The state of a running import, which records whether each input value was imported, skipped or
//! rejected.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::syntax::{DocumentPath, parse_yaml11_scalar};
use machine_config::{ComponentKind, KubernetesVersion, Role, ValueError};
use serde_json::Value;

use super::credentials::ImportedCredentials;
use super::draft::{ConfigDraft, field_path};
use super::finding::ImportFinding;
use super::input::{InputSection, InputValue, ValueOrigin};
use super::validation::RequiredFieldsAndOverrideFlags;
use super::{ImportError, ImportedClusterAndRole, ImportedConfig, suggestions};

/// The state of one import: the config built so far, the skipped values, the notes and the errors.
#[derive(Default)]
pub(super) struct ImportState {
    pub(super) draft: ConfigDraft,
    skipped: Vec<ImportFinding>,
    notes: Vec<ImportFinding>,
    pub(super) problems: Vec<ImportFinding>,
    /// The message for input fields that the importer does not know.
    pub(super) unknown_field_message: &'static str,
    /// Whether the input follows Talos rules: an argument may have a list of values, and duplicate
    /// keys are errors.
    pub(super) is_talos: bool,
    /// Whether a running Talos cluster is imported, which keeps its keys and its pod network.
    pub(super) is_talos_takeover: bool,
    /// The contents of the files given with `--file`, keyed by their path on the original machine.
    pub(super) files: BTreeMap<String, String>,
    /// The API server arguments that were skipped because their file is missing, with their values.
    pub(super) missing_api_server_files: Vec<(ValueOrigin, String)>,
    /// The paths in `files` that an argument refers to.
    pub(super) used_files: BTreeSet<String>,
    /// The component config files that are part of the input, as (component, argument name,
    /// document kind).
    pub(super) inline_files: Vec<(ComponentKind, &'static str, &'static str)>,
    /// Whether the machine joins an existing cluster.
    pub(super) joins: bool,
    /// The Kubernetes minor version that the input was written for, if the input specifies one.
    pub(super) minor: Option<u16>,
    /// The control plane endpoint and its origin. The first source that specifies an endpoint wins.
    pub(super) endpoint: Option<(String, ValueOrigin)>,
    /// The credentials found in the input. They go into the cluster secrets, never into the config.
    pub(super) credentials: ImportedCredentials,
}

impl ImportState {
    /// Records that an input value is not imported, with the reason and an alternative.
    pub(super) fn record_skipped(
        &mut self,
        origin: &ValueOrigin,
        why: &str,
        instead: impl Into<String>,
    ) {
        let error = ValueError::new(why).with_hint(instead);
        self.skipped.push(origin.finding_for_error(error));
    }

    /// Records that `item` is not imported because of `error`. Empty values are ignored.
    pub(super) fn skip_invalid(&mut self, item: &InputValue, error: ValueError) {
        if !item.is_empty() {
            self.skipped.push(item.origin.finding_for_error(error));
        }
    }

    /// Records that an input value is imported in a different form.
    pub(super) fn record_note(
        &mut self,
        origin: &ValueOrigin,
        message: &str,
        hint: impl Into<String>,
    ) {
        let error = ValueError::new(message).with_hint(hint);
        self.notes.push(origin.finding_for_error(error));
    }

    /// Whether 1000 or more values were skipped, which is more than anyone will read.
    pub(super) fn is_skipped_value_limit_reached(&self) -> bool {
        self.skipped.len() >= 1000
    }

    /// Records an error that makes the import fail.
    pub(super) fn record_error(&mut self, origin: &ValueOrigin, error: ValueError) {
        self.problems.push(origin.finding_for_error(error));
    }

    pub(super) fn into_error(mut self) -> ImportError {
        self.problems.sort();
        self.problems.dedup();
        ImportError {
            membership: self.membership(),
            suggested_pod_subnet: suggestions::suggest_pod_subnets(&self.draft),
            problems: self.problems,
        }
    }

    fn membership(&self) -> ImportedClusterAndRole {
        let role = self.draft.string_at(&["machine", "role"]);
        let cluster = self.draft.string_at(&["cluster", "name"]);
        let roles = [Role::ControlPlane, Role::Worker];
        ImportedClusterAndRole {
            cluster: cluster.and_then(suggestions::to_valid_cluster_name),
            role: roles.into_iter().find(|known| role == Some(known.as_str())),
            joins: self.joins,
            external_etcd: self
                .draft
                .has(&field_path(&["cluster", "etcd", "external"])),
        }
    }

    /// Removes the patch number from `kubernetesVersion`. A machine that runs Kubernetes from its
    /// OS image rejects any other patch version, and OS upgrades change that version.
    fn drop_patch_version(&mut self) {
        let path = ["cluster", "kubernetesVersion"];
        let image = self.draft.string_at(&["cluster", "image"]);
        let (Some(written), Some(origin), None | Some("embedded")) =
            (self.draft.string_at(&path), self.draft.origin(&path), image)
        else {
            return;
        };
        let version = written.parse::<KubernetesVersion>().ok();
        let minor = version.map(KubernetesVersion::to_minor_string);
        let Some(minor) =
            minor.filter(|minor| minor != written && !matches!(origin, ValueOrigin::Flag(_)))
        else {
            return;
        };
        if matches!(origin, ValueOrigin::File { .. }) {
            let message = format!(
                "the Kubernetes version is imported as {minor}, because the machine's OS image determines the patch version"
            );
            self.record_note(&origin, &message, "no action is needed");
        }
        self.draft.set(field_path(&path), minor, origin);
    }

    /// Validates the draft and returns the finished config, or all problems that were found.
    pub(super) fn finish(
        mut self,
        requirements: &RequiredFieldsAndOverrideFlags,
    ) -> Result<ImportedConfig, ImportError> {
        let mut more = Vec::new();
        self.drop_patch_version();
        let membership = self.membership();
        let config = self
            .draft
            .drop_invalid_and_render(requirements, &mut self.skipped, &mut more);
        self.problems.extend(more);
        match config {
            Some(config) if self.problems.is_empty() => {
                for findings in [&mut self.skipped, &mut self.notes] {
                    findings.sort();
                    findings.dedup();
                }
                Ok(ImportedConfig {
                    config,
                    skipped: self.skipped,
                    notes: self.notes,
                    membership,
                    credentials: self.credentials,
                })
            }
            _ => Err(self.into_error()),
        }
    }

    fn reject_wrong_type(&mut self, item: &InputValue, wanted: &str) {
        let message = format!("must be {wanted}, but is {}", item.node.describe_type());
        self.record_error(&item.origin, ValueError::new(message));
    }

    /// Runs `work` on the fields of a mapping, then reports the fields that `work` did not take as
    /// skipped.
    pub(super) fn import_section_with(
        &mut self,
        item: Option<InputValue>,
        work: impl FnOnce(&mut Self, &mut InputSection),
    ) {
        let Some(item) = item else { return };
        let mut section = InputSection::new(self.expect_mapping(item));
        work(self, &mut section);
        section.report_unknown_fields(self);
    }

    /// Returns the entries of a mapping with arbitrary keys. Records an error if `item` is not a
    /// mapping.
    pub(super) fn expect_mapping(&mut self, item: InputValue) -> Vec<(String, InputValue)> {
        item.into_fields().unwrap_or_else(|item| {
            self.reject_wrong_type(&item, "a mapping");
            Vec::new()
        })
    }

    /// Returns the entries of a list. Records an error if `item` is not a list.
    pub(super) fn expect_list(&mut self, item: Option<InputValue>) -> Vec<InputValue> {
        let entries = item.map(InputValue::into_list_entries);
        match entries {
            None => Vec::new(),
            Some(Ok(entries)) => entries,
            Some(Err(item)) => {
                self.reject_wrong_type(&item, "a list");
                Vec::new()
            }
        }
    }

    /// Returns the text of a scalar. Records an error if `item` is not a scalar.
    pub(super) fn expect_scalar(&mut self, item: &InputValue) -> Option<String> {
        let text = item.text().map(str::to_owned);
        if text.is_none() {
            self.reject_wrong_type(item, "a single value");
        }
        text
    }

    /// Returns the value of a boolean. Records an error if `item` is not a boolean.
    pub(super) fn expect_boolean(&mut self, item: &InputValue) -> Option<bool> {
        let flag = item.text().and_then(parse_yaml11_scalar);
        let flag = flag.and_then(|value| value.as_bool());
        if flag.is_none() {
            self.reject_wrong_type(item, "true or false");
        }
        flag
    }

    /// Copies a string to the config field `to`. An empty string counts as unset, as it does in
    /// kubeadm.
    pub(super) fn copy_string(&mut self, item: Option<InputValue>, to: DocumentPath) {
        let Some(item) = item else { return };
        if let Some(text) = self.expect_scalar(&item)
            && !text.is_empty()
        {
            self.draft.set(to, text, item.origin);
        }
    }

    /// Copies a string to the config field `to`, unless the command line option `flag` overrides
    /// it.
    pub(super) fn copy_unless_overridden(
        &mut self,
        item: Option<InputValue>,
        to: DocumentPath,
        override_value: Option<&str>,
        flag: &'static str,
    ) {
        let Some(override_value) = override_value else {
            return self.copy_string(item, to);
        };
        self.draft.set(to, override_value, ValueOrigin::Flag(flag));
        if let Some(item) = item
            && item.text() != Some(override_value)
        {
            self.skip_overridden(&item.origin, flag);
        }
    }

    /// Records that an input value is skipped because a command line option overrides it.
    pub(super) fn skip_overridden(&mut self, origin: &ValueOrigin, flag: &str) {
        let why = format!("the value in the file is overridden by {flag}");
        self.record_skipped(
            origin,
            &why,
            "omit the command line option to import the value from the file",
        );
    }

    /// Appends each string of an input list to the config list `to`.
    pub(super) fn copy_list(&mut self, item: Option<InputValue>, to: &DocumentPath) {
        for entry in self.expect_list(item) {
            if let Some(text) = self.expect_scalar(&entry) {
                self.draft
                    .append(to.clone(), Value::from(text), entry.origin);
            }
        }
    }

    /// Records `item` as skipped, unless it is empty or equals one of the values that machines use
    /// anyway.
    pub(super) fn skip_unless_default(
        &mut self,
        item: Option<InputValue>,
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
            self.record_skipped(&item.origin, why, instead);
        }
    }
}
