//! How programs go outside: by a proxy, and as whom registries know them.

use std::net::IpAddr;

use data_encoding::BASE64;
use machine_config::{ClusterSecrets, IpNet, MachineConfig, Registry};
use machine_pki::Secret;
use serde_json::{Map, Value, json};

use super::firewall::node_subnets;
use crate::digest::digest;
use crate::facts::HostFacts;
use crate::files::{Content, RenderedFile};

/// What containerd's unit reads.
const ENVIRONMENT: &str = "/etc/containerd/proxy.env";
/// Certificates and keys of registries, below containerd's folder so that they go with it.
const REGISTRIES: &str = "/etc/containerd/registries";
/// Go's programs read every file of the folder that all trust.
pub(crate) const TRUSTED: &str = "/etc/ssl/certs/machined-trusted.pem";
/// kubelet's unit runs in this folder, where kubelet looks for whom it is to registries.
const CREDENTIALS: &str = "/var/lib/kubelet/machined/config.json";

/// The certificates that the whole machine trusts, if the config has any.
pub(crate) fn trusted(config: &MachineConfig) -> Option<RenderedFile> {
    let texts: Vec<_> = config
        .trusted_cas()
        .iter()
        .map(|text| text.trim())
        .collect();
    (!texts.is_empty()).then(|| RenderedFile::public(TRUSTED, texts.join("\n") + "\n"))
}

/// For pods that go outside: whom they trust is read when they start, and never again.
pub(super) fn trusts(config: &MachineConfig) -> Option<(&'static str, String)> {
    let digest = trusted(config)?.digest();
    Some(("machined/trusts", digest[..16].to_owned()))
}

/// Names and values as programs know them; none where no proxy is wanted.
pub(super) fn proxy_variables(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
) -> Vec<(&'static str, Secret)> {
    let Some(proxy) = config.outgoing_proxy() else {
        return Vec::new();
    };
    let user = secrets.and_then(|secrets| secrets.proxy.as_ref());
    let url = |url: &str| match (user, url.split_once("://")) {
        (Some(user), Some((scheme, host))) => {
            let [name, password] = [&user.username, user.password.expose()].map(escaped);
            format!("{scheme}://{name}:{password}@{host}")
        }
        _ => url.to_owned(),
    };
    let mut direct = vec![
        "localhost".to_owned(),
        "127.0.0.0/8".to_owned(),
        "::1".to_owned(),
    ];
    let ranges = config.pod_subnets().iter().chain(config.service_subnets());
    direct.extend(ranges.map(ToString::to_string));
    direct.extend(node_subnets(config, facts).iter().map(ToString::to_string));
    direct.push(config.control_plane_endpoint().host().to_owned());
    // What a control plane asks of etcd goes by the same way as all else of it.
    let etcd = config.external_etcd().into_iter().flatten();
    direct.extend(etcd.map(|endpoint| endpoint.host().to_owned()));
    let members = config.etcd_members().into_iter().flatten();
    direct.extend(members.map(ToString::to_string));
    direct.push(".svc".to_owned());
    direct.push(format!(".{}", config.dns_domain()));
    direct.extend(proxy.exceptions.iter().cloned());
    vec![
        ("HTTP_PROXY", Secret::new(url(&proxy.http))),
        ("HTTPS_PROXY", Secret::new(url(&proxy.https))),
        ("NO_PROXY", Secret::new(direct.join(","))),
    ]
}

/// By whom this machine's own programs reach a URL, with name and password; none where they go there themselves.
pub fn proxy_for(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
    url: &str,
) -> Option<Secret> {
    let variables = proxy_variables(config, facts, secrets);
    let named = |wanted: &str| variables.iter().find(|(name, _)| *name == wanted);
    let (scheme, host) = url.split_once("://")?;
    let host = host.split('/').next().unwrap_or_default();
    let host = match host.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    let (_, direct) = named("NO_PROXY")?;
    if direct.expose().split(',').any(|one| covers(one, host)) {
        return None;
    }
    let by = match scheme {
        "https" => named("HTTPS_PROXY"),
        _ => named("HTTP_PROXY"),
    };
    by.map(|(_, proxy)| proxy.clone())
}

/// Whether an exception means a host, as Go's programs understand it.
fn covers(exception: &str, host: &str) -> bool {
    if let (Ok(subnet), Ok(address)) = (exception.parse::<IpNet>(), host.parse::<IpAddr>()) {
        return subnet.contains(&address);
    }
    let domain = exception.trim_start_matches("*.").trim_start_matches('.');
    let below = host
        .strip_suffix(domain)
        .is_some_and(|rest| rest.ends_with('.'));
    exception == "*" || (!domain.is_empty() && below) || exception == host
}

/// For the part of a URL before its `@`.
fn escaped(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                out.push(char::from(byte));
            }
            other => out.push_str(&format!("%{other:02X}")),
        }
    }
    out
}

