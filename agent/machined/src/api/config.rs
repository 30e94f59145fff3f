//! Implements the config API calls: apply, confirm, get, history and rollback. The rules for
//! allowed changes are defined elsewhere.

mod comparison;
mod key_removal;
mod release_keys;
mod takeover;

use machine_plan::reconcile::config_change::{
    check_disk_layout, check_encryption_and_signing_keys, check_kubernetes_version,
    check_no_etcd_downgrade, check_no_token_key_is_restored, check_recovery_key_change,
    check_revocations_are_kept, check_same_cas, check_same_recovery_key,
    check_same_role_and_cluster,
};
use std::sync::Arc;
use std::time::SystemTime;

use machine_config::ConfigBundle;
use machine_config::chart_records::redact_chart_records;
use machine_node::extensions::ExtensionStore;
use machine_node::host::container;
use machine_node::ledger::{
    ActivationMode, ConfigEntry, ConfigSubmission, GenerationState, Ledger, RespondingPeers,
};
use machine_node::storage::encryption::check_nics_for_tang;
use machine_node::storage::layout::current_layout;
use machine_node::storage::volumes::check_new_mount_points;
use machine_plan::render::settings_check::CheckFindings;
use machined_proto::v1;
use similar::TextDiff;
use tonic::Status;

use super::{NodeControl, convert, document, settings_check};
use key_removal::check_encryption_key_removal;
use release_keys::check_release_key_removal;
use takeover::check_takeover_change;

/// The default and the maximum timeout of a config applied in `try` mode, in seconds.
const TRY_TIMEOUT_SECONDS: (u32, u32) = (300, 86_400);

/// The number of unchanged lines shown around each change in a diff.
const DIFF_CONTEXT_LINES: usize = 3;

/// The result of an `ApplyConfig` call.
pub(super) struct ApplyOutcome {
    pub(super) response: v1::ApplyConfigResponse,
    /// Whether the ledger was written.
    pub(super) accepted: bool,
}

/// Validates a config and, unless this is a dry run, stores it in the ledger. Nothing changes
/// before that write, so a rejected config or a dry run does not affect a pending try.
pub(super) async fn validate_and_store_config(
    ledger: &Arc<Ledger>,
    request: v1::ApplyConfigRequest,
    by: String,
    control: &dyn NodeControl,
    extensions: &ExtensionStore,
) -> Result<ApplyOutcome, Status> {
    submit_config(ledger, request, (by, None), control, extensions).await
}

/// Like [`validate_and_store_config`], with the ID of the config rollout that sends the config, if any.
pub(super) async fn submit_config(
    ledger: &Arc<Ledger>,
    request: v1::ApplyConfigRequest,
    (by, rollout): (String, Option<String>),
    control: &dyn NodeControl,
    extensions: &ExtensionStore,
) -> Result<ApplyOutcome, Status> {
    let mode = parse_mode(&request)?;
    let (text, bundle) = document::parse_config(request.document).await?;
    let current = ledger.active_config();
    let old = current.as_ref().map(|current| &current.bundle);
    container::check_config(&bundle.config).map_err(convert::config_conflict_status)?;
    check_disk_layout(current_layout(), &bundle.config).map_err(convert::config_conflict_status)?;
    check_nics_for_tang(&bundle.config).map_err(convert::config_conflict_status)?;
    if let Some(old) = old {
        check_new_mount_points(old.config.data_volumes(), bundle.config.data_volumes())
            .map_err(convert::config_conflict_status)?;
        let previous = ledger.previous_generations();
        let earlier = previous.iter().map(|previous| &previous.entry.bundle);
        check_recovery_key_change(old, &bundle, earlier, control.disk_key_failure().as_deref())
            .map_err(convert::config_conflict_status)?;
    }
    check_encryption_key_removal(old, &bundle, control).await?;
    check_release_key_removal(ledger, &bundle.config, control, extensions)?;
    let is_try = matches!(mode, ActivationMode::Try { .. });
    check_takeover_change(ledger, &bundle.config, is_try, control).await?;
    let checks = settings_check::checks_for(ledger, &bundle);
    let findings = control.check_settings(checks).await;
    // An operator chooses the timeout of a try. A rollout's timeout is too long for a machine that is cut off.
    let reachable_peers = if request.dry_run || (is_try && rollout.is_none()) {
        RespondingPeers::default()
    } else {
        peers_for_network_trial(ledger, &bundle, control).await
    };
    let ledger = Arc::clone(ledger);
    let expected = (request.expected_generation > 0).then_some(request.expected_generation);
    let dry_run = request.dry_run;
    let sent_ms = convert::timestamp_if_positive(request.sent_ms);
    document::run_blocking(move || {
        check_and_store(
            &ledger,
            ConfigSubmission {
                text,
                bundle,
                sent_ms,
                by,
                mode,
                expected,
                rollout,
            },
            dry_run,
            reachable_peers,
            &findings,
        )
    })
    .await?
}

