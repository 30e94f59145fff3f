//! Finds the objects in a cluster that still depend on keys that a rotation replaces, and removes
//! retired CAs from the one trust bundle that Kubernetes never shrinks.

use data_encoding::{BASE64, BASE64URL_NOPAD, HEXLOWER};
use machine_config::ClusterSecrets;
use machine_pki::{Secret, TrustBundle};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use super::{KubeClient, KubeError, PatchType, percent_encode};

/// The ConfigMap from which aggregated API servers learn which client CAs to trust.
const EXTENSION_AUTHENTICATION_PATH: &str =
    "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";

/// The number of objects requested per page.
const PAGE_SIZE: usize = 200;

/// The most objects that a list of affected objects names.
const MAX_LISTED_OBJECTS: usize = 1000;

/// Removes forgotten CAs from the ConfigMap `extension-apiserver-authentication`. API servers only
/// add CAs to that ConfigMap, and drop a CA when it expires. Returns whether the ConfigMap changed.
pub async fn remove_forgotten_cas(
    client: &KubeClient,
    secrets: &ClusterSecrets,
) -> Result<bool, KubeError> {
    let cas = [&secrets.kubernetes_ca, &secrets.front_proxy_ca];
    let cas = cas.into_iter().flatten();
    let forgotten: Vec<_> = cas.flat_map(|ca| ca.forgotten_fingerprints()).collect();
    if forgotten.is_empty() {
        return Ok(false);
    }
    let found: Value = client.get(EXTENSION_AUTHENTICATION_PATH).await?;
    let mut data = Map::new();
    for key in ["client-ca-file", "requestheader-client-ca-file"] {
        let bundle = TrustBundle::from_pem(found["data"][key].as_str());
        let kept = bundle.without(&forgotten);
        // A snapshot from before the rotation has no other CA until an API server has added it.
        if (1..bundle.fingerprints().len()).contains(&kept.fingerprints().len()) {
            data.insert(key.to_owned(), kept.as_pem().into());
        }
    }
    if data.is_empty() {
        return Ok(false);
    }
    let version = &found["metadata"]["resourceVersion"];
    let patch = json!({ "metadata": { "resourceVersion": version }, "data": data });
    let patched = client.patch(EXTENSION_AUTHENTICATION_PATH, PatchType::Merge, &patch);
    patched.await.map(|()| true)
}

#[derive(Deserialize)]
struct Page<T> {
    metadata: Value,
    items: Option<Vec<Listed<T>>>,
}

#[derive(Deserialize)]
struct Listed<T> {
    metadata: ListedMetadata,
    #[serde(flatten)]
    fields: T,
}

#[derive(Deserialize)]
struct ListedMetadata {
    namespace: String,
    name: String,
    #[serde(default, rename = "ownerReferences")]
    owners: Value,
}

/// Returns `NAMESPACE/NAME` of the objects in a collection for which `is_affected` returns `true`.
pub(super) async fn list_affected<T: DeserializeOwned>(
    client: &KubeClient,
    collection: (&str, &str),
    is_affected: impl Fn(&T) -> bool,
) -> Result<Vec<String>, KubeError> {
    list_matching(client, collection, move |item: &Listed<T>| {
        is_affected(&item.fields)
    })
    .await
}

async fn list_matching<T: DeserializeOwned>(
    client: &KubeClient,
    (resource, field_selector): (&str, &str),
    is_affected: impl Fn(&Listed<T>) -> bool,
) -> Result<Vec<String>, KubeError> {
    let (mut names, mut next) = (Vec::new(), String::new());
    loop {
        let (selector, token) = (percent_encode(field_selector), percent_encode(&next));
        let path = format!(
            "/api/v1/{resource}?limit={PAGE_SIZE}&fieldSelector={selector}&continue={token}"
        );
        let page: Page<T> = client.get(&path).await?;
        let items = page.items.into_iter().flatten();
        names.extend(
            items
                .filter(&is_affected)
                .map(|item| format!("{}/{}", item.metadata.namespace, item.metadata.name)),
        );
        (page.metadata["continue"].as_str().unwrap_or_default()).clone_into(&mut next);
        if next.is_empty() || names.len() >= MAX_LISTED_OBJECTS {
            names.truncate(MAX_LISTED_OBJECTS);
            return Ok(names);
        }
    }
}

