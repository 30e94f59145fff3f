//! The gRPC handlers that rotate the cluster's CAs and its service account key.

use std::collections::BTreeMap;

use machine_config::{
    ClusterSecrets, KeyHistory, RotationScope, SigningKey, SigningKeyKind, SigningKeys,
};
use machine_node::kube::{KubeError, retired_keys};
use machine_node::time::now_ms;
use machine_pki::{Secret, is_issued_by};
use machine_plan::pki::key_rotation::{
    KeyRotationError, KeyRotationState, RotationApproval, RotationPass, keys_in_use_digest,
};
use machine_plan::rollout::{RolloutRequest, TargetMinorVersions};
use machined_proto::v1::key_rotation_service_server::KeyRotationService;
use machined_proto::{HOST_TOKEN_PODS_KEY, v1};
use tonic::{Request, Response, Status};

use super::audit::AuditRecord;
use super::peer::Peer;
use super::rollout::messages;
use super::{ApiContext, convert, document, peer_of, run_to_completion};
use crate::rollout::requests::RolloutStartOutcome;

pub(super) struct KeyRotationApi(pub ApiContext);

type RpcResult<T> = Result<Response<T>, Status>;

impl KeyRotationApi {
    fn secrets(&self) -> Result<ClusterSecrets, Status> {
        let entry = self.0.ledger.active_config();
        entry
            .and_then(|entry| entry.bundle.secrets.clone())
            .ok_or_else(|| Status::failed_precondition("this machine's config has no secrets"))
    }

    async fn scope_status(
        &self,
        scope: RotationScope,
        state: &KeyRotationState,
        secrets: &ClusterSecrets,
    ) -> v1::KeyRotationStatus {
        let (keys, pass, since) = match state.scopes.get(&scope) {
            Some(rotation) => (rotation.new.clone(), rotation.pass, rotation.since),
            None => (secrets.signing_keys(scope), RotationPass::Forget, 0),
        };
        let pending = match scope {
            RotationScope::Kubernetes => self.0.control.component_with_outdated_keys().await,
            RotationScope::MachineApi => (self.0.board.api_keys_digest()
                != keys_in_use_digest(secrets, scope))
            .then(|| "the machine API has not renewed its certificates yet".to_owned()),
        };
        v1::KeyRotationStatus {
            scope: scope.as_str().to_owned(),
            fingerprints: keys.values().map(SigningKey::fingerprint).collect(),
            pass: pass.as_str().to_owned(),
            seconds_in_pass: u64::try_from(now_ms() / 1000 - since).unwrap_or(0),
            pending: pending.unwrap_or_default(),
        }
    }

    /// Changes the ledger's rotation state, audits the call and wakes the reconciler.
    async fn update(
        &self,
        record: AuditRecord,
        change: impl FnOnce(&mut KeyRotationState, &ClusterSecrets) -> Result<(), KeyRotationError>
        + Send
        + 'static,
    ) -> Result<(), Status> {
        let context = self.0.clone();
        run_to_completion(async move {
            let ledger = context.ledger.clone();
            let stored = document::run_blocking(move || ledger.update_key_rotation(change)).await?;
            context.wake.wake();
            let Err(error) = stored else {
                return context.audit.log_change(record).await;
            };
            let status = convert::ledger_error_status(&error);
            context
                .audit
                .log_best_effort(record.with_error(&status))
                .await;
            Err(status)
        })
        .await
    }

    /// Refuses new keys during a takeover. No rotation can start without staged keys.
    fn check_no_takeover(&self) -> Result<(), Status> {
        let entry = self.0.ledger.active_config();
        if entry.is_some_and(|entry| entry.bundle.config.takeover().is_some()) {
            return Err(Status::failed_precondition(
                "cannot rotate keys while cluster.takeover is set, because the old machines would \
                 not trust the new keys; finish the takeover first",
            ));
        }
        Ok(())
    }

