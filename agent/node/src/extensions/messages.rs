//! Converts between the planner's types for extensions and the machine API's messages.

use machine_plan::extensions::{ExtensionSet, ExtensionState, StoredExtension};
use machine_plan::rollout::ExtensionReport;
use machined_proto::v1;

pub fn build_to_proto(build: &StoredExtension) -> v1::ExtensionFile {
    let StoredExtension {
        id,
        name,
        version,
        level,
        bytes,
        received_ms,
        requested_ms: _,
        is_foreign: _,
    } = build.clone();
    v1::ExtensionFile {
        name,
        version,
        level,
        id,
        bytes,
        received_ms,
    }
}

pub fn build_from_proto(file: v1::ExtensionFile) -> StoredExtension {
    let v1::ExtensionFile {
        name,
        version,
        level,
        id,
        bytes,
        received_ms,
    } = file;
    StoredExtension {
        id,
        name,
        version,
        level,
        bytes,
        received_ms,
        requested_ms: None,
        // Only the manifest has the architecture, so this is known once the build is stored.
        is_foreign: false,
    }
}

pub fn status_to_proto(state: &ExtensionState) -> v1::ExtensionStatus {
    let to_map = |set: ExtensionSet| set.0.into_iter().collect();
    let (failed, failure) = state.failed_set().unzip();
    v1::ExtensionStatus {
        level: state.level.clone(),
        wanted: state.wanted.clone(),
        active: to_map(state.active_set()),
        next: to_map(state.next_set().unwrap_or_else(|missing| missing.found)),
        on_trial: state.is_set_on_trial(),
        failed: to_map(failed.cloned().unwrap_or_default()),
        failure: failure.unwrap_or_default().to_owned(),
    }
}

pub(crate) fn report_from_proto(status: v1::ExtensionStatus) -> ExtensionReport {
    let v1::ExtensionStatus {
        level,
        mut wanted,
        active,
        next,
        on_trial,
        failed,
        failure,
    } = status;
    // The names come from another machine, and end up in messages.
    wanted.retain(|name| machine_config::is_extension_name(name));
    wanted.truncate(machine_config::MAX_EXTENSIONS);
    ExtensionReport {
        level,
        wanted,
        active: active.into_iter().collect(),
        next: next.into_iter().collect(),
        on_trial,
        failed: (!failure.is_empty()).then(|| (failed.into_iter().collect(), failure)),
    }
}
