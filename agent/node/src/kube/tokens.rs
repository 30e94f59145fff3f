//! Creates, lists and deletes bootstrap tokens, which Kubernetes stores as Secrets of a dedicated
//! type.

use std::collections::BTreeMap;
use std::time::SystemTime;

use data_encoding::BASE64;
use machine_pki::Secret;
use machine_plan::render::{TOKEN_TYPE, TOKEN_USAGES, is_token_id, token_object};
use serde::Deserialize;
use serde_json::Value;

use super::client::{KubeClient, escaped};
use super::error::Error;
use super::objects::{List, Metadata};

/// A bootstrap token as listed from the cluster, without its secret part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenSeen {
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
    #[error("a different token with id {0} already exists: delete it first, or choose another id")]
    Exists(String),
    /// No token with this ID exists.
    #[error("token {0} does not exist: list the tokens with machinectl token list")]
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

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

/// A bootstrap token's Secret, with only the fields that are read here.
#[derive(Deserialize)]
struct TokenObject {
    #[serde(default)]
    metadata: Metadata,
    /// The Secret's values, base64-encoded.
    #[serde(default)]
    data: BTreeMap<String, Secret>,
}

/// Creates a bootstrap token. Succeeds if an identical token already exists.
pub async fn create(client: &KubeClient, id: &str, secret: &Value) -> Result<(), TokenError> {
    let fail = |error: Error| failed("make", format!("token {id}"), &error);
    match client.post(SECRETS, secret).await {
        // This call may have created the token itself, because a request is resent if its response
        // is lost.
        Err(Error::Refused { code: 409, .. }) => {
            let there = client.get::<TokenObject>(&path(id)).await.map_err(fail)?;
            if same(&there, secret) {
                Ok(())
            } else {
                Err(TokenError::Exists(id.to_owned()))
            }
        }
        done => done.map_err(fail),
    }
}

/// Lists all bootstrap tokens, sorted by ID.
pub async fn list(client: &KubeClient) -> Result<Vec<TokenSeen>, TokenError> {
    let fail = |error: Error| failed("list", "tokens".to_owned(), &error);
    let all = format!("{SECRETS}?fieldSelector=type%3D{}", escaped(TOKEN_TYPE));
    let found = client.get::<List<TokenObject>>(&all).await.map_err(fail)?;
    let now = SystemTime::now();
    let mut seen: Vec<_> = found.items().iter().map(|one| one.seen(now)).collect();
    seen.sort_by(|one, other| one.id.cmp(&other.id));
    Ok(seen)
}

/// Deletes the bootstrap token with this ID.
pub async fn delete(client: &KubeClient, id: &str) -> Result<(), TokenError> {
    match client.delete(&path(id)).await {
        Err(Error::Refused { code: 404, .. }) => Err(TokenError::Unknown(id.to_owned())),
        done => done.map_err(|error| failed("delete", format!("token {id}"), &error)),
    }
}

fn path(id: &str) -> String {
    format!("{SECRETS}/{}", escaped(&token_object(id)))
}

fn failed(operation: &'static str, object: String, error: &Error) -> TokenError {
    TokenError::Cluster {
        operation,
        object,
        why: error.to_string(),
    }
}

fn same(there: &TokenObject, wanted: &Value) -> bool {
    let wanted = wanted["data"].as_object();
    wanted.is_some_and(|wanted| {
        wanted.len() == there.data.len()
            && there
                .data
                .iter()
                .all(|(key, value)| wanted.get(key).and_then(Value::as_str) == Some(value.expose()))
    })
}

impl TokenObject {
    fn seen(&self, now: SystemTime) -> TokenSeen {
        let words = |text: Option<String>| {
            let text = text.unwrap_or_default();
            let words = text.split(',').filter(|word| !word.is_empty());
            words.map(str::to_owned).collect()
        };
        let good_for = |usage: &&str| {
            self.text(&format!("usage-bootstrap-{usage}")).as_deref() == Some("true")
        };
        let usages = TOKEN_USAGES.into_iter().filter(good_for);
        let (expires_ms, problem) = self.expires(now);
        TokenSeen {
            id: self.text("token-id").unwrap_or_default(),
            expires_ms,
            description: self.text("description").unwrap_or_default(),
            usages: usages.map(str::to_owned).collect(),
            groups: words(self.text("auth-extra-groups")),
            problem: self.misnamed().or(problem).unwrap_or_default(),
        }
    }

    /// Returns the expiry time, and a problem message if the token has expired or the time is
    /// invalid.
    fn expires(&self, now: SystemTime) -> (Option<i64>, Option<String>) {
        if !self.data.contains_key("expiration") {
            return (None, None);
        }
        let text = self.text("expiration").unwrap_or_default();
        let Ok(expires) = text.parse::<jiff::Timestamp>() else {
            return (None, Some("the token's expiration is not a valid timestamp".to_owned()));
        };
        let over = SystemTime::from(expires) <= now;
        let over = over.then(|| "the token has expired".to_owned());
        (Some(expires.as_millisecond()), over)
    }

    /// Returns a problem message if the Secret's name does not match the token ID. The API server
    /// finds a token only by that name.
    fn misnamed(&self) -> Option<String> {
        let (name, id) = (
            &self.metadata.name,
            self.text("token-id").unwrap_or_default(),
        );
        let right = is_token_id(&id) && *name == token_object(&id);
        (!right).then(|| format!("the name of Secret {name} does not match the token's id"))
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
