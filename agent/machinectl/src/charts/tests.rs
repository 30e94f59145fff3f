mod like_helm;
mod mistakes;
mod real;

use std::path::Path;

use machine_cluster::file::field_changes;
use machine_pki::Secret;

use super::*;
use crate::cluster_file::ClusterFile;

fn cluster_file(chart: &str) -> Result<ClusterFile, String> {
    let text = format!(
        "apiVersion: machined/v1\nkind: Cluster\nname: home\n\
         config: {{cluster: {{virtualIP: 192.0.2.10, kubernetesVersion: v1.37}}}}\n\
         machines: {{cp1: {{role: controlplane, address: 192.0.2.11}}, w1: {{role: worker, address: 192.0.2.21}}}}\n\
         charts:\n  demo: {{{chart}}}\n"
    );
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/charts/cluster.yaml");
    ClusterFile::without_secrets(&path, text.as_bytes()).map_err(|invalid| invalid.failure.message)
}

/// Renders a template in which `RANDOM` stands for a generated word.
fn render(template: &str, random: &str, old: Option<&ChartContent>) -> ChartContent {
    let [mut first, second] = [random, "other"]
        .map(|word| objects::parse(&template.replace("RANDOM", word), "apps").unwrap());
    generated::stabilize(&mut first, &second, old, false, SystemTime::now()).unwrap();
    first
}

fn config_map(data: &str) -> String {
    format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: a}}, data: {{{data}}}}}\n")
}

#[test]
fn invalid_chart_entries_are_reported_with_their_line() {
    for (entry, expected) in [
        ("chart: cilium/cilium", "do not identify a chart"),
        ("chart: 'oci://registry.example/a'", "exact version"),
        (
            "chart: a, repository: 'https://a.example', version: 1.2.x",
            "not an exact version",
        ),
        ("chart: ./a, namespace: A", "namespace is not valid"),
        ("chart: ./a, state: release", "did you mean released"),
        ("chart: ./a, values: missing.yaml", "cannot read"),
        ("chart: ./a, values: [[a]]", "must be a mapping"),
    ] {
        let message = cluster_file(entry).unwrap_err();
        assert!(
            message.contains(expected) && message.contains("cluster.yaml:7"),
            "{message}"
        );
    }
}

#[test]
fn values_merge_as_in_helm_and_reading_the_file_needs_no_chart() {
    let file = cluster_file(
        "chart: ./missing, values: [{a: {b: 1, c: [1], d: '1'}}, {a: {b: null, c: [yes]}}]",
    )
    .unwrap();
    assert_eq!(
        file.definition.charts[0].values.all.expose(),
        r#"{"a":{"b":null,"c":[true],"d":"1"}}"#
    );
}

#[test]
fn only_install_hooks_are_applied_and_only_namespaced_kinds_get_the_namespace() {
    let hooks = [
        "test",
        "pre-delete",
        "post-rollback",
        "pre-upgrade",
        "pre-install",
    ]
    .map(|hook| {
        format!(
            "---\n{{apiVersion: batch/v1, kind: Job, metadata: {{name: {hook}, annotations: \
             {{helm.sh/hook: {hook}}}}}}}\n"
        )
    });
    let text = "{apiVersion: v1, kind: Namespace, metadata: {name: duplicate, name: a}}\n"
        .to_owned()
        + &hooks.concat();
    let content = objects::parse(&text, "apps").unwrap();
    let ids: Vec<_> = content
        .objects
        .iter()
        .map(|object| object.id.as_str())
        .collect();
    assert_eq!(ids, ["Job apps/pre-install", "Namespace a"]);
    assert_eq!(content.skipped_hooks, ["Job pre-upgrade"]);
    let names = [1, 1, 2].map(|limit: u8| {
        let mut content = content.clone();
        content.objects[0].body["spec"]["backoffLimit"] = limit.into();
        objects::name_hook_jobs(&mut content, None).unwrap();
        content.objects[0].body["metadata"]["name"].clone()
    });
    assert!(names[0] == names[1] && names[0] != names[2]);
}

#[test]
fn generated_password_survives_changes_around_it_and_reaches_new_fields() {
    let old = render(
        &config_map("url: 'db://ann:RANDOM@a', file: 'b=bRANDOM'"),
        "kept",
        None,
    );
    let template =
        config_map("url: 'db://bob:RANDOM@b', file: 'a=aRANDOM b=bRANDOM', copy: RANDOM");
    let new = render(&template, "new", Some(&old));
    let expected =
        serde_json::json!({ "url": "db://bob:kept@b", "file": "a=anew b=bkept", "copy": "kept" });
    assert_eq!(new.objects[0].body["data"], expected);
    assert!(render(&template, "third", Some(&new)) == new);
}

#[test]
fn random_checksum_changes_only_with_the_data() {
    let template = |host: &str| {
        config_map(&format!("password: RANDOM, host: {host}"))
            + "---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {template: \
               {metadata: {annotations: {sum: RANDOM}}}}}"
    };
    let old = render(&template("a"), &"a".repeat(64), None);
    let [same, changed] =
        ["a", "b"].map(|host| render(&template(host), &"b".repeat(64), Some(&old)));
    assert_eq!(same.objects[1].body, old.objects[1].body);
    assert_ne!(changed.objects[1].body, old.objects[1].body);
}

