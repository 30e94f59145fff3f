//! Turns the output of `helm template` into the objects that machines apply.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::ValueError;
use machine_config::syntax::{YamlNode, parse_expanding_aliases};
use machine_plan::formats::digest::digest;
use machine_plan::formats::yaml::parse_documents;
use machine_plan::render::format_kind_and_name;
use serde_json::Value;

use super::record::{ChartContent, ChartObject};

/// The built-in kinds without a namespace that charts contain. An object of any other such kind
/// gets a namespace, which the API server ignores.
#[rustfmt::skip]
const CLUSTER_SCOPED_KINDS: [&str; 19] = [
    "APIService", "CSIDriver", "ClusterRole", "ClusterRoleBinding", "CustomResourceDefinition",
    "DeviceClass", "FlowSchema", "IngressClass", "MutatingAdmissionPolicy",
    "MutatingAdmissionPolicyBinding", "MutatingWebhookConfiguration", "Namespace",
    "PersistentVolume", "PriorityClass", "RuntimeClass", "StorageClass", "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding", "ValidatingWebhookConfiguration",
];

/// Leaves room for a hyphen and a digest in a Job's name, which may have 63 characters.
const MAX_HOOK_NAME_LENGTH: usize = 54;

/// Precedes the template's path at the start of each document in Helm's output.
const SOURCE_HEADER: &str = "---\n# Source: ";

/// Parses Helm's output. Of the hooks, only those that run at installation remain.
pub(super) fn parse(text: &str, namespace: &str) -> Result<ChartContent, ValueError> {
    let mut bodies = Vec::new();
    for part in split_by_template(text) {
        let objects = read_objects(part).map_err(|error| name_template(part, error))?;
        bodies.extend(objects.into_iter().map(|body| (part, body)));
    }
    bodies.sort_by_key(|(_, body)| !has_hook(body, "pre-install"));
    let mut content = ChartContent {
        namespace: namespace.to_owned(),
        ..ChartContent::default()
    };
    for (part, mut body) in bodies {
        if hooks(&body).is_some() && !has_hook(&body, "-install") {
            if has_hook(&body, "-upgrade") {
                content.skipped_hooks.push(format_kind_and_name(&body));
            }
            continue;
        }
        check_object(&body).map_err(|error| name_template(part, error))?;
        set_namespace(&mut body, namespace);
        drop_overridden_variables(&mut body).map_err(|error| name_template(part, error))?;
        let id = format_kind_and_name(&body);
        content
            .objects
            .retain(|other| other.id != id || other.body["apiVersion"] != body["apiVersion"]);
        // Kinds of different API groups may have the same name.
        let id = match content.object(&id) {
            Some(_) => format!("{id} ({})", body["apiVersion"].as_str().unwrap_or_default()),
            None => id,
        };
        content.objects.push(ChartObject {
            id,
            body,
            ..ChartObject::default()
        });
    }
    if content.objects.is_empty() {
        return Err(ValueError::new("the chart renders no objects")
            .with_hint("check the values, or set state: removed"));
    }
    Ok(content)
}

/// Refuses an object of a built-in API that the cluster's Kubernetes version does not serve.
pub(super) fn check_built_in_apis(content: &ChartContent, minor: u16) -> Result<(), ValueError> {
    for object in &content.objects {
        let [api_version, kind] =
            ["apiVersion", "kind"].map(|key| object.body[key].as_str().unwrap_or_default());
        if machine_config::is_unavailable_built_in_api(minor, api_version, kind) {
            let message = format!(
                "the chart renders a {kind} in {api_version}, which Kubernetes 1.{minor} does not serve"
            );
            return Err(ValueError::new(message).with_hint(
                "helm template reports removed APIs as available: use a newer chart, or turn the \
                 object off in the values",
            ));
        }
    }
    Ok(())
}

fn split_by_template(mut text: &str) -> Vec<&str> {
    let (separator, mut parts) = (format!("\n{SOURCE_HEADER}"), Vec::new());
    while let Some(index) = text.find(&separator) {
        let (part, rest) = text.split_at(index + 1);
        parts.push(part);
        text = rest;
    }
    parts.push(text);
    parts
}

fn name_template(part: &str, mut error: ValueError) -> ValueError {
    if let Some(path) = part
        .strip_prefix(SOURCE_HEADER)
        .and_then(|rest| rest.lines().next())
    {
        error.message = format!("{path}: {}", error.message);
    }
    error
}

