//! Checks the errors and warnings for mistakes in chart entries, values and templates.

use super::*;

fn warnings(values: &str) -> String {
    let file = cluster_file(&format!("chart: ./a, values: {values}")).unwrap();
    file.warnings().join("\n")
}

fn chart(name: &str, template: &str) -> Chart {
    Chart::encode(name, 1, false, &render(template, "", None)).unwrap()
}

#[test]
fn scalars_in_values_are_read_as_in_helm() {
    let file = cluster_file(r#"chart: ./a, values: {a: [y, N, 'N', -0x1, 0X1f, 010, 1_0.5, _1, 0x-1, 1e999, -inf, "\x85"], b: 18446744073709551616}"#).unwrap();
    let values = file.definition.charts[0].values.all.expose();
    let expected =
        r#"{"a":[true,false,"N",-1,31,8,10.5,"_1","0x-1","1e999","-inf","\u0085"],"b":1.8446"#;
    assert!(values.starts_with(expected), "{values}");
}

#[test]
fn ambiguous_keys_in_values_cause_a_warning_with_their_line() {
    for (values, expected) in [
        ("{a: [{on: 1}]}", "in quotes"),
        ("{010: 1}", "in quotes"),
        ("{1.10: 1}", "in quotes"),
        ("{ipam.mode: x}", "contains a dot"),
        ("{a: &a {p: 1}, b: {p: 3, <<: *a}}", "later << merge"),
    ] {
        let text = warnings(values);
        assert!(
            text.contains(expected) && text.contains("cluster.yaml:7"),
            "{text}"
        );
    }
    let clear = "{'on': 1, 80: 1, a: &a {p.q: 1}, b: {<<: [*a, *a], p.q: 3}}";
    assert_eq!(warnings(clear), warnings("{}"));
}

#[test]
fn mistaken_sources_and_values_get_a_specific_hint_without_secrets() {
    for (entry, expected) in [
        (
            "chart: c, repository: 'oci://u:hunter2@r.example/a/'",
            "chart: oci://r.example/a/c",
        ),
        ("chart: cilium/cilium", "chart: cilium and repository:"),
        ("chart: a/c, repository: 'https://a.example'", "chart: c,"),
        ("chart: charts/c", "chart: ./charts/c"),
        (
            r#"chart: ./a, values: "password: hunter2\n""#,
            "remove the |",
        ),
        ("chart: ./a, values: ['password: hunter2']", "remove the |"),
        (
            "chart: ./a, values: {kind: HelmRelease, spec: {}}",
            "spec.values",
        ),
        (
            "chart: ./a, values: {kind: HelmChartConfig, spec: {}}",
            "spec.valuesContent",
        ),
    ] {
        let text = cluster_file(entry).unwrap_err();
        assert!(
            text.contains(expected) && !text.contains("hunter2"),
            "{text}"
        );
    }
}

#[test]
fn sops_include_without_encrypted_values_causes_a_warning() {
    use std::io::Write;
    for (value, is_clear) in [("clear", true), ("ENC[AES256_GCM,data:b,type:str]", false)] {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(
            file,
            "hmac: {value}\nsops:\n  lastmodified: x\n  mac: ENC[AES256_GCM,data:a,type:str]"
        )
        .unwrap();
        let text = warnings(&format!("'{}'", file.path().display()));
        assert_eq!(text.contains("no encrypted value"), is_clear, "{text}");
    }
}

#[test]
fn charts_may_share_only_identical_objects() {
    let mut file = cluster_file("chart: ./a").unwrap();
    let first = chart("first", &config_map("a: b"));
    file.set_charts(&[&first, &chart("demo", &config_map("a: b"))])
        .unwrap();
    let refusal = file.set_charts(&[&first, &chart("demo", &config_map("a: c"))]);
    let text = refusal.unwrap_err().failure.message;
    assert!(
        text.contains("first and demo both render ConfigMap apps/a"),
        "{text}"
    );
}

#[test]
fn chart_that_replaces_coredns_causes_a_warning() {
    let file = cluster_file("chart: ./a").unwrap();
    let own = config_map("a: b");
    let coredns = own.replace("name: a", "name: coredns, namespace: kube-system");
    assert_eq!(file.builtin_warning(&chart("demo", &own)), None);
    let text = file.builtin_warning(&chart("demo", &coredns)).unwrap();
    assert!(text.contains("ConfigMap kube-system/coredns"), "{text}");
}

#[test]
fn invalid_output_names_its_template() {
    let good = format!("---\n# Source: a/templates/good.yaml\n{}", config_map(""));
    for bad in ["a: \"b", "kind: Pod"] {
        let output = format!("{good}---\n# Source: a/templates/bad.yaml\n{bad}\n{good}");
        let error = objects::parse(&output, "apps").map(drop).unwrap_err();
        assert!(
            error.message.starts_with("a/templates/bad.yaml: "),
            "{error}"
        );
    }
}
