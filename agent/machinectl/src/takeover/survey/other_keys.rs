//! Finds the keys in etcd that belong neither to the API servers nor to machined.

use crate::failure::Failure;
use crate::takeover::live::EtcdClient;

/// Each request skips one directory, and costs etcd a scan of its index.
const MAX_REQUESTS: usize = 12;

/// The API servers coordinate their compactions with this key, which is outside their prefix.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// Returns the top-level directories of the keys, and the keys that are in no directory.
pub(super) async fn find(
    client: &EtcdClient,
    url: &str,
    api_prefix: &str,
) -> Result<Vec<String>, Failure> {
    let (mut found, mut start) = (Vec::new(), vec![0]);
    for _ in 0..MAX_REQUESTS {
        let Some(key) = client.first_key_from(url, start).await? else {
            break;
        };
        let (other, next) = classify(&key, api_prefix);
        found.extend(other);
        start = next;
    }
    Ok(found)
}

/// Returns the name to report if the key has another owner, and the first key after its directory.
fn classify(key: &[u8], api_prefix: &str) -> (Option<String>, Vec<u8>) {
    let api_directory = format!("/{api_prefix}/");
    let known = [api_directory.as_bytes(), b"/machined/".as_slice()]
        .into_iter()
        .find(|directory| key.starts_with(directory));
    let slash = key.iter().skip(1).position(|byte| *byte == b'/');
    let directory = known.or(slash.map(|index| &key[..index + 2]));
    let next = match directory.and_then(|directory| directory.strip_suffix(b"/")) {
        // The digit 0 follows the slash in ASCII.
        Some(name) => [name, b"0".as_slice()].concat(),
        None => [key, b"\0".as_slice()].concat(),
    };
    let name = directory.unwrap_or(key).escape_ascii().to_string();
    let is_other = known.is_none() && key != COMPACTION_KEY;
    (is_other.then(|| format!("{name:.64}")), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_of_other_programs_are_reported() {
        for (key, prefix, other, next) in [
            ("/registry/pods/a", "registry", None, "/registry0"),
            ("/k8s/prod/pods/a", "k8s/prod", None, "/k8s/prod0"),
            ("/machined/v1/turn", "registry", None, "/machined0"),
            ("compact_rev_key", "registry", None, "compact_rev_key\0"),
            ("/calico/ipam/v2", "registry", Some("/calico/"), "/calico0"),
            ("cilium/state/a", "registry", Some("cilium/"), "cilium0"),
            ("/registry2", "registry", Some("/registry2"), "/registry2\0"),
        ] {
            let found = classify(key.as_bytes(), prefix);
            assert_eq!((found.0.as_deref(), &*found.1), (other, next.as_bytes()));
        }
    }
}
