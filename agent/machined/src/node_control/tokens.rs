//! Implements the API's actions on bootstrap tokens, through the Kubernetes API.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::kube::tokens::{self, BootstrapTokenInfo, TokenError};
use machine_node::kube::{KubeApi, KubeClient};
use serde_json::Value;

use super::RealNodeControl;
use crate::api::control::BootstrapTokenControl;

impl RealNodeControl {
    /// Returns a Kubernetes client for managing bootstrap tokens. `operation` and `object` appear
    /// in the error message.
    fn token_client(
        &self,
        operation: &'static str,
        object: &str,
    ) -> Result<KubeClient, TokenError> {
        let fail = |why: String| TokenError::Cluster {
            operation,
            object: object.to_owned(),
            why,
        };
        let entry = self.ledger.active_config();
        let entry = entry.ok_or_else(|| {
            fail(
                "this machine has no config, so it has no Kubernetes API access to manage \
                 bootstrap tokens"
                    .to_owned(),
            )
        })?;
        KubeApi::default()
            .client(&machine_node::kube::access::cluster_access(&entry))
            .map_err(|e| fail(e.to_string()))
    }
}

impl BootstrapTokenControl for RealNodeControl {
    fn create_token(&self, id: String, secret: Value) -> BoxFuture<'_, Result<(), TokenError>> {
        async move {
            let client = self.token_client("create", &format!("token {id}"))?;
            tokens::create(&client, &id, &secret).await
        }
        .boxed()
    }

    fn list_tokens(&self) -> BoxFuture<'_, Result<Vec<BootstrapTokenInfo>, TokenError>> {
        async { tokens::list(&self.token_client("list", "tokens")?).await }.boxed()
    }

    fn delete_token(&self, id: String) -> BoxFuture<'_, Result<(), TokenError>> {
        async move {
            let client = self.token_client("delete", &format!("token {id}"))?;
            tokens::delete(&client, &id).await
        }
        .boxed()
    }
}