/// Returns the peers that respond now if the network config changes. They must still respond
/// afterwards, because an unreachable machine cannot be sent a fix.
async fn peers_for_network_trial(
    ledger: &Ledger,
    new: &ConfigBundle,
    control: &dyn NodeControl,
) -> RespondingPeers {
    // The active config may already have cut the machine off, so its check must also hold for the new config.
    if let Some((_, peers)) = ledger.pending_network_trial() {
        return peers;
    }
    let current = ledger.active_config();
    if current.is_some_and(|current| current.bundle.config.network() != new.config.network()) {
        control.reachable_peers().await
    } else {
        RespondingPeers::default()
    }
}

fn check_and_store(
    ledger: &Ledger,
    mut new: ConfigSubmission,
    dry_run: bool,
    reachable_peers: RespondingPeers,
    findings: &CheckFindings,
) -> Result<ApplyOutcome, Status> {
    let current = ledger.active_config();
    let newest = ledger.newest_generation();
    if let Some(expected) = new.expected.filter(|expected| *expected != newest) {
        let stale = machine_node::ledger::LedgerError::Stale { expected, newest };
        return Err(convert::ledger_error_status(&stale));
    }
    let submitted_secrets = new.bundle.secrets.clone();
    ledger.apply_key_rotation(&mut new.bundle);
    if let Some(current) = &current {
        inherit_secrets(ledger, current, &mut new)?;
        check_new_secrets(current, &new.bundle)?;
        check_same_role_and_cluster(&current.bundle, &new.bundle)
            .map_err(convert::config_conflict_status)?;
        check_same_cas(&current.bundle, &new.bundle).map_err(convert::config_conflict_status)?;
        if new.mode != ActivationMode::Staged {
            document::reject_unsupported_kubernetes(
                ledger.kubernetes_version_mismatch(&new.bundle.config),
            )?;
        }
        let is_try = matches!(new.mode, ActivationMode::Try { .. });
        check_encryption_and_signing_keys(&current.bundle, &new.bundle, is_try)
            .map_err(convert::config_conflict_status)?;
        if is_try {
            check_same_recovery_key(&current.bundle, &new.bundle)
                .map_err(convert::config_conflict_status)?;
        }
        let mut effective = new.bundle.clone();
        effective.config = ledger.resolve_config_versions(effective.config);
        check_no_etcd_downgrade(&current.bundle, &effective, is_try)
            .map_err(convert::config_conflict_status)?;
        check_kubernetes_version(
            &ledger.pinned_versions(),
            ledger.running_image_versions(),
            &current.bundle.config,
            &effective.config,
            &new.text,
        )
        .map_err(convert::config_conflict_status)?;
    }
    let warnings = settings_check::refusal_or_warnings(findings)?;
    let mut diff = diff(current.as_deref(), &new) + &warnings;
    if let Some((used, submitted)) = new.bundle.secrets.as_ref().zip(submitted_secrets) {
        for kind in used.keys_retired_in(&submitted) {
            diff += &format!(
                "# warning: a rotation has replaced this config's {kind}; the machine keeps the new key\n"
            );
        }
    }
    let changed = current.as_ref().is_none_or(|c| c.text.expose() != new.text);
    let active_generation = current.as_ref().map_or(0, |c| c.generation.number);
    // Identical text is a no-op only if it is active, confirmed and the newest generation.
    // Otherwise resending it cancels a staged or tried generation, or replaces a damaged newer one.
    let settled = newest == active_generation
        && state_of(ledger, active_generation) == Some(GenerationState::Confirmed);
    if dry_run || (!changed && settled) {
        let response = v1::ApplyConfigResponse {
            generation: active_generation,
            diff,
            changed,
            revert_at_ms: 0,
            comparison: current
                .filter(|_| dry_run)
                .map(|current| comparison::compare(&current.bundle, &new.bundle)),
        };
        return Ok(ApplyOutcome {
            response,
            accepted: false,
        });
    }
    let timeout = match new.mode {
        ActivationMode::Try { timeout_ms } => Some(timeout_ms),
        _ => None,
    };
    let generation = ledger
        .store_config_with_network_trial(new, reachable_peers)
        .map_err(|e| convert::ledger_error_status(&e))?;
    let accepted_ms = ledger
        .generation_or_newest_if_zero(generation)
        .map_or(0, |e| e.generation.accepted_ms);
    let revert_at = |ms: u64| accepted_ms.saturating_add_unsigned(ms);
    let revert_at_ms = timeout.map_or(0, revert_at);
    let response = v1::ApplyConfigResponse {
        generation,
        diff,
        changed,
        revert_at_ms,
        comparison: None,
    };
    Ok(ApplyOutcome {
        response,
        accepted: true,
    })
}

