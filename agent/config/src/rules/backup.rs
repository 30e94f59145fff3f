//! Validates the etcd backup settings: the interval, the retention and the S3 storage.

use std::time::Duration;

use super::duration;
use super::runtime::registry_host;
use crate::document::{BackupStoreSection, EtcdBackupSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{BackupStore, EtcdBackup};

/// The shortest and longest backup interval. Each backup uses disk and CPU for a while, and a
/// backup older than a month is of little use.
const INTERVAL: (Duration, Duration) = (
    Duration::from_secs(15 * 60),
    Duration::from_secs(30 * 24 * 3600),
);

/// The prefix of post-quantum `age` public keys.
pub(crate) const POST_QUANTUM: &str = "age1pq1";

const URL: &str = "write the URL as https://HOST or https://HOST:PORT";

/// Validates `cluster.etcd.backup`.
pub(super) fn judge(
    section: Option<EtcdBackupSection>,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<EtcdBackup> {
    let section = section?;
    let (least, most) = INTERVAL;
    let interval = duration::or_days(&section.interval);
    let fault = match interval {
        Some(interval) if (least..=most).contains(&interval) => None,
        Some(_) => Some(Fault::new("the backup interval must be between 15m and 30d")),
        None => Some(Fault::new("the backup interval is not a valid duration")),
    };
    if let Some(fault) = fault {
        report.value(&at.key("interval"), fault.hint("use a duration such as 6h or 7d"));
    }
    let keep = count(section.keep, 100, &at.key("keep"), report);
    let store = section
        .s3
        .map(|section| store(section, keep, &at.key("s3"), report));
    Some(EtcdBackup {
        interval: interval?,
        keep,
        store,
    })
}

fn count(asked: u32, most: u32, at: &Path, report: &mut Report<'_>) -> usize {
    if !(1..=most).contains(&asked) {
        let fault = Fault::new(format!("must be between 1 and {most}"));
        report.value(at, fault.hint("set the number of backups to keep"));
    }
    usize::try_from(asked).unwrap_or(usize::MAX)
}

fn store(
    section: BackupStoreSection,
    keep: usize,
    at: &Path,
    report: &mut Report<'_>,
) -> BackupStore {
    let endpoint = section.endpoint.trim_end_matches('/').to_owned();
    if let Err(fault) = url(&endpoint, !section.recipients.is_empty()) {
        report.value(&at.key("endpoint"), fault);
    }
    let region = &section.region;
    if region.is_empty()
        || !region
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-')
    {
        let fault = Fault::new("is not a valid S3 region");
        report.value(&at.key("region"), fault.hint("use a region such as eu-central-1"));
    }
    if !bucket(&section.bucket) {
        let fault = Fault::new("is not a valid S3 bucket name");
        let hint = "write only the bucket's name, without URL or path: 3 to 63 characters of a-z, 0-9, - and .";
        report.value(&at.key("bucket"), fault.hint(hint));
    }
    let prefix = section.prefix.trim_matches('/');
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte);
    let steps = prefix
        .split('/')
        .all(|step| !matches!(step, "" | "." | ".."));
    let path = steps && prefix.bytes().all(plain);
    if !path && !prefix.is_empty() {
        let fault = Fault::new("is not a valid S3 object prefix");
        let hint = "use a path such as backups/etcd, with only a-z, A-Z, 0-9, -, ., _ and /";
        report.value(&at.key("prefix"), fault.hint(hint));
    }
    for (index, recipient) in section.recipients.iter().enumerate() {
        if let Err(fault) = public_key(recipient) {
            report.value(&at.key("recipients").index(index), fault);
        }
    }
    let (later, before): (Vec<_>, Vec<_>) = section
        .recipients
        .iter()
        .partition(|recipient| recipient.starts_with(POST_QUANTUM));
    if !later.is_empty() && !before.is_empty() {
        let fault = Fault::new("mixes post-quantum and classic keys, which age does not support");
        let hint = "use only keys that start with age1pq1, or only keys that do not";
        report.value(&at.key("recipients"), fault.hint(hint));
    }
    BackupStore {
        endpoint,
        prefix: match prefix {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        },
        keep: match section.keep {
            // 0 turns off deletion, for a bucket with a lifecycle rule or an access key that may
            // not delete.
            Some(0) => 0,
            Some(asked) => count(asked, 10_000, &at.key("keep"), report),
            None => keep,
        },
        region: section.region,
        bucket: section.bucket,
        path_style: section.path_style,
        recipients: section.recipients,
    }
}

/// Checks the S3 endpoint. Errors never quote the URL, because it may contain a password.
fn url(text: &str, encrypted: bool) -> Result<(), Fault> {
    let (scheme, host) = text.split_once("://").unwrap_or_default();
    if host.contains('@') {
        let hint = "put the credentials in backupStore in the ClusterSecrets";
        return Err(Fault::new("the URL must not contain credentials").hint(hint));
    }
    if !matches!(scheme, "https" | "http") || registry_host(host).is_err() {
        return Err(Fault::new("is not a valid S3 endpoint URL").hint(URL));
    }
    if scheme == "https" || encrypted {
        Ok(())
    } else {
        Err(
            Fault::new("unencrypted backups over HTTP would expose every Kubernetes Secret on the network")
                .hint("use an https:// URL, or set recipients to encrypt the backups"),
        )
    }
}

fn bucket(name: &str) -> bool {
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
fn public_key(text: &str) -> Result<(), Fault> {
    const SHAPE: &str = "copy the key that age-keygen prints after \"public key:\"";
    const LETTERS: &[u8] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
    const GENERATOR: [u32; 5] = [
        0x3b6a_57b2,
        0x2650_8e6d,
        0x1ea1_19fa,
        0x3d42_33dd,
        0x2a14_62b3,
    ];
    if text.starts_with("AGE-SECRET-KEY-") {
        let fault = Fault::new("is an age private key, but a public key is required");
        return Err(fault.hint("this private key is now exposed; generate a new key pair and use its public key"));
    }
    let (human, data) = text.rsplit_once('1').unwrap_or_default();
    let data = data
        .bytes()
        .map(|byte| LETTERS.iter().position(|l| *l == byte));
    let data: Option<Vec<_>> = data.collect();
    let (true, Some(data)) = (matches!(human, "age" | "age1pq"), data) else {
        return Err(Fault::new("is not a valid age public key").hint(SHAPE));
    };
    let human = human.bytes().map(u32::from);
    let high = human.clone().map(|byte| byte >> 5);
    let low = human.map(|byte| byte & 31);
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
        _ => Err(Fault::new("the age public key has a wrong checksum, probably because of a typo").hint(SHAPE)),
    }
}
