//! Bootstrap tokens, with which a joining node and the cluster authenticate each other before the
//! node has a certificate.

use std::fmt;
use std::time::SystemTime;

use data_encoding::BASE64;
use machine_pki::Secret;
use serde_json::{Map, Value, json};

use super::{JOINING_NODES_GROUP, SYSTEM_NAMESPACE};
use crate::formats::time::rfc3339;

/// The valid usages of a bootstrap token. `authentication` lets a joining node request its
/// certificate, and `signing` lets the node verify the cluster's identity.
pub const TOKEN_USAGES: [&str; 2] = ["authentication", "signing"];

/// The Secret type of bootstrap tokens.
pub const TOKEN_SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";

/// The required prefix of every group that a bootstrap token grants.
const GROUP_PREFIX: &str = "system:bootstrappers:";
/// The maximum length of a group name after the prefix that the API server accepts.
const MAX_GROUP_SUFFIX_LEN: usize = 256;
/// The maximum length of a token's one-line description, in characters.
const MAX_DESCRIPTION_LEN: usize = 256;

/// A validated bootstrap token that the API server will accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    token: Secret,
    expires: Option<SystemTime>,
    description: String,
    usages: Vec<&'static str>,
    groups: Vec<String>,
}

/// The reason why a bootstrap token is invalid. Messages never repeat the input, because it may be
/// a secret in the wrong field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidTokenError {
    /// The token does not have the format `[a-z0-9]{6}.[a-z0-9]{16}`.
    InvalidFormat,
    /// A usage is not one of [`TOKEN_USAGES`].
    UnknownUsage,
    /// The group at this zero-based index is not valid for a bootstrap token.
    InvalidGroup(usize),
    /// The token has groups but lacks the `authentication` usage.
    GroupsWithoutAuth,
    /// The description is too long or has more than one line.
    InvalidDescription,
}

impl fmt::Display for InvalidTokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidFormat => f.write_str(
                "invalid bootstrap token: expected 6 and 16 characters of a-z and 0-9, separated \
                 by a dot; omit the token to generate one",
            ),
            Self::UnknownUsage => write!(
                f,
                "unknown bootstrap token usage: the valid token usages are {}",
                TOKEN_USAGES.join(" and ")
            ),
            Self::InvalidGroup(index) => write!(
                f,
                "bootstrap token group {} must be {GROUP_PREFIX} followed by at most \
                 {MAX_GROUP_SUFFIX_LEN} characters of a-z, 0-9, : and -, not ending in : or -",
                index + 1
            ),
            Self::GroupsWithoutAuth => f.write_str(
                "bootstrap token groups require the authentication usage: add that usage, or omit \
                 the groups",
            ),
            Self::InvalidDescription => {
                write!(
                    f,
                    "the bootstrap token's description must be one line of at most \
                     {MAX_DESCRIPTION_LEN} characters"
                )
            }
        }
    }
}

impl std::error::Error for InvalidTokenError {}

impl BootstrapToken {
    /// Validates a bootstrap token. Empty `usages` select both usages, and empty `groups` select
    /// kubeadm's default group for joining nodes.
    ///
    /// # Errors
    ///
    /// Fails if the API server or the controllers that use the token's Secret would reject it.
    pub fn new(
        token: Secret,
        expires: Option<SystemTime>,
        description: String,
        usages: &[String],
        groups: Vec<String>,
    ) -> Result<Self, InvalidTokenError> {
        if !is_token(token.expose()) {
            return Err(InvalidTokenError::InvalidFormat);
        }
        if !usages
            .iter()
            .all(|word| TOKEN_USAGES.contains(&word.as_str()))
        {
            return Err(InvalidTokenError::UnknownUsage);
        }
        let wanted = |usage: &&str| usages.is_empty() || usages.iter().any(|word| word == usage);
        let usages: Vec<_> = TOKEN_USAGES.into_iter().filter(|u| wanted(u)).collect();
        if let Some(index) = groups.iter().position(|group| !is_valid_group(group)) {
            return Err(InvalidTokenError::InvalidGroup(index));
        }
        let groups = match (usages.contains(&"authentication"), groups.is_empty()) {
            (true, true) => vec![JOINING_NODES_GROUP.to_owned()],
            (false, false) => return Err(InvalidTokenError::GroupsWithoutAuth),
            _ => groups,
        };
        let one_line = !description.chars().any(char::is_control);
        if !one_line || description.chars().count() > MAX_DESCRIPTION_LEN {
            return Err(InvalidTokenError::InvalidDescription);
        }
        Ok(Self {
            token,
            expires,
            description,
            usages,
            groups,
        })
    }

