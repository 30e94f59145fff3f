//! Validates the etcd backup settings: the interval, the retention and the S3 storage.

use std::time::Duration;

use super::duration;
use super::runtime::check_registry_host;
use crate::document::{BackupStoreSection, EtcdBackupSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{EtcdBackupSettings, S3BackupStore};

/// The shortest and longest backup interval. Each backup uses disk and CPU for a while, and a
/// backup older than a month is of little use.
const INTERVAL_LIMITS: (Duration, Duration) = (
    Duration::from_secs(15 * 60),
    Duration::from_secs(30 * 24 * 3600),
);

/// The prefix of post-quantum `age` public keys.
pub(crate) const AGE_POST_QUANTUM_PREFIX: &str = "age1pq1";

const URL_HINT: &str = "write the S3 endpoint URL as https://HOST or https://HOST:PORT";

/// Validates `cluster.etcd.backup`.
pub(super) fn validate(
    section: Option<EtcdBackupSection>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<EtcdBackupSettings> {
    let section = section?;
    let (min, max) = INTERVAL_LIMITS;
    let interval = duration::parse_with_days(&section.interval);
    let error = match interval {
        Some(interval) if (min..=max).contains(&interval) => None,
        Some(_) => Some(ValueError::new(
            "the backup interval must be between 15m and 30d",
        )),
        None => Some(ValueError::new(
            "the backup interval is not a valid duration",
        )),
    };
    if let Some(error) = error {
        report.reject_value(
            &at.key("interval"),
            error.with_hint("use a backup interval such as 6h or 7d"),
        );
    }
    let keep = validate_keep(section.keep, 100, &at.key("keep"), report);
    let store = section
        .s3
        .map(|section| validate_store(section, keep, &at.key("s3"), report));
    Some(EtcdBackupSettings {
        interval: interval?,
        keep,
        store,
    })
}

fn validate_keep(
    requested: u32,
    max: u32,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> usize {
    if !(1..=max).contains(&requested) {
        let error = ValueError::new(format!(
            "the number of etcd backups to keep must be between 1 and {max}"
        ));
        report.reject_value(at, error.with_hint("set the number of backups to keep"));
    }
    usize::try_from(requested).unwrap_or(usize::MAX)
}

fn validate_store(
    section: BackupStoreSection,
    keep: usize,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> S3BackupStore {
    let endpoint = section.endpoint.trim_end_matches('/').to_owned();
    if let Err(error) = check_endpoint(&endpoint, !section.recipients.is_empty()) {
        report.reject_value(&at.key("endpoint"), error);
    }
    let region = &section.region;
    if region.is_empty()
        || !region
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-')
    {
        let error = ValueError::new("is not a valid S3 region");
        report.reject_value(
            &at.key("region"),
            error.with_hint("use an S3 region such as eu-central-1"),
        );
    }
    if !is_bucket_name(&section.bucket) {
        let error = ValueError::new("is not a valid S3 bucket name");
        let hint = "write only the bucket's name, without URL or path: 3 to 63 characters of a-z, 0-9, - and .";
        report.reject_value(&at.key("bucket"), error.with_hint(hint));
    }
    let prefix = section.prefix.trim_matches('/');
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte);
    let steps = prefix
        .split('/')
        .all(|step| !matches!(step, "" | "." | ".."));
    let path = steps && prefix.bytes().all(plain);
    if !path && !prefix.is_empty() {
        let error = ValueError::new("is not a valid S3 object prefix");
        let hint = "use an S3 prefix such as backups/etcd, with only a-z, A-Z, 0-9, -, ., _ and /";
        report.reject_value(&at.key("prefix"), error.with_hint(hint));
    }
    for (index, recipient) in section.recipients.iter().enumerate() {
        if let Err(error) = check_age_recipient(recipient) {
            report.reject_value(&at.key("recipients").index(index), error);
        }
    }
    let (post_quantum, classic): (Vec<_>, Vec<_>) = section
        .recipients
        .iter()
        .partition(|recipient| recipient.starts_with(AGE_POST_QUANTUM_PREFIX));
    if !post_quantum.is_empty() && !classic.is_empty() {
        let error =
            ValueError::new("mixes post-quantum and classic keys, which age does not support");
        let hint = "use only keys that start with age1pq1 (post-quantum age keys), or only keys that do not";
        report.reject_value(&at.key("recipients"), error.with_hint(hint));
    }
    S3BackupStore {
        endpoint,
        prefix: match prefix {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        },
        keep: match section.keep {
            // 0 turns off deletion, for a bucket with a lifecycle rule or an access key that may
            // not delete.
            Some(0) => 0,
            Some(requested) => validate_keep(requested, 10_000, &at.key("keep"), report),
            None => keep,
        },
        region: section.region,
        bucket: section.bucket,
        path_style: section.path_style,
        recipients: section.recipients,
    }
}

/// Checks the S3 endpoint. Errors never quote the URL, because it may contain a password.
fn check_endpoint(text: &str, encrypted: bool) -> Result<(), ValueError> {
    let (scheme, host) = text.split_once("://").unwrap_or_default();
    if host.contains('@') {
        let hint = "put the S3 credentials in backupStore in the ClusterSecrets";
        return Err(
            ValueError::new("the S3 endpoint URL must not contain credentials").with_hint(hint),
        );
    }
    if !matches!(scheme, "https" | "http") || check_registry_host(host).is_err() {
        return Err(ValueError::new("is not a valid S3 endpoint URL").with_hint(URL_HINT));
    }
    if scheme == "https" || encrypted {
        Ok(())
    } else {
        Err(ValueError::new(
            "unencrypted backups over HTTP would expose every Kubernetes Secret on the network",
        )
        .with_hint("use an https:// URL, or set recipients to encrypt the backups"))
    }
}

fn is_bucket_name(name: &str) -> bool {
    let letter = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let (first, last) = (name.bytes().next(), name.bytes().last());
    (3..=63).contains(&name.len())
        && name
            .bytes()
            .all(|byte| letter(byte) || b"-.".contains(&byte))
        && [first, last].into_iter().flatten().all(letter)
        && !name.contains("..")
}

/// Checks an `age` public key, including its bech32 checksum, which detects typos.
fn check_age_recipient(text: &str) -> Result<(), ValueError> {
    const HINT: &str = "copy the key that age-keygen prints after \"public key:\"";
    const BECH32_ALPHABET: &[u8] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
    const GENERATOR: [u32; 5] = [
        0x3b6a_57b2,
        0x2650_8e6d,
        0x1ea1_19fa,
        0x3d42_33dd,
        0x2a14_62b3,
    ];
    if text.starts_with("AGE-SECRET-KEY-") {
        let error = ValueError::new("is an age private key, but a public key is required");
        return Err(error.with_hint(
            "this age private key is now exposed in the config; generate a new key pair and use \
             its public key",
        ));
    }
    let (key_prefix, data) = text.rsplit_once('1').unwrap_or_default();
    let data = data
        .bytes()
        .map(|byte| BECH32_ALPHABET.iter().position(|l| *l == byte));
    let data: Option<Vec<_>> = data.collect();
    let (true, Some(data)) = (matches!(key_prefix, "age" | "age1pq"), data) else {
        return Err(ValueError::new("is not a valid age public key").with_hint(HINT));
    };
    let key_prefix = key_prefix.bytes().map(u32::from);
    let high = key_prefix.clone().map(|byte| byte >> 5);
    let low = key_prefix.map(|byte| byte & 31);
    let data = data
        .into_iter()
        .filter_map(|value| u32::try_from(value).ok());
    let checksum = high
        .chain([0])
        .chain(low)
        .chain(data)
        .fold(1, |sum, value| {
            let top = sum >> 25;
            let next: u32 = ((sum & 0x01ff_ffff) << 5) ^ value;
            let bits = GENERATOR.iter().enumerate();
            bits.filter(|(bit, _)| (top >> bit) & 1 == 1)
                .fold(next, |sum, (_, part)| sum ^ part)
        });
    match checksum {
        1 => Ok(()),
        _ => Err(ValueError::new(
            "the age public key has a wrong checksum, probably because of a typo",
        )
        .with_hint(HINT)),
    }
}
