//! Finds the Secrets and other objects in etcd that a given set of encryption keys cannot decrypt.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use etcd_client::{Client, GetOptions, KvClient};
use machine_config::{EncryptionKeys, Endpoint, MachineConfig};
use machine_plan::etcd::snapshot::EncryptedValue;
use tokio::time::Instant;
use tonic::Code;

use super::EtcdClient;
use super::connection::with_timeout;
use crate::etcd::EtcdError;

/// The number of values per request. Each value can be up to a megabyte.
const VALUE_PAGE_SIZE: usize = 128;

/// Limits the agent's memory use. A larger page is requested again in [`PAGE_PARTS`] parts.
const MAX_RESPONSE_BYTES: usize = 16 * 1024 * 1024;
const PAGE_PARTS: usize = 16;

/// The number of key names per request.
const LIST_PAGE_SIZE: i64 = 10_000;

/// The timeout for the whole scan. `machinectl` waits for 30 seconds.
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

/// The part of etcd's data that may be encrypted.
#[derive(Debug, Clone, Copy)]
pub struct ScanRange<'a> {
    secrets_prefix: &'a str,
    prefix: &'a str,
}

impl<'a> ScanRange<'a> {
    /// Covers the Secrets, or all objects if the `current` keys apply to other resources too.
    pub fn new(secrets_prefix: &'a str, current: &EncryptionKeys) -> Self {
        let all = secrets_prefix
            .strip_suffix("secrets/")
            .filter(|_| current.other_resources().next().is_some());
        Self {
            secrets_prefix,
            prefix: all.unwrap_or(secrets_prefix),
        }
    }
}

impl EtcdClient {
    /// Lists the objects in `range` that none of `keys` can decrypt: Secrets as `namespace/name`,
    /// and other objects by their etcd key.
    pub async fn undecryptable_secrets(
        &self,
        keys: &EncryptionKeys,
        addresses: &BTreeSet<IpAddr>,
        range: ScanRange<'_>,
    ) -> Result<Vec<String>, EtcdError> {
        let deadline = Instant::now() + SCAN_TIMEOUT;
        let client = self.connect_to_voter(addresses).await?.client;
        scan(client, keys, range, deadline).await
    }

    /// Like [`Self::undecryptable_secrets`], for an external etcd.
    pub async fn undecryptable_external_secrets(
        &self,
        keys: &EncryptionKeys,
        endpoints: &[Endpoint],
        range: ScanRange<'_>,
    ) -> Result<Vec<String>, EtcdError> {
        let deadline = Instant::now() + SCAN_TIMEOUT;
        let client = self.connect_external(endpoints).await?;
        scan(client, keys, range, deadline).await
    }
}

async fn scan(
    client: Box<Client>,
    keys: &EncryptionKeys,
    range: ScanRange<'_>,
    deadline: Instant,
) -> Result<Vec<String>, EtcdError> {
    let mut client = client
        .kv_client()
        .max_decoding_message_size(MAX_RESPONSE_BYTES);
    let all = Box::pin(find_undecryptable(&mut client, keys, range));
    let result = tokio::time::timeout_at(deadline, all).await;
    result.unwrap_or_else(|_| {
        Err(EtcdError::SecretScanTimeout {
            seconds: SCAN_TIMEOUT.as_secs(),
        })
    })
}

/// Lists the key names first, so that each page of values is a closed range. With a limit instead,
/// etcd would count all remaining keys for every page.
async fn find_undecryptable(
    client: &mut KvClient,
    keys: &EncryptionKeys,
    range: ScanRange<'_>,
) -> Result<Vec<String>, EtcdError> {
    let (rules, prefix) = (keys.api_server_rules(false), range.secrets_prefix);
    let names = list_keys(client, range.prefix).await?;
    let mut pages: Vec<_> = names.chunks(VALUE_PAGE_SIZE).rev().collect();
    let mut unreadable = Vec::new();
    while let Some(page) = pages.pop() {
        let (Some(first), Some(last)) = (page.first(), page.last()) else {
            continue;
        };
        let options = GetOptions::new().with_range(key_after(last));
        let response = match with_timeout(client.get(first.as_slice(), Some(options))).await {
            Err(etcd_client::Error::GRpcStatus(status))
                if status.code() == Code::OutOfRange && page.len() > 1 =>
            {
                pages.extend(page.chunks(page.len().div_ceil(PAGE_PARTS)).rev());
                continue;
            }
            response => response?,
        };
        for kv in response.kvs() {
            if !rules.can_read_value(prefix, kv.key(), kv.value()) {
                let name = String::from_utf8_lossy(kv.key());
                unreadable.push(name.strip_prefix(prefix).unwrap_or(&name).to_owned());
            }
        }
    }
    Ok(unreadable)
}

fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the values from an etcd database file that an API server with `keys` could not read.
pub fn filter_undecryptable<'a>(
    data: &'a [EncryptedValue],
    keys: &EncryptionKeys,
    secrets_prefix: &str,
) -> Vec<&'a EncryptedValue> {
    let rules = keys.api_server_rules(false);
    let is_unreadable = |one: &&EncryptedValue| {
        let prefix = if one.name.starts_with('/') {
            ""
        } else {
            secrets_prefix
        };
        let etcd_key = format!("{prefix}{}", one.name);
        !rules.can_read_value(secrets_prefix, etcd_key.as_bytes(), &one.value)
    };
    data.iter().filter(is_unreadable).collect()
}

async fn list_keys(client: &mut KvClient, prefix: &str) -> Result<Vec<Vec<u8>>, EtcdError> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    // The range ends just after the prefix: `0` is the byte after `/`.
    let end = format!("{}0", prefix.trim_end_matches('/'));
    loop {
        let from = match names.last() {
            Some(last) => key_after(last),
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

#[cfg(test)]
mod real;

#[cfg(test)]
mod tests {
    use crypto_secretbox::aead::Aead;
    use crypto_secretbox::{KeyInit, Nonce, XSalsa20Poly1305};
    use data_encoding::BASE64;

    use super::*;

    const SECRETBOX_PREFIX: &[u8] = b"k8s:enc:secretbox:v1:";

    #[test]
    fn encrypted_secret_is_decryptable_only_with_matching_key_key_name_and_provider() {
        let key = |byte: u8| XSalsa20Poly1305::new_from_slice(&[byte; 32]).unwrap();
        let nonce = [7; 24];
        let sealed = key(1).encrypt(Nonce::from_slice(&nonce), b"k8s\0..".as_slice());
        let value = [SECRETBOX_PREFIX, b"key1:", &nonce, &sealed.unwrap()].concat();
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
            filter_undecryptable(&data, &keys(byte), "/registry/secrets/")
                .iter()
                .map(|one| &*one.name)
                .collect::<Vec<_>>()
        };
        assert_eq!(unreadable(1), ["other key name", "other provider"]);
        assert_eq!(unreadable(2)[0], "ours");
    }
}