/// What containerd is told beside its configuration. It trusts nobody new before it is started anew.
pub(super) fn environment(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
) -> Option<RenderedFile> {
    let mut text = String::new();
    if let Some(file) = trusted(config) {
        text.push_str(&format!(
            "# {TRUSTED}: {}\n",
            digest(file.content.expose().as_bytes())
        ));
    }
    for (name, value) in proxy_variables(config, facts, secrets) {
        text.push_str(&format!("{name}={}\n", value.expose()));
    }
    let secret = secrets.is_some_and(|secrets| secrets.proxy.is_some());
    let content = if secret {
        Content::Secret(Secret::new(text.clone()))
    } else {
        Content::Plain(text.clone().into())
    };
    (!text.is_empty()).then(|| RenderedFile {
        path: ENVIRONMENT.to_owned(),
        mode: 0o600,
        content,
    })
}

/// What containerd is to know of a host, as lines of its `hosts.toml`, and the files that they name.
pub(super) fn registry(
    host: &str,
    config: &MachineConfig,
    secrets: Option<&ClusterSecrets>,
) -> (String, Vec<RenderedFile>) {
    let (mut lines, mut files) = (String::new(), Vec::new());
    // A colon and brackets are no part of a name that everybody reads alike.
    let name = host.replace([':', '[', ']'], "_");
    let path = |end: &str| format!("{REGISTRIES}/{name}.{end}");
    let known = config.containerd().registries.get(host);
    if let Some(Registry { ca: Some(ca), .. }) = known {
        lines.push_str(&format!("ca = {}\n", Value::from(path("ca.crt"))));
        files.push(RenderedFile::public(path("ca.crt"), ca.as_str()));
    }
    let client = secrets.and_then(|secrets| secrets.registries.get(host));
    if let Some((certificate, key)) = client.and_then(|client| client.certificate.as_ref()) {
        lines.push_str(&format!(
            "client = [[{}, {}]]\n",
            Value::from(path("crt")),
            Value::from(path("key"))
        ));
        files.push(RenderedFile::public(path("crt"), certificate.as_str()));
        files.push(RenderedFile::secret(path("key"), key.clone()));
    }
    if known.is_some_and(|known| known.skip_verify) {
        lines.push_str("skip_verify = true\n");
    }
    (lines, files)
}

/// Who kubelet is to registries, in Docker's form.
pub(super) fn credentials(secrets: Option<&ClusterSecrets>) -> Option<RenderedFile> {
    let mut auths = Map::new();
    for (host, client) in secrets.into_iter().flat_map(|secrets| &secrets.registries) {
        let Some(user) = &client.user else { continue };
        let pair = format!("{}:{}", user.username, user.password.expose());
        // The name under which Docker's own clients know it.
        let host = match host.as_str() {
            "docker.io" => "https://index.docker.io/v1/",
            other => other,
        };
        auths.insert(
            host.to_owned(),
            json!({ "auth": BASE64.encode(pair.as_bytes()) }),
        );
    }
    (!auths.is_empty()).then(|| {
        let text = json!({ "auths": auths }).to_string() + "\n";
        RenderedFile::secret(CREDENTIALS, Secret::new(text))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clusters_own_is_asked_directly() {
        let text = "apiVersion: machined/v1\nkind: MachineConfig\n\
            machine: {role: controlplane, hostname: cp1, proxy: {https: 'http://proxy.example:3128', exceptions: [.lan]}}\n\
            cluster: {name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, kubernetesVersion: v1.37.0,\n  \
            etcd: {members: [10.9.0.21, 10.9.0.22]}}\n";
        let config = machine_config::read(text.as_bytes()).unwrap().config;
        let facts = HostFacts {
            subnets: vec!["10.0.0.11/24".parse().unwrap()],
            ..HostFacts::at("10.0.0.11".parse().unwrap())
        };
        let variables = proxy_variables(&config, &facts, None);
        assert_eq!(variables[0].1.expose(), "http://proxy.example:3128");
        let (name, direct) = &variables[2];
        let direct: Vec<_> = direct.expose().split(',').collect();
        assert_eq!(*name, "NO_PROXY");
        for own in [
            "10.244.0.0/16",
            "10.96.0.0/12",
            "10.0.0.0/24",
            "api.example",
            "10.9.0.22",
            ".svc",
            ".lan",
        ] {
            assert!(direct.contains(&own), "{own}: {direct:?}");
        }
        let by = |url: &str| proxy_for(&config, &facts, None, url).is_some();
        for outside in [
            "https://s3.example:9000/x",
            "http://203.0.113.9",
            "https://[2001:db8::1]",
        ] {
            assert!(by(outside), "{outside}");
        }
        for own in [
            "https://s3.lan",
            "http://10.0.0.77:9000",
            "https://10.9.0.22",
            "https://api.example",
        ] {
            assert!(!by(own), "{own}");
        }
    }

    #[test]
    fn a_password_stays_one_part_of_a_url() {
        assert_eq!(escaped("a@b:c/ü%"), "a%40b%3Ac%2F%C3%BC%25");
    }
}