    /// Refuses to enter a pass while the machine may still roll back to a release that ignores the
    /// rotation.
    fn check_no_trial_boot(&self) -> Result<(), Status> {
        let system = self.0.control.installed_versions();
        if system.on_trial || system.version_on_trial().is_some() {
            return Err(Status::failed_precondition(
                "this machine is still waiting for its post-upgrade health checks, so its keys cannot be rotated yet",
            ));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl KeyRotationService for KeyRotationApi {
    async fn get_key_rotation(
        &self,
        _: Request<v1::GetKeyRotationRequest>,
    ) -> RpcResult<v1::GetKeyRotationResponse> {
        // Read the state first, so that `pending` is never about an earlier pass than `pass`.
        let (state, secrets) = (self.0.ledger.key_rotation(), self.secrets()?);
        let mut scopes = Vec::new();
        for scope in RotationScope::ALL {
            scopes.push(self.scope_status(scope, &state, &secrets).await);
        }
        Ok(Response::new(v1::GetKeyRotationResponse { scopes }))
    }

    async fn stage_keys(
        &self,
        request: Request<v1::StageKeysRequest>,
    ) -> RpcResult<v1::StageKeysResponse> {
        let (peer, request) = (peer_of(&request)?, request.into_inner());
        let (scope, up_to) = parse_scope_and_pass(&request.scope, &request.approved_pass)?;
        let keys = parse_keys(request.keys)?;
        check_client_keeps_access(&peer, &keys, scope, up_to)?;
        self.check_no_takeover()?;
        let approval = RotationApproval {
            up_to,
            without: request.without.into_iter().collect(),
        };
        let stage = move |state: &mut KeyRotationState, secrets: &ClusterSecrets| {
            state.stage(scope, &keys, approval, secrets, now_ms() / 1000)
        };
        if request.dry_run {
            stage(&mut self.0.ledger.key_rotation(), &self.secrets()?)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
        } else {
            let object = format!("{scope}, approved up to the {up_to} pass");
            let record = AuditRecord::new(&peer, "StageKeys").with_object(object);
            self.update(record, stage).await?;
        }
        Ok(Response::new(v1::StageKeysResponse {}))
    }

    async fn advance_key_rotation(
        &self,
        request: Request<v1::AdvanceKeyRotationRequest>,
    ) -> RpcResult<v1::AdvanceKeyRotationResponse> {
        let (peer, request) = (peer_of(&request)?, request.into_inner());
        let (scope, pass) = parse_scope_and_pass(&request.scope, &request.pass)?;
        let keys = parse_keys(request.keys)?;
        check_client_keeps_access(&peer, &keys, scope, pass)?;
        self.check_no_trial_boot()?;
        let object = format!("{scope}, {pass} pass");
        let record = AuditRecord::new(&peer, "AdvanceKeyRotation").with_object(object);
        self.update(record, move |state, secrets| {
            state.advance(scope, &keys, pass, secrets, now_ms() / 1000)
        })
        .await?;
        Ok(Response::new(v1::AdvanceKeyRotationResponse {}))
    }

    async fn start_key_rotation(
        &self,
        request: Request<v1::StartKeyRotationRequest>,
    ) -> RpcResult<v1::StartRolloutResponse> {
        let checks_pods = request.get_ref().dry_run
            && request
                .metadata()
                .contains_key(machined_proto::CHECK_POD_PLACEMENT_KEY);
        let (context, peer, request) = (self.0.clone(), peer_of(&request)?, request.into_inner());
        let goals = request.goals.iter();
        let goals = goals.map(|goal| parse_scope_and_pass(&goal.scope, &goal.pass));
        let goals = goals.collect::<Result<BTreeMap<_, _>, _>>()?;
        let rollout = RolloutRequest {
            extensions: Default::default(),
            other_architectures: Default::default(),
            version: context.control.installed_versions().running,
            digest: String::new(),
            target_minors: TargetMinorVersions::default(),
            requested_by: peer.audit_name(),
            requested_ms: now_ms(),
            options: messages::parse_options(&request.options.unwrap_or_default())
                .map_err(|error| Status::invalid_argument(error.to_string()))?,
            except: request.without,
            retry: false,
        };
        run_to_completion(async move {
            let rollouts = &context.rollouts;
            let started = Box::pin(rollouts.start_key_rotation(
                rollout,
                &goals,
                request.dry_run,
                request.new_keys,
            ));
            let started = started.await?;
            if checks_pods
                && let RolloutStartOutcome::New(planned) = &started
                && let Some(why) = Box::pin(rollouts.describe_misplaced_pods(planned)).await?
            {
                let refused = RolloutStartOutcome::Refused(vec![why]);
                return Ok(Response::new(messages::start_response(refused)));
            }
            if !request.dry_run && matches!(started, RolloutStartOutcome::New(_)) {
                let record = AuditRecord::new(&peer, "StartKeyRotation");
                context.audit.log_change(record).await?;
            }
            Ok(Response::new(messages::start_response(started)))
        })
        .await
    }

    async fn get_key_rotation_impact(
        &self,
        request: Request<v1::GetKeyRotationImpactRequest>,
    ) -> RpcResult<v1::GetKeyRotationImpactResponse> {
        let pod_filter = request.metadata().get(HOST_TOKEN_PODS_KEY).cloned();
        let request = request.into_inner();
        let (_, client) = self.0.rollouts.control_plane_client()?;
        let state = self.0.ledger.key_rotation();
        let rotation = state.scopes.get(&RotationScope::Kubernetes);
        let trusted_since = rotation.filter(|rotation| rotation.pass >= RotationPass::Trust);
        let trusted_since = trusted_since.map_or(i64::MAX, |rotation| rotation.since);
        let impact = async {
            let fingerprint = &request.service_account_fingerprint;
            Ok::<_, KubeError>(v1::GetKeyRotationImpactResponse {
                token_secrets: retired_keys::list_token_secrets_of_other_keys(&client, fingerprint)
                    .await?,
                stale_token_requests: retired_keys::count_stale_token_requests(&client).await?,
                old_pods: if request.list_pods {
                    retired_keys::list_pods_started_before(
                        &client,
                        trusted_since,
                        pod_filter.is_some(),
                    )
                    .await?
                } else {
                    Vec::new()
                },
            })
        };
        let mut response = impact.await.map(Response::new).map_err(|error| {
            Status::unavailable(format!(
                "cannot list the workloads that depend on the old keys: {error}"
            ))
        })?;
        if let Some(value) = pod_filter {
            response.metadata_mut().insert(HOST_TOKEN_PODS_KEY, value);
        }
        Ok(response)
    }
}

/// Refuses to forget the old machine CA at the request of a client that the old CA has issued,
/// because that client could be the last one and would be locked out.
fn check_client_keeps_access(
    peer: &Peer,
    keys: &SigningKeys,
    scope: RotationScope,
    pass: RotationPass,
) -> Result<(), Status> {
    let new_ca = keys.get(&SigningKeyKind::MachineCa);
    if (scope, pass) != (RotationScope::MachineApi, RotationPass::Forget)
        || new_ca.is_some_and(|ca| is_issued_by(peer.certificate_pem(), &ca.public))
    {
        return Ok(());
    }
    Err(Status::permission_denied(
        "only a client certificate from the new machine CA may retire the old machine CA: use \
         machinectl rotate finish, which creates that certificate",
    ))
}

fn parse_scope_and_pass(scope: &str, pass: &str) -> Result<(RotationScope, RotationPass), Status> {
    RotationScope::parse(scope)
        .zip(RotationPass::parse(pass))
        .ok_or_else(|| {
            Status::invalid_argument(
                "the scope must be machine-api or kubernetes, and the pass must be staged, trust, \
                 issue or forget",
            )
        })
}

fn parse_keys(keys: Vec<v1::SigningKey>) -> Result<SigningKeys, Status> {
    let parse = |key: v1::SigningKey| {
        let private = Secret::new(String::from_utf8(key.private_pem).ok()?);
        let parsed = SigningKey {
            public: key.public_pem,
            private: Some(private).filter(|private| !private.expose().is_empty()),
            history: KeyHistory {
                cross_certificates: key.cross_certificates,
                retired: key.retired,
            },
        };
        let is_public = |text: &str| !text.contains("PRIVATE KEY");
        let is_valid = !parsed.fingerprint().is_empty()
            && is_public(&parsed.public)
            && is_public(&parsed.history.cross_certificates);
        Some((SigningKeyKind::parse(&key.kind)?, parsed)).filter(|_| is_valid)
    };
    let keys: Option<SigningKeys> = keys.into_iter().map(parse).collect();
    keys.ok_or_else(|| {
        Status::invalid_argument(
            "each key needs a known kind, and a CA certificate or public key in PEM format",
        )
    })
}
