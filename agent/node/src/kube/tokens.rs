//! Creates, lists and deletes bootstrap tokens, which Kubernetes stores as Secrets of a dedicated
//! type.

use std::collections::BTreeMap;
use std::time::SystemTime;

use data_encoding::BASE64;
use machine_pki::Secret;
use machine_plan::render::{TOKEN_SECRET_TYPE, TOKEN_USAGES, is_token_id, token_secret_name};
use serde::Deserialize;
use serde_json::Value;

use super::client::{KubeClient, percent_encode};
use super::error::KubeError;
use super::objects::{ObjectList, ObjectMeta};

/// A bootstrap token as listed from the cluster, without its secret part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BootstrapTokenInfo {
    /// The token's public ID, which is its first six characters.
    pub id: String,
    /// The expiry time in milliseconds since the Unix epoch, or `None` if the token never expires.
    pub expires_ms: Option<i64>,
    /// The description that was given when the token was created.
    pub description: String,
    /// The token's allowed usages, such as `authentication` and `signing`.
    pub usages: Vec<String>,
    /// The extra groups in which the token's bearer is authenticated.
    pub groups: Vec<String>,
    /// The reason why the token is unusable, or an empty string if it is usable.
    pub problem: String,
}

/// A failure to create, list or delete a bootstrap token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// A different token with this ID already exists.
    #[error(
        "a different bootstrap token with id {0} already exists: delete it first, or choose another id"
    )]
    Exists(String),
    /// No token with this ID exists.
    #[error("bootstrap token {0} does not exist: list the tokens with machinectl token list")]
    Unknown(String),
    /// The API server was unreachable or rejected the request.
    #[error("cannot {operation} {object}: {why}")]
    Cluster {
        /// The verb that follows "cannot" in the message.
        operation: &'static str,
        /// The affected token or tokens.
        object: String,
        why: String,
    },
}

const SECRETS_PATH: &str = "/api/v1/namespaces/kube-system/secrets";

/// A bootstrap token's Secret, with only the fields that are read here.
#[derive(Deserialize)]
struct TokenSecret {
    #[serde(default)]
    metadata: ObjectMeta,
    /// The Secret's values, base64-encoded.
    #[serde(default)]
    data: BTreeMap<String, Secret>,
}

/// Creates a bootstrap token. Succeeds if an identical token already exists.
pub async fn create(client: &KubeClient, id: &str, secret: &Value) -> Result<(), TokenError> {
    let fail = |error: KubeError| cluster_error("create", format!("token {id}"), &error);
    match client.post(SECRETS_PATH, secret).await {
        // This call may have created the token itself, because a request is resent if its response
        // is lost.
        Err(KubeError::Refused { code: 409, .. }) => {
            let existing = client.get::<TokenSecret>(&path(id)).await.map_err(fail)?;
            if has_same_data(&existing, secret) {
                Ok(())
            } else {
                Err(TokenError::Exists(id.to_owned()))
            }
        }
        done => done.map_err(fail),
    }
}

/// Lists all bootstrap tokens, sorted by ID.
pub async fn list(client: &KubeClient) -> Result<Vec<BootstrapTokenInfo>, TokenError> {
    let fail = |error: KubeError| cluster_error("list", "tokens".to_owned(), &error);
    let all = format!(
        "{SECRETS_PATH}?fieldSelector=type%3D{}",
        percent_encode(TOKEN_SECRET_TYPE)
    );
    let found = client
        .get::<ObjectList<TokenSecret>>(&all)
        .await
        .map_err(fail)?;
    let now = SystemTime::now();
    let mut tokens: Vec<_> = found.items().iter().map(|item| item.to_info(now)).collect();
    tokens.sort_by(|item, other| item.id.cmp(&other.id));
    Ok(tokens)
}

/// Deletes the bootstrap token with this ID.
pub async fn delete(client: &KubeClient, id: &str) -> Result<(), TokenError> {
    match client.delete(&path(id)).await {
        Err(KubeError::Refused { code: 404, .. }) => Err(TokenError::Unknown(id.to_owned())),
        done => done.map_err(|error| cluster_error("delete", format!("token {id}"), &error)),
    }
}

fn path(id: &str) -> String {
    format!("{SECRETS_PATH}/{}", percent_encode(&token_secret_name(id)))
}

fn cluster_error(operation: &'static str, object: String, error: &KubeError) -> TokenError {
    TokenError::Cluster {
        operation,
        object,
        why: error.to_string(),
    }
}

fn has_same_data(existing: &TokenSecret, wanted: &Value) -> bool {
    let wanted = wanted["data"].as_object();
    wanted.is_some_and(|wanted| {
        wanted.len() == existing.data.len()
            && existing
                .data
                .iter()
                .all(|(key, value)| wanted.get(key).and_then(Value::as_str) == Some(value.expose()))
    })
}

impl TokenSecret {
    fn to_info(&self, now: SystemTime) -> BootstrapTokenInfo {
        let words = |text: Option<String>| {
            let text = text.unwrap_or_default();
            let words = text.split(',').filter(|word| !word.is_empty());
            words.map(str::to_owned).collect()
        };
        let allows = |usage: &&str| {
            self.text(&format!("usage-bootstrap-{usage}")).as_deref() == Some("true")
        };
        let usages = TOKEN_USAGES.into_iter().filter(allows);
        let (expires_ms, problem) = self.expiry(now);
        BootstrapTokenInfo {
            id: self.text("token-id").unwrap_or_default(),
            expires_ms,
            description: self.text("description").unwrap_or_default(),
            usages: usages.map(str::to_owned).collect(),
            groups: words(self.text("auth-extra-groups")),
            problem: self.naming_problem().or(problem).unwrap_or_default(),
        }
    }

    /// Returns the expiry time, and a problem message if the token has expired or the time is
    /// invalid.
    fn expiry(&self, now: SystemTime) -> (Option<i64>, Option<String>) {
        if !self.data.contains_key("expiration") {
            return (None, None);
        }
        let text = self.text("expiration").unwrap_or_default();
        let Ok(expires) = text.parse::<jiff::Timestamp>() else {
            return (
                None,
                Some("the token's expiration is not a valid timestamp".to_owned()),
            );
        };
        let expired = SystemTime::from(expires) <= now;
        let expired = expired.then(|| "the token has expired".to_owned());
        (Some(expires.as_millisecond()), expired)
    }

    /// Returns a problem message if the Secret's name does not match the token ID. The API server
    /// finds a token only by that name.
    fn naming_problem(&self) -> Option<String> {
        let (name, id) = (
            &self.metadata.name,
            self.text("token-id").unwrap_or_default(),
        );
        let matches_id = is_token_id(&id) && *name == token_secret_name(&id);
        (!matches_id).then(|| format!("the name of Secret {name} does not match the token's id"))
    }

    fn text(&self, key: &str) -> Option<String> {
        let bytes = BASE64
            .decode(self.data.get(key)?.expose().as_bytes())
            .ok()?;
        String::from_utf8(bytes).ok()
    }
}

#[cfg(test)]
mod tests;
