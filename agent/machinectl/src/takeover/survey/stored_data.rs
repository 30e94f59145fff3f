//! Tests the encryption keys of the secrets file on objects in etcd. The oldest objects show keys
//! that are still needed, and the newest objects show the key with which the API servers write.

use machine_cluster::survey::takeover::KeyMismatch;
use machine_config::{EncryptionRules, MachineConfig};
use zeroize::Zeroize;

use crate::failure::Failure;
use crate::takeover::live::{EtcdClient, EtcdEntry};

/// The number of oldest, and of newest, objects that are read of each resource.
const SAMPLE_SIZE: usize = 4;

pub(super) async fn find_key_mismatch(
    client: &EtcdClient,
    url: &str,
    config: &MachineConfig,
    rules: &EncryptionRules,
) -> Result<Option<KeyMismatch>, Failure> {
    let prefix = api_prefix(config);
    let mut sample = Vec::new();
    for resource in ["secrets", "configmaps"] {
        let directory = format!("/{prefix}/{resource}");
        sample.extend(
            client
                .oldest_and_newest(url, &directory, SAMPLE_SIZE)
                .await?,
        );
    }
    let mismatch = evaluate(rules, &format!("/{prefix}/secrets/"), &sample);
    for entry in &mut sample {
        entry.value.zeroize();
    }
    Ok(mismatch)
}

/// Returns the API servers' directory in etcd, without leading and trailing slashes.
pub(super) fn api_prefix(config: &MachineConfig) -> &str {
    let mut args = config.api_server().extra_args.iter();
    args.rfind(|arg| arg.name == "etcd-prefix")
        .map_or("registry", |arg| arg.value.trim_matches('/'))
}

fn evaluate(
    rules: &EncryptionRules,
    secrets_prefix: &str,
    sample: &[EtcdEntry],
) -> Option<KeyMismatch> {
    if let Some(entry) = sample
        .iter()
        .find(|entry| !rules.can_read_value(secrets_prefix, &entry.key, &entry.value))
    {
        return Some(KeyMismatch::Unreadable {
            etcd_key: entry.key.escape_ascii().to_string(),
        });
    }
    let newest = sample
        .iter()
        .filter(|entry| entry.key.starts_with(secrets_prefix.as_bytes()))
        .max_by_key(|entry| entry.mod_revision);
    // A cluster without Secrets counts as unencrypted, because nothing proves that it has the key.
    let absent = EtcdEntry::default();
    let newest = newest.unwrap_or(&absent);
    (!rules.writes_secrets_like(&newest.key, &newest.value)).then_some(KeyMismatch::OtherWriteKey)
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;

    use super::*;

    /// kube-apiserver encrypted this Secret with the aescbc key `key1`, whose bytes are all 1.
    const ENCRYPTED: &str = "azhzOmVuYzphZXNjYmM6djE6a2V5MTqsAKdgMculNOx9UBIO1gvnTbdb5H97pZIrKjvK1f5qRyW7oe5mMPfJ0LujrQ0bsERUJIPY7kyLn9n4oGOl2D33TtBz5f9gEWGuX0q0qpCD92F1Hkfv6YtVSj2nXHZaLqa0Wf2/Q3Ag9DI7z4U7i4HUAb4oG22kD52oMiZ8TshFy4oDoQb0LvUwlK4XEnZCbCYl/aFx0RIcNLmAsNEby1BJma8RLg416rxD1w8TQaV8ly+YtY6apvhsoJF8o4RPptI=";

    #[test]
    fn keys_must_read_every_secret_and_write_like_the_newest() {
        let aescbc = |name: &str, byte: u8| {
            let key = BASE64.encode(&[byte; 32]);
            format!("{{aescbc: {{keys: [{{name: {name}, secret: '{key}'}}]}}}}")
        };
        let etcd_key = "/registry/secrets/default/a";
        let entry = |mod_revision: i64, value: &[u8]| EtcdEntry {
            key: etcd_key.into(),
            mod_revision,
            value: value.to_vec(),
        };
        let sample = [
            entry(1, b"k8s\0old"),
            entry(2, &BASE64.decode(ENCRYPTED.as_bytes()).unwrap()),
            entry(3, b"k8s\0new"),
        ];
        let (right, identity) = (aescbc("key1", 1), "{identity: {}}");
        let unreadable = Some(KeyMismatch::Unreadable {
            etcd_key: etcd_key.to_owned(),
        });
        for (providers, count, expected) in [
            (identity.to_owned(), 0, None),
            (identity.to_owned(), 1, None),
            (right.clone(), 2, None),
            (format!("{identity}, {right}"), 3, None),
            (aescbc("key1", 7), 2, unreadable.clone()),
            (aescbc("key2", 1), 2, unreadable),
            (right.clone(), 0, Some(KeyMismatch::OtherWriteKey)),
            (right.clone(), 3, Some(KeyMismatch::OtherWriteKey)),
            (
                format!("{identity}, {right}"),
                2,
                Some(KeyMismatch::OtherWriteKey),
            ),
            (
                format!("{}, {right}", aescbc("key0", 7)),
                2,
                Some(KeyMismatch::OtherWriteKey),
            ),
        ] {
            let text = format!(
                "kind: EncryptionConfiguration\nresources:\n- resources: [secrets]\n  providers: [{providers}]\n"
            );
            let rules = EncryptionRules::parse(&text).unwrap();
            assert_eq!(
                evaluate(&rules, "/registry/secrets/", &sample[..count]),
                expected,
                "{providers} with {count} Secrets"
            );
        }
    }
}