#[test]
fn redacted_config_hides_generated_values_but_has_the_record() {
    let mut file = cluster_file("chart: ./demo").unwrap();
    let redacted = |file: &ClusterFile, name: &str| {
        let document = file.document(file.configs.get(name).unwrap()).unwrap();
        document.bundle.redacted_yaml()
    };
    let before = redacted(&file, "cp1");
    let content = render(&config_map("password: RANDOM"), "correct-horse", None);
    let chart = Chart::encode("demo", 3, false, &content).unwrap();
    file.set_charts(&[&chart]).unwrap();
    let after = redacted(&file, "cp1");
    assert!(!after.contains("correct-horse"));
    assert!(field_changes(&before, &after).is_empty());
    let record = ChartRecord::all_in(&after).remove(0);
    assert_eq!(record, chart.record);
    assert!(ChartRecord::all_in(&redacted(&file, "w1")).is_empty());
    assert!(record::Chart::decode(&record).unwrap().content == content);
    assert!(!record::redact(&after).contains(record.payload.expose()));
    let record = ChartRecord {
        payload: Secret::new("AAAA".to_owned()),
        ..record
    };
    let refusal = file.render_chart(
        &file.definition.charts[0],
        Some(&record),
        Regenerate::Nothing,
    );
    assert!(refusal.is_err_and(|invalid| invalid.failure.message.contains("is damaged")));
}

#[test]
fn chart_that_exceeds_the_config_size_is_refused() {
    let content = render(
        &config_map(&format!("a: {}", "x".repeat(1_000_000))),
        "",
        None,
    );
    let chart = Chart::encode("demo", 1, false, &content).unwrap();
    let refusal = cluster_file("chart: ./demo")
        .unwrap()
        .set_charts(&[&chart])
        .unwrap_err();
    assert!(refusal.failure.message.contains("fit in the config of cp1"));
}

#[test]
fn encrypted_value_outside_a_secret_is_redacted_in_the_config() {
    let mut file = cluster_file("chart: ./demo").unwrap();
    let mut content = render(&config_map("site: hunter2"), "", None);
    changes::hide_differences(&mut content, &render(&config_map("site: a"), "", None));
    let chart = Chart::encode("demo", 1, false, &content).unwrap();
    file.set_charts(&[&chart]).unwrap();
    let document = file.document(file.configs.get("cp1").unwrap()).unwrap();
    let shown = record::redact(&document.bundle.redacted_yaml());
    for secret in ["hunter2", chart.record.payload.expose()] {
        assert!(document.stream.expose().contains(secret) && !shown.contains(secret));
    }
}

#[test]
fn name_of_a_confidential_hook_is_salted_and_stable() {
    let job = "{apiVersion: batch/v1, kind: Job, metadata: {name: a, annotations: {helm.sh/hook: pre-install, pin: RANDOM}}}";
    let named = |old: Option<&ChartContent>| {
        let mut content = render(job, "same", None);
        objects::name_hook_jobs(&mut content, old).unwrap();
        content
    };
    let first = named(None);
    assert!(named(Some(&first)) == first);
    assert_ne!(named(None).objects[0].body, first.objects[0].body);
}

#[test]
fn renamed_object_or_key_warns_about_the_new_password() {
    let template = config_map("old: RANDOM");
    let old = Chart::encode("demo", 1, false, &render(&template, "kept", None)).unwrap();
    let warning = |template: String| {
        let content = render(&template, "fresh", Some(&old.content));
        rename_warning(&old, &Chart::encode("demo", 2, false, &content).unwrap())
    };
    let text = warning(config_map("new: RANDOM")).unwrap();
    assert!(text.contains("for [ConfigMap apps/a].data.new"), "{text}");
    assert!(warning(template.replace("name: a", "name: b")).is_some());
    assert_eq!(warning(config_map("old: RANDOM, new: xRANDOM")), None);
    assert_eq!(warning(config_map("new: kept")), None);
}

#[test]
fn config_warnings_follow_the_rendered_charts_and_appear_once() {
    let text = "apiVersion: machined/v1\nkind: Cluster\nname: home\n\
        config: {cluster: {virtualIP: 192.0.2.10, kubernetesVersion: v1.37, allowSchedulingOnControlPlanes: true}}\n\
        machines: {cp1: {role: controlplane, address: 192.0.2.11}, cp2: {role: controlplane, address: 192.0.2.12}}\n\
        charts: {demo: {chart: ./demo}}\n";
    let mut file =
        ClusterFile::without_secrets(Path::new("cluster.yaml"), text.as_bytes()).unwrap();
    let without_charts = file.warnings().len();
    for (data, added) in [
        ("a: metallb.io", 1),
        ("a: metallb.io, password: RANDOM", 1),
        ("a: metallb.io --ignore-exclude-lb", 0),
    ] {
        let content = render(&config_map(data), "hunter2", None);
        let chart = Chart::encode("demo", 1, false, &content).unwrap();
        file.set_charts(&[&chart]).unwrap();
        let warnings = file.warnings();
        assert_eq!(warnings.len(), without_charts + added, "{warnings:?}");
        let shown = warnings.join("\n");
        let expected = "cp1, cp2: control planes run workloads, but MetalLB";
        assert_eq!(shown.matches(expected).count(), added, "{shown}");
        assert!(!shown.contains("hunter2"));
    }
}
