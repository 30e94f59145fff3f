//! Finds the Kubernetes Secrets in etcd that a given set of encryption keys cannot decrypt.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use crypto_secretbox::aead::Aead;
use crypto_secretbox::{KeyInit, Nonce, XSalsa20Poly1305};
use data_encoding::BASE64;
use etcd_client::{Client, GetOptions};
use futures_util::{StreamExt, TryStreamExt};
use machine_config::{EncryptionKeys, MachineConfig};
use machine_plan::etcd::snapshot::EncryptedValue;
use machine_plan::render::ENCRYPTED_ETCD_VALUE_PREFIX;

use super::EtcdClient;
use super::connection::with_timeout;
use crate::etcd::EtcdError;

/// The prefix that the API server writes before the key name in an encrypted value.
const SECRETBOX_PREFIX: &[u8] = b"k8s:enc:secretbox:v1:";

/// The length in bytes of the nonce that precedes the ciphertext.
const NONCE_LEN: usize = 24;

/// How many Secrets are read concurrently. Each can be up to a megabyte.
const CONCURRENT_READS: usize = 8;

/// How many key names are requested per page.
const LIST_PAGE_SIZE: i64 = 5000;

/// The timeout for scanning all Secrets. Ten thousand take a few seconds, and `machinectl` waits
/// for 30 seconds.
const SCAN_TIMEOUT: Duration = Duration::from_secs(25);

/// The API server's default prefix for etcd keys, which `--etcd-prefix` overrides.
const DEFAULT_ETCD_PREFIX: &str = "/registry";
const PREFIX_FLAG: &str = "etcd-prefix";

/// Returns the prefix of the etcd keys under which the API server stores Secrets.
pub fn secrets_key_prefix(config: &MachineConfig) -> String {
    let mut args = config.api_server().extra_args.iter().rev();
    let prefix = args.find(|arg| arg.name == PREFIX_FLAG);
    let prefix = prefix.map_or(DEFAULT_ETCD_PREFIX, |arg| arg.value.as_str());
    format!("/{}/secrets/", prefix.trim_matches('/'))
}

impl EtcdClient {
    /// Lists the Secrets under `prefix` that none of `keys` can decrypt, as `namespace/name`.
    pub async fn undecryptable_secrets(
        &self,
        keys: &EncryptionKeys,
        addresses: &BTreeSet<IpAddr>,
        prefix: &str,
    ) -> Result<Vec<String>, EtcdError> {
        let keys: Vec<_> = keys
            .all_decryption_keys()
            .filter_map(|key| cipher_for_key(key.expose()))
            .collect();
        let all = async {
            let client = self.connect_to_voter(addresses).await?.client;
            let names = list_keys(&mut client.clone(), prefix).await?;
            let read = names.into_iter().map(|name| {
                let (mut client, keys) = (client.clone(), &keys);
                async move {
                    let response = with_timeout(client.get(name.clone(), None)).await?;
                    // Ignore a Secret that was deleted after it was listed.
                    let unreadable = response
                        .kvs()
                        .first()
                        .is_some_and(|kv| !can_decrypt(kv.value(), keys));
                    Ok::<_, EtcdError>(unreadable.then_some(name))
                }
            });
            let read = futures_util::stream::iter(read).buffered(CONCURRENT_READS);
            let unreadable: Vec<_> = read
                .try_filter_map(async |unreadable| Ok(unreadable))
                .try_collect()
                .await?;
            let short = |name: &Vec<u8>| {
                let name = String::from_utf8_lossy(name);
                name.strip_prefix(prefix).unwrap_or(&name).to_owned()
            };
            Ok(unreadable.iter().map(short).collect())
        };
        let result = tokio::time::timeout(SCAN_TIMEOUT, all).await;
        result.unwrap_or_else(|_| {
            Err(EtcdError::SecretScanTimeout {
                seconds: SCAN_TIMEOUT.as_secs(),
            })
        })
    }
}

