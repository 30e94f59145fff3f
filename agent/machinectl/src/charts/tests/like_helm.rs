//! Checks that charts behave as under Helm, or get a warning where they cannot.

use serde_json::json;

use super::*;

fn warnings(template: &str, random: &str) -> String {
    let chart = Chart::encode("demo", 1, false, &render(template, random, None)).unwrap();
    chart.warnings().join("\n")
}

#[test]
fn last_duplicate_variable_wins_unless_the_first_is_used() {
    let parse = |last: &str| {
        let variables =
            format!("[{{name: A, value: a}}, {{name: B}}, {{name: A, value: '{last}'}}]");
        let pod = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: a}}, spec: {{containers: [{{env: {variables}}}]}}}}"
        );
        objects::parse(&pod, "apps")
            .map(|content| content.objects[0].body["spec"]["containers"][0]["env"].clone())
    };
    assert_eq!(
        parse("b").unwrap(),
        json!([{ "name": "B" }, { "name": "A", "value": "b" }])
    );
    assert!(
        parse("$(A):b")
            .unwrap_err()
            .message
            .contains("variable A twice")
    );
}

#[test]
fn hooks_and_the_keep_policy_ignore_case() {
    let text = "{apiVersion: v1, kind: Secret, metadata: {name: a, annotations: {helm.sh/hook: \
                Pre-Install, helm.sh/resource-policy: Keep}}}";
    let content = objects::parse(text, "apps").unwrap();
    assert!(objects::is_left_to_helm(&content.objects[0].body, false));
}

#[test]
fn random_checksum_follows_a_config_map_without_generated_values() {
    let workload = |level: &str| {
        let text = config_map(&format!("level: {level}"))
            + "---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: a}, spec: {template: \
               {metadata: {annotations: {sum: RANDOM}}}}}";
        render(&text, &"a".repeat(64), None).objects.remove(1).body
    };
    assert_ne!(workload("info"), workload("debug"));
}

#[test]
fn job_named_after_the_revision_and_a_file_that_counts_as_generated_cause_warnings() {
    let job =
        |name: &str| format!("{{apiVersion: batch/v1, kind: Job, metadata: {{name: {name}}}}}");
    assert!(warnings(&job("migrate-1"), "").contains("Job apps/migrate-1 keeps its name"));
    assert_eq!(warnings(&job("migrate"), ""), "");
    let file = config_map(r#"app.ini: "key = RANDOM\nhost = a""#);
    assert!(
        warnings(&file, "a!b?c").contains("[ConfigMap apps/a].data.app.ini counts as generated")
    );
    assert_eq!(warnings(&file, "abc"), "");
    assert_eq!(warnings(&config_map("key: 'RANDOM'"), "a!b?c"), "");
}

#[test]
fn charts_in_different_namespaces_conflict_over_a_cluster_scoped_custom_resource() {
    let has_conflict = |scope: &str, sizes: [u8; 2]| {
        let [first, second] = [("one", sizes[0]), ("two", sizes[1])].map(|(name, size)| {
            let text = format!(
                "{{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {{name: pools}}, spec: {{group: a.example, scope: {scope}, names: {{kind: Pool}}}}}}\n\
                 ---\n{{apiVersion: a.example/v1, kind: Pool, metadata: {{name: main}}, size: {size}}}"
            );
            Chart::encode(name, 1, false, &objects::parse(&text, name).unwrap()).unwrap()
        });
        conflicts::between_charts(&[&first, &second]).is_some()
    };
    assert!(has_conflict("Cluster", [1, 2]));
    assert!(!has_conflict("Cluster", [1, 1]) && !has_conflict("Namespaced", [1, 2]));
}

#[test]
fn object_of_a_removed_built_in_api_is_refused() {
    let check = |version: &str| {
        let text = format!(
            "{{apiVersion: policy/{version}, kind: PodDisruptionBudget, metadata: {{name: a}}}}"
        );
        objects::check_built_in_apis(&render(&text, "", None), 37)
    };
    check("v1").unwrap();
    assert!(
        check("v1beta1")
            .unwrap_err()
            .message
            .contains("policy/v1beta1")
    );
}
