//! Validates the `machine.containerd` section, registry hosts and image references.

use std::collections::BTreeMap;

use super::{containerd, egress};
use crate::document::ContainerdSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{
    ContainerdSettings, EMBEDDED_CONTAINER_IMAGE_NAME, RegistryMirror, check_dns_subdomain,
};

pub(super) fn validate_containerd(
    section: ContainerdSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> ContainerdSettings {
    let mut registry_mirrors = BTreeMap::new();
    for (registry, mirror) in section.registry_mirrors {
        let at = at.key("registryMirrors").key(&registry);
        if registry != "*"
            && let Err(error) = check_registry_host(&registry)
        {
            report.reject_key(&at, error);
        }
        let at = at.key("endpoints");
        if mirror.endpoints.is_empty() {
            let error = ValueError::new("must list at least one mirror endpoint");
            report.reject_value(
                &at,
                error.with_hint("add an endpoint, or remove the registry from registryMirrors"),
            );
        }
        for (index, endpoint) in mirror.endpoints.iter().enumerate() {
            if let Err(error) = check_mirror_url(endpoint) {
                report.reject_value(&at.index(index), error);
            }
        }
        registry_mirrors.insert(
            registry,
            RegistryMirror {
                endpoints: mirror.endpoints,
                override_path: mirror.override_path,
            },
        );
    }
    let registries =
        egress::validate_registry_tls(section.registries, &at.key("registries"), report);
    let sandbox_image = match section.sandbox_image.as_str() {
        "" => EMBEDDED_CONTAINER_IMAGE_NAME.to_owned(),
        image => {
            if let Err(error) = check_image_reference(image) {
                report.reject_value(&at.key("sandboxImage"), error);
            }
            section.sandbox_image
        }
    };
    containerd::validate_extra_config(&section.extra_config, &at.key("extraConfig"), report);
    ContainerdSettings {
        registry_mirrors,
        registries,
        sandbox_image,
        app_armor: section.app_armor,
        extra_config: section.extra_config,
    }
}

/// Checks a registry host, with an optional port.
pub fn check_registry_host(text: &str) -> Result<(), ValueError> {
    const HINT: &str = "write the registry's host, for example docker.io or registry.example:5000";
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let number = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host = match bracketed {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => check_dns_subdomain(host).is_ok(),
    };
    if host && port.is_none_or(number) {
        return Ok(());
    }
    Err(ValueError::new("is not a valid registry host").with_hint(HINT))
}

/// Checks a mirror URL. Errors never quote the URL, because it may contain a password.
fn check_mirror_url(text: &str) -> Result<(), ValueError> {
    const HINT: &str = "write the registry mirror's URL as http://host or https://host, with a port and path if needed";
    let rest = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"));
    let Some(rest) = rest else {
        return Err(ValueError::new(
            "a registry mirror endpoint must be an http:// or https:// URL",
        )
        .with_hint(HINT));
    };
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if host.contains('@') {
        return Err(
            ValueError::new("the registry mirror URL must not contain credentials")
                .with_hint("put the mirror's credentials under registries in the ClusterSecrets"),
        );
    }
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~/%:".contains(&byte);
    if check_registry_host(host).is_err() || !path.bytes().all(plain) {
        return Err(ValueError::new("is not a valid registry URL").with_hint(HINT));
    }
    Ok(())
}

/// Checks a registry prefix such as `registry.example/k8s`.
pub(super) fn check_registry_prefix(text: &str) -> Result<(), ValueError> {
    const HINT: &str = "use embedded, or a registry prefix such as registry.example/k8s";
    if text.contains("://") {
        return Err(ValueError::new("must be a registry prefix, not a URL")
            .with_hint("remove the scheme, such as https://, from the registry prefix"));
    }
    let (host, path) = text.split_once('/').unwrap_or((text, ""));
    let looks_like_host = host.contains('.') || host.contains(':') || host == "localhost";
    if !looks_like_host || check_registry_host(host).is_err() {
        return Err(
            ValueError::new("the registry prefix must start with a registry host").with_hint(HINT),
        );
    }
    if !path.is_empty() && !path.split('/').all(is_path_component) {
        let tagged = path.contains([':', '@']);
        let message = if tagged {
            "must be a registry prefix, not an image with a tag or digest"
        } else {
            "is not a valid registry prefix"
        };
        return Err(ValueError::new(message).with_hint(HINT));
    }
    Ok(())
}

/// Checks an image reference of the form `host/path:tag` or `host/path@sha256:…`.
fn check_image_reference(text: &str) -> Result<(), ValueError> {
    const HINT: &str = "write the image as host/path:tag, for example registry.example/pause:3.10";
    let invalid = |message: &str| Err(ValueError::new(message).with_hint(HINT));
    let (name, digest) = match text.split_once('@') {
        Some((name, digest)) => (name, Some(digest)),
        None => (text, None),
    };
    if let Some(digest) = digest {
        let hex = digest.strip_prefix("sha256:").unwrap_or_default();
        if hex.len() != 64 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return invalid("the image digest must be sha256: followed by 64 hexadecimal digits");
        }
    }
    let (name, tag) = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (name, None),
    };
    if let Some(tag) = tag {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
        let starts = tag.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
        if !starts || tag.len() > 128 || !tag.bytes().all(allowed) {
            return invalid("the container image tag is invalid");
        }
    } else if digest.is_none() {
        return invalid(
            "the image needs a tag or a digest, so that it does not change unexpectedly",
        );
    }
    match name.split_once('/') {
        Some((host, path))
            if check_registry_host(host).is_ok() && path.split('/').all(is_path_component) =>
        {
            Ok(())
        }
        _ => invalid("is not a valid image reference with a registry host"),
    }
}

fn is_path_component(text: &str) -> bool {
    let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    text.starts_with(edge)
        && text.ends_with(edge)
        && text
            .chars()
            .all(|c| edge(c) || matches!(c, '.' | '_' | '-'))
}
