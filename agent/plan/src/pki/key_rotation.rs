//! One machine's state in the rotation of the cluster's CAs and service account key.
//!
//! The machine stores this state in its ledger, and applies it to the secrets of every config
//! generation. The state only moves forward, so no config can bring a retired key back.

mod error;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use machine_config::{
    ClusterSecrets, RotationScope, SecondTrustedKey, SigningKey, SigningKeyKind, SigningKeys,
};
use machine_pki::{CertificateAuthority, ServiceAccountKey, inspect_certificate};
use serde::{Deserialize, Serialize};

use crate::formats::digest::digest;
pub use error::KeyRotationError;

/// How far a machine has come in a rotation. Every machine completes a pass before any machine
/// starts the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationPass {
    /// The machine does not use the new keys yet.
    Staged,
    /// The machine trusts the old and the new keys, and signs with the old keys.
    Trust,
    /// The machine trusts both, signs with the new keys, and replaces its certificates.
    Issue,
    /// The machine trusts only the new keys.
    Forget,
}

impl RotationPass {
    pub const ALL: [Self; 4] = [Self::Staged, Self::Trust, Self::Issue, Self::Forget];

    /// Returns the name of the pass in the API and on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Staged => "staged",
            Self::Trust => "trust",
            Self::Issue => "issue",
            Self::Forget => "forget",
        }
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|pass| pass.as_str() == name)
    }

    /// Returns the pass that must be complete before this pass starts.
    pub const fn previous(self) -> Self {
        match self {
            Self::Staged | Self::Trust => Self::Staged,
            Self::Issue => Self::Trust,
            Self::Forget => Self::Issue,
        }
    }
}

impl fmt::Display for RotationPass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What an administrator has allowed a rotation to do. A rollout leader reads this from its own
/// ledger, because others may be able to write the rollout record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationApproval {
    /// The last pass that machines may enter.
    pub up_to: RotationPass,
    /// The nodes that the rotation does not wait for.
    pub without: BTreeSet<String>,
}

/// The current or last rotation of one scope on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScopeRotation {
    /// The keys that are being replaced. Empty once they are forgotten.
    old: SigningKeys,
    pub new: SigningKeys,
    pub pass: RotationPass,
    /// When the machine entered `pass`, in Unix seconds.
    pub since: i64,
    pub approval: RotationApproval,
}

/// A machine's rotations by scope. Serializing this type exposes private keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotationState {
    pub scopes: BTreeMap<RotationScope, ScopeRotation>,
}

impl KeyRotationState {
    /// Stores new keys without using them, or updates the approval if they are already stored.
    /// `current` is the machine's secrets with this state applied, and `now` is in Unix seconds.
    pub fn stage(
        &mut self,
        scope: RotationScope,
        offered: &SigningKeys,
        mut approval: RotationApproval,
        current: &ClusterSecrets,
        now: i64,
    ) -> Result<(), KeyRotationError> {
        match self.scopes.get_mut(&scope) {
            Some(stored) if has_same_keys(&stored.new, offered) => {
                approval.up_to = approval.up_to.max(stored.approval.up_to);
                stored.approval = approval;
                return Ok(());
            }
            Some(stored) if matches!(stored.pass, RotationPass::Trust | RotationPass::Issue) => {
                let pass = stored.pass;
                return Err(KeyRotationError::OtherRotationInProgress { scope, pass });
            }
            _ => {}
        }
        let mut old = current.signing_keys(scope);
        // A machine that joined with the new keys has nothing to replace.
        let (new, pass) = if has_same_keys(&old, offered) {
            (std::mem::take(&mut old), RotationPass::Forget)
        } else {
            let successors = old.iter().map(|(kind, key)| {
                Ok((*kind, check_successor(*kind, key, offered.get(kind), now)?))
            });
            (successors.collect::<Result<_, _>>()?, RotationPass::Staged)
        };
        let rotation = ScopeRotation {
            old,
            new,
            pass,
            since: now,
            approval,
        };
        self.scopes.insert(scope, rotation);
        Ok(())
    }

    /// Enters a pass of the rotation to `keys`. Repeating a request, or requesting an earlier pass,
    /// changes nothing.
    ///
    /// A worker has no private keys, so this request also stages its keys. Any other machine must
    /// have received the keys, and the approval of this pass, from an administrator.
    pub fn advance(
        &mut self,
        scope: RotationScope,
        keys: &SigningKeys,
        pass: RotationPass,
        current: &ClusterSecrets,
        now: i64,
    ) -> Result<(), KeyRotationError> {
        let own = current.signing_keys(scope);
        if has_same_keys(&own, keys) && !self.scopes.contains_key(&scope) {
            return Ok(());
        }
        if own.values().all(|key| key.private.is_none()) {
            let approval = RotationApproval {
                up_to: pass,
                without: BTreeSet::new(),
            };
            self.stage(scope, keys, approval, current, now)?;
        }
        let stored = self.scopes.get_mut(&scope);
        let stored = stored
            .filter(|stored| has_same_keys(&stored.new, keys))
            .ok_or(KeyRotationError::NotStaged { scope })?;
        if pass <= stored.pass {
            return Ok(());
        }
        if pass > stored.approval.up_to {
            return Err(KeyRotationError::NotApproved { scope, pass });
        }
        if pass.previous() != stored.pass {
            return Err(KeyRotationError::SkipsPass { scope, pass });
        }
        (stored.pass, stored.since) = (pass, now);
        if pass == RotationPass::Forget {
            stored.old.clear();
        }
        Ok(())
    }

