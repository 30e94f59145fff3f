use machine_config::{ConfigBundle, parse_and_validate};

use super::*;

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

/// Returns a control plane's config with more lines in its `machine` and `cluster` sections.
fn bundle(machine: &str, cluster: &str) -> ConfigBundle {
    let text = DOCUMENT
        .replace("kubernetesVersion: v1.20.2", "kubernetesVersion: v1.37.0")
        .replacen("machine:\n", &format!("machine:\n  {machine}\n"), 1)
        .replacen("\ncluster:\n", &format!("\ncluster:\n  {cluster}\n"), 1);
    parse_and_validate(text.as_bytes()).unwrap()
}

fn checks_of(new: &ConfigBundle, old: Option<&ConfigBundle>) -> Vec<SettingsCheck> {
    let secrets = new.secrets.as_ref().unwrap();
    settings_checks(&new.config, old.map(|old| &old.config), secrets, false)
}

fn findings(checks: &[SettingsCheck], error: &str) -> CheckFindings {
    let verdict = CheckVerdict {
        refused: error.to_owned(),
        ..CheckVerdict::default()
    };
    CheckFindings::new(checks, &[verdict])
}

#[test]
fn only_components_with_changed_extra_settings_are_checked() {
    let components = |new: &ConfigBundle, old: Option<&ConfigBundle>| -> Vec<String> {
        let checks = checks_of(new, old).into_iter();
        checks.map(|check| check.component).collect()
    };
    let pods = "kubelet: {extraConfig: {maxPods: 50}}";
    let (plain, one) = (bundle("", ""), bundle(pods, ""));
    let two = bundle(pods, "scheduler: {extraArgs: {v: '2'}}");
    assert!(components(&plain, None).is_empty());
    assert_eq!(components(&two, None), ["kube-scheduler", "kubelet"]);
    assert_eq!(components(&two, Some(&one)), ["kube-scheduler"]);
    assert!(components(&two, Some(&two)).is_empty());
    assert!(components(&plain, Some(&two)).is_empty());
}

#[test]
fn check_contains_no_key_of_the_cluster() {
    let config = bundle("", "apiServer: {extraArgs: {v: '2'}}");
    let checks = checks_of(&config, None);
    let placeholders = &checks[0].placeholders;
    assert_eq!(
        placeholders["/etc/kubernetes/pki/sa.key"],
        Placeholder::PrivateKey
    );
    let text = serde_json::to_string(&checks).unwrap();
    assert!(!text.contains("-----BEGIN"), "{text}");
}

#[test]
fn component_from_a_registry_has_no_program_to_check_with() {
    let config = bundle(
        "kubelet: {extraConfig: {maxPods: 50}}",
        "image: registry.example\n  apiServer: {extraArgs: {v: '2'}}",
    );
    let programs: Vec<_> = (checks_of(&config, None).into_iter())
        .map(|check| check.program)
        .collect();
    assert_eq!(
        programs,
        [None, Some("/usr/lib/kubernetes/bin/kubernetes".to_owned())]
    );
}

#[test]
fn refusal_names_the_field_that_the_message_is_about() {
    let policy = "'{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}'";
    let settings = format!(
        "apiServer: {{auditPolicy: {policy}, files: {{a.yaml: x}}, extraArgs: {{v: '2', \
         event-ttl: 1h, oidc-issuer-url: 'https://id.example'}}}}"
    );
    let checks = checks_of(&bundle("", &settings), None);
    for (error, field) in [
        (
            "oidc-issuer-url and oidc-client-id must be specified together",
            ".extraArgs.oidc-issuer-url",
        ),
        (
            "invalid argument for \"--event-ttl\"",
            ".extraArgs.event-ttl",
        ),
        (
            "loading audit policy file: rules[0].resources",
            ".auditPolicy",
        ),
        ("cannot parse /etc/kubernetes/files/a.yaml", ".files.a.yaml"),
        (
            "cannot reach https://id.example",
            ".extraArgs.oidc-issuer-url",
        ),
        (
            "any oidc-* flags need a client",
            ".extraArgs.oidc-issuer-url",
        ),
        (
            "--event-ttl excludes --oidc-issuer-url",
            ".extraArgs.event-ttl",
        ),
        ("--vmodule and v are invalid", ""),
    ] {
        let refused = findings(&checks, error).refused;
        assert_eq!(
            refused[0].field,
            format!("cluster.apiServer{field}"),
            "{error}"
        );
        assert!(refused[0].message.ends_with(error));
    }
}

#[test]
fn missing_file_is_a_warning_only_in_a_volume_or_an_extension() {
    let volume = "apiServer: {extraVolumes: [{name: a, hostPath: /var/a, mountPath: /etc/sso}]}";
    let checks = checks_of(&bundle("", volume), None);
    let counts = |error| {
        let found = findings(&checks, error);
        (found.refused.len(), found.not_checked.len())
    };
    assert_eq!(
        counts("open /etc/sso/ca.crt: no such file or directory"),
        (0, 1)
    );
    assert_eq!(
        counts("open /etc/other/ca.crt: no such file or directory"),
        (1, 0)
    );
    for error in [
        "open /usr/share/corp/ca.crt: no such file or directory",
        "open /etc/ssl/certs/machined-trusted.pem: no such file or directory",
        "tracing-config-file /etc/sso/tracing.yaml does not exist",
    ] {
        assert_eq!(counts(error), (0, 1), "{error}");
    }
    assert_eq!(counts("/etc/sso/ca.crt has no certificate"), (1, 0));
    assert_eq!(counts(""), (0, 0));
}

#[test]
fn message_of_a_component_becomes_one_short_line() {
    let checks = checks_of(&bundle("", "scheduler: {extraArgs: {v: '2'}}"), None);
    let error = format!("first\n\u{1b}[2Jsecond {}", "é".repeat(9000));
    let message = findings(&checks, &error).refused.remove(0).message;
    assert!(
        message.contains("first [2Jsecond") && message.chars().count() < 1300,
        "{message}"
    );
}

#[test]
fn message_does_not_quote_a_whole_file() {
    let settings = "apiServer: {files: {a.yaml: 'token: hunter2'}}";
    let checks = checks_of(&bundle("", settings), None);
    let error = "Object 'Kind' is missing in 'token: hunter2'";
    let message = findings(&checks, error).refused.remove(0).message;
    assert!(message.ends_with("is missing in the file"), "{message}");
}
