//! Formats and parses the URLs of API servers and etcd members.

use std::net::{IpAddr, SocketAddr};

/// Formats the URL of a server, with brackets around an IPv6 address.
pub fn https_url(ip: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(ip, port))
}

/// Returns the host of an HTTPS URL, without brackets.
pub fn host_of(url: &str) -> Option<String> {
    let uri: http::Uri = url.parse().ok()?;
    let is_server = uri.scheme_str() == Some("https") && matches!(uri.path(), "" | "/");
    let host = uri.host().filter(|_| is_server)?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// Whether the host of an HTTPS URL is `localhost` or a loopback address.
pub fn is_on_loopback(url: &str) -> bool {
    host_of(url).is_some_and(|host| {
        host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}
