//! Models the API server's `EncryptionConfiguration`, and combines an imported one with the
//! cluster's own keys.

mod decrypt;
mod parse;
#[cfg(test)]
mod tests;

use data_encoding::BASE64_MIME_PERMISSIVE;
use machine_pki::Secret;

use crate::secrets::EncryptionKeys;

const SECRETS: &str = "secrets";

/// The name of all the cluster's own keys. The name is stored with the data, and a machine cannot
/// know which name another machine gave to a key.
const OWN_KEY_NAME: &str = "key1";

/// An algorithm with which the API server encrypts values in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncryptionCipher {
    AesCbc,
    AesGcm,
    Secretbox,
}

impl EncryptionCipher {
    fn provider_name(self) -> &'static str {
        match self {
            Self::AesCbc => "aescbc",
            Self::AesGcm => "aesgcm",
            Self::Secretbox => "secretbox",
        }
    }
}

/// One key of an encryption provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProviderKey {
    pub cipher: EncryptionCipher,
    name: String,
    /// The key in base64.
    pub secret: Secret,
}

impl ProviderKey {
    /// Returns the prefix of the etcd values that this key has encrypted.
    #[must_use]
    pub fn value_prefix(&self) -> String {
        format!("k8s:enc:{}:v1:{}:", self.cipher.provider_name(), self.name)
    }