    /// Returns the token ID, which is the public part before the dot.
    #[must_use]
    pub fn id(&self) -> &str {
        self.parts().0
    }

    /// Returns the complete token, including its secret part.
    #[must_use]
    pub fn token(&self) -> &Secret {
        &self.token
    }

    /// Returns when the token expires, or `None` if it never does.
    #[must_use]
    pub fn expires(&self) -> Option<SystemTime> {
        self.expires
    }

    /// Returns the token's usages, a subset of [`TOKEN_USAGES`].
    #[must_use]
    pub fn usages(&self) -> &[&'static str] {
        &self.usages
    }

    /// Returns the groups that a client with this token belongs to.
    #[must_use]
    pub fn groups(&self) -> &[String] {
        &self.groups
    }

    /// Returns the token's Kubernetes Secret, in the form that kubeadm writes.
    #[must_use]
    pub fn to_secret_object(&self) -> Value {
        let (id, secret) = self.parts();
        let (expires, groups) = (self.expires.map(rfc3339), self.groups.join(","));
        let mut data = Map::new();
        let mut put = |key: &str, value: &str| {
            if !value.is_empty() {
                data.insert(key.to_owned(), BASE64.encode(value.as_bytes()).into());
            }
        };
        put("token-id", id);
        put("token-secret", secret);
        put("description", &self.description);
        put("expiration", &expires.unwrap_or_default());
        for usage in &self.usages {
            put(&format!("usage-bootstrap-{usage}"), "true");
        }
        put("auth-extra-groups", &groups);
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": { "name": token_secret_name(id), "namespace": SYSTEM_NAMESPACE },
            "type": TOKEN_SECRET_TYPE,
            "data": data,
        })
    }

    fn parts(&self) -> (&str, &str) {
        self.token.expose().split_once('.').unwrap_or_default()
    }
}

/// Returns the `kubeadm join` command for this token, as kubeadm prints it. The command contains
/// the token and is therefore secret.
#[must_use]
pub fn kubeadm_join_command(endpoint: &str, token: &Secret, ca_hashes: &[String]) -> Secret {
    let hashes = ca_hashes.iter();
    let hashes: String = hashes
        .map(|hash| format!(" --discovery-token-ca-cert-hash {hash}"))
        .collect();
    let token = token.expose();
    Secret::new(format!("kubeadm join {endpoint} --token {token}{hashes}"))
}

/// Returns the name of the Secret that stores the token with this ID.
#[must_use]
pub fn token_secret_name(id: &str) -> String {
    format!("bootstrap-token-{id}")
}

/// Whether `text` has the format of a bootstrap token ID.
#[must_use]
pub fn is_token_id(text: &str) -> bool {
    is_token_part(text, 6)
}

fn is_token(text: &str) -> bool {
    let parts = text.split_once('.');
    parts.is_some_and(|(id, secret)| is_token_id(id) && is_token_part(secret, 16))
}

fn is_token_part(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(is_token_char)
}

fn is_token_char(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

fn is_valid_group(text: &str) -> bool {
    text.strip_prefix(GROUP_PREFIX).is_some_and(|rest| {
        rest.len() <= MAX_GROUP_SUFFIX_LEN
            && rest
                .bytes()
                .all(|byte| is_token_char(byte) || b":-".contains(&byte))
            && rest.bytes().next_back().is_some_and(is_token_char)
    })
}

#[cfg(test)]
mod tests;
