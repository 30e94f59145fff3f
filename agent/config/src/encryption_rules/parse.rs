//! Parses and validates an `EncryptionConfiguration`. Errors never quote the text, which has keys.

use machine_pki::Secret;

use super::{EncryptionCipher, EncryptionRules, Provider, ProviderKey, Rule};
use crate::problem::ValueError;
use crate::yaml::{YamlNode, YamlValue, parse_expanding_aliases};

const HINT: &str = "use the file that the old API servers' --encryption-provider-config flag names";

/// Limits the number of resource and key pairs, because each resource gets a copy of its keys.
const MAX_ENTRIES: usize = 1000;

impl EncryptionRules {
    /// Parses an `EncryptionConfiguration` in YAML or JSON.
    ///
    /// # Errors
    ///
    /// Fails if the text is invalid or has a KMS provider.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let mut problems = Vec::new();
        let documents = parse_expanding_aliases(text, &mut problems);
        if let Some(problem) = problems.first() {
            return Err(error_at(problem.line, "the YAML is not valid"));
        }
        let root = documents.iter().find(|document| !document.is_null());
        // Talos and older guides use the legacy kind, which the API server still accepts.
        let root = root.filter(|root| {
            matches!(
                text_field(root, "kind"),
                "EncryptionConfiguration" | "EncryptionConfig"
            )
        });
        let root = root.ok_or_else(|| error_at(1, "kind must be EncryptionConfiguration"))?;
        let (mut rules, mut entries) = (Self::default(), 0);
        for entry in required_list(root, "resources")? {
            let Some(YamlValue::List(nodes)) = entry.get("providers").map(|node| &node.body) else {
                return Err(error_at(entry.place.line, "providers must be a list"));
            };
            let mut providers: Vec<Provider> = Vec::new();
            for node in nodes {
                providers.extend(parse_provider(node)?);
            }
            for resource in required_list(entry, "resources")? {
                entries += providers.len().max(1);
                if entries > MAX_ENTRIES {
                    let problem =
                        format!("there are more than {MAX_ENTRIES} pairs of a resource and a key");
                    return Err(error_at(resource.place.line, &problem));
                }
                rules.add(resource, &providers)?;
            }
        }
        Ok(rules)
    }

    fn add(&mut self, node: &YamlNode, providers: &[Provider]) -> Result<(), ValueError> {
        let resource = canonical_resource(node.text().unwrap_or_default()).ok_or_else(|| {
            error_at(
                node.place.line,
                "the API server cannot encrypt a resource with this name",
            )
        })?;
        match self.0.iter_mut().find(|rule| rule.covers(resource)) {
            Some(rule) if rule.resource.starts_with('*') => {
                return Err(error_at(
                    node.place.line,
                    "an earlier wildcard masks this resource",
                ));
            }
            // The API server joins the providers of a resource that is listed twice.
            Some(rule) => rule.providers.extend_from_slice(providers),
            None => self.0.push(Rule {
                resource: resource.to_owned(),
                providers: providers.to_vec(),
            }),
        }
        Ok(())
    }
}

/// Removes the optional dot after a core resource. Returns `None` if the name is not allowed.
fn canonical_resource(text: &str) -> Option<&str> {
    let is_name = |part: &str| {
        part.bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
    };
    match text.split_once('.').unwrap_or((text, "")) {
        ("" | "apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", _)
        | (_, "events.k8s.io" | "extensions") => None,
        ("*", group) => (text != "*" && (group == "*" || is_name(group))).then_some(text),
        (name, "") => is_name(name).then_some(name),
        _ => is_name(text).then_some(text),
    }
}

/// Returns one provider for each key. The API server tries every provider whose prefix matches a
/// value, so this is equivalent to one provider with several keys.
fn parse_provider(node: &YamlNode) -> Result<Vec<Provider>, ValueError> {
    let mut set: Vec<(&str, &YamlNode)> = Vec::new();
    if let YamlValue::Map(entries) = &node.body {
        let entries = entries.iter().filter(|(_, settings)| !settings.is_null());
        set.extend(
            entries.map(|(key, settings)| (key.text.as_deref().unwrap_or_default(), settings)),
        );
    }
    let (cipher, settings) = match set[..] {
        [("identity", _)] => return Ok(vec![Provider::Identity]),
        [("aescbc", settings)] => (EncryptionCipher::AesCbc, settings),
        [("aesgcm", settings)] => (EncryptionCipher::AesGcm, settings),
        [("secretbox", settings)] => (EncryptionCipher::Secretbox, settings),
        [("kms", _)] => {
            let hint = "on the old API servers, make a secretbox provider the first, rewrite all \
                        encrypted resources and remove the kms provider; then import again";
            return Err(
                error_at(node.place.line, "KMS encryption is not supported").with_hint(hint)
            );
        }
        _ => {
            let problem =
                "a provider must be exactly one of aescbc, aesgcm, secretbox and identity";
            return Err(error_at(node.place.line, problem));
        }
    };
    required_list(settings, "keys")?
        .iter()
        .map(|key| parse_key(cipher, key))
        .collect()
}

fn parse_key(cipher: EncryptionCipher, node: &YamlNode) -> Result<Provider, ValueError> {
    let key = ProviderKey {
        cipher,
        name: text_field(node, "name").to_owned(),
        secret: Secret::new(text_field(node, "secret").split_whitespace().collect()),
    };
    let problem = match (cipher, key.decode().map(|bytes| bytes.len())) {
        _ if key.name.is_empty() => "the key has no name",
        (_, Some(32)) | (EncryptionCipher::AesCbc | EncryptionCipher::AesGcm, Some(16 | 24)) => {
            return Ok(Provider::Key(key));
        }
        (EncryptionCipher::Secretbox, _) => "a secretbox key must be 32 bytes in base64",
        _ => "an AES key must be 16, 24 or 32 bytes in base64",
    };
    Err(error_at(node.place.line, problem))
}

fn text_field<'a>(node: &'a YamlNode, name: &str) -> &'a str {
    node.get(name).and_then(YamlNode::text).unwrap_or_default()
}

fn required_list<'a>(node: &'a YamlNode, name: &str) -> Result<&'a [YamlNode], ValueError> {
    let entries = node.get(name).map(YamlNode::list_entries);
    entries
        .filter(|entries| !entries.is_empty())
        .ok_or_else(|| {
            error_at(
                node.place.line,
                &format!("{name} must be a list with at least one entry"),
            )
        })
}

fn error_at(line: usize, problem: &str) -> ValueError {
    ValueError::new(format!(
        "line {line} of the EncryptionConfiguration: {problem}"
    ))
    .with_hint(HINT)
}
