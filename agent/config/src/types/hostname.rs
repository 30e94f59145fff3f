//! Validates hostnames and other RFC 1123 names.

use std::fmt;
use std::str::FromStr;

use crate::problem::ValueError;

/// The machine's hostname, which is also its Kubernetes node name.
///
/// It is a lower-case RFC 1123 name of at most 63 characters, because Linux limits a hostname to 64
/// characters and Kubernetes limits a label value to 63.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hostname(String);

impl Hostname {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Hostname {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if text.len() > 63 {
            return Err(ValueError::new(format!(
                "is too long for a hostname: {} characters",
                text.len()
            ))
            .with_hint("a hostname can have at most 63 characters"));
        }
        check_dns_subdomain(text)?;
        if text.parse::<std::net::IpAddr>().is_ok() {
            return Err(ValueError::new("must be a hostname, not an IP address")
                .with_hint("use a hostname such as cp1"));
        }
        if text == "localhost" {
            return Err(ValueError::new("must not be localhost")
                .with_hint("use a unique hostname such as cp1"));
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for Hostname {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl AsRef<str> for Hostname {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

/// Checks that `text` is an RFC 1123 label: 1 to 63 characters from `a-z0-9-`, with no `-` at
/// either end.
pub fn check_dns_label(text: &str) -> Result<(), ValueError> {
    const HINT: &str =
        "use 1 to 63 characters from a-z, 0-9 and -, starting and ending with a letter or digit";
    if text.is_empty() {
        return Err(ValueError::new("must not be empty").with_hint(HINT));
    }
    let invalid_char = text
        .chars()
        .find(|c| !c.is_ascii_alphanumeric() && *c != '-');
    if text.len() > 63 || invalid_char.is_some() {
        let detail = match invalid_char {
            Some(' ') => ": spaces are not allowed".to_owned(),
            Some(c) if c.is_alphanumeric() || c.is_ascii_graphic() => {
                format!(": the character {c:?} is not allowed")
            }
            _ => String::new(),
        };
        return Err(
            ValueError::new(format!("is not a valid RFC 1123 label{detail}")).with_hint(HINT),
        );
    }
    if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(ValueError::new("must not contain upper-case letters")
            .with_hint("write the name in lower case, as RFC 1123 labels in Kubernetes require"));
    }
    if text.starts_with('-') || text.ends_with('-') {
        return Err(ValueError::new("must not start or end with a hyphen").with_hint(HINT));
    }
    Ok(())
}

/// Checks that `text` consists of dot-separated RFC 1123 labels and has at most 253 characters.
pub(crate) fn check_dns_subdomain(text: &str) -> Result<(), ValueError> {
    if text.len() > 253 {
        return Err(ValueError::new(
            "is longer than 253 characters, the limit for a DNS name",
        ));
    }
    if !text.is_empty() && text.split('.').any(str::is_empty) {
        let error =
            ValueError::new("must not start or end with a dot, or contain two dots in a row");
        return Err(error.with_hint("write DNS names without the trailing dot"));
    }
    text.split('.').try_for_each(check_dns_label)
}
