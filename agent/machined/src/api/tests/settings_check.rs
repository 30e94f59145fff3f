//! Tests which calls let the components check their settings, and what a verdict does.

use machine_plan::render::settings_check::CheckVerdict;
use machined_proto::NOT_CHECKED_PREFIX;

use super::minors::{config_with, machine, upgrade_minor};
use super::*;

fn with_flag(value: u8) -> String {
    format!("  kubernetesVersion: v1.35\n  apiServer: {{extraArgs: {{v: '{value}'}}}}\n")
}

fn refuse_all(server: &TestApiServer) {
    server.control.settings_verdict.lock().unwrap().refused = "--v is wrong".to_owned();
}

async fn apply(server: &TestApiServer, value: u8, dry_run: bool) -> Result<String, String> {
    let request = v1::ApplyConfigRequest {
        document: config_with(&with_flag(value)).into_bytes(),
        dry_run,
        ..Default::default()
    };
    let response = client(server, "machined:admin")
        .await
        .apply_config(request)
        .await;
    let diff = response.map(|response| response.into_inner().diff);
    diff.map_err(|status| status.message().to_owned())
}

fn generation(server: &TestApiServer) -> u64 {
    server.ledger.newest_generation()
}

const REFUSAL: &str = "kube-apiserver would not start: --v is wrong";

#[tokio::test]
async fn refused_settings_are_not_stored_and_unchanged_settings_are_not_checked() {
    let server = machine(&with_flag(1)).await;
    refuse_all(&server);
    for dry_run in [true, false] {
        let error = apply(&server, 2, dry_run).await.unwrap_err();
        assert!(
            error.contains("cluster.apiServer.extraArgs.v") && error.contains(REFUSAL),
            "{error}"
        );
    }
    apply(&server, 1, false).await.unwrap();
    assert_eq!(generation(&server), 1);
}

#[tokio::test]
async fn settings_that_cannot_be_checked_are_stored_with_a_warning() {
    let server = machine(&with_flag(1)).await;
    *server.control.settings_verdict.lock().unwrap() = CheckVerdict::not_checked("too slow");
    let diff = apply(&server, 2, false).await.unwrap();
    let warning = diff
        .lines()
        .find(|line| line.starts_with(NOT_CHECKED_PREFIX));
    assert!(
        warning.is_some_and(|line| line.ends_with("too slow")),
        "{diff}"
    );
    assert_eq!(generation(&server), 2);
}

#[tokio::test]
async fn rollback_to_refused_settings_is_refused() {
    let server = machine(&with_flag(1)).await;
    apply(&server, 2, false).await.unwrap();
    refuse_all(&server);
    let request = v1::RollbackConfigRequest {
        generation: 1,
        ..Default::default()
    };
    let mut admin = client(&server, "machined:admin").await;
    let error = admin.rollback_config(request).await.unwrap_err();
    assert!(error.message().contains(REFUSAL), "{error}");
}

#[tokio::test]
async fn minor_upgrade_asks_the_binary_of_the_new_version() {
    let server = machine(&with_flag(1)).await;
    refuse_all(&server);
    let refusal = upgrade_minor(&server, "api-server", 36).await;
    assert!(refusal.contains(REFUSAL), "{refusal}");
    let checks = server.control.settings_checks.lock().unwrap();
    let program = checks[0].program.as_deref().unwrap();
    assert!(program.contains("v1.36"), "{program}");
}

#[tokio::test]
async fn events_name_the_refused_field_but_do_not_quote_the_config() {
    let server = machine(&with_flag(1)).await;
    refuse_all(&server);
    apply(&server, 2, false).await.unwrap_err();
    let mut reader = client(&server, "machined:reader").await;
    let events = reader.events(v1::EventsRequest::default()).await;
    let (mut events, mut text) = (events.unwrap().into_inner(), String::new());
    while let Some(event) = events.message().await.unwrap() {
        text += &event.message;
    }
    assert!(
        text.contains("cluster.apiServer.extraArgs.v") && !text.contains("is wrong"),
        "{text}"
    );
}
