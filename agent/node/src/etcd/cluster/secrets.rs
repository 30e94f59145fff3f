//! Which Kubernetes Secrets could not be read any more by other keys than those of today.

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

/// What the API server writes before the name of the key.
const SEALED: &[u8] = b"k8s:enc:secretbox:v1:";

/// The first bytes of what is sealed.
const NONCE: usize = 24;

/// How many are read at once: each may have a megabyte.
const AT_ONCE: usize = 8;

/// How many names are asked for at once.
const NAMES: i64 = 5000;

/// Ten thousand of them take a few seconds; machinectl waits for half a minute.
const SCAN_TIMEOUT: Duration = Duration::from_secs(25);

/// Below what the API server keeps all it has, and the argument that says otherwise.
const PREFIX: &str = "/registry";
const PREFIX_FLAG: &str = "etcd-prefix";

/// What the names of all Secrets begin with in etcd.
pub fn secrets_below(config: &MachineConfig) -> String {
    let mut args = config.api_server().extra_args.iter().rev();
    let prefix = args.find(|arg| arg.name == PREFIX_FLAG);
    let prefix = prefix.map_or(PREFIX, |arg| arg.value.as_str());
    format!("/{}/secrets/", prefix.trim_matches('/'))
}

impl EtcdClient {
    /// The names of Secrets below a prefix that none of these keys opens, as `namespace/name`.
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
                    // One that is gone by now is not missed.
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
        within.unwrap_or_else(|_| Err(format!("not done within {} s", SCAN_TIMEOUT.as_secs())))
    }
}

/// Those of old data that an API server with these keys could not read. It looks at the key's name before it tries the key.
pub fn unread_of<'a>(data: &'a [Encrypted], keys: &EncryptionKeys) -> Vec<&'a Encrypted> {
    let keys: Vec<_> = keys.all().filter_map(|key| opener(key.expose())).collect();
    let read =
        |one: &&Encrypted| one.value.starts_with(ENCRYPTED.as_bytes()) && opens(&one.value, &keys);
    data.iter().filter(|one| !read(one)).collect()
}

async fn names(client: &mut Client, prefix: &str) -> Result<Vec<Vec<u8>>, Failed> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    // Behind all that begin with the prefix, which ends in a slash.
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

/// What is not sealed is read as it is.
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
            of("of another name", named("key2:")),
            of("of another kind", b"k8s:enc:kms:v2:kms:..".to_vec()),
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
        assert_eq!(unread(1), ["of another name", "of another kind"]);
        assert_eq!(unread(2)[0], "ours");
    }
}