fn parse_mode(request: &v1::ApplyConfigRequest) -> Result<ActivationMode, Status> {
    match v1::ApplyMode::try_from(request.mode) {
        Ok(v1::ApplyMode::Auto | v1::ApplyMode::Unspecified) => Ok(ActivationMode::Auto),
        Ok(v1::ApplyMode::Staged) => Ok(ActivationMode::Staged),
        Ok(v1::ApplyMode::Try) => match request.try_timeout_seconds {
            0 => Ok(ActivationMode::Try {
                timeout_ms: u64::from(TRY_TIMEOUT_SECONDS.0) * 1000,
            }),
            seconds if seconds <= TRY_TIMEOUT_SECONDS.1 => Ok(ActivationMode::Try {
                timeout_ms: u64::from(seconds) * 1000,
            }),
            seconds => Err(Status::invalid_argument(format!(
                "the timeout for trying a config is too long: try_timeout_seconds is {seconds}, but the maximum is {}",
                TRY_TIMEOUT_SECONDS.1
            ))),
        },
        Err(_) => Err(Status::invalid_argument(format!(
            "unknown apply mode {} in the ApplyConfig request",
            request.mode
        ))),
    }
}

/// Adds the active secrets to a config that has none, so that users need not send secrets with
/// every change. The ledger always stores the complete text.
fn inherit_secrets(
    ledger: &Ledger,
    current: &ConfigEntry,
    new: &mut ConfigSubmission,
) -> Result<(), Status> {
    if new.bundle.secrets.is_some() || current.bundle.secrets.is_none() {
        return Ok(());
    }
    let stored = split_documents(current.text.expose());
    let merged = stored.into_iter().find_map(|document| {
        let marker = if document.starts_with("---") {
            ""
        } else {
            "---\n"
        };
        let text = format!("{}\n{marker}{document}", new.text.trim_end());
        let mut bundle = machine_config::parse_and_validate(text.as_bytes()).ok()?;
        ledger.apply_key_rotation(&mut bundle);
        let same = bundle.secrets == current.bundle.secrets;
        (same && bundle.config == new.bundle.config).then_some((text, bundle))
    });
    let merged = merged.ok_or_else(|| {
        Status::failed_precondition(
            "the submitted config has no ClusterSecrets document, and the machine's current \
             secrets cannot be added to it: include the secrets in the request",
        )
    })?;
    (new.text, new.bundle) = merged;
    Ok(())
}

// Splits a YAML stream into documents, each with its marker line. An unindented `---` starts a
// document even inside a block scalar; the five dashes of PEM do not.
fn split_documents(stream: &str) -> Vec<&str> {
    let (mut found, mut start, mut at) = (Vec::new(), 0, 0);
    for line in stream.split_inclusive('\n') {
        if line.trim_end() == "---" || line.starts_with("--- ") {
            found.push(&stream[start..at]);
            start = at;
        }
        at += line.len();
    }
    found.push(&stream[start..]);
    found
}

/// Checks that new secrets give the machine a valid API identity. Unchanged secrets are not checked
/// again, because a worker's enrolment certificate may have expired.
fn check_new_secrets(current: &ConfigEntry, new: &ConfigBundle) -> Result<(), Status> {
    if current.bundle.secrets == new.secrets {
        Ok(())
    } else {
        document::check_config_gives_api_certificate(new, SystemTime::now())
    }
}

fn diff(current: Option<&ConfigEntry>, new: &ConfigSubmission) -> String {
    let old = current
        .map(|c| c.bundle.redacted_yaml())
        .unwrap_or_default();
    let new_text = new.bundle.redacted_yaml();
    let name = match current {
        Some(entry) => format!("generation {}", entry.generation.number),
        None => "nothing".to_owned(),
    };
    let text = TextDiff::from_lines(old.as_str(), new_text.as_str())
        .unified_diff()
        .context_radius(DIFF_CONTEXT_LINES)
        .header(&name, "new")
        .to_string();
    let text = redact_chart_records(&text);
    let differs = current.is_none_or(|c| c.text.expose() != new.text);
    let key_id = |bundle: &ConfigBundle| Some(bundle.disk_recovery_key()?.key.id());
    let key_ids = current
        .and_then(|entry| key_id(&entry.bundle))
        .zip(key_id(&new.bundle));
    if let Some((old, new)) = key_ids.filter(|(old, new)| old != new) {
        format!("{text}# the disk recovery key changes from ID {old} to ID {new}\n")
    } else if text.is_empty() && differs {
        "# the configs differ only in comments, formatting or secret values\n".to_owned()
    } else {
        text
    }
}

