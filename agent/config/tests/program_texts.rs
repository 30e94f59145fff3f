//! Checks that a config is rejected if it embeds a file that would prevent the API server from
//! starting.

#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

use machine_config::parse_and_validate;

const MACHINE: &str = "apiVersion: machined/v1
kind: MachineConfig
machine: {role: controlplane, hostname: cp1}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 10.0.2.15
  kubernetesVersion: v1.37.3
  apiServer:
    files: {events.yaml: 'a: b'}
    FIELD: |
      apiVersion: apiserver.config.k8s.io/v1
      kind: KIND
";

/// Returns the validation errors of a config that embeds `text` in this API server field, or an
/// empty string if the config is valid.
fn validation_errors(field: &str, kind: &str, text: &str) -> String {
    let mut config = MACHINE.replace("FIELD", field).replace("KIND", kind);
    for line in text.lines() {
        config += &format!("      {line}\n");
    }
    let read = parse_and_validate(config.as_bytes());
    read.map_or_else(|e| e.to_string(), |_| String::new())
}

#[test]
fn validates_admission_plugin_file_paths_and_pod_security_levels() {
    for (plugin, problem) in [
        ("{name: EventRateLimit, path: events.yaml}", ""),
        (
            "{name: EventRateLimit, path: /etc/kubernetes/files/events.yaml}",
            "",
        ),
        (
            "{name: EventRateLimit, path: /etc/kubernetes/files-of-mine/a.yaml}",
            "",
        ),
        ("{name: EventRateLimit, path: /etc/ssl/certs/mine.yaml}", ""),
        (
            "{name: EventRateLimit, path: limits.yaml}",
            "line 4 of the admission configuration refers to \"limits.yaml\", which does not exist",
        ),
        (
            "{name: PodSecurity, configuration: {defaults: {enforce: baseline, enforce-version: \
             latest, warn: restricted, warn-version: v1.33}}}",
            "",
        ),
        (
            "{name: PodSecurity, configuration: {defaults: {enforce: ''}}}",
            "",
        ),
        (
            "{name: PodSecurity, configuration: {defaults: {enforce: basline}}}",
            "line 4 of the admission configuration has an invalid value for enforce: \"basline\" (privileged, baseline, restricted)",
        ),
        (
            "{name: PodSecurity, configuration: {defaults: {audit-version: 1.33}}}",
            "audit-version: \"1.33\" (use latest, or",
        ),
    ] {
        let text = format!("plugins:\n- {plugin}");
        let found = validation_errors("admissionConfiguration", "AdmissionConfiguration", &text);
        assert!(
            found.contains(problem) && found.is_empty() == problem.is_empty(),
            "{plugin}: {found}"
        );
    }
}

#[test]
fn jwt_issuer_requires_an_https_url_audiences_and_claim_mappings() {
    for (jwt, problem) in [
        (
            "{issuer: {url: 'https://sso.example', audiences: [k]}, claimMappings: {username: {claim: email, prefix: ''}}}",
            "",
        ),
        (
            "{issuer: {url: 'https://sso.example', audiences: [k]}, claimMappings: {username: {expression: claims.sub}}}",
            "",
        ),
        (
            "{issuer: {url: 'https://sso.example', audiences: [k, l], audienceMatchPolicy: \
             MatchAny}, claimMappings: {username: {expression: claims.sub}}}",
            "",
        ),
        (
            "{issuer: {url: 'http://sso.example', audiences: [k]}}",
            "line 4 of the authentication configuration must have an https:// url",
        ),
        (
            "{issuer: {url: 'https://sso.example'}}",
            "must have at least one audience",
        ),
        (
            "{issuer: {url: 'https://sso.example', audiences: [k, l]}}",
            "audienceMatchPolicy: MatchAny",
        ),
        (
            "{issuer: {url: 'https://sso.example', audiences: [k]}}",
            "has no claim mapping for the username",
        ),
        (
            "{issuer: {url: 'https://sso.example', audiences: [k]}, claimMappings: {username: {claim: email}}}",
            "has no prefix in the claim mapping for username",
        ),
        (
            "{issuer: {url: 'https://sso.example', audiences: [k]}, claimMappings: {username: \
             {claim: email, prefix: 'a:'}, groups: {claim: groups}}}",
            "has no prefix in the claim mapping for groups",
        ),
    ] {
        let text = format!("jwt:\n- {jwt}");
        let found = validation_errors(
            "authenticationConfiguration",
            "AuthenticationConfiguration",
            &text,
        );
        assert!(
            found.contains(problem) && found.is_empty() == problem.is_empty(),
            "{jwt}: {found}"
        );
    }
}

#[test]
fn anonymous_auth_values_0_f_and_uppercase_false_parse_the_same_as_false() {
    let (start, _) = MACHINE.split_once("    files:").unwrap();
    let api_server = |value: &str| {
        let text = format!("{start}    extraArgs: [{{name: anonymous-auth, value: '{value}'}}]\n");
        parse_and_validate(text.as_bytes())
            .unwrap()
            .config
            .api_server()
            .clone()
    };
    assert_ne!(api_server("false"), api_server("true"));
    for value in ["0", "f", "F", "FALSE"] {
        assert_eq!(api_server(value), api_server("false"), "{value}");
    }
}
