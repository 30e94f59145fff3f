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
use machine_plan::render::ENCRYPTED;
use machine_plan::snapshot::Encrypted;

use super::EtcdClient;
use super::link::{Failed, limited, said};

/// The prefix that the API server writes before the key name in an encrypted value.
const SEALED: &[u8] = b"k8s:enc:secretbox:v1:";

/// The length in bytes of the nonce that precedes the ciphertext.
const NONCE: usize = 24;

/// How many Secrets are read concurrently. Each can be up to a megabyte.
const AT_ONCE: usize = 8;

/// How many key names are requested per page.
const NAMES: i64 = 5000;

/// The timeout for scanning all Secrets. Ten thousand take a few seconds, and `machinectl` waits
/// for 30 seconds.
const SCAN_TIMEOUT: Duration = Duration::from_secs(25);

/// The API server's default prefix for etcd keys, which `--etcd-prefix` overrides.
const PREFIX: &str = "/registry";
const PREFIX_FLAG: &str = "etcd-prefix";

/// Returns the prefix of the etcd keys under which the API server stores Secrets.
pub fn secrets_below(config: &MachineConfig) -> String {
    let mut args = config.api_server().extra_args.iter().rev();
    let prefix = args.find(|arg| arg.name == PREFIX_FLAG);
    let prefix = prefix.map_or(PREFIX, |arg| arg.value.as_str());
    format!("/{}/secrets/", prefix.trim_matches('/'))
}

impl EtcdClient {
    /// Lists the Secrets under `prefix` that none of `keys` can decrypt, as `namespace/name`.
    pub async fn secrets_unread_by(
        &self,
        keys: &EncryptionKeys,
        at: &BTreeSet<IpAddr>,
        prefix: &str,
    ) -> Result<Vec<String>, Failed> {
        let keys: Vec<_> = keys.all().filter_map(|key| opener(key.expose())).collect();
        let all = async {
            let client = self.voter(at).await?.client;
            let names = names(&mut client.clone(), prefix).await?;
            let read = names.into_iter().map(|name| {
                let (mut client, keys) = (client.clone(), &keys);
                async move {
                    let found = limited(client.get(name.clone(), None))
                        .await
                        .map_err(said)?;
                    // Ignore a Secret that was deleted after it was listed.
                    let lost = found
                        .kvs()
                        .first()
                        .is_some_and(|kv| !opens(kv.value(), keys));
                    Ok::<_, Failed>(lost.then_some(name))
                }
            });
            let read = futures_util::stream::iter(read).buffered(AT_ONCE);
            let lost: Vec<_> = read
                .try_filter_map(async |lost| Ok(lost))
                .try_collect()
                .await?;
            let short = |name: &Vec<u8>| {
                let name = String::from_utf8_lossy(name);
                name.strip_prefix(prefix).unwrap_or(&name).to_owned()
            };
            Ok(lost.iter().map(short).collect())
        };
        let within = tokio::time::timeout(SCAN_TIMEOUT, all).await;
        within.unwrap_or_else(|_| Err(format!("the scan of Secrets in etcd did not finish within {} s", SCAN_TIMEOUT.as_secs())))
    }
}

/// Returns the Secrets from an etcd database file that an API server with `keys` could not read.
/// The API server matches the key name before it tries to decrypt.
pub fn unread_of<'a>(data: &'a [Encrypted], keys: &EncryptionKeys) -> Vec<&'a Encrypted> {
    let keys: Vec<_> = keys.all().filter_map(|key| opener(key.expose())).collect();
    let read =
        |one: &&Encrypted| one.value.starts_with(ENCRYPTED.as_bytes()) && opens(&one.value, &keys);
    data.iter().filter(|one| !read(one)).collect()
}

async fn names(client: &mut Client, prefix: &str) -> Result<Vec<Vec<u8>>, Failed> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    // The range ends just after the prefix: `0` is the byte after `/`.
    let end = format!("{}0", prefix.trim_end_matches('/'));
    loop {
        let from = match names.last() {
            Some(last) => [last.as_slice(), &[0]].concat(),
            None => prefix.as_bytes().to_vec(),
        };
        let options = GetOptions::new().with_keys_only().with_limit(NAMES);
        let options = options.with_range(end.as_str());
        let found = limited(client.get(from, Some(options)))
            .await
            .map_err(said)?;
        names.extend(found.kvs().iter().map(|kv| kv.key().to_vec()));
        if !found.more() {
            return Ok(names);
        }
    }
}

fn opener(key: &str) -> Option<XSalsa20Poly1305> {
    let key = BASE64.decode(key.trim().as_bytes()).ok()?;
    XSalsa20Poly1305::new_from_slice(&key).ok()
}

/// Whether one of `keys` decrypts the value. An unencrypted value is always readable.
fn opens(value: &[u8], keys: &[XSalsa20Poly1305]) -> bool {
    let Some(named) = value.strip_prefix(SEALED) else {
        return true;
    };
    let sealed = named.splitn(2, |byte| *byte == b':').nth(1);
    let Some((nonce, sealed)) = sealed.and_then(|sealed| sealed.split_at_checked(NONCE)) else {
        return false;
    };
    let nonce = Nonce::from_slice(nonce);
    keys.iter().any(|key| key.decrypt(nonce, sealed).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_key_opens_what_is_sealed() {
        let key = |byte: u8| opener(&BASE64.encode(&[byte; 32])).unwrap();
        let nonce = [7; NONCE];
        let sealed = key(1).encrypt(Nonce::from_slice(&nonce), b"k8s\0..".as_slice());
        let value = [SEALED, b"key1:", &nonce, &sealed.unwrap()].concat();
        assert!(opens(&value, &[key(1)]));
        assert!(opens(&value, &[key(2), key(1)]));
        assert!(!opens(&value, &[key(2)]));
        assert!(!opens(&value, &[]));
        assert!(!opens(&value[..SEALED.len() + 9], &[key(1)]));
        assert!(opens(b"k8s\0plain", &[]));

        let of = |name: &str, value: Vec<u8>| Encrypted {
            name: name.to_owned(),
            value,
        };
        let named = |key: &str| [SEALED, key.as_bytes(), &value[SEALED.len() + 5..]].concat();
        let data = [
            of("ours", value.clone()),
            of("other key name", named("key2:")),
            of("other provider", b"k8s:enc:kms:v2:kms:..".to_vec()),
        ];
        let keys = |byte: u8| EncryptionKeys {
            previous: Some(machine_pki::Secret::new(BASE64.encode(&[byte; 32]))),
            ..EncryptionKeys::default()
        };
        let unread = |byte| {
            unread_of(&data, &keys(byte))
                .iter()
                .map(|one| &*one.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(unread(1), ["other key name", "other provider"]);
        assert_eq!(unread(2)[0], "ours");
    }
}
