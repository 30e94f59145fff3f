//! Implements the config API calls: apply, confirm, get, history and rollback. The rules for
//! allowed changes are defined elsewhere.

mod forgotten;

use machine_plan::config_change::{
    same_authorities, same_etcd, same_keys, same_kubernetes, same_machine,
};
use std::sync::Arc;
use std::time::SystemTime;

use machine_config::Bundle;
use machine_node::ledger::{Acceptance, Entry, Ledger, Mode, State, Witnesses};
use machined_proto::v1;
use similar::TextDiff;
use tonic::Status;

use super::{NodeControl, convert, document};
use forgotten::no_key_that_is_needed;

/// The default and the maximum timeout of a config applied in `try` mode, in seconds.
const TRY: (u32, u32) = (300, 86_400);

/// The number of unchanged lines shown around each change in a diff.
const CONTEXT: usize = 3;

/// The result of an `ApplyConfig` call.
pub(super) struct ApplyOutcome {
    pub(super) response: v1::ApplyConfigResponse,
    /// Whether the ledger was written.
    pub(super) accepted: bool,
}

/// Validates a config and, unless this is a dry run, stores it in the ledger. Nothing changes
/// before that write, so a rejected config or a dry run does not affect a pending try.
pub(super) async fn apply(
    ledger: &Arc<Ledger>,
    request: v1::ApplyConfigRequest,
    by: String,
    control: &dyn NodeControl,
) -> Result<ApplyOutcome, Status> {
    let mode = mode(&request)?;
    let (text, bundle) = document::read(request.document).await?;
    let current = ledger.current();
    let old = current.as_ref().map(|current| &current.bundle);
    no_key_that_is_needed(old, &bundle, control).await?;
    let heard = match mode {
        Mode::Auto | Mode::Staged if !request.dry_run => witnesses(ledger, &bundle, control).await,
        _ => Witnesses::default(),
    };
    let ledger = Arc::clone(ledger);
    let expected = (request.expected_generation > 0).then_some(request.expected_generation);
    let dry_run = request.dry_run;
    let sent_ms = convert::sent(request.sent_ms);
    document::blocking(move || {
        accept(
            &ledger,
            Acceptance {
                text,
                bundle,
                sent_ms,
                by,
                mode,
                expected,
            },
            dry_run,
            heard,
        )
    })
    .await?
}

/// Returns the peers that respond now if the network config changes. They must still respond
/// afterwards, because an unreachable machine cannot be sent a fix.
async fn witnesses(ledger: &Ledger, new: &Bundle, control: &dyn NodeControl) -> Witnesses {
    let current = ledger.current();
    if current.is_some_and(|current| current.bundle.config.network() != new.config.network()) {
        control.witnesses().await
    } else {
        Witnesses::default()
    }
}