    /// Replaces the signing keys in a config's secrets with the keys of the current pass. A key that
    /// is no part of the rotation belongs to another cluster, and stays so that the config is refused.
    pub fn apply_to(&self, secrets: &mut ClusterSecrets) {
        for rotation in self.scopes.values() {
            for (kind, new) in &rotation.new {
                let Some(given) = secrets.signing_key(*kind) else {
                    continue;
                };
                // Staged keys may still be replaced, so no config may contain them yet.
                let is_new = given.fingerprint() == new.fingerprint()
                    && rotation.pass > RotationPass::Staged;
                if !is_new && !new.replaces(&given) {
                    continue;
                }
                let (signing, second) = match (rotation.pass, rotation.old.get(kind)) {
                    (RotationPass::Forget, _) | (_, None) => (new, None),
                    (RotationPass::Staged, Some(old)) => (old, None),
                    (RotationPass::Trust, Some(old)) => {
                        (old, Some(SecondTrustedKey::Next(new.public.clone())))
                    }
                    (RotationPass::Issue, Some(old)) => {
                        (new, Some(SecondTrustedKey::Previous(old.public.clone())))
                    }
                };
                secrets.replace_signing_key(*kind, with_renewal(signing, given), second);
            }
        }
    }

    /// Returns the rotations in which the machine trusts both the old and the new keys.
    pub fn unfinished(&self) -> impl Iterator<Item = (&RotationScope, &ScopeRotation)> {
        self.scopes.iter().filter(|(_, rotation)| {
            matches!(rotation.pass, RotationPass::Trust | RotationPass::Issue)
        })
    }

    /// Whether the machine has entered a pass, so that an agent that ignores this state would use
    /// other keys.
    pub fn has_started(&self) -> bool {
        let mut rotations = self.scopes.values();
        rotations.any(|rotation| {
            let has_history = |key: &SigningKey| !key.history.retired.is_empty();
            rotation.pass > RotationPass::Staged || rotation.old.values().any(has_history)
        })
    }
}

/// Whether `offered` has each of the keys in `own`. A machine has only the kinds of key that its
/// role needs.
fn has_same_keys(own: &SigningKeys, offered: &SigningKeys) -> bool {
    own.iter().all(|(kind, key)| {
        let other = offered.get(kind);
        other.is_some_and(|other| other.fingerprint() == key.fingerprint())
    })
}

/// Returns `stored` with the config's certificate, if the config renews the CA with the same key.
fn with_renewal(stored: &SigningKey, given: SigningKey) -> SigningKey {
    let expiry = |key: &SigningKey| Some(inspect_certificate(&key.public).ok()?.not_after);
    let mut key = stored.clone();
    if given.fingerprint() == stored.fingerprint() && expiry(&given) > expiry(stored) {
        key.public = given.public;
    }
    key
}

fn check_successor(
    kind: SigningKeyKind,
    current: &SigningKey,
    offered: Option<&SigningKey>,
    now: i64,
) -> Result<SigningKey, KeyRotationError> {
    let invalid = |problem| KeyRotationError::InvalidKey { kind, problem };
    let new = offered.ok_or(invalid("the request does not include it"))?;
    if !new.replaces(current) || current.replaces(new) || new.replaces(new) {
        return Err(KeyRotationError::NotASuccessor { kind });
    }
    let is_pair = match (&current.private, &new.private, kind.ca_kind()) {
        (None, Some(_), _) => return Err(invalid("a worker must not have its private key")),
        (Some(_), None, _) => return Err(invalid("the request lacks its private key")),
        (None, None, _) => true,
        (_, Some(private), Some(ca)) => {
            CertificateAuthority::from_pem(ca, &new.public, private).is_ok()
        }
        (_, Some(private), None) => ServiceAccountKey::from_pem(private)
            .is_ok_and(|pair| pair.matches_public_key(&new.public)),
    };
    if !is_pair {
        return Err(invalid("its private key does not match"));
    }
    if kind.ca_kind().is_some() {
        let facts = inspect_certificate(&new.public).ok().filter(|ca| ca.is_ca);
        let facts = facts.ok_or(invalid("it is not a CA certificate"))?;
        if !(facts.not_before..facts.not_after).contains(&now) {
            return Err(KeyRotationError::NotValidNow { kind });
        }
    }
    Ok(new.clone())
}

/// Returns a digest that changes whenever the keys of a scope that a machine trusts or signs with
/// change. The digest covers only public keys.
pub fn keys_in_use_digest(secrets: &ClusterSecrets, scope: RotationScope) -> String {
    let mut text = String::new();
    for kind in scope.kinds() {
        match (kind.ca_kind(), &secrets.service_account) {
            (Some(kind), _) => text.extend(
                secrets
                    .ca(kind)
                    .map(|ca| [ca.trust_bundle().as_pem(), &ca.issuing_certificate].join("\0")),
            ),
            (None, Some(pair)) => text.extend([pair.verification_keys(), pair.public.clone()]),
            (None, None) => {}
        }
    }
    digest(text.as_bytes())
}
