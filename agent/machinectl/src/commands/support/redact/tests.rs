use super::*;

fn redacted(text: &str) -> String {
    Redactor::default().redact(text)
}

#[test]
fn every_redaction_regex_compiles() {
    assert_eq!(SECRET_PATTERNS.len(), 6);
    assert!(SECRET_KEY_VALUE.is_some() && BASE64_PEM.is_some());
}

#[test]
fn passwords_tokens_and_keys_are_redacted_and_the_surrounding_text_is_kept() {
    let key = BASE64.encode(b"-----BEGIN EC PRIVATE KEY-----\nMHcCAQEEIB\n");
    for (text, expected) in [
        (
            "pull https://ann:hunter2@registry.example/v2: 401",
            "pull https://ann:<redacted>@registry.example/v2: 401",
        ),
        (
            r#"Authorization:[Basic YW5uOmh1bnRlcjI=] Accept:[*/*]"#,
            r#"Authorization:[Basic <redacted>] Accept:[*/*]"#,
        ),
        ("sent bearer 0123456789abcdef0123", "sent bearer <redacted>"),
        (
            "got eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJrIn0.c2lnbmVk today",
            "got <redacted> today",
        ),
        (
            "join with abcdef.0123456789abcdef now",
            "join with abcdef.<redacted> now",
        ),
        (
            "machined: enrolment code BDGN3-Q5C6R-RBQG2-ZAR0X",
            "machined: enrolment code <redacted>",
        ),
        ("password: hunter2", "password: <redacted>"),
        (
            "registryPassword = 'correct horse'",
            "registryPassword = <redacted>",
        ),
        (
            r#"{"token":"a b\"c","user":"ann"}"#,
            r#"{"token":<redacted>,"user":"ann"}"#,
        ),
        (
            r#"{\"password\":\"hunter2\",\"user\":\"ann\"}"#,
            r#"{\"password\":<redacted>,\"user\":\"ann\"}"#,
        ),
        (
            "--bootstrap-token=x7 --v=2",
            "--bootstrap-token=<redacted> --v=2",
        ),
        (
            &format!("client-key-data: {key}"),
            "client-key-data: <redacted>",
        ),
        (&format!("tls.key: {key}"), "tls.key: <redacted>"),
    ] {
        assert_eq!(redacted(text), expected);
    }
}

#[test]
fn private_keys_are_redacted_in_pem_log_and_json_form() {
    let whole = "a\n-----BEGIN PRIVATE KEY-----\nMIGHAgEA\n-----END PRIVATE KEY-----\nb\n";
    let clean = redacted(whole);
    assert!(
        !clean.contains("MIGH") && clean.starts_with("a\n"),
        "{clean}"
    );
    assert!(clean.ends_with("-----END PRIVATE KEY-----\nb\n"), "{clean}");
    let log = "09:00 -----BEGIN RSA PRIVATE KEY-----\n09:00 MIGHAgEA\n09:00 AAECAwQF\n\
               09:00 -----END RSA PRIVATE KEY-----\n09:01 next\n";
    let clean = redacted(log);
    assert!(
        !clean.contains("MIGH") && !clean.contains("AAEC"),
        "{clean}"
    );
    assert!(clean.contains("09:01 next"), "{clean}");
    let in_json =
        r#"{"content":"-----BEGIN PRIVATE KEY-----\nMIGHAgEA\n-----END PRIVATE KEY-----\n","n":1}"#;
    let clean = redacted(in_json);
    assert!(
        !clean.contains("MIGH") && clean.ends_with("\"n\":1}"),
        "{clean}"
    );
    // If the end of the log cuts off a key, at most one key's length is redacted.
    let cut = format!(
        "-----BEGIN PRIVATE KEY-----\nMIGHAgEA\n{}last",
        "é \n".repeat(5000)
    );
    let clean = redacted(&cut);
    assert!(!clean.contains("MIGH") && clean.ends_with("last"));
}

#[test]
fn text_without_secrets_is_not_redacted() {
    let certificate =
        BASE64.encode(b"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n");
    for text in [
        "automountServiceAccountToken: true",
        "--token-auth-file=/etc/tokens",
        "--tls-private-key-file=/etc/kubernetes/pki/apiserver.key",
        "secrets \"demo\" not found",
        "token: <redacted>",
        "secret:\n  secretName: web",
        "machined_certificate_end_seconds{certificate=\"apiserver\"} 1798000000",
        "basic auth is off",
        "-----BEGIN CERTIFICATE-----\nMIIBszCC\n-----END CERTIFICATE-----",
        &format!("certificate-authority-data: {certificate}"),
        "sha256:0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f",
    ] {
        assert_eq!(redacted(text), text);
    }
}

#[test]
fn base64_line_of_a_known_private_key_is_redacted_without_its_pem_markers() {
    let key = Secret::new(
        "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqG\n-----END PRIVATE KEY-----\n".into(),
    );
    let clean = Redactor::with_known_key(&key).redact("odd MIGHAgEAMBMGByqG line");
    assert_eq!(clean, "odd <redacted> line");
}