fn read_objects(text: &str) -> Result<Vec<Value>, ValueError> {
    let mut bodies = Vec::new();
    for document in read_documents(text)? {
        match document["items"].as_array() {
            Some(items) if document["kind"] == "List" || document["metadata"]["name"].is_null() => {
                bodies.extend_from_slice(items)
            }
            _ if document.is_null() || document["kind"] == "List" => {}
            _ => bodies.push(document),
        }
    }
    Ok(bodies)
}

/// Helm accepts duplicate keys, which only the second parser does.
fn read_documents(text: &str) -> Result<Vec<Value>, ValueError> {
    parse_documents(text).or_else(|_| {
        let mut problems = Vec::new();
        let documents = parse_expanding_aliases(text, &mut problems);
        match problems.first() {
            Some(problem) => Err(ValueError::new(format!(
                "line {} of the rendered document: {}",
                problem.line, problem.message
            ))),
            None => Ok(documents.iter().map(YamlNode::to_helm_json).collect()),
        }
    })
}

fn check_object(body: &Value) -> Result<(), ValueError> {
    let metadata = &body["metadata"];
    let is_named = [&body["apiVersion"], &body["kind"], &metadata["name"]]
        .into_iter()
        .all(Value::is_string);
    let maps = [&metadata["labels"], &metadata["annotations"]];
    if is_named && maps.iter().all(|map| map.is_object() || map.is_null()) {
        return Ok(());
    }
    Err(ValueError::new(format!(
        "the chart renders an invalid object: {}",
        format_kind_and_name(body)
    ))
    .with_hint(
        "every object needs apiVersion, kind and metadata.name, and its labels and annotations \
         must be mappings",
    ))
}

fn set_namespace(body: &mut Value, namespace: &str) {
    if CLUSTER_SCOPED_KINDS
        .iter()
        .any(|kind| body["kind"] == *kind)
    {
        if let Some(metadata) = body["metadata"].as_object_mut() {
            metadata.shift_remove("namespace");
        }
    } else if body["metadata"]["namespace"]
        .as_str()
        .is_none_or(str::is_empty)
    {
        body["metadata"]["namespace"] = namespace.into();
    }
}

/// Keeps only the last of a container's variables with the same name, which is the one that the
/// container sees. Server-side apply refuses duplicates.
fn drop_overridden_variables(body: &mut Value) -> Result<(), ValueError> {
    let id = format_kind_and_name(body);
    for pod in [
        "/spec",
        "/spec/template/spec",
        "/spec/jobTemplate/spec/template/spec",
    ] {
        for list in ["containers", "initContainers"] {
            let containers = body.pointer_mut(&format!("{pod}/{list}"));
            for container in containers
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten()
            {
                let Some(variables) = container.get_mut("env").and_then(Value::as_array_mut) else {
                    continue;
                };
                *variables = last_of_each_name(variables).map_err(|name| {
                    ValueError::new(format!(
                        "{id} sets the variable {name} twice, and uses its first value"
                    ))
                    .with_hint("server-side apply refuses duplicates: set the variable only once")
                })?;
            }
        }
    }
    Ok(())
}

/// Fails with a variable's name if another value refers to a value that would be dropped.
fn last_of_each_name(variables: &[Value]) -> Result<Vec<Value>, String> {
    let mut kept = Vec::new();
    for (index, variable) in variables.iter().enumerate() {
        let (name, later) = (
            variable["name"].as_str().unwrap_or_default(),
            &variables[index + 1..],
        );
        let Some(next) = later.iter().position(|other| other["name"] == name) else {
            kept.push(variable.clone());
            continue;
        };
        let mut values = later[..=next]
            .iter()
            .filter_map(|other| other["value"].as_str());
        if values.any(|value| value.contains(&format!("$({name})"))) {
            return Err(name.to_owned());
        }
    }
    Ok(kept)
}

fn hooks(body: &Value) -> Option<&str> {
    body["metadata"]["annotations"]["helm.sh/hook"].as_str()
}

fn has_hook(body: &Value, event: &str) -> bool {
    hooks(body).is_some_and(|events| events.to_lowercase().contains(event))
}

fn is_hook_job(body: &Value) -> bool {
    hooks(body).is_some() && (body["kind"] == "Job" || body["kind"] == "Pod")
}

