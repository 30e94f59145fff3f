//! Redacts known secret values from free text, mainly logs.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use machine_pki::{REDACTED, Secret};

use crate::secrets::ClusterSecrets;

/// Secrets shorter than this many bytes are not redacted, because they would also match ordinary
/// words.
const MIN_SECRET_LENGTH: usize = 8;

/// Replaces the values of a set of cluster secrets with `<redacted>` in text such as logs.
#[derive(Debug, Default)]
pub struct SecretScrubber {
    /// Sorted longest first, because one secret may contain another.
    secrets: Vec<Secret>,
}

impl SecretScrubber {
    /// Creates a scrubber for every secret value in the given `ClusterSecrets`.
    pub fn new<'a>(all: impl IntoIterator<Item = &'a ClusterSecrets>) -> Self {
        let mut secret_lines = BTreeSet::new();
        for secrets in all {
            // Match each line separately: a log splits a PEM key into lines or escapes its
            // newlines.
            let values = secrets.secret_values();
            let lines = values.flat_map(|secret| secret.expose().lines().map(str::trim));
            secret_lines.extend(lines.map(str::to_owned));
            // Also match the base64 form that is sent in an HTTP Basic authentication header.
            let basic =
                |name: &str, password: &str| BASE64.encode(format!("{name}:{password}").as_bytes());
            let users = secrets.user_credentials();
            secret_lines.extend(users.map(|user| basic(&user.username, user.password.expose())));
        }
        secret_lines.retain(|line| line.len() >= MIN_SECRET_LENGTH && !line.starts_with("-----"));
        let mut secret_lines: Vec<_> = secret_lines.into_iter().map(Secret::new).collect();
        secret_lines.sort_by_key(|secret| std::cmp::Reverse(secret.expose().len()));
        Self {
            secrets: secret_lines,
        }
    }

    /// Returns `text` with every known secret replaced by `<redacted>`.
    #[must_use]
    pub fn scrub(&self, mut text: String) -> String {
        for secret in &self.secrets {
            if text.contains(secret.expose()) {
                text = text.replace(secret.expose(), REDACTED);
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn scrubs_every_cluster_secret_from_log_text() {
        let generated = crate::generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        let more = "registries:\n  registry.example:\n    username: ann\n    password: correct-horse\n\
                    proxy:\n  username: mill\n  password: battery-staple\n";
        let text = format!("{}\n{more}", generated.expose());
        let secrets = crate::parse_secrets_file(text.as_bytes()).unwrap();
        let scrubber = SecretScrubber::new([&secrets]);
        let values: Vec<_> = secrets.secret_values().collect();
        // The secrets are four CA keys, the service account key, the bootstrap token, the
        // encryption key, the disk recovery secret and two passwords.
        assert_eq!(values.len(), 10);
        for secret in values {
            let escaped = secret.expose().replace('\n', "\\n");
            for logged in [secret.expose(), &escaped] {
                let clean = scrubber.scrub(format!("before {logged} after"));
                assert!(clean.starts_with("before ") && clean.ends_with(" after"));
                let kept = secret
                    .expose()
                    .lines()
                    .filter(|line| line.len() >= MIN_SECRET_LENGTH);
                let kept = kept.filter(|line| !line.starts_with("-----") && clean.contains(*line));
                assert_eq!(kept.count(), 0, "{clean}");
            }
        }
        let header = BASE64.encode(b"ann:correct-horse");
        assert_eq!(scrubber.scrub(header), REDACTED);
        assert_eq!(scrubber.scrub("ann pulls".to_owned()), "ann pulls");
    }
}
