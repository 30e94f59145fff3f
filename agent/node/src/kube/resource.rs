//! Resolves the API path of an object of any kind through API discovery. Discovery provides the
//! plural name of each kind, including custom resources, and whether the kind is namespaced.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::client::{KubeClient, percent_encode};
use super::error::KubeError;

/// Caches API discovery results by group and version. It should be short-lived, because the next
/// applied object may define a new kind.
#[derive(Default)]
pub struct DiscoveryCache(BTreeMap<String, Vec<Resource>>);

#[derive(Deserialize)]
struct ResourceList {
    resources: Vec<Resource>,
}

#[derive(Clone, Deserialize)]
struct Resource {
    name: String,
    kind: String,
    namespaced: bool,
    /// The API group of the objects that this resource accepts, if it differs from the resource's
    /// own group.
    #[serde(default)]
    group: String,
    #[serde(default)]
    version: String,
    #[serde(default, rename = "shortNames")]
    short_names: Vec<String>,
}

#[derive(Deserialize)]
struct GroupList {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    name: String,
    preferred_version: GroupVersion,
    versions: Vec<GroupVersion>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GroupVersion {
    group_version: String,
}

/// Resolves a resource name as kubectl does, by plural, kind or short name. Returns the
/// collection's path in one namespace or in all, or `None` if the cluster has no such resource.
pub async fn resolve_collection_path(
    client: &KubeClient,
    resource_name: &str,
    group: Option<&str>,
    namespace: Option<&str>,
) -> Result<Option<String>, KubeError> {
    let groups = client.get::<GroupList>("/apis").await?.groups;
    // Like kubectl, accept a prefix of the group's name.
    let matching_groups = groups.iter().filter(|candidate| {
        group.is_none_or(|group| format!("{}.", candidate.name).starts_with(&format!("{group}.")))
    });
    let versions = matching_groups.flat_map(|candidate| {
        std::iter::once(&candidate.preferred_version).chain(
            candidate
                .versions
                .iter()
                .filter(|other| other.group_version != candidate.preferred_version.group_version),
        )
    });
    let versions: Vec<_> = group
        .is_none()
        .then_some("v1")
        .into_iter()
        .chain(versions.map(|candidate| candidate.group_version.as_str()))
        .collect();
    let matches_name = |r: &Resource| {
        !r.name.contains('/')
            && (r.name == resource_name
                || r.kind.eq_ignore_ascii_case(resource_name)
                || r.short_names.iter().any(|short| short == resource_name))
    };
    let mut last_error = None;
    for version in versions {
        match client.get::<ResourceList>(&api_root(version)).await {
            Ok(found) => {
                if let Some(found) = found.resources.into_iter().find(matches_name) {
                    let within = namespace
                        .filter(|_| found.namespaced)
                        .map(|name| format!("/namespaces/{}", percent_encode(name)));
                    return Ok(Some(format!(
                        "{}{}/{}",
                        api_root(version),
                        within.unwrap_or_default(),
                        found.name
                    )));
                }
            }
            // This is usually an aggregated API whose pod is being rescheduled. Another group may
            // still have the resource.
            Err(error) => last_error = Some(error),
        }
    }
    last_error.map_or(Ok(None), Err)
}

/// Returns the API version in which the API server accepts evictions: `policy/v1` since 1.22, and
/// `policy/v1beta1` before.
pub async fn eviction_version(client: &KubeClient) -> Result<String, KubeError> {
    let found = client.get::<ResourceList>(&api_root("v1")).await?.resources;
    let eviction = found.into_iter().find(|r| r.name == "pods/eviction");
    eviction
        .map(|r| format!("{}/{}", r.group, r.version))
        .ok_or_else(|| KubeError::UnknownKind {
            kind: "Eviction".to_owned(),
            version: "v1".to_owned(),
        })
}

impl DiscoveryCache {
    /// Returns the API path of an object, based on its `apiVersion`, kind, namespace and name.
    pub async fn object_path(
        &mut self,
        client: &KubeClient,
        object: &Value,
    ) -> Result<String, KubeError> {
        let text = |pointer| {
            let value = object.pointer(pointer).and_then(Value::as_str);
            value.unwrap_or_default()
        };
        let (version, kind) = (text("/apiVersion"), text("/kind"));
        let resource = self.find(client, version, kind).await?;
        let mut path = api_root(version);
        if resource.namespaced {
            // Like kubectl, use the namespace `default` if none is given.
            let namespace = match text("/metadata/namespace") {
                "" => "default",
                given => given,
            };
            path += &format!("/namespaces/{}", percent_encode(namespace));
        }
        let name = percent_encode(text("/metadata/name"));
        Ok(format!("{path}/{}/{name}", resource.name))
    }

    async fn find(
        &mut self,
        client: &KubeClient,
        version: &str,
        kind: &str,
    ) -> Result<Resource, KubeError> {
        // Skip subresources, which also have a kind but have a slash in their name.
        let wanted = |r: &&Resource| r.kind == kind && !r.name.contains('/');
        let cached = self.0.get(version).and_then(|all| all.iter().find(wanted));
        if let Some(cached) = cached {
            return Ok(cached.clone());
        }
        let found = match client.get::<ResourceList>(&api_root(version)).await {
            Ok(found) => found.resources,
            Err(KubeError::Refused { code: 404, .. }) => Vec::new(),
            Err(e) => return Err(e),
        };
        let resource = found.iter().find(wanted).cloned();
        self.0.insert(version.to_owned(), found);
        resource.ok_or_else(|| KubeError::UnknownKind {
            kind: kind.to_owned(),
            version: version.to_owned(),
        })
    }
}

fn api_root(version: &str) -> String {
    match version.split_once('/') {
        Some((group, version)) => format!(
            "/apis/{}/{}",
            percent_encode(group),
            percent_encode(version)
        ),
        None => format!("/api/{}", percent_encode(version)),
    }
}
