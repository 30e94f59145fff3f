//! Tests the validation of bootstrap tokens and the Secrets rendered for them.

use std::time::{Duration, UNIX_EPOCH};

use super::*;

const TOKEN: &str = "abcdef.0123456789abcdef";

fn new_token(usages: &[&str], groups: &[&str]) -> Result<BootstrapToken, InvalidTokenError> {
    let to_strings = |list: &[&str]| {
        list.iter()
            .map(|word| (*word).to_owned())
            .collect::<Vec<_>>()
    };
    let token = Secret::new(TOKEN.to_owned());
    BootstrapToken::new(
        token,
        None,
        String::new(),
        &to_strings(usages),
        to_strings(groups),
    )
}

/// Returns the decoded data of the token's Secret, sorted by key.
fn data(token: &BootstrapToken) -> Vec<(String, String)> {
    let object = token.to_secret_object();
    let data = object["data"].as_object().unwrap();
    let text = |value: &Value| {
        let bytes = BASE64.decode(value.as_str().unwrap().as_bytes()).unwrap();
        String::from_utf8(bytes).unwrap()
    };
    let mut data: Vec<_> = data
        .iter()
        .map(|(key, value)| (key.clone(), text(value)))
        .collect();
    data.sort();
    data
}

fn pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    list.iter().map(owned).collect()
}

#[test]
fn bootstrap_token_secret_defaults_to_both_usages_and_the_joining_nodes_group() {
    let token = new_token(&[], &[]).unwrap();
    assert_eq!(token.id(), "abcdef");
    assert_eq!(
        token.to_secret_object()["metadata"]["name"],
        "bootstrap-token-abcdef"
    );
    let expected = pairs(&[
        ("auth-extra-groups", JOINING_NODES_GROUP),
        ("token-id", "abcdef"),
        ("token-secret", "0123456789abcdef"),
        ("usage-bootstrap-authentication", "true"),
        ("usage-bootstrap-signing", "true"),
    ]);
    assert_eq!(data(&token), expected);
}

#[test]
fn options_are_stored_in_the_secret_and_debug_output_hides_the_token() {
    let token = BootstrapToken::new(
        Secret::new(TOKEN.to_owned()),
        Some(UNIX_EPOCH + Duration::from_millis(1_795_219_200_900)),
        "for rack 4".to_owned(),
        &["signing".to_owned()],
        Vec::new(),
    )
    .unwrap();
    let expected = pairs(&[
        ("description", "for rack 4"),
        ("expiration", "2026-11-21T00:00:00Z"),
        ("token-id", "abcdef"),
        ("token-secret", "0123456789abcdef"),
        ("usage-bootstrap-signing", "true"),
    ]);
    assert_eq!(data(&token), expected);
    assert!(!format!("{token:?}").contains("0123456789abcdef"));
}

#[test]
fn invalid_tokens_and_options_are_rejected_without_echoing_the_token() {
    for bad in [
        "",
        "abcdef",
        "abcdef.0123456789abcde",
        "ABCDEF.0123456789abcdef",
        "abcdef.0123456789abcdef.a",
        "abcdé.0123456789abcdef",
    ] {
        let token = Secret::new(bad.to_owned());
        let refused = BootstrapToken::new(token, None, String::new(), &[], Vec::new());
        assert_eq!(refused, Err(InvalidTokenError::InvalidFormat), "{bad}");
    }
    assert_eq!(
        new_token(&["signing", TOKEN], &[]),
        Err(InvalidTokenError::UnknownUsage)
    );
    for bad in [
        "system:masters",
        "system:bootstrappers:",
        "system:bootstrappers:a-",
        "system:bootstrappers:A",
        "system:bootstrappers:a,b",
    ] {
        let refused = new_token(&[], &["system:bootstrappers:a", bad]);
        assert_eq!(refused, Err(InvalidTokenError::InvalidGroup(1)), "{bad}");
    }
    assert!(new_token(&[], &[&format!("system:bootstrappers:{}", "a".repeat(256))]).is_ok());
    assert!(new_token(&[], &[&format!("system:bootstrappers:{}", "a".repeat(257))]).is_err());
    let unusable_groups = new_token(&["signing"], &["system:bootstrappers:a"]);
    assert_eq!(unusable_groups, Err(InvalidTokenError::GroupsWithoutAuth));
    for bad in ["two\nlines".to_owned(), "x".repeat(257)] {
        let token = Secret::new(TOKEN.to_owned());
        let refused = BootstrapToken::new(token, None, bad, &[], Vec::new());
        assert_eq!(refused, Err(InvalidTokenError::InvalidDescription));
    }
    let all = [
        InvalidTokenError::InvalidFormat,
        InvalidTokenError::UnknownUsage,
        InvalidTokenError::InvalidGroup(0),
        InvalidTokenError::GroupsWithoutAuth,
        InvalidTokenError::InvalidDescription,
    ];
    assert!(
        all.iter()
            .all(|error| !error.to_string().contains("0123456789abcdef"))
    );
}
