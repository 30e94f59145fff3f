//! Checks that input limits from later releases do not apply to stored configs.

use machine_config::{parse_and_validate, parse_stored_config};

const CONFIG: &str = include_str!("documents/accepted/least.yaml");

#[test]
fn alias_limits_do_not_apply_to_a_stored_config() {
    let (open, close) = ("[".repeat(40), "]".repeat(40));
    let deep = format!("a: &a {open}x{close}, b: {open}*a{close}");
    let large = format!(
        "a: &a {}, b: [{}x]",
        "x".repeat(100_000),
        "*a, ".repeat(400)
    );
    let policy = "apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]";
    for aliases in [deep, large] {
        let text =
            format!("{CONFIG}  apiServer:\n    auditPolicy: |\n      {{{policy}, {aliases}}}\n");
        let problems = parse_and_validate(text.as_bytes()).unwrap_err().to_string();
        assert!(problems.contains("alias"), "{problems}");
        parse_stored_config(text.as_bytes()).unwrap();
    }
}

#[test]
fn conflict_marker_in_a_quoted_value_is_valid_in_a_stored_config() {
    let text = "{apiVersion: machined/v1, kind: MachineConfig, machine: {role: worker, hostname: w1}, \
        cluster: {name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, \
        kubernetesVersion: v1.37.0, apiServer: {files: {note: \"a\n>>>>>>> b\"}}}}\n";
    assert!(parse_and_validate(text.as_bytes()).is_err());
    parse_stored_config(text.as_bytes()).unwrap();
}