/// Names each hook Job after its content. A Job is immutable, so a changed Job needs a new name.
pub(super) fn name_hook_jobs(
    content: &mut ChartContent,
    old: Option<&ChartContent>,
) -> Result<(), ValueError> {
    content.hook_salt = old.and_then(|old| old.hook_salt.clone());
    for object in content
        .objects
        .iter_mut()
        .filter(|object| is_hook_job(&object.body))
    {
        let name = object.body["metadata"]["name"].as_str().unwrap_or_default();
        let name: String = name.chars().take(MAX_HOOK_NAME_LENGTH).collect();
        let is_confidential = !object.hidden.is_empty() || !object.generated.is_empty();
        if is_confidential && content.hook_salt.is_none() {
            let salt = machine_pki::random_encryption_key().map_err(|error| {
                ValueError::new(format!("cannot generate a name for a hook: {error}"))
            })?;
            content.hook_salt = Some(salt.expose().to_owned());
        }
        let salt = content.hook_salt.as_deref().filter(|_| is_confidential);
        let hash = digest(format!("{}{}", salt.unwrap_or_default(), object.body).as_bytes());
        object.body["metadata"]["name"] = format!("{name}-{}", &hash[..8]).into();
    }
    Ok(())
}

/// Warns about each Job whose name seems to contain `.Release.Revision`, which is always 1.
pub(super) fn revision_job_warnings(content: &ChartContent) -> impl Iterator<Item = String> {
    let jobs = content.objects.iter().filter(|object| {
        let name = object.body["metadata"]["name"].as_str().unwrap_or_default();
        object.body["kind"] == "Job" && !is_hook_job(&object.body) && name.ends_with("-1")
    });
    jobs.map(|job| {
        format!(
            "{} keeps its name, because the release's revision is always 1; delete the Job before \
             you apply a change to it",
            job.id
        )
    })
}

/// Whether the object gets Helm's release annotations. Helm adopts such an object, and machines
/// never delete it. Annotating a hook Job would run the Job again if it has been cleaned up.
pub(super) fn is_left_to_helm(body: &Value, released: bool) -> bool {
    (released && !is_hook_job(body))
        || body["metadata"]["annotations"]["helm.sh/resource-policy"]
            .as_str()
            .is_some_and(|policy| policy.trim().eq_ignore_ascii_case("keep"))
}

pub(super) fn mark_ownership(body: &mut Value, release: &str, namespace: &str, released: bool) {
    // Machines delete only objects in which they own a field, so every object gets the label.
    body["metadata"]["labels"]["app.kubernetes.io/managed-by"] = "Helm".into();
    if is_left_to_helm(body, released) {
        let annotations = &mut body["metadata"]["annotations"];
        annotations["meta.helm.sh/release-name"] = release.into();
        annotations["meta.helm.sh/release-namespace"] = namespace.into();
    }
}

impl ChartContent {
    pub(super) fn object(&self, id: &str) -> Option<&ChartObject> {
        self.objects.iter().find(|object| object.id == id)
    }
}

/// An object's leaf values with their JSON pointers, by path. A path identifies a list entry by its
/// name if possible, so that the path stays the same when another entry is inserted.
pub(super) type Fields<'a> = BTreeMap<String, (String, &'a Value)>;

impl ChartObject {
    pub(super) fn fields(&self) -> Fields<'_> {
        let mut fields = Fields::new();
        collect_fields(&self.body, String::new(), String::new(), &mut fields);
        fields
    }
}

fn collect_fields<'a>(value: &'a Value, path: String, pointer: String, fields: &mut Fields<'a>) {
    match value {
        Value::Object(entries) if !entries.is_empty() => {
            for (key, value) in entries {
                let escaped = key.replace('~', "~0").replace('/', "~1");
                collect_fields(
                    value,
                    format!("{path}.{key}"),
                    format!("{pointer}/{escaped}"),
                    fields,
                );
            }
        }
        Value::Array(entries) if !entries.is_empty() => {
            let mut names = BTreeSet::new();
            for (index, entry) in entries.iter().enumerate() {
                let flag = entry
                    .as_str()
                    .filter(|text| text.starts_with("--"))
                    .and_then(|text| text.split('=').next());
                let name = entry["name"]
                    .as_str()
                    .or(flag)
                    .filter(|name| names.insert(*name));
                let name = name.map_or_else(|| index.to_string(), str::to_owned);
                collect_fields(
                    entry,
                    format!("{path}[{name}]"),
                    format!("{pointer}/{index}"),
                    fields,
                );
            }
        }
        _ => {
            fields.insert(path, (pointer, value));
        }
    }
}