    /// Decodes the key as leniently as the API server does. The caller should zero the result.
    #[must_use]
    pub fn decode(&self) -> Option<Vec<u8>> {
        BASE64_MIME_PERMISSIVE
            .decode(self.secret.expose().trim().as_bytes())
            .ok()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Provider {
    Identity,
    Key(ProviderKey),
}

impl Provider {
    fn key(&self) -> Option<&ProviderKey> {
        match self {
            Self::Identity => None,
            Self::Key(key) => Some(key),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    /// `RESOURCE`, `RESOURCE.GROUP`, or one of the wildcards `*.`, `*.GROUP` and `*.*`.
    resource: String,
    /// The first provider writes, and all providers read. An imported rule without providers
    /// encrypts with the cluster's own keys alone.
    providers: Vec<Provider>,
}

impl Rule {
    fn covers(&self, resource: &str) -> bool {
        let group = resource.split_once('.').map_or("", |(_, group)| group);
        let wildcard = self.resource.strip_prefix("*.");
        self.resource == resource || wildcard.is_some_and(|own| own == "*" || own == group)
    }

    fn encrypts(&self) -> bool {
        self.providers.first() != Some(&Provider::Identity)
    }

    fn keys(&self) -> impl Iterator<Item = &ProviderKey> {
        self.providers.iter().filter_map(Provider::key)
    }
}

/// The encryption providers for each resource. The first rule that covers a resource applies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EncryptionRules(Vec<Rule>);

impl EncryptionRules {
    fn providers_for(&self, resource: &str) -> &[Provider] {
        static UNENCRYPTED: [Provider; 1] = [Provider::Identity];
        let rule = self.0.iter().find(|rule| rule.covers(resource));
        rule.map_or(UNENCRYPTED.as_slice(), |rule| rule.providers.as_slice())
    }

    fn has_key(&self, resource: &str, key: &ProviderKey) -> bool {
        self.providers_for(resource)
            .iter()
            .any(|provider| provider.key() == Some(key))
    }

    fn other_rules(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().filter(|rule| rule.resource != SECRETS)
    }

    /// Returns the keys of all rules.
    pub fn keys(&self) -> impl Iterator<Item = &ProviderKey> {
        self.0.iter().flat_map(Rule::keys)
    }

    /// Returns the keys that decrypt Secrets.
    pub fn keys_for_secrets(&self) -> impl Iterator<Item = &ProviderKey> {
        self.providers_for(SECRETS).iter().filter_map(Provider::key)
    }

    /// Returns the keys that decrypt at least one resource other than Secrets.
    pub fn keys_for_other_resources(&self) -> impl Iterator<Item = &ProviderKey> {
        self.other_rules().flat_map(Rule::keys)
    }

    /// Returns the resources and wildcards that have a rule, except `secrets`.
    pub fn other_resources(&self) -> impl Iterator<Item = &str> {
        self.other_rules().map(|rule| rule.resource.as_str())
    }

    /// Whether an API server with these rules can read everything that one with `writer` writes.
    #[must_use]
    pub fn can_read_writes_of(&self, writer: &Self) -> bool {
        self.0.iter().chain(&writer.0).all(|rule| {
            let written = writer
                .providers_for(&rule.resource)
                .first()
                .and_then(Provider::key);
            written.is_none_or(|key| self.has_key(&rule.resource, key))
        })
    }

    /// Returns each resource and key that these rules decrypt it with, but `new` does not.
    #[must_use]
    pub fn keys_removed_in<'a>(&'a self, new: &'a Self) -> Vec<(&'a str, &'a ProviderKey)> {
        let mut removed = Vec::new();
        for rule in self.0.iter().chain(&new.0) {
            let resource = rule.resource.as_str();
            for key in self
                .providers_for(resource)
                .iter()
                .filter_map(Provider::key)
            {
                if !new.has_key(resource, key) {
                    removed.push((resource, key));
                }
            }
        }
        removed
    }

    /// Removes the keys from imported rules, but keeps the choice of encrypted resources. Returns
    /// `None` if only Secrets are encrypted, which needs no rule.
    pub(crate) fn without_keys(&self) -> Option<Self> {
        let rules = self.other_rules().map(|rule| Rule {
            resource: rule.resource.clone(),
            providers: if rule.encrypts() {
                Vec::new()
            } else {
                vec![Provider::Identity]
            },
        });
        let rules: Vec<_> = rules.collect();
        rules.iter().any(Rule::encrypts).then_some(Self(rules))
    }

    /// Serializes the rules as an `EncryptionConfiguration`.
    #[must_use]
    pub fn to_yaml(&self) -> Secret {
        // Allocate enough up front: a reallocation would leave copies of the keys in memory.
        let mut text = String::with_capacity(512 * (1 + self.0.len() + self.keys().count()));
        text.push_str(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n",
        );
        for rule in &self.0 {
            let resource = quote_name(&rule.resource);
            let list = if rule.providers.is_empty() { " []" } else { "" };
            text.extend([
                "- resources:\n  - ",
                resource.as_str(),
                "\n  providers:",
                list,
                "\n",
            ]);
            for provider in &rule.providers {
                let Some(key) = provider.key() else {
                    text.push_str("  - identity: {}\n");
                    continue;
                };
                let (name, secret) = (quote_name(&key.name), key.secret.expose());
                // Base64 without padding could be read as a number.
                let quote = if secret.contains('=') { "" } else { "\"" };
                text.extend(["  - ", key.cipher.provider_name(), ":\n      keys:\n"]);
                text.extend(["      - name: ", name.as_str(), "\n"]);
                text.extend(["        secret: ", quote, secret, quote, "\n"]);
            }
        }
        Secret::new(text)
    }
}

/// Quotes imported names, which may look like YAML numbers or aliases.
fn quote_name(name: &str) -> String {
    match name {
        SECRETS | OWN_KEY_NAME => name.to_owned(),
        _ => serde_json::Value::from(name).to_string(),
    }
}

impl EncryptionKeys {
    /// Returns the rules for the API server.
    ///
    /// During a takeover, the API server writes as the old API servers do. Otherwise it encrypts
    /// Secrets, and all resources that the old cluster encrypted, with the cluster's own key. It
    /// reads with the same keys in both cases, so control planes can switch one at a time.
    #[must_use]
    pub fn api_server_rules(&self, during_takeover: bool) -> EncryptionRules {
        let own = self.all_decryption_keys().map(|secret| {
            Provider::Key(ProviderKey {
                cipher: EncryptionCipher::Secretbox,
                name: OWN_KEY_NAME.to_owned(),
                secret: secret.clone(),
            })
        });
        let own: Vec<_> = own.collect();
        let imported = self.imported.clone().unwrap_or_default();
        // This rule comes first, because the API server refuses a rule that a wildcard masks.
        let mut rules = vec![Rule {
            resource: SECRETS.to_owned(),
            providers: imported.providers_for(SECRETS).to_vec(),
        }];
        rules.extend(imported.other_rules().cloned());
        let writes_with_own_key = self.key.is_some() && !during_takeover;
        for rule in &mut rules {
            let is_encrypted = rule.resource == SECRETS || rule.encrypts();
            rule.providers.extend_from_slice(&own);
            if writes_with_own_key && is_encrypted {
                rule.providers.rotate_right(own.len());
            }
            if !rule.providers.contains(&Provider::Identity) {
                rule.providers.push(Provider::Identity);
            }
        }
        EncryptionRules(rules)
    }

    /// Returns the keys in `importedEncryption`, in base64.
    pub fn imported_keys(&self) -> impl Iterator<Item = &Secret> {
        self.imported
            .iter()
            .flat_map(EncryptionRules::keys)
            .map(|key| &key.secret)
    }

    /// Returns the resources and wildcards in `importedEncryption`, except `secrets`.
    pub fn other_resources(&self) -> impl Iterator<Item = &str> {
        self.imported
            .iter()
            .flat_map(EncryptionRules::other_resources)
    }

    /// Returns the command that rewrites every encrypted object unchanged, so that the API server
    /// encrypts it again with the current key.
    #[must_use]
    pub fn rewrite_command(&self) -> String {
        let mut resources = vec![SECRETS];
        resources.extend(self.other_resources());
        let mut resources = resources.join(",");
        if resources.contains('*') {
            resources = "\"$(kubectl api-resources --verbs=list,update -o name | paste -sd, -)\""
                .to_owned();
        }
        format!("kubectl get {resources} -A -o json | kubectl replace -f -")
    }
}
