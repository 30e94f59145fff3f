use super::*;
use crate::generate::replace_encryption_keys_in_yaml;
use crate::{SecretScrubber, parse_and_validate};

const DOCUMENT: &str = include_str!("../../tests/documents/accepted/imported-encryption.yaml");
const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

fn keys_of(document: &str) -> EncryptionKeys {
    parse_and_validate(document.as_bytes())
        .unwrap()
        .secrets
        .unwrap()
        .encryption
}

fn parse(resources: &str, providers: &str) -> Result<EncryptionRules, crate::ValueError> {
    let providers = providers.replace("KEY", KEY);
    EncryptionRules::parse(&format!(
        "kind: EncryptionConfig\nresources:\n- resources: [{resources}]\n  providers: [{providers}]\n"
    ))
}

/// Lists the key names for each resource. `-` is the identity provider.
fn summary(rules: &EncryptionRules) -> Vec<String> {
    let line = |rule: &Rule| {
        let names = rule
            .providers
            .iter()
            .map(|provider| provider.key().map_or("-", |key| key.name.as_str()));
        format!("{}: {}", rule.resource, names.collect::<Vec<_>>().join(" "))
    };
    rules.0.iter().map(line).collect()
}

#[test]
fn own_key_reads_during_a_takeover_and_writes_afterwards() {
    let mut keys = keys_of(DOCUMENT);
    let [during, after] = [true, false].map(|takeover| keys.api_server_rules(takeover));
    assert_eq!(
        summary(&during),
        [
            "secrets: 2 old key1 -",
            "events: - key1",
            "*.*: 2 old key1 -"
        ]
    );
    assert_eq!(
        summary(&after),
        [
            "secrets: key1 2 old -",
            "events: - key1",
            "*.*: key1 2 old -"
        ]
    );
    assert!(during.can_read_writes_of(&after) && after.can_read_writes_of(&during));
    let old = keys.imported.take().unwrap();
    assert!(old.can_read_writes_of(&during) && !old.can_read_writes_of(&after));
    assert_eq!(
        EncryptionRules::parse(after.to_yaml().expose()).unwrap(),
        after
    );
    assert_eq!(summary(&keys.api_server_rules(true)), ["secrets: - key1"]);
}

#[test]
fn last_rotation_step_retires_imported_keys_and_keeps_their_resources_encrypted() {
    let provider = "{aesgcm: {keys: [{name: a, secret: KEY}]}}";
    for (imported, expected) in [
        (parse("secrets", provider).ok(), vec!["secrets: key1 -"]),
        (
            keys_of(DOCUMENT).imported,
            vec!["secrets: key1 -", "events: - key1", "*.*: key1 -"],
        ),
    ] {
        let mut keys = EncryptionKeys {
            imported,
            ..keys_of(DOCUMENT)
        };
        let mut text = Secret::new(DOCUMENT.to_owned());
        for step in 1..=3 {
            let before = keys.api_server_rules(false);
            keys = keys.next_rotation_step().unwrap().1;
            text = replace_encryption_keys_in_yaml(&text, &keys);
            assert_eq!(keys_of(text.expose()), keys);
            assert_eq!(text.expose().contains(KEY), step < 3);
            let after = keys.api_server_rules(false);
            assert!(before.can_read_writes_of(&after) && after.can_read_writes_of(&before));
            assert_eq!(before.keys_removed_in(&after).is_empty(), step < 3);
        }
        assert_eq!(summary(&keys.api_server_rules(false)), expected);
    }
}

#[test]
fn invalid_config_is_refused_with_its_line_and_without_its_keys() {
    for (resources, providers, expected) in [
        (
            "secrets",
            "{kms: {name: vault}}",
            "line 4 of the EncryptionConfiguration: KMS",
        ),
        ("secrets", "{KEY: {}}", "exactly one of"),
        ("secrets", "{aescbc: {keys: []}}", "keys must be a list"),
        ("secrets", "{aescbc: {keys: [{secret: KEY}]}}", "no name"),
        (
            "secrets",
            "{aescbc: {keys: [{name: a, secret: AAAAKEY}]}}",
            "16, 24 or 32",
        ),
        ("secrets", "{KEY", "not valid"),
        ("'*.', secrets", "{identity: {}}", "masks"),
        ("'*'", "{identity: {}}", "this name"),
        ("Secrets", "{identity: {}}", "this name"),
    ] {
        let message = parse(resources, providers).unwrap_err().message;
        assert!(
            message.contains(expected) && !message.contains(KEY),
            "{message}"
        );
    }
}

#[test]
fn imported_keys_are_redacted_and_refused_on_workers() {
    let bundle = parse_and_validate(format!("# {KEY}\n{DOCUMENT}").as_bytes()).unwrap();
    assert!(!bundle.redacted_yaml().contains(KEY) && !format!("{bundle:?}").contains(KEY));
    let scrubbed = SecretScrubber::new(&bundle.secrets).scrub(format!("resources: {KEY}"));
    assert_eq!(scrubbed, "resources: <redacted>");
    let worker = DOCUMENT.replace("role: controlplane", "role: worker");
    let problems = parse_and_validate(worker.as_bytes())
        .unwrap_err()
        .to_string();
    assert!(
        problems.contains("importedEncryption: a worker must not"),
        "{problems}"
    );
}
