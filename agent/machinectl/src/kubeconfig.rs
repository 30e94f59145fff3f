//! Merges a kubeconfig fetched from a machine into an existing kubeconfig, as `kubectl config`
//! would.

use data_encoding::BASE64;
use machine_pki::TrustBundle;
use machined_proto::v1::KubeconfigResponse;
use serde_json::{Map, Value, json};

use crate::client::target::Target;
use crate::failure::Failure;

/// Options for merging a fetched kubeconfig into an existing file.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeOptions<'a> {
    /// An API server URL to use instead of the one in the fetched kubeconfig.
    pub server: Option<&'a str>,
    /// Whether to replace entries of the same name that belong to another cluster.
    pub force: bool,
    /// Whether to leave an existing `current-context` unchanged.
    pub keep_current: bool,
}

/// The result of merging two kubeconfigs.
#[derive(Debug)]
pub struct MergedKubeconfig {
    /// The complete merged kubeconfig as YAML.
    pub text: String,
    /// The name of the context that was added.
    pub context: String,
}

/// Returns the kubeconfig that a machine issued. `server` replaces its address, for a local cluster
/// whose API server this computer reaches through a forwarded port.
pub fn kubeconfig_text_from_response(
    target: &Target,
    response: KubeconfigResponse,
    server: Option<String>,
) -> Result<String, Failure> {
    let text = String::from_utf8(response.kubeconfig).map_err(|_| {
        Failure::failed(format!(
            "{target}: the returned kubeconfig is not valid UTF-8"
        ))
    })?;
    let Some(server) = server else {
        return Ok(text);
    };
    let options = MergeOptions {
        server: Some(&server),
        ..MergeOptions::default()
    };
    Ok(merge("", &text, options)?.text)
}

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];

/// Merges the `fetched` kubeconfig into `existing`, which may be empty.
pub fn merge(
    existing: &str,
    fetched: &str,
    options: MergeOptions<'_>,
) -> Result<MergedKubeconfig, Failure> {
    let mut file = parse(existing, "the existing file")?;
    let mut new = parse(fetched, "the kubeconfig from the machine")?;
    let context = new
        .get("current-context")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned();
    if entry(&new, "contexts", &context).is_none() {
        return Err(Failure::failed(
            "cannot merge the kubeconfig: the machine's kubeconfig has no current context",
        ));
    }
    if let Some(server) = options.server {
        override_server(&mut new, server)?;
    }
    if !options.force {
        refuse_other_cluster(&file, &new)?;
    }
    for list in LISTS {
        for item in entries(&new, list) {
            upsert_entry(&mut file, list, item)?;
        }
    }
    let has_current = file
        .get("current-context")
        .and_then(Value::as_str)
        .is_some_and(|name| !name.is_empty());
    if !(options.keep_current && has_current) {
        file.insert("current-context".into(), json!(context));
    }
    file.entry("apiVersion").or_insert(json!("v1"));
    file.entry("kind").or_insert(json!("Config"));
    let text = serde_saphyr::to_string(&Value::Object(file))
        .map_err(|error| Failure::failed(format!("cannot serialize the kubeconfig: {error}")))?;
    Ok(MergedKubeconfig { text, context })
}

fn parse(text: &str, what: &str) -> Result<Map<String, Value>, Failure> {
    if text.trim().is_empty() {
        return Ok(Map::new());
    }
    // Leave source snippets out of errors, because they may contain a private key.
    let options = serde_saphyr::options! { with_snippet: false };
    match serde_saphyr::from_str_with_options(text, options) {
        Ok(Value::Object(map)) => Ok(map),
        Ok(Value::Null) => Ok(Map::new()),
        Ok(_) => Err(Failure::usage(format!("{what} is not a valid kubeconfig"))),
        Err(error) => Err(Failure::usage(format!("{what} is not valid YAML: {error}"))),
    }
}

fn entries(file: &Map<String, Value>, list: &str) -> Vec<Value> {
    file.get(list)
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default()
}

fn entry<'a>(file: &'a Map<String, Value>, list: &str, name: &str) -> Option<&'a Value> {
    file.get(list)?
        .as_array()?
        .iter()
        .find(|item| item["name"] == name)
}