/// Returns the Secrets from an etcd database file that an API server with `keys` could not read.
/// The API server matches the key name before it tries to decrypt.
pub fn filter_undecryptable<'a>(
    data: &'a [EncryptedValue],
    keys: &EncryptionKeys,
) -> Vec<&'a EncryptedValue> {
    let keys: Vec<_> = keys
        .all_decryption_keys()
        .filter_map(|key| cipher_for_key(key.expose()))
        .collect();
    let read = |secret: &&EncryptedValue| {
        secret
            .value
            .starts_with(ENCRYPTED_ETCD_VALUE_PREFIX.as_bytes())
            && can_decrypt(&secret.value, &keys)
    };
    data.iter().filter(|secret| !read(secret)).collect()
}

async fn list_keys(client: &mut Client, prefix: &str) -> Result<Vec<Vec<u8>>, EtcdError> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    // The range ends just after the prefix: `0` is the byte after `/`.
    let end = format!("{}0", prefix.trim_end_matches('/'));
    loop {
        let from = match names.last() {
            Some(last) => [last.as_slice(), &[0]].concat(),
            None => prefix.as_bytes().to_vec(),
        };
        let options = GetOptions::new()
            .with_keys_only()
            .with_limit(LIST_PAGE_SIZE);
        let options = options.with_range(end.as_str());
        let response = with_timeout(client.get(from, Some(options))).await?;
        names.extend(response.kvs().iter().map(|kv| kv.key().to_vec()));
        if !response.more() {
            return Ok(names);
        }
    }
}

fn cipher_for_key(key: &str) -> Option<XSalsa20Poly1305> {
    let key = BASE64.decode(key.trim().as_bytes()).ok()?;
    XSalsa20Poly1305::new_from_slice(&key).ok()
}

/// Whether one of `keys` decrypts the value. An unencrypted value is always readable.
fn can_decrypt(value: &[u8], keys: &[XSalsa20Poly1305]) -> bool {
    let Some(named) = value.strip_prefix(SECRETBOX_PREFIX) else {
        return true;
    };
    let ciphertext = named.splitn(2, |byte| *byte == b':').nth(1);
    let Some((nonce, ciphertext)) =
        ciphertext.and_then(|ciphertext| ciphertext.split_at_checked(NONCE_LEN))
    else {
        return false;
    };
    let nonce = Nonce::from_slice(nonce);
    keys.iter()
        .any(|key| key.decrypt(nonce, ciphertext).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_secret_is_decryptable_only_with_matching_key_key_name_and_provider() {
        let key = |byte: u8| cipher_for_key(&BASE64.encode(&[byte; 32])).unwrap();
        let nonce = [7; NONCE_LEN];
        let sealed = key(1).encrypt(Nonce::from_slice(&nonce), b"k8s\0..".as_slice());
        let value = [SECRETBOX_PREFIX, b"key1:", &nonce, &sealed.unwrap()].concat();
        assert!(can_decrypt(&value, &[key(1)]));
        assert!(can_decrypt(&value, &[key(2), key(1)]));
        assert!(!can_decrypt(&value, &[key(2)]));
        assert!(!can_decrypt(&value, &[]));
        assert!(!can_decrypt(
            &value[..SECRETBOX_PREFIX.len() + 9],
            &[key(1)]
        ));
        assert!(can_decrypt(b"k8s\0plain", &[]));

        let secret = |name: &str, value: Vec<u8>| EncryptedValue {
            name: name.to_owned(),
            value,
        };
        let named = |key: &str| {
            [
                SECRETBOX_PREFIX,
                key.as_bytes(),
                &value[SECRETBOX_PREFIX.len() + 5..],
            ]
            .concat()
        };
        let data = [
            secret("ours", value.clone()),
            secret("other key name", named("key2:")),
            secret("other provider", b"k8s:enc:kms:v2:kms:..".to_vec()),
        ];
        let keys = |byte: u8| EncryptionKeys {
            previous: Some(machine_pki::Secret::new(BASE64.encode(&[byte; 32]))),
            ..EncryptionKeys::default()
        };
        let unreadable = |byte| {
            filter_undecryptable(&data, &keys(byte))
                .iter()
                .map(|one| &*one.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(unreadable(1), ["other key name", "other provider"]);
        assert_eq!(unreadable(2)[0], "ours");
    }
}