fn accept(
    ledger: &Ledger,
    mut new: Acceptance,
    dry_run: bool,
    heard: Witnesses,
) -> Result<ApplyOutcome, Status> {
    let current = ledger.current();
    let newest = ledger.newest();
    if let Some(expected) = new.expected.filter(|expected| *expected != newest) {
        let stale = machine_node::ledger::LedgerError::Stale { expected, newest };
        return Err(convert::ledger(&stale));
    }
    if let Some(current) = &current {
        keep_secrets(current, &mut new)?;
        still_reachable(current, &new.bundle)?;
        same_machine(&current.bundle, &new.bundle).map_err(convert::config_conflict)?;
        same_authorities(&current.bundle, &new.bundle).map_err(convert::config_conflict)?;
        if new.mode != Mode::Staged {
            document::fits_image(ledger.misfit(&new.bundle.config))?;
        }
        let tried = matches!(new.mode, Mode::Try { .. });
        same_keys(&current.bundle, &new.bundle, tried).map_err(convert::config_conflict)?;
        let mut runs = new.bundle.clone();
        runs.config = ledger.as_run(runs.config);
        same_etcd(&current.bundle, &runs, tried).map_err(convert::config_conflict)?;
        same_kubernetes(
            &ledger.pins(),
            ledger.image(),
            &current.bundle.config,
            &runs.config,
            &new.text,
        )
        .map_err(convert::config_conflict)?;
    }
    let diff = diff(current.as_deref(), &new);
    let changed = current.as_ref().is_none_or(|c| c.text.expose() != new.text);
    let in_force = current.as_ref().map_or(0, |c| c.generation.number);
    // Identical text is a no-op only if it is active, confirmed and the newest generation.
    // Otherwise resending it cancels a staged or tried generation, or replaces a damaged newer one.
    let settled = newest == in_force && state_of(ledger, in_force) == Some(State::Confirmed);
    if dry_run || (!changed && settled) {
        let response = v1::ApplyConfigResponse {
            generation: in_force,
            diff,
            changed,
            revert_at_ms: 0,
        };
        return Ok(ApplyOutcome {
            response,
            accepted: false,
        });
    }
    let timeout = match new.mode {
        Mode::Try { timeout_ms } => Some(timeout_ms),
        _ => None,
    };
    let generation = ledger
        .accept_if(new, heard)
        .map_err(|e| convert::ledger(&e))?;
    let accepted_ms = ledger
        .get(generation)
        .map_or(0, |e| e.generation.accepted_ms);
    let revert_at = |ms: u64| accepted_ms.saturating_add_unsigned(ms);
    let revert_at_ms = timeout.map_or(0, revert_at);
    let response = v1::ApplyConfigResponse {
        generation,
        diff,
        changed,
        revert_at_ms,
    };
    Ok(ApplyOutcome {
        response,
        accepted: true,
    })
}

fn mode(request: &v1::ApplyConfigRequest) -> Result<Mode, Status> {
    match v1::ApplyMode::try_from(request.mode) {
        Ok(v1::ApplyMode::Auto | v1::ApplyMode::Unspecified) => Ok(Mode::Auto),
        Ok(v1::ApplyMode::Staged) => Ok(Mode::Staged),
        Ok(v1::ApplyMode::Try) => match request.try_timeout_seconds {
            0 => Ok(Mode::Try {
                timeout_ms: u64::from(TRY.0) * 1000,
            }),
            seconds if seconds <= TRY.1 => Ok(Mode::Try {
                timeout_ms: u64::from(seconds) * 1000,
            }),
            seconds => Err(Status::invalid_argument(format!(
                "try_timeout_seconds is {seconds}, but the maximum is {}",
                TRY.1
            ))),
        },
        Err(_) => Err(Status::invalid_argument(format!(
            "unknown apply mode {}",
            request.mode
        ))),
    }
}

/// Adds the active secrets to a config that has none, so that users need not send secrets with
/// every change. The ledger always stores the complete text.
fn keep_secrets(current: &Entry, new: &mut Acceptance) -> Result<(), Status> {
    if new.bundle.secrets.is_some() || current.bundle.secrets.is_none() {
        return Ok(());
    }
    let kept = documents(current.text.expose());
    let whole = kept.into_iter().find_map(|document| {
        let marker = if document.starts_with("---") {
            ""
        } else {
            "---\n"
        };
        let text = format!("{}\n{marker}{document}", new.text.trim_end());
        let bundle = machine_config::read(text.as_bytes()).ok()?;
        let same = bundle.secrets == current.bundle.secrets;
        (same && bundle.config == new.bundle.config).then_some((text, bundle))
    });
    let whole = whole.ok_or_else(|| {
        Status::failed_precondition(
            "the machine's current secrets cannot be combined with this config: include the secrets in the request",
        )
    })?;
    (new.text, new.bundle) = whole;
    Ok(())
}