fn state_of(ledger: &Ledger, number: u64) -> Option<GenerationState> {
    ledger
        .list_generations()
        .into_iter()
        .find(|(g, _)| g.number == number)
        .map(|(_, state)| state)
}

/// Returns the config of a generation, with secrets redacted.
pub(super) fn get_redacted_config(
    ledger: &Ledger,
    number: u64,
    with_chart_records: bool,
) -> Result<v1::GetConfigResponse, Status> {
    let entry = ledger
        .generation_or_newest_if_zero(number)
        .map_err(|e| convert::ledger_error_status(&e))?;
    let mut document = entry.bundle.redacted_yaml();
    if !with_chart_records {
        document = redact_chart_records(&document);
    }
    Ok(v1::GetConfigResponse {
        generation: entry.generation.number,
        document,
    })
}

/// Runs the same live checks before a rollback as before a new config. Returns the peers that must
/// still respond afterwards.
pub(super) async fn check_config_rollback_and_probe_peers(
    ledger: &Ledger,
    generation: u64,
    control: &dyn NodeControl,
    extensions: &ExtensionStore,
) -> Result<RespondingPeers, Status> {
    let Ok(old) = ledger.generation_or_newest_if_zero(generation) else {
        return Ok(RespondingPeers::default());
    };
    let current = ledger.active_config();
    let now = current.as_ref().map(|current| &current.bundle);
    check_encryption_key_removal(now, &old.bundle, control).await?;
    check_release_key_removal(ledger, &old.bundle.config, control, extensions)?;
    check_takeover_change(ledger, &old.bundle.config, false, control).await?;
    let checks = settings_check::checks_for(ledger, &old.bundle);
    settings_check::refusal_or_warnings(&control.check_settings(checks).await)?;
    Ok(peers_for_network_trial(ledger, &old.bundle, control).await)
}

/// Stores an earlier config as the newest generation, unless it conflicts with the machine's
/// current role, CAs, keys or versions.
pub(super) fn rollback_config(
    ledger: &Ledger,
    request: &v1::RollbackConfigRequest,
    by: String,
    reachable_peers: RespondingPeers,
) -> Result<u64, Status> {
    let old = ledger
        .generation_or_newest_if_zero(request.generation)
        .map_err(|e| convert::ledger_error_status(&e))?;
    if let Some(current) = ledger.active_config() {
        check_same_role_and_cluster(&current.bundle, &old.bundle)
            .map_err(convert::config_conflict_status)?;
        check_same_cas(&current.bundle, &old.bundle).map_err(convert::config_conflict_status)?;
        check_encryption_and_signing_keys(&current.bundle, &old.bundle, false)
            .map_err(convert::config_conflict_status)?;
        check_same_recovery_key(&current.bundle, &old.bundle)
            .map_err(convert::config_conflict_status)?;
        check_revocations_are_kept(&current.bundle.config, &old.bundle.config)
            .map_err(convert::config_conflict_status)?;
        check_no_token_key_is_restored(&current.bundle, &old.bundle)
            .map_err(convert::config_conflict_status)?;
        check_no_etcd_downgrade(&current.bundle, &old.bundle, false)
            .map_err(convert::config_conflict_status)?;
        document::reject_unsupported_kubernetes(
            ledger.kubernetes_version_mismatch(&old.bundle.config),
        )?;
        check_kubernetes_version(
            &ledger.pinned_versions(),
            ledger.running_image_versions(),
            &current.bundle.config,
            &old.bundle.config,
            old.text.expose(),
        )
        .map_err(convert::config_conflict_status)?;
    }
    let expected = (request.expected_generation > 0).then_some(request.expected_generation);
    ledger
        .roll_back_to_generation(request.generation, expected, by, reachable_peers)
        .map_err(|e| convert::ledger_error_status(&e))
}

/// Lists all config generations, oldest first.
pub(super) fn list_generations(ledger: &Ledger) -> v1::ListGenerationsResponse {
    let current = ledger.active_config().map(|entry| entry.generation.number);
    let generations = ledger
        .list_generations()
        .into_iter()
        .filter_map(|(generation, state)| {
            // Skip a generation that was pruned after it was listed.
            let entry = ledger
                .generation_or_newest_if_zero(generation.number)
                .ok()?;
            let is_current = current == Some(generation.number);
            Some(convert::generation_to_proto(
                generation,
                &entry.digest,
                state,
                is_current,
            ))
        });
    v1::ListGenerationsResponse {
        generations: generations.collect(),
    }
}

#[cfg(test)]
mod tests;