fn upsert_entry(file: &mut Map<String, Value>, list: &str, item: Value) -> Result<(), Failure> {
    let slot = file.entry(list).or_insert_with(|| json!([]));
    if slot.is_null() {
        *slot = json!([]);
    }
    let items = slot
        .as_array_mut()
        .ok_or_else(|| Failure::usage(format!("invalid kubeconfig: {list} is not a list")))?;
    match items.iter_mut().find(|other| other["name"] == item["name"]) {
        Some(other) => *other = item,
        None => items.push(item),
    }
    Ok(())
}

/// Points every cluster at `server`. The new address is usually a tunnel that the server's
/// certificate does not list, so `tls-server-name` keeps the original host.
fn override_server(file: &mut Map<String, Value>, server: &str) -> Result<(), Failure> {
    if !server.starts_with("https://") {
        return Err(Failure::usage(format!(
            "the kubeconfig's API server URL (--server {server}) must start with https://"
        )));
    }
    let clusters = file.get_mut("clusters").and_then(Value::as_array_mut);
    for cluster in clusters.into_iter().flatten() {
        let cluster = &mut cluster["cluster"];
        let old = cluster["server"].as_str().and_then(host).map(str::to_owned);
        if let Some(old) = old.filter(|old| Some(old.as_str()) != host(server)) {
            cluster["tls-server-name"] = json!(old);
        }
        cluster["server"] = json!(server);
    }
    Ok(())
}

/// Returns the host part of `https://host:port/…`.
fn host(url: &str) -> Option<&str> {
    let rest = url.strip_prefix("https://")?;
    let authority = rest.split('/').next()?;
    match authority.strip_prefix('[') {
        Some(inner) => inner.split(']').next(),
        None => authority.split(':').next(),
    }
}

fn refuse_other_cluster(
    file: &Map<String, Value>,
    new: &Map<String, Value>,
) -> Result<(), Failure> {
    for context in entries(new, "contexts") {
        let name = context["name"].as_str().unwrap_or_default();
        let Some(existing) = entry(file, "contexts", name) else {
            continue;
        };
        let cluster = |of: &Map<String, Value>, context: &Value| {
            let cluster = context["context"]["cluster"].as_str().unwrap_or_default();
            entry(of, "clusters", cluster)
                .map(|entry| entry["cluster"]["certificate-authority-data"].clone())
        };
        let [old, fetched] =
            [cluster(file, existing), cluster(new, &context)].map(Option::unwrap_or_default);
        if !is_same_cluster(&old, &fetched, new) {
            return Err(name_conflict(name));
        }
    }
    for new_cluster in entries(new, "clusters") {
        let name = new_cluster["name"].as_str().unwrap_or_default();
        let Some(existing) = entry(file, "clusters", name) else {
            continue;
        };
        let ca = "certificate-authority-data";
        if !is_same_cluster(&existing["cluster"][ca], &new_cluster["cluster"][ca], new) {
            return Err(name_conflict(name));
        }
    }
    Ok(())
}

/// Whether two values of `certificate-authority-data` are from one cluster. After a CA rotation, the
/// cross certificates behind the fetched client certificate lead to the old CA.
fn is_same_cluster(old: &Value, fetched: &Value, kubeconfig: &Map<String, Value>) -> bool {
    let decode = |data: &Value| {
        let bytes = data
            .as_str()
            .and_then(|text| BASE64.decode(text.as_bytes()).ok());
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
    };
    let old_cas = TrustBundle::from_pem([decode(old).as_str()]);
    let is_known =
        |user: &Value| old_cas.is_root_of_chain(&decode(&user["user"]["client-certificate-data"]));
    old == fetched || entries(kubeconfig, "users").iter().any(is_known)
}

fn name_conflict(name: &str) -> Failure {
    Failure::usage(format!(
        "the kubeconfig already has an entry named {name} that belongs to another cluster"
    ))
    .with_next_step(
        "pass --force to replace the existing kubeconfig entry, or -o FILE to write a separate \
         kubeconfig file",
    )
}

#[cfg(test)]
mod tests;
