//! Validates the settings for forwarding logs to a syslog server.

use super::egress::check_ca_bundle;
use crate::document::SyslogSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{Endpoint, SyslogSettings};

/// The supported syslog protocols, each with its default port.
const PROTOCOLS: [(&str, u16); 3] = [("tls", 6514), ("tcp", 514), ("udp", 514)];

/// Validates `machine.syslog`.
pub(super) fn validate(
    section: Option<SyslogSection>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<SyslogSettings> {
    let SyslogSection { server, ca } = section?;
    if let Some(Err(error)) = ca.as_deref().map(check_ca_bundle) {
        report.reject_value(&at.key("ca"), error);
    }
    let (protocol, server) = match parse_server_url(&server) {
        Ok(read) => read,
        Err(error) => {
            report.reject_value(&at.key("server"), error);
            return None;
        }
    };
    match (protocol, &ca) {
        ("tls", None) => {
            let error = ValueError::new(
                "is required with tls://, to verify the syslog server's certificate",
            );
            report.reject_value(
                &at.key("ca"),
                error.with_hint(
                    "use the certificate of the CA that signed the syslog server's certificate",
                ),
            );
        }
        ("tls", Some(_)) | (_, None) => {}
        (_, Some(_)) => {
            let error = ValueError::new(format!(
                "a CA certificate has no effect with {protocol}, and is allowed only for a tls:// syslog server"
            ));
            report.reject_value(
                &at.key("ca"),
                error.with_hint("use a tls:// syslog server URL, or remove ca"),
            );
        }
    }
    Some(SyslogSettings {
        protocol,
        server,
        ca,
    })
}

fn parse_server_url(text: &str) -> Result<(&'static str, String), ValueError> {
    const HINT: &str =
        "write the syslog server URL as tls://HOST:PORT, tcp://HOST:PORT or udp://HOST:PORT";
    let parsed = PROTOCOLS.into_iter().find_map(|(protocol, port)| {
        let rest = text.strip_prefix(protocol)?.strip_prefix("://")?;
        Some((protocol, port, rest.trim_end_matches('/')))
    });
    let (protocol, port, rest) = parsed
        .ok_or_else(|| ValueError::new("is not a valid syslog server URL").with_hint(HINT))?;
    let server: Endpoint = rest
        .parse()
        .map_err(|_| ValueError::new("is not a valid syslog server URL").with_hint(HINT))?;
    let host = match server.host() {
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    let port = if rest.len() > host.len() {
        server.port()
    } else {
        port
    };
    Ok((protocol, format!("{host}:{port}")))
}

#[cfg(test)]
mod tests {
    use super::parse_server_url;

    #[test]
    fn parses_syslog_url_into_protocol_host_and_port() {
        for (text, expected) in [
            ("tls://logs.lan", Some(("tls", "logs.lan:6514"))),
            ("tcp://192.0.2.5:1514/", Some(("tcp", "192.0.2.5:1514"))),
            ("udp://192.0.2.5", Some(("udp", "192.0.2.5:514"))),
            ("udp://[fd00::5]", Some(("udp", "[fd00::5]:514"))),
            ("tcp://[fd00::5]:6443", Some(("tcp", "[fd00::5]:6443"))),
            ("tcp://logs.lan:0", None),
            ("tcp://", None),
            ("tcp://a\nProtocol=udp", None),
            ("tcp://user@logs.lan", None),
            ("https://logs.lan", None),
            ("logs.lan:514", None),
        ] {
            let read = parse_server_url(text).ok();
            let read = read
                .as_ref()
                .map(|(protocol, server)| (*protocol, server.as_str()));
            assert_eq!(read, expected, "{text}");
        }
    }
}