/// Lists the token Secrets that the service account key with this fingerprint has not signed.
/// Kubernetes never signs such a token again.
pub async fn list_token_secrets_of_other_keys(
    client: &KubeClient,
    fingerprint: &str,
) -> Result<Vec<String>, KubeError> {
    #[derive(Deserialize)]
    struct TokenSecret {
        data: Option<TokenData>,
    }
    #[derive(Deserialize)]
    struct TokenData {
        token: Option<Secret>,
    }
    let collection = ("secrets", "type=kubernetes.io/service-account-token");
    list_affected(client, collection, |secret: &TokenSecret| {
        let token = secret.data.as_ref().and_then(|data| data.token.as_ref());
        token.is_some_and(|token| signing_key_fingerprint(token).as_deref() != Some(fingerprint))
    })
    .await
}

/// Returns the fingerprint of the key that signed a base64-encoded token, from the token's key ID.
fn signing_key_fingerprint(encoded: &Secret) -> Option<String> {
    let token = Zeroizing::new(BASE64.decode(encoded.expose().as_bytes()).ok()?);
    let header = BASE64URL_NOPAD.decode(token.split(|byte| *byte == b'.').next()?);
    let header: Value = serde_json::from_slice(&header.ok()?).ok()?;
    let id = BASE64URL_NOPAD.decode(header["kid"].as_str()?.as_bytes());
    Some(HEXLOWER.encode(&id.ok()?))
}

/// Lists the running pods that started before `time`, in Unix seconds. Static pods are left out,
/// because the agent restarts them. `only_host_tokens` selects the third-party DaemonSet pods that
/// can copy their token to the host.
pub async fn list_pods_started_before(
    client: &KubeClient,
    time: i64,
    only_host_tokens: bool,
) -> Result<Vec<String>, KubeError> {
    #[derive(Deserialize)]
    struct RunningPod {
        spec: Value,
        status: Value,
    }
    list_matching(
        client,
        ("pods", "status.phase=Running"),
        |item: &Listed<RunningPod>| {
            let pod = &item.fields;
            let started = pod.status["startTime"].as_str();
            let started = started.and_then(|text| text.parse::<jiff::Timestamp>().ok());
            // Only a static pod has no service account.
            pod.spec["serviceAccountName"].is_string()
                && started.is_none_or(|started| started.as_second() < time)
                && (!only_host_tokens || can_copy_token_to_host(&item.metadata, &pod.spec))
        },
    )
    .await
}

fn can_copy_token_to_host(metadata: &ListedMetadata, spec: &Value) -> bool {
    let is_third_party_daemon = entries(&metadata.owners).any(|owner| {
        let is_built_in = metadata.namespace == "kube-system" && owner["name"] == "kube-proxy";
        owner["kind"] == "DaemonSet" && !is_built_in
    });
    let is_host_path = |name: &Value| {
        entries(&spec["volumes"])
            .any(|volume| volume["name"] == *name && volume["hostPath"].is_object())
    };
    is_third_party_daemon
        && entries(&spec["containers"])
            .chain(entries(&spec["initContainers"]))
            .flat_map(|container| entries(&container["volumeMounts"]))
            .any(|mount| mount["readOnly"].as_bool() != Some(true) && is_host_path(&mount["name"]))
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns how many requests the API server has received, since it started, with a token that the
/// client should have read again from its file.
pub async fn count_stale_token_requests(client: &KubeClient) -> Result<u64, KubeError> {
    let metrics = client.get_bytes("/metrics").await?;
    let metrics = String::from_utf8_lossy(&metrics);
    let value = |line: &str| {
        let value = line.strip_prefix("serviceaccount_stale_tokens_total ")?;
        // Counters from a million on have an exponent.
        format!("{:.0}", value.parse::<f64>().ok()?).parse().ok()
    };
    Ok(metrics.lines().find_map(value).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_third_party_daemons_with_a_writable_host_path_can_copy_tokens() {
        for (kind, name, read_only, expected) in [
            ("DaemonSet", "multus", false, true),
            ("DaemonSet", "exporter", true, false),
            ("DaemonSet", "kube-proxy", false, false),
            ("ReplicaSet", "coredns", false, false),
        ] {
            let metadata = ListedMetadata {
                namespace: "kube-system".to_owned(),
                name: name.to_owned(),
                owners: json!([{"kind": kind, "name": name}]),
            };
            let spec = json!({
                "volumes": [{"name": "cni", "hostPath": {"path": "/etc/cni"}}],
                "initContainers": [{"volumeMounts": [{"name": "cni", "readOnly": read_only}]}],
            });
            assert_eq!(can_copy_token_to_host(&metadata, &spec), expected, "{name}");
        }
    }
}