// Splits a YAML stream into documents, each with its marker line. An unindented `---` starts a
// document even inside a block scalar; the five dashes of PEM do not.
fn documents(stream: &str) -> Vec<&str> {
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
fn still_reachable(current: &Entry, new: &Bundle) -> Result<(), Status> {
    if current.bundle.secrets == new.secrets {
        Ok(())
    } else {
        document::reachable(new, SystemTime::now())
    }
}

fn diff(current: Option<&Entry>, new: &Acceptance) -> String {
    let old = current.map(|c| c.bundle.redacted()).unwrap_or_default();
    let fresh = new.bundle.redacted();
    let name = match current {
        Some(entry) => format!("generation {}", entry.generation.number),
        None => "nothing".to_owned(),
    };
    let text = TextDiff::from_lines(old.as_str(), fresh.as_str())
        .unified_diff()
        .context_radius(CONTEXT)
        .header(&name, "new")
        .to_string();
    let differs = current.is_none_or(|c| c.text.expose() != new.text);
    if text.is_empty() && differs {
        "# the configs differ only in comments, formatting or secret values\n".to_owned()
    } else {
        text
    }
}

fn state_of(ledger: &Ledger, number: u64) -> Option<State> {
    ledger
        .list()
        .into_iter()
        .find(|(g, _)| g.number == number)
        .map(|(_, state)| state)
}

/// Returns the config of a generation, with secrets redacted.
pub(super) fn get(ledger: &Ledger, number: u64) -> Result<v1::GetConfigResponse, Status> {
    let entry = ledger.get(number).map_err(|e| convert::ledger(&e))?;
    Ok(v1::GetConfigResponse {
        generation: entry.generation.number,
        document: entry.bundle.redacted(),
    })
}

/// Runs the same live checks before a rollback as before a new config. Returns the peers that must
/// still respond afterwards.
pub(super) async fn asked_before(
    ledger: &Ledger,
    generation: u64,
    control: &dyn NodeControl,
) -> Result<Witnesses, Status> {
    let Ok(old) = ledger.get(generation) else {
        return Ok(Witnesses::default());
    };
    let current = ledger.current();
    let now = current.as_ref().map(|current| &current.bundle);
    no_key_that_is_needed(now, &old.bundle, control).await?;
    Ok(witnesses(ledger, &old.bundle, control).await)
}

/// Stores an earlier config as the newest generation, unless it conflicts with what the machine is
/// now.
pub(super) fn rollback(
    ledger: &Ledger,
    request: &v1::RollbackConfigRequest,
    by: String,
    heard: Witnesses,
) -> Result<u64, Status> {
    let old = ledger
        .get(request.generation)
        .map_err(|e| convert::ledger(&e))?;
    if let Some(current) = ledger.current() {
        same_machine(&current.bundle, &old.bundle).map_err(convert::config_conflict)?;
        same_authorities(&current.bundle, &old.bundle).map_err(convert::config_conflict)?;
        same_keys(&current.bundle, &old.bundle, false).map_err(convert::config_conflict)?;
        same_etcd(&current.bundle, &old.bundle, false).map_err(convert::config_conflict)?;
        document::fits_image(ledger.misfit(&old.bundle.config))?;
        same_kubernetes(
            &ledger.pins(),
            ledger.image(),
            &current.bundle.config,
            &old.bundle.config,
            old.text.expose(),
        )
        .map_err(convert::config_conflict)?;
    }
    let expected = (request.expected_generation > 0).then_some(request.expected_generation);
    ledger
        .rollback(request.generation, expected, by, heard)
        .map_err(|e| convert::ledger(&e))
}

/// Lists all config generations, oldest first.
pub(super) fn history(ledger: &Ledger) -> v1::ListGenerationsResponse {
    let current = ledger.current().map(|entry| entry.generation.number);
    let generations = ledger.list().into_iter().filter_map(|(generation, state)| {
        // Skip a generation that was pruned after it was listed.
        let entry = ledger.get(generation.number).ok()?;
        let is_current = current == Some(generation.number);
        Some(convert::generation(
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
