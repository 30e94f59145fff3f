//! The key rotation service of a fake machine, in a cluster of `cp1` and `w1`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use machined_proto::v1::key_rotation_service_server::KeyRotationService;
use machined_proto::{CHECK_POD_PLACEMENT_KEY, HOST_TOKEN_PODS_KEY, v1};
use tonic::{Request, Response, Status};

use super::{Answer, answer};

#[derive(Clone, Default)]
#[allow(dead_code, reason = "each test file uses only part of this module")]
pub struct FakeRotation {
    pub status: v1::KeyRotationStatus,
    pub stale_token_requests: u64,
    pub host_token_pods: Vec<String>,
    pub misplaced_pods: Vec<String>,
    /// Set once a client has approved the forget pass.
    pub may_forget: Arc<AtomicBool>,
}

#[tonic::async_trait]
impl KeyRotationService for FakeRotation {
    async fn get_key_rotation(
        &self,
        _: Request<v1::GetKeyRotationRequest>,
    ) -> Answer<v1::GetKeyRotationResponse> {
        answer(v1::GetKeyRotationResponse {
            scopes: vec![self.status.clone()],
        })
    }

    async fn stage_keys(
        &self,
        request: Request<v1::StageKeysRequest>,
    ) -> Answer<v1::StageKeysResponse> {
        let request = request.into_inner();
        if !request.dry_run && request.approved_pass == "forget" {
            self.may_forget.store(true, Ordering::SeqCst);
        }
        answer(v1::StageKeysResponse {})
    }

    async fn advance_key_rotation(
        &self,
        _: Request<v1::AdvanceKeyRotationRequest>,
    ) -> Answer<v1::AdvanceKeyRotationResponse> {
        Err(Status::unimplemented("the fake machine stays in its pass"))
    }

    async fn start_key_rotation(
        &self,
        request: Request<v1::StartKeyRotationRequest>,
    ) -> Answer<v1::StartRolloutResponse> {
        let checks_pods = request.metadata().contains_key(CHECK_POD_PLACEMENT_KEY);
        let refused = if checks_pods {
            self.misplaced_pods.clone()
        } else {
            Vec::new()
        };
        let machine = |name: &str, role: &str| v1::RolloutMachine {
            name: name.into(),
            role: role.into(),
            ..Default::default()
        };
        let rollout = v1::Rollout {
            machines: vec![machine("cp1", "controlplane"), machine("w1", "worker")],
            ..Default::default()
        };
        answer(v1::StartRolloutResponse {
            rollout: refused.is_empty().then_some(rollout),
            refused,
            ..Default::default()
        })
    }

    async fn get_key_rotation_impact(
        &self,
        request: Request<v1::GetKeyRotationImpactRequest>,
    ) -> Answer<v1::GetKeyRotationImpactResponse> {
        let mut response = Response::new(v1::GetKeyRotationImpactResponse {
            token_secrets: Vec::new(),
            stale_token_requests: self.stale_token_requests,
            old_pods: self.host_token_pods.clone(),
        });
        if let Some(value) = request.metadata().get(HOST_TOKEN_PODS_KEY) {
            response
                .metadata_mut()
                .insert(HOST_TOKEN_PODS_KEY, value.clone());
        } else {
            response.get_mut().old_pods.push("default/old".to_owned());
        }
        Ok(response)
    }
}
