//! A preflight check for encryption key rotation, which must succeed on all control planes before
//! any of them gets its new config.

use machined_proto::v1::{ApplyConfigRequest, ApplyMode};

use crate::client::fleet;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::cluster_file::documents::ConfigDocument;
use crate::failure::Failure;

/// During a rotation of the Secret encryption key, checks with a dry run that every control plane
/// accepts its config. All must be able to read what one encrypts with the new key. A machine that
/// does not know that key yet rejects its config, and then no config is applied.
pub(super) async fn check_control_planes_accept_new_key(
    session: &Session,
    pairs: &[(Target, ConfigDocument)],
) -> Result<(), Failure> {
    let is_rotating = |(_, document): &&(Target, ConfigDocument)| {
        let secrets = document.bundle.secrets.as_ref();
        secrets.is_some_and(|secrets| secrets.encryption.previous.is_some())
    };
    let writers: Vec<_> = pairs.iter().filter(is_rotating).collect();
    if writers.len() < 2 {
        return Ok(());
    }
    let targets = writers.iter().map(|(target, _)| target.clone()).collect();
    let outcomes = fleet::run_concurrently(targets, |target| {
        let document = writers.iter().find(|(other, _)| *other == target);
        async move {
            let connection = session.connect(&target).await?;
            let Some((_, document)) = document.filter(|_| !connection.awaits_enrolment()) else {
                return Ok(());
            };
            let mut machine = connection.machine_client();
            let call = machine.apply_config(ApplyConfigRequest {
                document: document.stream.expose().as_bytes().to_vec(),
                mode: ApplyMode::Auto.into(),
                dry_run: true,
                ..ApplyConfigRequest::default()
            });
            connection
                .await_response("apply-config", call)
                .await
                .map(drop)
        }
    })
    .await;
    if outcomes.iter().any(|outcome| outcome.result.is_err()) {
        crate::tell!(
            "nothing was changed on any machine: all control planes must accept the new encryption key before any of them uses it"
        );
    }
    fleet::report_failures(outcomes)
}
