//! Handlers for the RPCs that create, list and delete kubelet bootstrap tokens.

use std::sync::Arc;
use std::time::SystemTime;

use machine_node::ledger::ConfigEntry;
use machined_proto::v1;
use tonic::{Request, Response, Status};

use super::{MachineHandler, RpcResult};
use crate::api::audit::AuditRecord;
use crate::api::{peer_of, run_to_completion, tokens};

impl MachineHandler {
    fn active_config(&self) -> Result<Arc<ConfigEntry>, Status> {
        let current = self.parts.ledger.active_config();
        current.ok_or_else(|| {
            Status::failed_precondition(
                "cannot manage bootstrap tokens: this machine has no config",
            )
        })
    }

    pub(super) async fn handle_create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> RpcResult<v1::CreateTokenResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let request = request.into_inner();
        run_to_completion(async move {
            let current = this.active_config()?;
            let requested = tokens::token_from_request(&current.bundle, request, SystemTime::now());
            let object =
                tokens::token_name_for_audit_log(requested.as_ref().map_or("", |token| token.id()));
            let result = match requested {
                Ok(token) => {
                    tokens::create_bootstrap_token(&*this.parts.control, &current.bundle, &token)
                        .await
                }
                Err(status) => Err(status),
            };
            let record = AuditRecord::new(&peer, "CreateToken").with_object(object);
            let created = this
                .write_result_to_audit_log(record, result, |_| None)
                .await?;
            Ok(Response::new(created))
        })
        .await
    }

    pub(super) async fn handle_list_tokens(&self) -> RpcResult<v1::ListTokensResponse> {
        let current = self.active_config()?;
        let listed = tokens::list_bootstrap_tokens(&*self.parts.control, &current.bundle).await?;
        Ok(Response::new(listed))
    }

    pub(super) async fn handle_delete_token(
        &self,
        request: Request<v1::DeleteTokenRequest>,
    ) -> RpcResult<v1::DeleteTokenResponse> {
        let (this, peer) = (self.clone(), peer_of(&request)?);
        let id = request.into_inner().id;
        run_to_completion(async move {
            let current = this.active_config()?;
            let result =
                tokens::delete_bootstrap_token(&*this.parts.control, &current.bundle, &id).await;
            let record = AuditRecord::new(&peer, "DeleteToken")
                .with_object(tokens::token_name_for_audit_log(&id));
            this.write_result_to_audit_log(record, result, |()| None)
                .await?;
            Ok(Response::new(v1::DeleteTokenResponse {}))
        })
        .await
    }
}
